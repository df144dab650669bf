"""What somebody may have meant."""

from __future__ import annotations

from collections.abc import Iterable


def nearest(word: str, known: Iterable[str]) -> str:
    """Empty when none is like it."""
    import difflib  # only now: services that were started without a mistake never need it

    return next(iter(difflib.get_close_matches(word, known, n=1)), "")
