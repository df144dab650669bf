"""gRPC's status codes and how HTTP/2's errors become them.

Source: github.com/grpc/grpc doc/statuscodes.md, doc/PROTOCOL-HTTP2.md, doc/http-grpc-status-mapping.md.
"""

import enum


class Code(enum.IntEnum):
    """The standard gRPC status codes."""

    OK = 0
    CANCELLED = 1
    UNKNOWN = 2
    INVALID_ARGUMENT = 3
    DEADLINE_EXCEEDED = 4
    NOT_FOUND = 5
    ALREADY_EXISTS = 6
    PERMISSION_DENIED = 7
    RESOURCE_EXHAUSTED = 8
    FAILED_PRECONDITION = 9
    ABORTED = 10
    OUT_OF_RANGE = 11
    UNIMPLEMENTED = 12
    INTERNAL = 13
    UNAVAILABLE = 14
    DATA_LOSS = 15
    UNAUTHENTICATED = 16

    @property
    def go_name(self) -> str:
        """The code's name as grpc-go prints it."""
        return "Canceled" if self is Code.CANCELLED else self.name.title().replace("_", "")


class RpcError(Exception):
    """A call that did not end with OK."""

    def __init__(self, code: Code, details: str) -> None:
        super().__init__(details or code.name)
        self.code = code
        self.details = details

    @property
    def go_message(self) -> str:
        """The error message as grpc-go prints it."""
        return f"rpc error: code = {self.code.go_name} desc = {self.details}"


_CODE_BY_RESET_ERROR = {
    0x3: Code.RESOURCE_EXHAUSTED,  # FLOW_CONTROL_ERROR
    0x7: Code.UNAVAILABLE,  # REFUSED_STREAM
    0x8: Code.CANCELLED,
    0xB: Code.RESOURCE_EXHAUSTED,  # ENHANCE_YOUR_CALM
    0xC: Code.PERMISSION_DENIED,  # INADEQUATE_SECURITY
}
_CODE_BY_HTTP_STATUS = {
    400: Code.INTERNAL,
    401: Code.UNAUTHENTICATED,
    403: Code.PERMISSION_DENIED,
    404: Code.UNIMPLEMENTED,
    429: Code.UNAVAILABLE,
    502: Code.UNAVAILABLE,
    503: Code.UNAVAILABLE,
    504: Code.UNAVAILABLE,
}


class MessageTooLarge(RpcError):
    """The response has ``size`` bytes, which is more than the caller accepts."""

    def __init__(self, size: int, limit: int) -> None:
        super().__init__(
            Code.RESOURCE_EXHAUSTED, f"grpc: received message larger than max ({size} vs. {limit})"
        )
        self.size_bytes = size


def code_for_reset(error: int) -> Code:
    """The code for a stream that the server reset with an HTTP/2 error code."""
    return _CODE_BY_RESET_ERROR.get(error, Code.INTERNAL)


def code_for_http_status(status: int) -> Code:
    """Maps the status of a plain HTTP response to a gRPC code."""
    return _CODE_BY_HTTP_STATUS.get(status, Code.UNKNOWN)


def parse_code(number: str) -> Code:
    try:
        return Code(int(number))
    except ValueError:
        return Code.UNKNOWN
