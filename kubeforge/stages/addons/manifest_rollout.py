"""Applies an add-on's manifests: prerequisites, then the rest, then kinds that its operators add."""

from __future__ import annotations

import itertools
import time
from collections.abc import Callable, Sequence

import msgspec

from control_plane.api import errors as api_errors
from control_plane.api.meta import Object
from control_plane.api.resources import GroupVersionResource
from control_plane.client import rest
from kubeforge import errors
from kubeforge.dev.check import documents
from kubeforge.stages.addons import (
    applied_records,
    health,
    kinds,
    object_order,
    objects,
    server_side_apply,
    sources,
    waiting,
)

Tell = Callable[[str], None]


class ResolvedObject(msgspec.Struct, frozen=True):
    """An object with its API resource and its source manifest."""

    resource: GroupVersionResource
    object: Object
    manifest: documents.Manifest

    @property
    def key(self) -> objects.Key:
        return objects.key(self.object)


class AddonDeployer:
    """Applies one add-on and collects the `changes`."""

    def __init__(
        self,
        api: rest.Client,
        served: kinds.Kinds,
        addon: sources.Addon,
        note: applied_records.AppliedRecord,
        tell: Tell,
    ) -> None:
        self._api = api
        self._served = served
        self._addon = addon
        self._tell = tell
        self.note = note
        self._settled = note.settles(addon.digest)
        self._deadline = time.monotonic() + addon.settings.timeout.total_seconds()
        self.changes: list[server_side_apply.Change] = []
        self.made: list[objects.Key] = []
        self._jobs: dict[str, str] = {}

    async def run(self) -> applied_records.AppliedRecord:
        """Apply all objects, wait for them, and return the new record.

        Raises: errors.VerifyError naming the object and the reason.
        """
        ordered = sorted(self._addon.manifests, key=lambda one: object_order.rank(one.kind))
        first = [one for one in ordered if object_order.is_first(one.kind)]
        late: list[documents.Manifest] = []
        parts = await self._wave(first, late)
        definitions = [part for part in parts if part.object["kind"] == objects.DEFINITION[1]]
        await self._ready(definitions)
        if definitions:
            self._served.forget()
        parts += await self._wave([one for one in ordered if one not in first], late)
        # Their kinds come from operators that have only now been started.
        for manifest in late:
            parts += await self._apply_all([await self._part(manifest)])
        if self._addon.settings.wait:
            await self._ready(parts)
        return msgspec.structs.replace(
            self.note, digest=self._addon.digest, objects=tuple(self.made), unfinished=False, jobs=self._jobs
        )

    async def _wave(
        self, manifests: Sequence[documents.Manifest], late: list[documents.Manifest]
    ) -> list[ResolvedObject]:
        parts = []
        for manifest in manifests:
            try:
                parts.append(await resolve(self._served, self._addon, manifest))
            except kinds.UnknownKind:
                late.append(manifest)
        return await self._apply_all(parts)

    async def _part(self, manifest: documents.Manifest) -> ResolvedObject:
        """Wait for a kind that an operator of this add-on defines when it starts."""
        operators = any(health.is_workload(one.object) for one in self._addon.manifests)
        seconds = server_side_apply.MOMENT if _may_be_custom(manifest.object) else 0
        deadline = (
            self._deadline if seconds and operators else min(self._deadline, time.monotonic() + seconds)
        )
        try:
            return await server_side_apply.retry(
                lambda: resolve(self._served, self._addon, manifest),
                deadline,
                lambda text: self._tell(f"{manifest.shown}: {text}"),
            )
        except (kinds.UnknownKind, rest.Unavailable) as error:
            raise self._failure(manifest, error) from error

    async def _apply_all(self, parts: list[ResolvedObject]) -> list[ResolvedObject]:
        """Apply objects, concurrently within each rank."""
        self.made += [part.key for part in parts]
        known = {*self.note.objects}
        if not known.issuperset(self.made) or not (self._settled or self.note.unfinished):
            # Record the objects before creating them, so that the next run knows them after a crash.
            self.note = msgspec.structs.replace(
                self.note,
                objects=tuple(dict.fromkeys((*self.note.objects, *self.made))),
                unfinished=True,
            )
            await applied_records.write(self._api, self.note)
        for _, same in itertools.groupby(parts, key=lambda part: object_order.rank(part.object["kind"])):
            await server_side_apply.each(same, self._apply)
        return parts

    async def _apply(self, part: ResolvedObject) -> None:
        if await self._is_done(part):
            return
        try:
            change = await server_side_apply.retry(
                lambda: server_side_apply.apply(self._api, part.resource, part.object, settled=self._settled),
                self._deadline,
                lambda text: self._tell(f"{part.key}: {text}"),
            )
        except (api_errors.StatusError, rest.Unavailable) as error:
            raise self._failure(part.manifest, error) from error
        if change is not None:
            self.changes.append(change)
            self._tell(f"{change.action} {change.key}")

    async def _is_done(self, part: ResolvedObject) -> bool:
        """Return whether this is an unchanged Job that has run and deleted itself, and must not run again."""
        if not removes_itself(part.object):
            return False
        name, now = str(part.key), objects.digest(part.object)
        self._jobs[name] = now
        return (
            self.note.jobs.get(name) == now
            and await server_side_apply.current(self._api, part.resource, part.key) is None
        )

    async def _ready(self, parts: Sequence[ResolvedObject]) -> None:
        watched = [(part.resource, part.key) for part in parts if health.is_watched(part.object)]
        await waiting.until_ready(self._api, self._addon.name, watched, self._deadline, self._tell)

    def _failure(self, manifest: documents.Manifest, error: Exception) -> errors.VerifyError:
        hint = "correct it, then run: kubeforge up"
        if "immutable" in str(getattr(error, "message", "")):
            where = f" -n {manifest.namespace}" if manifest.namespace else ""
            delete = f"kubectl delete {manifest.kind.lower()} {manifest.name}{where}"
            hint = f"to recreate it, run `{delete}` and then: kubeforge up"
        place = f"{manifest.path}:{manifest.line(server_side_apply.field(error))}"
        return errors.VerifyError(
            f"add-on {self._addon.name}: {manifest.shown} ({place}): "
            f"{server_side_apply.error_message(error)}",
            hint=hint,
        )


async def resolve(served: kinds.Kinds, addon: sources.Addon, manifest: documents.Manifest) -> ResolvedObject:
    """Look up a manifest's resource, and add its namespace and add-on label.

    Raises: kinds.UnknownKind.
    """
    resource = await served.of(manifest.object)
    made = objects.complete(manifest.object, resource, addon.settings.namespace)
    return ResolvedObject(resource, objects.labelled(made, addon.name), manifest)


def _may_be_custom(obj: Object) -> bool:
    """Return whether a CRD could add this kind. Groups without a dot are built in."""
    return "." in str(obj["apiVersion"]).rpartition("/")[0]


def removes_itself(obj: Object) -> bool:
    return obj["kind"] == "Job" and "ttlSecondsAfterFinished" in (obj.get("spec") or {})
