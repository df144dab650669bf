"""Decides when an add-on is reinstalled, and when Helm installs or upgrades a release."""

from collections.abc import Sequence

from control_plane.api import errors as api_errors
from control_plane.api.meta import Object
from control_plane.client import rest
from kubeforge import helm_records
from kubeforge.addons import (
    applied_records,
    kinds,
    manifest_rollout,
    objects,
    release_guard,
    release_secrets,
    server_side_apply,
    sources,
)


def needs_reinstall(addon: sources.Addon, record: applied_records.AppliedRecord) -> bool:
    """Return whether to uninstall first, because Helm neither adopts objects nor moves a release."""
    if bool(addon.chart) != bool(record.chart):
        return True
    return bool(addon.chart) and (record.namespace or "default") != (addon.settings.namespace or "default")


async def upgrade_reason(
    api: rest.Client,
    served_kinds: kinds.DiscoveryCache,
    addon: sources.Addon,
    record: applied_records.AppliedRecord,
    revisions: Sequence[release_secrets.Release],
) -> str:
    """Return why Helm must install or upgrade, or an empty string if the release is up to date."""
    if not revisions:
        return "the release is new"
    release = release_secrets.deployed_revision(revisions)
    if release is None:
        return f"revision {revisions[0].revision} is {revisions[0].status}"
    if record.unfinished:
        return "the last run did not finish"
    if record.digest != addon.digest:
        return "the chart or its values changed"
    if record.revision != release.revision:
        return f"revision {release.revision} was not installed by KubeForge"
    try:
        if await release_guard.unverified_hook(served_kinds, release, record):
            return "KubeForge has no checksum of its uninstall hooks"
    except helm_records.Malformed:
        return "its uninstall hooks cannot be read"
    drift = await preview_changes(api, served_kinds, release.manifests, record.namespace, settled=True)
    return f"{drift[0].key} was {'deleted' if drift[0].action == 'create' else 'changed'}" if drift else ""


async def preview_changes(
    api: rest.Client,
    served_kinds: kinds.DiscoveryCache,
    desired: Sequence[Object],
    namespace: str,
    *,
    settled: bool = False,
) -> list[server_side_apply.Change]:
    """Return what applying a release's objects would change.

    An object whose dry run is rejected counts as unchanged, because some webhooks reject dry runs and Helm is
    less strict than server-side apply.
    """

    async def preview_object(obj: Object) -> server_side_apply.Change | None:
        try:
            resource = await served_kinds.resource_for(obj)
        except kinds.UnknownKind:
            return server_side_apply.Change(action="create", key=objects.object_key(obj))
        try:
            normalized_obj = objects.normalize_for_apply(obj, resource, namespace)
        except TypeError:  # An edited record can have anything as a Secret's data.
            return None
        try:
            change = await server_side_apply.apply(
                api, resource, normalized_obj, settled=settled, dry_run=True
            )
        except api_errors.StatusError as error:
            is_namespace_missing = api_errors.is_not_found(error)  # its namespace does not exist
            return (
                server_side_apply.Change(action="create", key=objects.object_key(normalized_obj))
                if is_namespace_missing
                else None
            )
        self_deleted = (
            change is not None and change.action == "create" and manifest_rollout.is_self_deleting_job(obj)
        )
        return None if self_deleted else change

    return [change for change in await server_side_apply.map_concurrently(desired, preview_object) if change]
