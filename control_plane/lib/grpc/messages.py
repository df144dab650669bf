"""Decodes protobuf messages. It is separate so that the transport does not import protobuf.

Source: github.com/grpc/grpc-go rpc_util.go (recv).
"""

from google.protobuf.message import DecodeError, Message

from control_plane.lib.grpc.status import Code, RpcError


def decode[T: Message](kind: type[T], data: bytes) -> T:
    """Decodes a message. Raises: RpcError if it is malformed."""
    try:
        return kind.FromString(data)
    except DecodeError as error:
        text = f"grpc: failed to unmarshal the received message: {error}"
        raise RpcError(Code.INTERNAL, text) from error
