"""Finds what `up` would change in add-ons, using server-side dry runs."""

from collections.abc import Collection, Sequence

import msgspec

from control_plane.api import errors as api_errors
from control_plane.api.resources import NAMESPACES
from control_plane.client import rest
from kubeforge.addons import (
    applied_records,
    cni_placement,
    health,
    helm_commands,
    kinds,
    manifest_rollout,
    objects,
    pruning,
    release_data,
    release_guard,
    release_secrets,
    server_side_apply,
    sources,
    waiting,
)
from kubeforge.addons.upgrade_policy import needs_reinstall, preview_changes, upgrade_reason
from kubeforge.dev.check import documents


async def objects_to_await(
    discovery: kinds.DiscoveryCache, release: release_secrets.Release, namespace: str
) -> list[waiting.WatchedObject]:
    """Return the release's objects that have a readiness check."""
    manifests = filter(health.has_readiness_check, release.manifests)
    return [(item.resource, item.key) for item in await release_guard.locate(discovery, manifests, namespace)]


async def check_upgrade(
    api: rest.Client,
    discovery: kinds.DiscoveryCache,
    helm: helm_commands.Helm,
    addon: sources.Addon,
    record: applied_records.AppliedRecord,
) -> int:
    """Check that Helm may upgrade a release, and return its highest revision.

    Raises: release_guard.UntrustedRelease.
    """
    namespace = addon.settings.namespace or "default"
    record = msgspec.structs.replace(record, namespace=namespace)
    try:
        return await release_guard.check(api, discovery, record)
    except release_guard.UntrustedRelease as untrusted:
        # One of the chart's own objects may have lost Helm's annotations. Rendering reads no record.
        try:
            manifests = await helm.render_chart(addon, namespace, new=True)
        except helm_commands.HelmError:
            raise untrusted from None
        rendered = {item.key for item in await release_guard.locate(discovery, manifests, namespace)}
        return await release_guard.check(api, discovery, record, rendered=rendered)


async def plan_changes(
    api: rest.Client, helm: helm_commands.Helm, addons: Sequence[sources.Addon], kept: Collection[str] = ()
) -> list[tuple[str, server_side_apply.Change]]:
    """What `up` would do, by add-on."""
    discovery = kinds.DiscoveryCache(api)
    records = await applied_records.read(api)
    result: list[tuple[str, server_side_apply.Change]] = []
    retained_keys: list[objects.Key] = []
    addons = [await cni_placement.keep_in_place(api, addon, records.get(addon.name)) for addon in addons]
    for addon in addons:
        record = records.get(addon.name)
        if addon.settings.namespace:
            key = objects.Key(*objects.NAMESPACE, "", addon.settings.namespace)
            if await server_side_apply.get_live_object(api, NAMESPACES, key) is None:
                result.append((addon.name, server_side_apply.Change(action="create", key=key)))
            retained_keys.append(key)
        if record is not None and needs_reinstall(addon, record):
            result += [
                (addon.name, change) for change in await _plan_removal(api, discovery, record, retained_keys)
            ]
            record = None
        if addon.chart:
            result += [
                (addon.name, change) for change in await _plan_chart(api, discovery, helm, addon, record)
            ]
            continue
        parts, planned_items = await _plan_manifests(api, discovery, addon, record)
        retained_keys += parts
        result += [(addon.name, change) for change in planned_items]
    for addon in addons:
        record = records.get(addon.name)
        if record is not None and not needs_reinstall(addon, record):
            stale_keys = [key for key in record.objects if key not in retained_keys]
            result += [
                (addon.name, _removal_to_change(removal))
                for removal in await pruning.plan_removals(api, discovery, stale_keys)
            ]
    listed_names = {*kept, *(addon.name for addon in addons)}
    for name in reversed([name for name in records if name not in listed_names]):
        result += [
            (name, change) for change in await _plan_removal(api, discovery, records[name], retained_keys)
        ]
    return result


