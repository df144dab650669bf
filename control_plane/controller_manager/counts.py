"""Reads the counts that controllers keep in annotations and names, which users can edit."""

from control_plane.api import go_numbers


def parse_count(text: str | None, default: int) -> int:
    """Returns a non-negative 32-bit integer, or ``default`` for any other text."""
    try:
        count = go_numbers.parse(text, 32) if text else default
    except ValueError:
        return default
    return count if count >= 0 else default
