"""Words webhook call errors as upstream does, so that users can search for them.

Source: k8s.io/client-go/rest/request.go (transformResponse), k8s.io/apimachinery/pkg/api/errors
(NewGenericServerResponse), Go's net/http and crypto/x509.
"""

import errno
import os
import socket
import ssl

import msgspec

from control_plane.api.meta import Object

DEADLINE_EXCEEDED = "context deadline exceeded"
_TEXT_LIMIT = 2048


class CallFailed(Exception):
    """A webhook call produced no usable response.

    ``code`` is the response's status, or 503 without one. ``retry`` says whether another attempt may help,
    and ``retry_after`` is the delay in seconds that the server requested.
    """

    def __init__(
        self,
        message: str,
        *,
        code: int = 503,
        status: Object | None = None,
        retry: bool = False,
        retry_after: float | None = None,
        timed_out: bool = False,
    ) -> None:
        super().__init__(message)
        self.code = code
        self.status = status
        self.retryable = retry
        self.retry_after = retry_after
        self.timed_out = timed_out


def from_transport_error(method: str, url: str, error: BaseException) -> CallFailed:
    """Converts a transport error to the message of Go's HTTP client."""
    if isinstance(error, CallFailed):
        return error
    is_reset = isinstance(error, (ConnectionResetError, BrokenPipeError))
    timed_out = isinstance(error, TimeoutError)
    return CallFailed(
        f'{method} "{url}": {describe_transport_error(error)}',
        retry=is_reset or timed_out,
        timed_out=timed_out,
    )


def describe_transport_error(error: BaseException) -> str:
    if isinstance(error, ssl.SSLCertVerificationError):
        return "tls: failed to verify certificate: x509: " + _describe_certificate_error(error)
    if isinstance(error, ssl.SSLError):
        return f"tls: {error.reason or error}"
    if isinstance(error, TimeoutError):
        return DEADLINE_EXCEEDED
    if isinstance(error, (ConnectionResetError, BrokenPipeError)):
        return "read: connection reset by peer"
    return str(error) or type(error).__name__


def from_dial_error(host: str, port: int, error: OSError) -> OSError:
    """Rewords a connection error like Go's dialer. TLS errors and timeouts are unchanged."""
    if isinstance(error, (ssl.SSLError, TimeoutError)):
        return error
    if isinstance(error, socket.gaierror):
        return ConnectionError(f"dial tcp: lookup {host}: no such host")
    display_host = f"[{host}]" if ":" in host else host
    errno_value = error.errno
    if errno_value is None and isinstance(error, ConnectionRefusedError):
        errno_value = errno.ECONNREFUSED
    text = os.strerror(errno_value).lower() if errno_value else str(error)
    return ConnectionError(f"dial tcp {display_host}:{port}: connect: {text}")


#: OpenSSL's verification codes.
_UNKNOWN_CA_CODES = frozenset((2, 18, 19, 20, 21, 24, 26, 27))
_TIME_CODES = frozenset((9, 10))
_NAME_CODES = frozenset((62, 63, 64))


def _describe_certificate_error(error: ssl.SSLCertVerificationError) -> str:
    code = error.verify_code
    if code in _UNKNOWN_CA_CODES:
        return "certificate signed by unknown authority"
    if code in _TIME_CODES:
        return "certificate has expired or is not yet valid"
    if code in _NAME_CODES:
        # OpenSSL names the host it looked for in quotes.
        hostname = error.verify_message.partition("'")[2].partition("'")[0]
        return f"certificate is not valid for any names, but wanted to match {hostname}"
    return error.verify_message


_MESSAGES = {
    400: ("BadRequest", "the server rejected our request for an unknown reason"),
    401: ("Unauthorized", "the server has asked for the client to provide credentials"),
    404: ("NotFound", "the server could not find the requested resource"),
    405: ("MethodNotAllowed", "the server does not allow this method on the requested resource"),
    409: ("AlreadyExists", "the server reported a conflict"),
    422: ("Invalid", "the server rejected our request due to an error in our request"),
    429: (
        "TooManyRequests",
        "the server has received too many requests and has asked us to try again later",
    ),
    503: ("ServiceUnavailable", "the server is currently unable to handle the request"),
    504: (
        "Timeout",
        "the server was unable to return a response in the time allotted, but may still be processing the "
        "request",
    ),
}
_REASONS_USING_RESPONSE_BODY = {403: "Forbidden", 406: "NotAcceptable", 415: "UnsupportedMediaType"}


def from_error_response(code: int, body: bytes, retry_after: str) -> CallFailed:
    """Converts an unsuccessful response to an error."""
    seconds = float(retry_after) if retry_after.isascii() and retry_after.isdigit() else None
    # The responses that are worth a retry.
    is_retryable = code in (429, 500, 504) or seconds is not None
    try:
        decoded_body = msgspec.json.decode(body)
    except msgspec.DecodeError, UnicodeDecodeError:
        decoded_body = None
    if (
        isinstance(decoded_body, dict)
        and decoded_body.get("kind") == "Status"
        and decoded_body.get("status") != "Success"
    ):
        message = str(decoded_body.get("message") or "")
        return CallFailed(message, code=code, status=decoded_body, retry=is_retryable, retry_after=seconds)
    text = body[:_TEXT_LIMIT].decode("utf-8", "replace").strip()
    if code in _MESSAGES:
        message = _MESSAGES[code][1]
    elif code in _REASONS_USING_RESPONSE_BODY:
        message = text or "unknown"
    elif code >= 500:
        quoted_text = msgspec.json.encode(text or "unknown").decode()
        message = f"an error on the server ({quoted_text}) has prevented the request from succeeding"
    else:
        message = f"the server responded with the status code {code} but did not return more information"
    return CallFailed(message, code=code, retry=is_retryable, retry_after=seconds)
