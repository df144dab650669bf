"""Lists that can be long. They are read in pages, and only what the caller needs is decoded.

    async for secret in api_lists.each(api, SECRETS, metadata_only=True): ...
    unready = await api_lists.pods(api, where=lambda pod: not meta.is_condition_true(pod, "Ready"))

Decoding a pod takes several times as long as receiving it, and a third of it is `managedFields`.
"""

from collections.abc import AsyncIterator, Callable
from typing import Any, TypedDict, cast

import msgspec

from control_plane.api import resources
from control_plane.api.meta import Object
from control_plane.client import rest

PAGE_SIZE = 1000
UNFINISHED = "status.phase!=Succeeded,status.phase!=Failed"
"""The field selector of the pods that run, or have yet to."""


class _Metadata(TypedDict, total=False):
    name: Any
    generateName: Any
    namespace: Any
    uid: Any
    resourceVersion: Any
    generation: Any
    creationTimestamp: Any
    deletionTimestamp: Any
    deletionGracePeriodSeconds: Any
    labels: Any
    annotations: Any
    ownerReferences: Any
    finalizers: Any


class _Unmanaged(TypedDict, total=False):
    metadata: _Metadata
    spec: Any
    status: Any


class _BriefMetadata(TypedDict, total=False):
    name: Any
    namespace: Any
    uid: Any
    deletionTimestamp: Any


class _BriefVolume(TypedDict, total=False):
    name: Any
    persistentVolumeClaim: Any
    ephemeral: Any


class _BriefSpec(TypedDict, total=False):
    nodeName: Any
    volumes: list[_BriefVolume] | None


class _BriefCondition(TypedDict, total=False):
    type: Any
    status: Any


class _BriefContainer(TypedDict, total=False):
    restartCount: Any


class _BriefStatus(TypedDict, total=False):
    phase: Any
    conditions: list[_BriefCondition] | None
    initContainerStatuses: list[_BriefContainer] | None
    containerStatuses: list[_BriefContainer] | None


class BriefPod(TypedDict, total=False):
    """The fields that say where a pod is, which PVCs it uses, and whether it is well."""

    metadata: _BriefMetadata
    spec: _BriefSpec
    status: _BriefStatus


_UNMANAGED, _BRIEF_POD = msgspec.json.Decoder(_Unmanaged), msgspec.json.Decoder(BriefPod)


def without_managed_fields(item: msgspec.Raw) -> Object:
    """A `decode_item` for the kinds that have nothing but metadata, a spec and a status."""
    return cast(Object, _UNMANAGED.decode(item))


async def each(
    api: rest.Client,
    resource: resources.GroupVersionResource,
    namespace: str = "",
    *,
    limit: int = PAGE_SIZE,
    **options: Any,
) -> AsyncIterator[Object]:
    """Yield the objects of one consistent list. The `options` are those of `rest.Client.list`.

    Raises: rest.Unavailable, api_errors.StatusError.
    """
    token = ""
    while True:
        page = await api.list(resource, namespace, limit=limit, continue_token=token, **options)
        for item in page.items:
            yield item
        if not (token := page.continue_token):
            return


async def pods(
    api: rest.Client, namespace: str = "", *, where: Callable[[Object], bool] | None = None, **selectors: str
) -> list[Object]:
    """Return pods without their `managedFields`. `where` chooses among them, and sees only a `BriefPod`.

    Raises: rest.Unavailable, api_errors.StatusError.
    """

    def decode(item: msgspec.Raw) -> Object | None:
        is_wanted = where is None or where(cast(Object, _BRIEF_POD.decode(item)))
        return without_managed_fields(item) if is_wanted else None

    found = each(api, resources.PODS, namespace, limit=PAGE_SIZE, decode_item=decode, **selectors)
    return [pod async for pod in found]
