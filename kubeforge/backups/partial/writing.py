"""Writes the objects through the API. Every part can be repeated."""

import copy
import functools
import itertools
from collections.abc import Callable, Mapping, Sequence
from http import HTTPStatus

from control_plane.api import errors as api_errors
from control_plane.api import meta, resources, url_paths
from control_plane.api.meta import Object
from control_plane.api.resources import GroupVersionResource
from control_plane.client import rest
from kubeforge import api_session, errors, waiting
from kubeforge.addons import kinds, server_side_apply
from kubeforge.addons.objects import Key
from kubeforge.backups.partial import adapting, model, omissions
from kubeforge.backups.partial.decision import Write
from kubeforge.effects import report
from kubeforge.volumes.rebinding import get_or_none

_WAIT_SECONDS = 120.0
"""For a new CRD to be served, and for a webhook whose own pods are being restored."""


class Rejected(errors.ConvergeError):
    """The API has not accepted some objects."""


async def resource_for(
    discovery: kinds.DiscoveryCache, key: Key, sample: Object | None = None
) -> GroupVersionResource | None:
    """Return a kind's resource, in the version of `sample` if that is still served."""
    if sample:
        try:
            return await discovery.resource_for(sample)
        except kinds.UnknownKind:
            pass
    return await discovery.resource_for_group_kind(key.group, key.kind)


async def get_referenced(
    api: rest.Client, resource: GroupVersionResource, name: str, namespace: str = ""
) -> Object | None:
    """A tenant's reference may have a name that no object can have."""
    try:
        return await get_or_none(api, resource, name, namespace)
    except url_paths.InvalidPath:
        return None


def _in_version(body: Object, resource: GroupVersionResource) -> tuple[Object, dict[str, str]]:
    """If the stored version is no longer served, a field that the new one lacks must not vanish silently."""
    if body["apiVersion"] == resource.api_version:
        return copy.deepcopy(body), {}
    return copy.deepcopy(body) | {"apiVersion": resource.api_version}, {"fieldValidation": "Strict"}


async def replace(
    api: rest.Client, resource: GroupVersionResource, body: Object, params: Mapping[str, str] | None = None
) -> Object:
    body, strictness = _in_version(body, resource)
    present = await api.get(resource, meta.name_of(body), meta.namespace_of(body))
    return await api.update(
        resource, adapting.replacement(body, present), params={**strictness, **(params or {})}
    )


