"""Suggests corrections for misspelled names."""

from collections.abc import Iterable


def closest_match(word: str, candidates: Iterable[str]) -> str:
    """Returns the closest known word, or an empty string."""
    import difflib  # Imported lazily, because it is needed only for errors.

    return next(iter(difflib.get_close_matches(word, candidates, n=1)), "")