async def _plan_manifests(
    api: rest.Client,
    discovery: kinds.DiscoveryCache,
    addon: sources.Addon,
    record: applied_records.AppliedRecord | None,
) -> tuple[list[objects.Key], list[server_side_apply.Change]]:
    jobs = record.jobs if record else {}
    is_fully_applied = record is not None and record.is_fully_applied(addon.digest)

    async def plan_manifest(
        manifest: documents.Manifest,
    ) -> tuple[objects.Key, server_side_apply.Change | None]:
        try:
            resolved_manifest = await manifest_rollout.resolve_manifest(discovery, addon, manifest)
        except kinds.UnknownKind:
            key = objects.object_key(manifest.object)
            return key, server_side_apply.Change(action="create", key=key)
        try:
            change = await server_side_apply.apply(
                api,
                resolved_manifest.resource,
                resolved_manifest.object,
                settled=is_fully_applied,
                dry_run=True,
            )
        except api_errors.StatusError as error:
            if api_errors.is_not_found(error):
                return resolved_manifest.key, server_side_apply.Change(
                    action="create", key=resolved_manifest.key
                )
            if "does not support dry run" in error.message:  # a webhook prevents the comparison
                return resolved_manifest.key, None
            message = f"! {server_side_apply.error_message(error)}"
            return resolved_manifest.key, server_side_apply.Change(
                action="cannot be compared:", key=resolved_manifest.key, diff=message
            )
        already_ran = manifest_rollout.is_self_deleting_job(resolved_manifest.object) and jobs.get(
            str(resolved_manifest.key)
        ) == objects.digest(resolved_manifest.object)
        return resolved_manifest.key, None if already_ran and change and change.action == "create" else change

    planned_items = await server_side_apply.map_concurrently(addon.manifests, plan_manifest)
    return [key for key, _ in planned_items], [change for _, change in planned_items if change]


async def _plan_chart(
    api: rest.Client,
    discovery: kinds.DiscoveryCache,
    helm: helm_commands.Helm,
    addon: sources.Addon,
    record: applied_records.AppliedRecord | None,
) -> list[server_side_apply.Change]:
    namespace = addon.settings.namespace or "default"
    history = await release_secrets.list_revisions(api, addon.name, namespace)
    old_record = record or applied_records.AppliedRecord(name=addon.name, source="chart")
    reason = await upgrade_reason(api, discovery, addon, old_record, history)
    if not reason:
        return []
    release = objects.Key("helm.sh", "Release", namespace, addon.name)
    action = "upgrade" if history else "install"
    try:
        await check_upgrade(api, discovery, helm, addon, old_record)
        rendered_chart = await helm.render_chart(addon, namespace, new=not history)
    except release_guard.UntrustedRelease as error:
        return [_skipped(release, error)]
    except helm_commands.HelmError as error:
        return [server_side_apply.Change(action=action, key=release, diff=f"! {error}")]
    object_changes = await preview_changes(api, discovery, rendered_chart, namespace)
    if history:
        rendered = {item.key for item in await release_guard.locate(discovery, rendered_chart, namespace)}
        old_objects = await release_guard.locate(discovery, history[-1].manifests, namespace)
        object_changes += await _plan_deletions(
            api, discovery, [item for item in old_objects if item.key not in rendered]
        )
    return [server_side_apply.Change(action=action, key=release, diff=f"@ {reason}"), *object_changes]


def _skipped(release: objects.Key, error: release_guard.UntrustedRelease) -> server_side_apply.Change:
    return server_side_apply.Change(action="skip", key=release, diff=f"! {error.message}")


async def _plan_deletions(
    api: rest.Client,
    discovery: kinds.DiscoveryCache,
    located: Sequence[release_guard.Located],
) -> list[server_side_apply.Change]:
    """Return what happens to those of a release's objects that exist and do not ask to be kept."""
    kept = await release_data.find_kept(api, discovery, {item.key for item in located})
    exceptions = {removal.key: _removal_to_change(removal) for removal in kept}
    return [
        exceptions.get(key) or server_side_apply.Change(action="delete", key=key)
        for resource, key, _ in located
        if (live := await server_side_apply.get_live_object(api, resource, key))
        and not release_guard.is_kept(live)
    ]


async def _plan_removal(
    api: rest.Client,
    discovery: kinds.DiscoveryCache,
    record: applied_records.AppliedRecord,
    retained_keys: Sequence[objects.Key],
) -> list[server_side_apply.Change]:
    result, deleted_keys = [], []
    namespace = record.namespace or "default"
    if record.chart and await release_secrets.has_records(api, record.name, namespace):
        key = objects.Key("helm.sh", "Release", namespace, record.name)
        try:
            await release_guard.check(api, discovery, record, uninstalls=True)
        except release_guard.UntrustedRelease as error:
            return [_skipped(key, error)]
        history = await release_secrets.list_revisions(api, record.name, namespace)
        located = await release_guard.locate(discovery, history[0].manifests if history else (), namespace)
        deletions = await _plan_deletions(api, discovery, located)
        result = [server_side_apply.Change(action="uninstall", key=key), *deletions]
        deleted_keys = [change.key for change in deletions if change.action == "delete"]
    stale_keys = [key for key in record.objects if key not in retained_keys]
    return result + [
        _removal_to_change(removal)
        for removal in await pruning.plan_removals(api, discovery, stale_keys, deleted_keys)
    ]


def _removal_to_change(removal: pruning.Removal) -> server_side_apply.Change:
    if removal.why:
        return server_side_apply.Change(action="leave alone", key=removal.key, diff=f"@ {removal.why}")
    return server_side_apply.Change(action="delete", key=removal.key)
