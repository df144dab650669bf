"""Sends a request's warnings as Warning headers, without duplicates and within a size limit.

Source: k8s.io/apiserver/pkg/endpoints/handlers/responsewriters/writers.go.
"""

from collections.abc import Iterable

from control_plane.apiserver import http
from control_plane.apiserver.request import RequestContext

#: When all warnings together exceed the first length, each is truncated to the second.
_MAX_TOTAL_LENGTH = 4 * 1024
_MAX_WARNING_LENGTH = 256


def add_warnings(request: http.Request, context: RequestContext) -> None:
    """Adds a Warning header for each distinct warning (RFC 7234 section 5.5)."""
    for warning in _truncate_warnings([*dict.fromkeys(context.warnings)]):
        clean_warning = "".join(character if character.isprintable() else " " for character in warning)
        quoted_warning = clean_warning.replace("\\", "\\\\").replace('"', '\\"')
        # Header bytes are Latin-1; UTF-8 in them is what Go sends.
        request.extra_headers.append(("Warning", f'299 - "{quoted_warning}"'.encode().decode("latin-1")))
    context.warnings.clear()


def _truncate_warnings(warnings: list[str]) -> Iterable[str]:
    """Yields the warnings, truncated if they exceed the total limit.

    Source: k8s.io/apiserver/pkg/endpoints/filters/warning.go.
    """
    if sum(map(len, warnings)) <= _MAX_TOTAL_LENGTH:
        yield from warnings
        return
    written_length = 0
    for warning in warnings:
        if written_length >= _MAX_TOTAL_LENGTH:
            return
        truncated_warning = warning[:_MAX_WARNING_LENGTH]
        written_length += len(truncated_warning)
        yield truncated_warning
