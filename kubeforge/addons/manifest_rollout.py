"""Applies an add-on's manifests: prerequisites, then the rest, then kinds that its operators add."""

import itertools
from collections.abc import Callable, Sequence

import msgspec

from control_plane.api import errors as api_errors
from control_plane.api.meta import Object
from control_plane.api.resources import GroupVersionResource
from control_plane.client import rest
from kubeforge import errors
from kubeforge.addons import (
    applied_records,
    health,
    kinds,
    object_order,
    objects,
    server_side_apply,
    sources,
    waiting,
)
from kubeforge.dev.check import documents
from kubeforge.waiting import now

type ProgressCallback = Callable[[str], None]


class ResolvedObject(msgspec.Struct, frozen=True):
    """An object with its API resource and its source manifest."""

    resource: GroupVersionResource
    object: Object
    manifest: documents.Manifest

    @property
    def key(self) -> objects.Key:
        return objects.object_key(self.object)


class AddonDeployer:
    """Applies one add-on and collects the `changes`."""

    def __init__(
        self,
        api: rest.Client,
        discovery: kinds.DiscoveryCache,
        addon: sources.Addon,
        record: applied_records.AppliedRecord,
        report: ProgressCallback,
    ) -> None:
        self._api = api
        self._discovery = discovery
        self._addon = addon
        self._report_progress = report
        self.record = record
        self._is_fully_applied = record.is_fully_applied(addon.digest)
        self._ready_deadline = now() + addon.settings.timeout.total_seconds()
        self.changes: list[server_side_apply.Change] = []
        self.applied_keys: list[objects.Key] = []
        self._job_digests: dict[str, str] = {}

    async def run(self) -> applied_records.AppliedRecord:
        """Apply all objects, wait for them, and return the new record.

        Raises: errors.VerifyError naming the object and the reason.
        """
        sorted_manifests = sorted(
            self._addon.manifests, key=lambda manifest: object_order.apply_order_rank(manifest.kind)
        )
        prerequisites = [
            manifest for manifest in sorted_manifests if object_order.is_prerequisite(manifest.kind)
        ]
        deferred_manifests: list[documents.Manifest] = []
        parts = await self._apply_wave(prerequisites, deferred_manifests)
        crds = [
            resolved_manifest
            for resolved_manifest in parts
            if resolved_manifest.object["kind"] == objects.CRD_KIND
        ]
        await self._wait_until_ready(crds)
        if crds:
            self._discovery.invalidate()
        parts += await self._apply_wave(
            [manifest for manifest in sorted_manifests if manifest not in prerequisites], deferred_manifests
        )
        # Their kinds come from operators that have only now been started.
        for manifest in deferred_manifests:
            parts += await self._apply_all([await self._wait_for_kind_and_resolve(manifest)])
        if self._addon.settings.wait:
            await self._wait_until_ready(parts)
        return msgspec.structs.replace(
            self.record,
            digest=self._addon.digest,
            objects=tuple(self.applied_keys),
            unfinished=False,
            jobs=self._job_digests,
        )

    async def _apply_wave(
        self, manifests: Sequence[documents.Manifest], deferred_manifests: list[documents.Manifest]
    ) -> list[ResolvedObject]:
        parts = []
        for manifest in manifests:
            try:
                parts.append(await resolve_manifest(self._discovery, self._addon, manifest))
            except kinds.UnknownKind:
                deferred_manifests.append(manifest)
        return await self._apply_all(parts)

    async def _wait_for_kind_and_resolve(self, manifest: documents.Manifest) -> ResolvedObject:
        """Wait for a kind that an operator of this add-on defines when it starts."""
        has_workloads = any(health.is_workload(manifest.object) for manifest in self._addon.manifests)
        seconds = server_side_apply.BRIEF_RETRY_SECONDS if _may_be_custom_kind(manifest.object) else 0
        deadline = (
            self._ready_deadline if seconds and has_workloads else min(self._ready_deadline, now() + seconds)
        )
        try:
            return await server_side_apply.retry_transient_errors(
                lambda: resolve_manifest(self._discovery, self._addon, manifest),
                deadline,
                lambda text: self._report_progress(f"{manifest.display_name}: {text}"),
            )
        except (kinds.UnknownKind, rest.Unavailable) as error:
            raise self._to_verify_error(manifest, error) from error

    async def _apply_all(self, parts: list[ResolvedObject]) -> list[ResolvedObject]:
        """Apply objects, concurrently within each rank."""
        self.applied_keys += [resolved_manifest.key for resolved_manifest in parts]
        recorded_keys = {*self.record.objects}
        if not recorded_keys.issuperset(self.applied_keys) or not (
            self._is_fully_applied or self.record.unfinished
        ):
            # Record the objects before creating them, so that the next run knows them after a crash.
            self.record = msgspec.structs.replace(
                self.record,
                objects=tuple(dict.fromkeys((*self.record.objects, *self.applied_keys))),
                unfinished=True,
            )
            await applied_records.write(self._api, self.record)
        for _, batch in itertools.groupby(
            parts, key=lambda part: object_order.apply_order_rank(part.object["kind"])
        ):
            await server_side_apply.map_concurrently(batch, self._apply_object)
        return parts

    async def _apply_object(self, part: ResolvedObject) -> None:
        if await self._is_finished_job(part):
            return
        try:
            change = await server_side_apply.retry_transient_errors(
                lambda: server_side_apply.apply(
                    self._api, part.resource, part.object, settled=self._is_fully_applied
                ),
                self._ready_deadline,
                lambda text: self._report_progress(f"{part.key}: {text}"),
            )
        except (api_errors.StatusError, rest.Unavailable) as error:
            raise self._to_verify_error(part.manifest, error) from error
        if change is not None:
            self.changes.append(change)
            self._report_progress(f"{change.action} {change.key}")

    async def _is_finished_job(self, part: ResolvedObject) -> bool:
        """Return whether this is an unchanged Job that has run and deleted itself, and must not run again."""
        if not is_self_deleting_job(part.object):
            return False
        name, digest = str(part.key), objects.digest(part.object)
        self._job_digests[name] = digest
        return (
            self.record.jobs.get(name) == digest
            and await server_side_apply.get_live_object(self._api, part.resource, part.key) is None
        )

    async def _wait_until_ready(self, parts: Sequence[ResolvedObject]) -> None:
        watched_objects = [
            (resolved_manifest.resource, resolved_manifest.key)
            for resolved_manifest in parts
            if health.has_readiness_check(resolved_manifest.object)
        ]
        await waiting.wait_until_ready(
            self._api, self._addon.name, watched_objects, self._ready_deadline, self._report_progress
        )

    def _to_verify_error(self, manifest: documents.Manifest, error: Exception) -> errors.VerifyError:
        hint = "correct it, then run: kubeforge up"
        if "immutable" in str(getattr(error, "message", "")):
            namespace_flag = f" -n {manifest.namespace}" if manifest.namespace else ""
            delete_command = f"kubectl delete {manifest.kind.lower()} {manifest.name}{namespace_flag}"
            hint = f"to recreate it, run `{delete_command}` and then: kubeforge up"
        location = f"{manifest.path}:{manifest.line(server_side_apply.first_invalid_field(error))}"
        return errors.VerifyError(
            f"add-on {self._addon.name}: {manifest.display_name} ({location}): "
            f"{server_side_apply.error_message(error)}",
            hint=hint,
        )


async def resolve_manifest(
    discovery: kinds.DiscoveryCache, addon: sources.Addon, manifest: documents.Manifest
) -> ResolvedObject:
    """Look up a manifest's resource, and add its namespace and add-on label.

    Raises: kinds.UnknownKind.
    """
    resource = await discovery.resource_for(manifest.object)
    normalized_obj = objects.normalize_for_apply(manifest.object, resource, addon.settings.namespace)
    return ResolvedObject(resource, objects.with_addon_label(normalized_obj, addon.name), manifest)


def _may_be_custom_kind(obj: Object) -> bool:
    """Return whether a CRD could add this kind. Groups without a dot are built in."""
    return "." in str(obj["apiVersion"]).rpartition("/")[0]


def is_self_deleting_job(obj: Object) -> bool:
    return obj["kind"] == "Job" and "ttlSecondsAfterFinished" in (obj.get("spec") or {})
