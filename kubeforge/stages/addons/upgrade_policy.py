"""Decides when an add-on is reinstalled, and when Helm installs or upgrades a release."""

from __future__ import annotations

from collections.abc import Sequence

from control_plane.api import errors as api_errors
from control_plane.api.meta import Object
from control_plane.client import rest
from kubeforge.stages.addons import (
    applied_records,
    kinds,
    manifest_rollout,
    objects,
    release_secrets,
    server_side_apply,
    sources,
)


def needs_reinstall(addon: sources.Addon, note: applied_records.AppliedRecord) -> bool:
    """Return whether to uninstall first, because Helm neither adopts objects nor moves a release."""
    if bool(addon.chart) != bool(note.chart):
        return True
    return bool(addon.chart) and note.namespace != addon.settings.namespace


async def upgrade_reason(
    api: rest.Client,
    served: kinds.Kinds,
    addon: sources.Addon,
    note: applied_records.AppliedRecord,
    found: Sequence[release_secrets.Release],
) -> str:
    """Return why Helm must install or upgrade, or an empty string if the release is up to date."""
    if not found:
        return "the release is new"
    now = release_secrets.deployed(found)
    if now is None:
        return f"revision {found[0].revision} is {found[0].status}"
    if note.unfinished:
        return "the last run did not finish"
    if note.digest != addon.digest:
        return "the chart or its values changed"
    if note.revision != now.revision:
        return f"revision {now.revision} was not installed by KubeForge"
    drift = await preview_changes(api, served, now.manifests, note.namespace, settled=True)
    return f"{drift[0].key} was {'deleted' if drift[0].action == 'create' else 'changed'}" if drift else ""


async def preview_changes(
    api: rest.Client,
    served: kinds.Kinds,
    wanted: Sequence[Object],
    namespace: str,
    *,
    settled: bool = False,
) -> list[server_side_apply.Change]:
    """Return what applying a release's objects would change.

    An object whose dry run is rejected counts as unchanged, because some webhooks reject dry runs and Helm is
    less strict than server-side apply.
    """

    async def one(obj: Object) -> server_side_apply.Change | None:
        try:
            resource = await served.of(obj)
        except kinds.UnknownKind:
            return server_side_apply.Change(action="create", key=objects.key(obj))
        part = objects.complete(obj, resource, namespace)
        try:
            change = await server_side_apply.apply(api, resource, part, settled=settled, dry_run=True)
        except api_errors.StatusError as error:
            missing = api_errors.is_not_found(error)  # its namespace does not exist
            return server_side_apply.Change(action="create", key=objects.key(part)) if missing else None
        gone = change is not None and change.action == "create" and manifest_rollout.removes_itself(obj)
        return None if gone else change

    return [change for change in await server_side_apply.each(wanted, one) if change]
