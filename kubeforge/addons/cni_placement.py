"""Keeps the Helm release of a running CNI plugin in its namespace.

Helm cannot move a release. Uninstalling this one would take the pod network down, and with it the webhooks
and hooks that the next installation may need.
"""

import msgspec

from control_plane.api.meta import Object
from control_plane.client import rest
from kubeforge.addons import applied_records, release_secrets, sources

_CNI_CONFIG_DIRECTORY = "/etc/cni/net.d"


async def keep_in_place(
    api: rest.Client, addon: sources.Addon, record: applied_records.AppliedRecord | None
) -> sources.Addon:
    """Return the add-on, with its release's namespace and a warning if it must not move."""
    if record is None or not (record.chart and addon.chart and addon.may_be_cni):
        return addon
    current, desired = record.namespace or "default", addon.settings.namespace or "default"
    if current == desired:
        return addon
    revisions = await release_secrets.list_revisions(api, addon.name, current)
    if not revisions or not (addon.is_cni or any(map(_configures_cni, revisions[0].manifests))):
        return addon
    warning = (
        f"its release stays in the namespace {current}, because moving it to {desired} would uninstall the "
        f"running CNI plugin. Set namespace: {current} to keep it there. To move it, which interrupts the "
        f"pod network, run: helm uninstall {addon.name} -n {current}; then: kubeforge up"
    )
    settings = msgspec.structs.replace(addon.settings, namespace=record.namespace)
    return msgspec.structs.replace(addon, settings=settings, warnings=(*addon.warnings, warning))


def _configures_cni(obj: Object) -> bool:
    if obj["kind"] != "DaemonSet":
        return False
    try:
        volumes = obj["spec"]["template"]["spec"]["volumes"]
        paths = [str((volume.get("hostPath") or {}).get("path")) for volume in volumes]
    except AttributeError, KeyError, TypeError:  # It has no volumes, or its record was edited.
        return False
    return any(path.rstrip("/") == _CNI_CONFIG_DIRECTORY for path in paths)
