"""Limits how deeply a request body is nested and how many objects and arrays it has.

JSON is measured before it is parsed. The YAML and protobuf decoders count while they read. Earlier releases
had no such limits, so the API server raises them with `with_increased_limits` when it updates an object that
is already stored with a larger shape.
"""

import array
import contextlib
import itertools
import sys
from collections.abc import Iterator
from contextvars import ContextVar
from typing import Final, NamedTuple

from control_plane.api import errors, limits

#: Earlier releases stored objects up to 1,000 levels deep. Our functions need up to five frames for a level.
_RECURSION_LIMIT: Final = 6000
_NOT_OPENING: Final = bytes(set(range(256)) - set(b"{["))
_NOT_STRUCTURE: Final = bytes(set(range(256)) - set(b'"{}[]'))
#: An opening bracket becomes the signed byte 1, and a closing bracket -1.
_DEPTH_STEPS: Final = bytes.maketrans(b"{[}]", b"\x01\x01\xff\xff")
#: Bytes for one call into C, during which no other thread runs.
_CHUNK_BYTES: Final = 1 << 16


class Shape(NamedTuple):
    """The deepest level of a document, and the number of its objects and arrays."""

    depth: int
    containers: int


LIMIT: Final = Shape(limits.NESTING_DEPTH, limits.CONTAINERS)
UNLIMITED: Final = Shape(sys.maxsize, sys.maxsize)
_current_limits: Final[ContextVar[Shape]] = ContextVar("allowed_shape", default=LIMIT)
#: The limits that apply to the current request.
get_limits: Final = _current_limits.get


class Exceeded(errors.StatusError):
    """A body is nested too deeply or has too many objects and arrays."""


def too_deep_error() -> Exceeded:
    message = f"exceeded max depth: the object is nested too deeply, the limit is {get_limits().depth} levels"
    return Exceeded(400, "BadRequest", message)


def too_many_containers_error() -> Exceeded:
    message = f"Request entity too large: limit is {get_limits().containers} objects and arrays"
    return Exceeded(413, "RequestEntityTooLarge", message)


@contextlib.contextmanager
def with_increased_limits(shape: Shape) -> Iterator[None]:
    """Increases the limits to `shape` within the block. It never lowers them."""
    token = _current_limits.set(Shape(max(shape.depth, LIMIT.depth), max(shape.containers, LIMIT.containers)))
    try:
        yield
    finally:
        _current_limits.reset(token)


def check(data: bytes) -> None:
    """Checks JSON text, which need not be valid, against the limits. Raises: Exceeded."""
    if len(data) <= limits.NESTING_DEPTH:
        return
    open_count = len(data.translate(None, _NOT_OPENING))
    if open_count <= limits.NESTING_DEPTH:
        return
    depth, containers = get_limits()
    # Most objects in managed fields are empty, and those add only one level between them.
    if open_count <= containers and open_count - data.count(b"{}") < depth:
        return
    json_shape = measure_shape(data)
    if json_shape.depth > depth:
        raise too_deep_error()
    if json_shape.containers > containers:
        raise too_many_containers_error()


def measure_shape(data: bytes) -> Shape:
    """The shape of a JSON text. Brackets within strings do not count."""
    depth_steps = without_escapes(data).translate(_DEPTH_STEPS, _NOT_STRUCTURE)
    level = depth = containers = in_string = 0
    for start in range(0, len(depth_steps), _CHUNK_BYTES):
        parts = depth_steps[start : start + _CHUNK_BYTES].replace(b'""', b"").split(b'"')
        steps = b"".join(parts[in_string::2])
        in_string = (in_string + len(parts) - 1) % 2
        open_count = steps.count(1)
        depth = max(depth, max(itertools.accumulate(array.array("b", steps), initial=level)))
        level += 2 * open_count - len(steps)
        containers += open_count
    return Shape(depth, containers)


def without_escapes(data: bytes) -> bytes:
    """The JSON text without escaped quotes and backslashes, so that every quote starts or ends a string."""
    return data.replace(b"\\\\", b"").replace(b'\\"', b"") if b"\\" in data else data


def increase_recursion_limit() -> None:
    """Increases the interpreter's recursion limit, so that every stored object can be handled."""
    sys.setrecursionlimit(max(sys.getrecursionlimit(), _RECURSION_LIMIT))
