"""Cross-origin resource sharing (CORS), for ``--cors-allowed-origins``.

Source: k8s.io/apiserver/pkg/server/filters/cors.go.
"""

import re
from collections.abc import Iterable

from control_plane.apiserver import http
from control_plane.component_base.flags import UsageError

_HEADERS = (
    ("Access-Control-Allow-Methods", "POST, GET, OPTIONS, PUT, DELETE, PATCH"),
    (
        "Access-Control-Allow-Headers",
        "Content-Type, Content-Length, Accept-Encoding, X-CSRF-Token, Authorization, X-Requested-With, "
        "If-Modified-Since",
    ),
    ("Access-Control-Expose-Headers", "Date"),
    ("Access-Control-Allow-Credentials", "true"),
)


class Cors:
    """Allows the origins that match one of the anchored regular expressions."""

    def __init__(self, origins: Iterable[str]) -> None:
        """Compiles the allowed origins.

        Raises: UsageError for an invalid or unanchored expression.
        """
        self._allowed_origin_patterns: list[re.Pattern[str]] = []
        for origin in origins:
            is_anchored = origin.startswith(("//", "^")) or "^" in origin
            if not is_anchored or not ("$" in origin or origin.endswith(("//", ":"))):
                # Without an anchor "https://example.com" would match "https://example.com.evil.org".
                raise UsageError(
                    f'--cors-allowed-origins "{origin}" has an invalid regular expression: it must begin '
                    "with ^ or //, and end with $ or the port separator"
                )
            try:
                self._allowed_origin_patterns.append(re.compile(origin))
            except re.error as error:
                raise UsageError(f'--cors-allowed-origins "{origin}" cannot be compiled: {error}') from error

    def __call__(self, request: http.Request) -> http.Response | None:
        """Adds the headers for an allowed origin; answers its preflight request."""
        origin = request.headers.get("origin", "")
        if not origin or not any(pattern.search(origin) for pattern in self._allowed_origin_patterns):
            return None
        request.extra_headers.append(("Access-Control-Allow-Origin", origin))
        request.extra_headers.extend(_HEADERS)
        return http.Response(204, content_type="") if request.method == "OPTIONS" else None
