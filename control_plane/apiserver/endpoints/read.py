"""GET of one object and of a list. Source: k8s.io/apiserver/pkg/endpoints/handlers/get.go."""

import asyncio
import contextlib
from collections.abc import AsyncGenerator, Iterable, Sequence

import msgspec

from control_plane.api import errors
from control_plane.api.meta import Object
from control_plane.apiserver import http, offloading
from control_plane.apiserver.endpoints import (
    negotiation,
    options,
    pod_redaction,
    representations,
    representations_protobuf,
    responses,
)
from control_plane.apiserver.endpoints.target import Target
from control_plane.apiserver.registry.interface import ListResult, Reply
from control_plane.apiserver.request import RequestContext
from control_plane.apiserver.storage.interface import Entry


async def get(
    request: http.Request,
    context: RequestContext,
    query: options.Query,
    target: Target,
) -> http.Response:
    response_format = target.negotiate_format(request, query)
    if query and options.bool_param(query, "export"):
        raise errors.bad_request("the export parameter, deprecated since v1.14, is no longer supported")
    version = options.first_query_value(query, "resourceVersion") if query else ""
    reply = await target.registry.get(context, target.storage_namespace(context), context.info.name, version)
    if isinstance(reply, Entry) and pod_redaction.applies_to(context):
        reply = pod_redaction.redact(reply)
    if isinstance(reply, Entry) and responses.needs_worker(request, response_format, len(reply.data)):
        return await offloading.offload(
            context.user.name, _build_get_response, request, target, response_format, reply
        )
    return _build_get_response(request, target, response_format, reply)


def _build_get_response(
    request: http.Request, target: Target, response_format: negotiation.ResponseFormat, reply: Reply
) -> http.Response:
    if response_format.is_plain_json and isinstance(reply, Entry):
        return responses.response_from_bytes(request, reply.data, response_format)
    return responses.response_from_bytes(
        request, target.renderer(response_format).render_object(reply), response_format
    )


async def serve_list(
    request: http.Request,
    context: RequestContext,
    query: options.Query,
    target: Target,
) -> http.Response | None:
    response_format = target.negotiate_format(request, query, is_list=True)
    list_options = options.parse_list_options(query)
    result = await target.registry.list(context, target.storage_namespace(context), list_options)
    return await send_list(request, context, target, response_format, result)


async def send_list(
    request: http.Request,
    context: RequestContext,
    target: Target,
    form: negotiation.ResponseFormat,
    result: ListResult,
) -> http.Response | None:
    """Sends a list, and streams a long one so that it is never fully buffered."""
    page = result.page
    if pod_redaction.applies_to(context):
        page = msgspec.structs.replace(page, entries=await pod_redaction.redact_all(page.entries))
    metadata: Object = {"resourceVersion": str(page.revision)}
    if result.continue_token:
        metadata["continue"] = result.continue_token
        if page.remaining is not None:
            metadata["remainingItemCount"] = page.remaining
    renderer = target.renderer(form)
    if isinstance(renderer, representations_protobuf.ProtobufRenderer):
        return await _send_protobuf(request, context, renderer, page.entries, metadata)
    entries = await renderer.project_large_entries(page.entries, context.user.name)
    chunks = _render_list_chunks(renderer.list_layout(metadata), entries, context.user.name)
    if not _has_at_least_bytes(entries, responses.MIN_STREAM_BYTES):
        body = [chunk async for chunk in chunks]
        return await responses.gzip_in_worker_if_large(request, context, http.Response(200, body, form.media))
    async with contextlib.aclosing(chunks):
        await responses.stream_response(request, context, chunks, form.media)
    await asyncio.sleep(0)
    return None


async def _render_list_chunks(
    layout: representations.ListLayout, entries: Sequence[Entry], user: str
) -> AsyncGenerator[bytes]:
    """The list, converted in time slices. Groups that are expensive to convert go to a worker."""
    if not entries:
        yield layout.render_empty()
        return
    prefix, separator, closing_bytes = layout.delimiters()
    max_inline_bytes, pacer = responses.max_inline_bytes(layout.form), offloading.Pacer()
    for group, size in representations.batch_entries(entries):
        if pacer.is_pause_due:
            await pacer.pause()
        if size > max_inline_bytes:
            yield await offloading.offload(user, layout.render_items, prefix, group)
        else:
            yield layout.render_items(prefix, group)
        prefix = separator
    yield closing_bytes


async def _send_protobuf(
    request: http.Request,
    context: RequestContext,
    renderer: representations_protobuf.ProtobufRenderer,
    entries: Sequence[Entry],
    metadata: Object,
) -> http.Response | None:
    """Sends a protobuf list. All items are encoded first, because the envelope states the total size."""
    messages = await renderer.encode_messages(entries, context.user.name)
    chunks = renderer.render_list_chunks(messages, metadata)
    if sum(map(len, messages)) < responses.MIN_STREAM_BYTES:
        return await responses.gzip_in_worker_if_large(
            request, context, http.Response(200, list(chunks), renderer.response_format.media)
        )
    await responses.stream_response(request, context, chunks, renderer.response_format.media)
    await asyncio.sleep(0)
    return None


def _has_at_least_bytes(entries: Iterable[Entry], size: int) -> bool:
    """Whether the entries add up to at least ``size`` bytes."""
    for entry in entries:
        size -= len(entry.data)
        if size <= 0:
            return True
    return False
