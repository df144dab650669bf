"""The output of our services."""


def only_line(output: str) -> str:
    """Returns the one line of the output, apart from the warnings about stalls that a busy machine causes."""
    lines = [line for line in output.splitlines() if "] The event loop stalled for " not in line]
    assert len(lines) == 1, output
    return lines[0]
