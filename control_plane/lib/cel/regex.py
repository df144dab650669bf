"""Regular expressions in linear time, in RE2's syntax.

Source: github.com/google/re2/wiki/Syntax; the package google-re2 is RE2 itself.
"""

from collections.abc import Callable
from typing import Any, Final

lazy import re2  # type: ignore[import-untyped]

from control_plane.api import memo
from control_plane.lib.cel.errors import EvaluationError

#: Go's error messages, where they differ from RE2's.
_GO_REASONS: Final = {
    "missing ]": "missing closing ]",
    "missing )": "missing closing )",
    "trailing \\": "trailing backslash at end of expression: ``",
    "no argument for repetition operator": "missing argument to repetition operator",
    "invalid repetition size": "invalid repeat count",
    "bad repetition operator": "invalid nested repetition operator",
    "invalid perl operator": "invalid or unsupported Perl syntax",
    "invalid named capture group": "invalid named capture",
}


@memo.bounded_cache(512)
def compile_pattern(pattern: str) -> Any:
    """Compiles a pattern with RE2.

    Raises: EvaluationError with Go's wording.
    """
    options = re2.Options()
    options.log_errors = False
    options.max_mem = 8 << 20
    try:
        return re2.compile(pattern, options)
    except re2.error as error:
        reason = error.args[0]
        text = reason.decode("utf-8", "replace") if isinstance(reason, bytes) else str(reason)
        message, colon, fragment = text.partition(": ")
        message = _GO_REASONS.get(message, message)
        detail = f"{message}: `{fragment or pattern}`" if colon else message
        raise EvaluationError(f"error parsing regexp: {detail}") from None


@memo.bounded_cache(512)
def compile_matcher(pattern: str) -> Callable[[str], bool]:
    """Returns a function that tests whether the pattern matches anywhere in a text.

    Raises: EvaluationError with Go's wording.
    """
    # The package's search() takes several times as long, to build a match object that nobody reads.
    match, anywhere = compile_pattern(pattern)._regexp.Match, re2._Anchor.UNANCHORED

    def matches_text(text: str) -> bool:
        data = text.encode("utf-8", "surrogatepass")
        start: int = match(anywhere, data, 0, len(data))[0][0]
        return start >= 0

    return matches_text


def matches(pattern: str, text: str) -> bool:
    """Whether a pattern matches anywhere."""
    return compile_matcher(pattern)(text)
