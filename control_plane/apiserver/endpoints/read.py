"""GET of one object and of a list. Source: k8s.io/apiserver/pkg/endpoints/handlers/get.go."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncGenerator, Iterable, Sequence

from control_plane.api import errors
from control_plane.api.meta import Object
from control_plane.apiserver import http, offloading
from control_plane.apiserver.endpoints import (
    negotiation,
    options,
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
    form = target.form(request, query)
    if query and options.boolean(query, "export"):
        raise errors.bad_request("the export parameter, deprecated since v1.14, is no longer supported")
    version = options.first(query, "resourceVersion") if query else ""
    reply = await target.registry.get(context, target.namespace(context), context.info.name, version)
    if isinstance(reply, Entry) and responses.is_costly(request, form, len(reply.data)):
        return await offloading.offload(context.user.name, _response, request, target, form, reply)
    return _response(request, target, form, reply)


def _response(request: http.Request, target: Target, form: negotiation.Form, reply: Reply) -> http.Response:
    if form.plain and isinstance(reply, Entry):
        return responses.from_bytes(request, reply.data, form)
    return responses.from_bytes(request, target.rendering(form).one(reply), form)


async def list_(
    request: http.Request,
    context: RequestContext,
    query: options.Query,
    target: Target,
) -> http.Response | None:
    form = target.form(request, query, is_list=True)
    chosen = options.list_options(query)
    result = await target.registry.list(context, target.namespace(context), chosen)
    return await send_list(request, context, target, form, result)


async def send_list(
    request: http.Request,
    context: RequestContext,
    target: Target,
    form: negotiation.Form,
    result: ListResult,
) -> http.Response | None:
    """Sends a list, and streams a long one so that it is never fully buffered."""
    page = result.page
    metadata: Object = {"resourceVersion": str(page.revision)}
    if result.continue_token:
        metadata["continue"] = result.continue_token
        if page.remaining is not None:
            metadata["remainingItemCount"] = page.remaining
    rendering = target.rendering(form)
    if isinstance(rendering, representations_protobuf.ProtobufRendering):
        return await _send_protobuf(request, context, rendering, page.entries, metadata)
    entries = await rendering.reduced(page.entries, context.user.name)
    pieces = _pieces(rendering.layout(metadata), entries, context.user.name)
    if not _fill(entries, responses.STREAM_FROM):
        body = [piece async for piece in pieces]
        return await responses.whole(request, context, http.Response(200, body, form.media))
    async with contextlib.aclosing(pieces):
        await responses.stream(request, context, pieces, form.media)
    await asyncio.sleep(0)
    return None


async def _pieces(
    layout: representations.ListLayout, entries: Sequence[Entry], user: str
) -> AsyncGenerator[bytes, None]:
    """The list, converted in time slices. Groups that are expensive to convert go to a worker."""
    if not entries:
        yield layout.empty()
        return
    lead, separator, closing = layout.frame()
    inline, pacer = responses.inline_size(layout.form), offloading.Pacer()
    for group, size in representations.groups(entries):
        if pacer.due:
            await pacer.pause()
        if size > inline:
            yield await offloading.offload(user, layout.items, lead, group)
        else:
            yield layout.items(lead, group)
        lead = separator
    yield closing


async def _send_protobuf(
    request: http.Request,
    context: RequestContext,
    rendering: representations_protobuf.ProtobufRendering,
    entries: Sequence[Entry],
    metadata: Object,
) -> http.Response | None:
    """Sends a protobuf list. All items are encoded first, because the envelope states the total size."""
    messages = await rendering.messages(entries, context.user.name)
    pieces = rendering.collection(messages, metadata)
    if sum(map(len, messages)) < responses.STREAM_FROM:
        return await responses.whole(request, context, http.Response(200, list(pieces), rendering.form.media))
    await responses.stream(request, context, pieces, rendering.form.media)
    await asyncio.sleep(0)
    return None


def _fill(entries: Iterable[Entry], size: int) -> bool:
    """Whether the entries add up to at least ``size`` bytes."""
    for entry in entries:
        size -= len(entry.data)
        if size <= 0:
            return True
    return False
