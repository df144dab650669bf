"""Finds what `up` would change in add-ons, using server-side dry runs."""

from __future__ import annotations

import contextlib
from collections.abc import Sequence

from control_plane.api import errors as api_errors
from control_plane.api.resources import NAMESPACES
from control_plane.client import rest
from kubeforge.dev.check import documents
from kubeforge.stages.addons import (
    applied_records,
    health,
    helm_commands,
    kinds,
    manifest_rollout,
    objects,
    pruning,
    release_secrets,
    server_side_apply,
    sources,
    waiting,
)
from kubeforge.stages.addons.upgrade_policy import needs_reinstall, preview_changes, upgrade_reason


async def watched(
    served: kinds.Kinds, release: release_secrets.Release, namespace: str
) -> list[waiting.Watched]:
    """Return the release's objects that have a readiness check."""
    found = []
    for obj in release.manifests:
        if health.is_watched(obj):
            resource = await served.of(obj)
            found.append((resource, objects.key(objects.complete(obj, resource, namespace))))
    return found


async def changes(
    api: rest.Client, helm: helm_commands.Helm, addons: Sequence[sources.Addon]
) -> list[tuple[str, server_side_apply.Change]]:
    """What `up` would do, by add-on."""
    served = kinds.Kinds(api)
    noted = await applied_records.read(api)
    found: list[tuple[str, server_side_apply.Change]] = []
    kept: list[objects.Key] = []
    for addon in addons:
        note = noted.get(addon.name)
        if addon.settings.namespace:
            key = objects.Key(*objects.NAMESPACE, "", addon.settings.namespace)
            if await server_side_apply.current(api, NAMESPACES, key) is None:
                found.append((addon.name, server_side_apply.Change(action="create", key=key)))
            kept.append(key)
        if note is not None and needs_reinstall(addon, note):
            found += [(addon.name, one) for one in await _removal(api, served, note, kept)]
            note = None
        if addon.chart:
            found += [(addon.name, one) for one in await _chart(api, served, helm, addon, note)]
            continue
        parts, told = await _manifests(api, served, addon, note)
        kept += parts
        found += [(addon.name, one) for one in told]
    for addon in addons:
        note = noted.get(addon.name)
        if note is not None and not needs_reinstall(addon, note):
            gone = [key for key in note.objects if key not in kept]
            found += [(addon.name, _removed(one)) for one in await pruning.find(api, served, gone)]
    listed = {addon.name for addon in addons}
    for name in reversed([name for name in noted if name not in listed]):
        found += [(name, one) for one in await _removal(api, served, noted[name], kept)]
    return found


async def _manifests(
    api: rest.Client, served: kinds.Kinds, addon: sources.Addon, note: applied_records.AppliedRecord | None
) -> tuple[list[objects.Key], list[server_side_apply.Change]]:
    jobs = note.jobs if note else {}
    settled = note is not None and note.settles(addon.digest)

    async def one(manifest: documents.Manifest) -> tuple[objects.Key, server_side_apply.Change | None]:
        try:
            part = await manifest_rollout.resolve(served, addon, manifest)
        except kinds.UnknownKind:
            key = objects.key(manifest.object)
            return key, server_side_apply.Change(action="create", key=key)
        try:
            change = await server_side_apply.apply(
                api, part.resource, part.object, settled=settled, dry_run=True
            )
        except api_errors.StatusError as error:
            if api_errors.is_not_found(error):
                return part.key, server_side_apply.Change(action="create", key=part.key)
            if "does not support dry run" in error.message:  # a webhook prevents the comparison
                return part.key, None
            told = f"! {server_side_apply.error_message(error)}"
            return part.key, server_side_apply.Change(action="cannot be compared:", key=part.key, diff=told)
        done = manifest_rollout.removes_itself(part.object) and jobs.get(str(part.key)) == objects.digest(
            part.object
        )
        return part.key, None if done and change and change.action == "create" else change

    told = await server_side_apply.each(addon.manifests, one)
    return [key for key, _ in told], [change for _, change in told if change]


async def _chart(
    api: rest.Client,
    served: kinds.Kinds,
    helm: helm_commands.Helm,
    addon: sources.Addon,
    note: applied_records.AppliedRecord | None,
) -> list[server_side_apply.Change]:
    namespace = addon.settings.namespace or "default"
    found = await release_secrets.history(api, addon.name, namespace)
    before = note or applied_records.AppliedRecord(name=addon.name, source="chart")
    why = await upgrade_reason(api, served, addon, before, found)
    if not why:
        return []
    release = objects.Key("helm.sh", "Release", namespace, addon.name)
    action = "upgrade" if found else "install"
    try:
        wanted = await helm.preview(addon, namespace, new=not found)
    except helm_commands.HelmError as error:
        return [server_side_apply.Change(action=action, key=release, diff=f"! {error}")]
    inner = await preview_changes(api, served, wanted, namespace)
    return [server_side_apply.Change(action=action, key=release, diff=f"@ {why}"), *inner]


async def _removal(
    api: rest.Client, served: kinds.Kinds, note: applied_records.AppliedRecord, kept: Sequence[objects.Key]
) -> list[server_side_apply.Change]:
    found, going = [], []
    namespace = note.namespace or "default"
    if note.chart and (history := await release_secrets.history(api, note.name, namespace)):
        key = objects.Key("helm.sh", "Release", namespace, note.name)
        found.append(server_side_apply.Change(action="uninstall", key=key))
        for obj in history[0].manifests:
            with contextlib.suppress(kinds.UnknownKind):  # deleted along with its CRD
                going.append(objects.key(objects.complete(obj, await served.of(obj), namespace)))
    gone = [key for key in note.objects if key not in kept]
    return found + [_removed(one) for one in await pruning.find(api, served, gone, going)]


def _removed(one: pruning.Removal) -> server_side_apply.Change:
    if one.why:
        return server_side_apply.Change(action="leave alone", key=one.key, diff=f"@ {one.why}")
    return server_side_apply.Change(action="delete", key=one.key)
