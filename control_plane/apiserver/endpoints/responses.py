"""Builds responses for objects, errors and streamed lists.

Source: k8s.io/apiserver/pkg/endpoints/handlers/responsewriters/writers.go.
"""

import sys
from collections.abc import AsyncIterator, Iterable

import msgspec

from control_plane.api import errors, protobuf
from control_plane.api.meta import Object
from control_plane.apiserver import gzip_codec, http, offloading
from control_plane.apiserver.endpoints import negotiation, pretty_output, yaml_writer
from control_plane.apiserver.endpoints.response_compression import (
    ENCODING_HEADER,
    VARY_HEADER,
    accepts_gzip,
    gzip_if_accepted,
)
from control_plane.apiserver.endpoints.warning_headers import add_warnings
from control_plane.apiserver.request import RequestContext

#: More than this goes out in chunks, so that neither side holds a whole list twice.
MIN_STREAM_BYTES = 512 * 1024
ENTRIES_PER_BATCH = 100
#: The approximate size of a list chunk. It is copied four times, so it should fit in the CPU cache.
CHUNK_BYTES = 100_000
_MAX_INLINE_YAML_BYTES = 16 * 1024
_MAX_INLINE_GZIP_BYTES = 512 * 1024


def error_response(request: http.Request, error: errors.StatusError) -> http.Response:
    """The Status object of an error, in the form that the client prefers."""
    media_type = negotiation.status_media_type(request.headers.get("accept", ""))
    headers = list(error.headers.items())
    retry = error.details.get("retryAfterSeconds")
    if retry and "Retry-After" not in error.headers:
        headers.append(("Retry-After", str(retry)))
    if error.code in (401, 403):
        headers.append(("X-Content-Type-Options", "nosniff"))
    return http.Response(error.code, encode(error.status, media_type, pretty=False), media_type, headers)


def encode(obj: Object, media: str, pretty: bool) -> bytes:
    if media == negotiation.YAML:
        return yaml_writer.dump(obj)
    if media == negotiation.PROTOBUF:
        return protobuf.encode(obj)
    data = msgspec.json.encode(obj)
    return msgspec.json.format(data, indent=2) + b"\n" if pretty else data + b"\n"


def max_inline_bytes(form: negotiation.ResponseFormat) -> int:
    """Bytes of JSON that take a few milliseconds to convert to this form. More goes to a worker."""
    if form.is_plain_json:
        return sys.maxsize
    return _MAX_INLINE_YAML_BYTES if form.media == negotiation.YAML else CHUNK_BYTES


def needs_worker(request: http.Request, form: negotiation.ResponseFormat, size: int) -> bool:
    """Whether the response for an object of ``size`` bytes should be built in a worker."""
    return size > _MAX_INLINE_YAML_BYTES and (
        size > max_inline_bytes(form) or (size > _MAX_INLINE_GZIP_BYTES and accepts_gzip(request))
    )


def response_from_bytes(
    request: http.Request, data: bytes | list[bytes], form: negotiation.ResponseFormat, status: int = 200
) -> http.Response:
    """Builds a response from encoded JSON or protobuf, converting to YAML or pretty JSON if requested."""
    if form.media == negotiation.PROTOBUF:
        return gzip_if_accepted(request, http.Response(status, data, form.media))
    if form.media == negotiation.YAML or form.pretty:
        body = data if isinstance(data, bytes) else b"".join(data)
        body = (
            pretty_output.to_yaml(body)
            if form.media == negotiation.YAML
            else pretty_output.to_pretty_json(body)
        )
        return gzip_if_accepted(request, http.Response(status, body, form.media))
    parts = [data, b"\n"] if isinstance(data, bytes) else [*data, b"\n"]
    return gzip_if_accepted(request, http.Response(status, parts, form.media))


def response_from_object(
    request: http.Request, obj: Object, form: negotiation.ResponseFormat, status: int = 200
) -> http.Response:
    return gzip_if_accepted(request, http.Response(status, encode(obj, form.media, form.pretty), form.media))


async def stream_response(
    request: http.Request,
    context: RequestContext,
    chunks: Iterable[bytes] | AsyncIterator[bytes],
    content_type: str,
) -> None:
    """Sends a long response piece by piece, no faster than the client reads it and in time slices."""
    add_warnings(request, context)
    gzip = gzip_codec.Compressor() if accepts_gzip(request) else None
    output = request.start(200, content_type, (ENCODING_HEADER, VARY_HEADER) if gzip else ())
    pacer = offloading.Pacer()
    async for chunk in chunks if isinstance(chunks, AsyncIterator) else _to_async_iterator(chunks):
        if gzip is not None and len(chunk) > _MAX_INLINE_GZIP_BYTES:
            chunk = await offloading.offload(context.user.name, gzip.compress, chunk)
        elif gzip is not None:
            chunk = gzip.compress(chunk)
        await output.write(chunk)
        if pacer.is_pause_due:
            await pacer.pause()
    if gzip is not None:
        await output.write(gzip.flush())
    output.end()


async def _to_async_iterator(chunks: Iterable[bytes]) -> AsyncIterator[bytes]:
    for chunk in chunks:
        yield chunk


async def gzip_in_worker_if_large(
    request: http.Request, context: RequestContext, response: http.Response
) -> http.Response:
    """Calls ``gzip_if_accepted``, in a worker if the body is large."""
    size = len(response.body) if isinstance(response.body, bytes) else sum(map(len, response.body))
    if size > _MAX_INLINE_GZIP_BYTES and accepts_gzip(request):
        return await offloading.offload(context.user.name, gzip_if_accepted, request, response)
    return gzip_if_accepted(request, response)
