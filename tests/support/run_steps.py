"""Reads from the output of `kubeforge up` which steps it ran, as `kubeforge plan -o json` names them."""

import re


def steps_in(output: str) -> list[str]:
    lines = re.findall(r"^\[ *[\d.]+s\] (.*)", output, re.MULTILINE)
    migration = [line for line in lines if re.match(r"[\w.]+, step \d+ of", line)]
    # A migration repeats the first stages with the old values, and each of its steps has stages too.
    if start := next((index for index, line in enumerate(lines) if line.startswith("Changing ")), 0):
        del lines[start : lines.index("preflight: started", start) + 1]
    lines = lines[: lines.index(migration[0]) if migration else None]
    return [
        *(line.removesuffix(": started") for line in lines if re.fullmatch(r"\w+: started", line)),
        *migration,
    ]