class Writer:
    """Methods raise `Rejected`, rest.Unavailable and api_errors.StatusError."""

    def __init__(
        self,
        api: rest.Client,
        writes: Sequence[Write],
        namespace: str,
        progress: Callable[[str], None],
        warn: Callable[[str], None],
    ) -> None:
        self._api, self._namespace, self._progress, self._warn = api, namespace, progress, warn
        self._discovery = kinds.DiscoveryCache(api)
        self._writes = {write.key: write for write in writes}
        self._dependents = omissions.dependents_of({write.key: write.stored for write in writes})
        self._written: dict[Key, Object] = {}

    async def write(self, *, is_early: bool) -> None:
        """Write the objects from before or after the volumes' data. One failure does not stop the others."""
        pending = [write for write in self._writes.values() if write.is_early == is_early]
        wait, rejected = (
            api_session.wait_for(self._api, _WAIT_SECONDS, report=self._progress),
            dict[Key, str](),
        )
        while pending:
            delayed = dict[Key, str]()
            attempt = functools.partial(self._attempt, delayed=delayed, rejected=rejected)
            for _, batch in itertools.groupby(pending, self._batch):
                await server_side_apply.map_concurrently(batch, attempt)
            pending = [write for write in pending if write.key in delayed]
            try:
                if pending:
                    await wait.sleep(
                        report.clip(f"{pending[0].key}: {delayed[pending[0].key]}"), state=len(pending)
                    )
            except waiting.TimedOut:
                rejected |= delayed
                break
        if rejected:
            lines = [report.clip(f"{key} was not restored: {reason}") for key, reason in rejected.items()]
            raise Rejected(
                "\n".join(report.bounded(lines)),
                hint="correct that and run the command again, or leave one out with --exclude KIND/NAME",
            )

    def _batch(self, write: Write) -> object:
        """Objects of one kind are written at once, unless they own others or compete for addresses."""
        is_alone = write.key in self._dependents or model.kind_of(write.key) == model.SERVICE
        return write.key if is_alone else model.kind_of(write.key)

    async def _attempt(self, write: Write, delayed: dict[Key, str], rejected: dict[Key, str]) -> None:
        for failures in (rejected, delayed):  # An owner would recreate a dependent that is not there yet.
            if blocker := next((it for it in self._dependents.get(write.key, ()) if it in failures), None):
                failures[write.key] = f"it waits for {blocker}"
                return
        try:
            await self._write(write)
        except kinds.UnknownKind as error:
            delayed[write.key] = str(error)
        except api_errors.StatusError as error:
            may_pass = api_session.is_temporary(error) or api_errors.is_conflict(error)
            (delayed if may_pass else rejected)[write.key] = error.message

    async def _resource(self, write: Write) -> GroupVersionResource:
        if not (resource := await resource_for(self._discovery, write.key, write.body)):
            raise kinds.UnknownKind(write.body["apiVersion"], write.key.kind)
        return resource

    async def _write(self, write: Write) -> None:
        resource, status = await self._resource(write), adapting.status_to_restore(write.stored)
        if write.action == "replace":
            obj = await replace(self._api, resource, write.body)
        else:
            obj = await self._create(resource, write, status)
        self._written[write.key] = obj
        if status and write.action != "replace":
            await self._restore_status(resource, write, obj, status)
        for key in self._dependents.get(write.key, ()):
            await self._link(self._writes[key])
        if write.pv:
            await self._bind(write.pv, obj)
        if managers := write.stored["metadata"].get("managedFields"):
            # The write has made us the manager of every field, with which a server-side apply would conflict.
            await self._patch(resource, obj, {"metadata": {"managedFields": managers}})

    async def _create(self, resource: GroupVersionResource, write: Write, status: Object | None) -> Object:
        body, params = _in_version(write.body, resource)
        name, namespace, kind = meta.name_of(body), meta.namespace_of(body), model.kind_of(write.key)
        if owners := await self._owner_references(write):
            body["metadata"]["ownerReferences"] = owners
        if status and kind == model.JOB:
            body["spec"]["suspend"] = True  # Until it has its status.
        elif status:
            body["status"] = status  # For a CRD without the subresource.
        obj = await get_or_none(self._api, resource, name, namespace) if write.action == "finish" else None
        changed = list[str]()
        while obj is None:  # Each round drops one more address, or ends the loop.
            try:
                obj = await self._api.create(resource, body, params=params)
            except api_errors.StatusError as error:
                if api_errors.is_already_exists(error):
                    obj = await self._api.get(resource, name, namespace)
                    break
                causes = (error.details.get("causes") or ()) if kind == model.SERVICE else ()
                fields = [cause["field"] for cause in causes if cause.get("field")]
                if not (dropped := [it for field in fields for it in adapting.drop_addresses(body, field)]):
                    raise
                changed += dropped
        if changed:
            self._warn(f"{write.key} has lost its {' and its '.join(changed)}, which it cannot have here")
        if (kind, name) == (("", "ServiceAccount"), "default") and adapting.differences(body, obj):
            return await replace(self._api, resource, write.body)  # A controller was faster.
        return obj

    async def _restore_status(
        self, resource: GroupVersionResource, write: Write, obj: Object, status: Object
    ) -> None:
        if model.kind_of(write.key) != model.JOB:
            if write.action == "finish":  # What its operator has reported since is newer.
                status = status | (obj.get("status") or {})
            await self._patch(resource, obj, {"status": status}, "status")
        elif obj["spec"].get("suspend"):
            await self._patch(resource, obj, {"status": status}, "status")
            await self._patch(resource, obj, {"spec": {"suspend": bool(write.body["spec"].get("suspend"))}})

    async def _patch(
        self, resource: GroupVersionResource, obj: Object, patch: Object, subresource: str = ""
    ) -> None:
        """An object may be gone already, such as a Job whose time to live is over."""
        patch = patch | {"metadata": {**patch.get("metadata", {}), "uid": meta.uid_of(obj)}}
        try:
            await self._api.patch(
                resource, meta.name_of(obj), patch, meta.namespace_of(obj), subresource=subresource
            )
        except api_errors.StatusError as error:
            if error.code != HTTPStatus.NOT_FOUND:
                raise

    async def _find(self, key: Key, write: Write | None = None) -> Object | None:
        resource = await resource_for(self._discovery, key, write.body if write else None)
        name = meta.name_of(write.body) if write else key.name
        return await get_referenced(self._api, resource, name, self._namespace) if resource else None

    async def _owner_references(self, write: Write) -> list[Object]:
        """Return the references to the owners that exist. With any other, the object would be collected."""
        found = []
        for reference in meta.owner_references(write.stored):
            key = model.owner_key(reference)
            owner = self._written.get(key) or await self._find(key, self._writes.get(key))
            if owner and not meta.is_deleting(owner):
                found.append(
                    {
                        **reference,
                        "apiVersion": owner["apiVersion"],
                        "name": meta.name_of(owner),
                        "uid": meta.uid_of(owner),
                    }
                )
        return found

    async def _link(self, write: Write) -> None:
        """Add a dependent's new owners, unless it has been adopted meanwhile."""
        if not (obj := await self._find(write.key, write)):
            return
        present = meta.owner_references(obj)
        added = [
            reference
            for reference in await self._owner_references(write)
            if all(other["uid"] != reference["uid"] for other in present)
            if not (reference.get("controller") and meta.controller_of(obj))
        ]
        if added:
            await self._patch(
                await self._resource(write), obj, {"metadata": {"ownerReferences": [*present, *added]}}
            )

    async def _bind(self, pv: Object, pvc: Object) -> None:
        """Reserve a retained PV for the PVC that has replaced its old one."""
        if pvc["spec"].get("volumeName") != meta.name_of(pv):
            raise api_errors.bad_request("somebody else has created it meanwhile")
        claim = {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "uid": meta.uid_of(pvc)}
        claim |= {"namespace": meta.namespace_of(pvc), "name": meta.name_of(pvc)}
        present = await get_or_none(self._api, resources.PERSISTENT_VOLUMES, meta.name_of(pv))
        if present is None:
            body = adapting.clean(pv)
            body["spec"]["claimRef"] = claim
            await self._api.create(resources.PERSISTENT_VOLUMES, body)
            return
        holder = present["spec"].get("claimRef") or claim
        if (holder.get("namespace"), holder.get("name")) != (claim["namespace"], claim["name"]):
            raise api_errors.bad_request(f"its PV {meta.name_of(pv)} has another PVC by now")
        if (present["spec"].get("claimRef") or {}).get("uid") != claim["uid"]:
            patch = {"spec": {"claimRef": {**claim, "resourceVersion": None}}}
            await self._patch(resources.PERSISTENT_VOLUMES, present, patch)
