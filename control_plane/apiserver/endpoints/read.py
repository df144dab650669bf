"""GET of one object and of a list. Source: k8s.io/apiserver/pkg/endpoints/handlers/get.go."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Sequence

from control_plane.api.meta import Object
from control_plane.apiserver import http
from control_plane.apiserver.endpoints import forms_protobuf, negotiation, options, responses
from control_plane.apiserver.endpoints.target import Target
from control_plane.apiserver.registry.interface import ListResult
from control_plane.apiserver.request import RequestContext
from control_plane.apiserver.storage.interface import Entry


async def get(
    request: http.Request,
    context: RequestContext,
    query: options.Query,
    target: Target,
) -> http.Response:
    form = target.form(request, query)
    version = options.first(query, "resourceVersion") if query else ""
    reply = await target.registry.get(context, target.namespace(context), context.info.name, version)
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
    """A short list whole; a long one goes out in pieces, never held as one."""
    page = result.page
    metadata: Object = {"resourceVersion": str(page.revision)}
    if result.continue_token:
        metadata["continue"] = result.continue_token
        if page.remaining is not None:
            metadata["remainingItemCount"] = page.remaining
    rendering = target.rendering(form)
    if isinstance(rendering, forms_protobuf.ProtobufRendering):
        return await _send_protobuf(request, context, rendering, page.entries, metadata)
    pieces = rendering.list(page.entries, metadata)
    small = len(page.entries) <= responses.GROUP or not _fill(page.entries, responses.STREAM_FROM)
    if form.pretty or form.media != negotiation.JSON or small:
        return responses.from_bytes(request, list(pieces), form)
    await responses.stream(request, context, _newline(pieces), form.media)
    await asyncio.sleep(0)
    return None


async def _send_protobuf(
    request: http.Request,
    context: RequestContext,
    rendering: forms_protobuf.ProtobufRendering,
    entries: Sequence[Entry],
    metadata: Object,
) -> http.Response | None:
    """The envelope comes first and tells the whole size, so that all items are encoded before."""
    messages = await rendering.messages(entries)
    pieces = rendering.collection(messages, metadata)
    if len(messages) <= responses.GROUP or sum(map(len, messages)) < responses.STREAM_FROM:
        return responses.from_bytes(request, list(pieces), rendering.form)
    await responses.stream(request, context, pieces, rendering.form.media)
    await asyncio.sleep(0)
    return None


def _fill(entries: Iterable[Entry], size: int) -> bool:
    """Whether they have so many bytes together."""
    for entry in entries:
        size -= len(entry.data)
        if size <= 0:
            return True
    return False


def _newline(pieces: Iterable[bytes]) -> Iterable[bytes]:
    yield from pieces
    yield b"\n"
