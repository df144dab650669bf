"""Parses and formats Go durations such as ``1m30s`` and ``500ms``.

Source: Go time.ParseDuration.
"""

import re

_UNITS = {"ns": 1e-9, "us": 1e-6, "µs": 1e-6, "μs": 1e-6, "ms": 1e-3, "s": 1.0, "m": 60.0, "h": 3600.0}
_PART = re.compile(r"(\d+(?:\.\d*)?|\.\d+)(ns|us|µs|μs|ms|s|m|h)")


def parse_duration(text: str) -> float:
    """Parses a Go duration into seconds. Raises: ValueError."""
    remaining_text, sign = text, 1.0
    if remaining_text[:1] in "+-" and remaining_text:
        sign, remaining_text = (-1.0 if remaining_text[0] == "-" else 1.0), remaining_text[1:]
    if remaining_text == "0":
        return 0.0
    seconds, position = 0.0, 0
    while position < len(remaining_text):
        match = _PART.match(remaining_text, position)
        if match is None:
            break
        seconds += float(match[1]) * _UNITS[match[2]]
        position = match.end()
    if not remaining_text or position != len(remaining_text):
        raise ValueError(f'time: invalid duration "{text}"')
    return sign * seconds


def format_duration(seconds: float) -> str:
    """The shortest form as Go prints it, e.g. ``1h0m0s``, ``1m30s``, ``500ms``."""
    if seconds == 0:
        return "0s"
    if seconds < 0:
        return "-" + format_duration(-seconds)
    if seconds < 1:
        return f"{seconds * 1000:g}ms"
    hours, remainder = divmod(seconds, 3600)
    minutes, remainder = divmod(remainder, 60)
    text = f"{remainder:g}s"
    if hours or minutes:
        text = f"{int(minutes)}m{text}"
    return f"{int(hours)}h{text}" if hours else text
