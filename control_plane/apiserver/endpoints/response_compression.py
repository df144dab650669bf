"""Decides which responses are gzipped.

Source: k8s.io/apiserver/pkg/endpoints/handlers/responsewriters/writers.go.
"""

from control_plane.api import limits
from control_plane.apiserver import gzip_codec, http

MIN_GZIP_BYTES = 128 * 1024
ENCODING_HEADER = ("Content-Encoding", "gzip")
VARY_HEADER = ("Vary", "Accept-Encoding")


def accepts_gzip(request: http.Request) -> bool:
    accept_encoding = request.headers.get("accept-encoding")
    if not accept_encoding:
        return False
    return accept_encoding == "gzip" or any(
        token.strip() == "gzip" for token in accept_encoding[: limits.PARSED_HEADER_BYTES].split(",")
    )


def gzip_if_accepted(request: http.Request, response: http.Response) -> http.Response:
    """Gzips the response if it is large enough and the client accepts that."""
    if not accepts_gzip(request):
        return response
    parts = [response.body] if isinstance(response.body, bytes) else response.body
    if sum(map(len, parts)) < MIN_GZIP_BYTES:
        return response
    compressor = gzip_codec.Compressor()
    body = b"".join([*map(compressor.compress, parts), compressor.flush()])
    return http.Response(
        response.status, body, response.content_type, [*response.headers, ENCODING_HEADER, VARY_HEADER]
    )
