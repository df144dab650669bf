"""Suggests corrections for misspelled names."""

from collections.abc import Iterable
lazy import difflib


def closest_match(word: str, candidates: Iterable[str]) -> str:
    """Returns the closest known word, or an empty string."""
    return next(iter(difflib.get_close_matches(word, candidates, n=1)), "")
