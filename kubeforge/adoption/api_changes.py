"""The changes of an adoption in the API: our RBAC objects, and the handover of kube-proxy.

kubeadm runs kube-proxy as a DaemonSet, and KubeForge as a unit. The DaemonSet is changed to avoid nodes with
a label, without replacing its pods, so that labelling a node stops the pod on that node only.
"""

import copy
from collections.abc import Sequence
from typing import Any

from control_plane.api import errors as api_errors
from control_plane.api import meta
from control_plane.api.resources import DAEMON_SETS, NODES, GroupVersionResource
from control_plane.client import rest
from kubeforge import api_session, progress, resources, waiting
from kubeforge.adoption import objects
from kubeforge.inventory import model
from kubeforge.objects import builtin_objects, manifests

LABEL = "kubeforge.io/adopted"
_STALL_SECONDS = 60.0
_REQUIRED_RBAC_NAMES = ("kubeforge-machines", "kubeforge:machines", "kubeforge:kubelet-api-admin")
"""What our control plane needs. The other built-in objects replace kubeadm's, and wait for `--finish`."""
_UPSTREAM_ROLE_PREFIX = "kubeforge:upstream:"
"""These exist only if the cluster keeps upstream's API server."""


def _required_rbac_objects(inventory: model.Inventory) -> list[meta.Object]:
    rendered_objects = manifests.render(
        resources.path("templates/addons"), manifests.template_values(inventory, b"", "", "")
    )
    return [
        obj
        for obj in rendered_objects
        if meta.name_of(obj) in _REQUIRED_RBAC_NAMES or meta.name_of(obj).startswith(_UPSTREAM_ROLE_PREFIX)
    ]


async def read_kube_proxy_fields(api: rest.Client) -> dict[str, Any]:
    """Return the fields of the DaemonSet that `apply_adoption_changes` changes, if it exists."""
    spec = (await objects.find_kube_system_object(api, DAEMON_SETS, "kube-proxy")).get("spec")
    return (
        {"strategy": spec["updateStrategy"], "affinity": spec["template"]["spec"].get("affinity")}
        if spec
        else {}
    )


async def _patch_kube_proxy(api: rest.Client, strategy: Any, affinity: Any) -> None:
    patch = [
        {"op": "add", "path": "/spec/updateStrategy", "value": strategy},
        {"op": "add", "path": "/spec/template/spec/affinity", "value": affinity},
    ]
    await api.patch(DAEMON_SETS, "kube-proxy", patch, "kube-system", patch_type="application/json-patch+json")


async def apply_adoption_changes(api: rest.Client, inventory: model.Inventory, proxy: dict[str, Any]) -> None:
    for obj in _required_rbac_objects(inventory):
        await builtin_objects.apply_object(api, obj)
    if proxy:
        affinity = copy.deepcopy(proxy["affinity"] or {})
        required_affinity = affinity.setdefault("nodeAffinity", {}).setdefault(
            "requiredDuringSchedulingIgnoredDuringExecution", {}
        )
        for term in required_affinity.setdefault("nodeSelectorTerms", [{}]):
            term.setdefault("matchExpressions", []).append({"key": LABEL, "operator": "DoesNotExist"})
        await _patch_kube_proxy(api, {"type": "OnDelete"}, affinity)


async def set_adopted_label(api: rest.Client, names: Sequence[str], value: str | None) -> None:
    """Set the label on nodes, or remove it with None."""
    await api_session.wait_for_api_ready(api, builtin_objects.API_DEADLINE)
    for name in names:
        await api.patch(NODES, name, {"metadata": {"labels": {LABEL: value}}})


async def _wait_for_kube_proxy(api: rest.Client, reporter: progress.Reporter) -> None:
    """Wait while the restored DaemonSet replaces its pods. A node that is down must not block the undo."""
    timeout = api_session.wait_for(api, _STALL_SECONDS, report=lambda text: reporter.step("", text))
    while True:
        daemon_set = await api.get(DAEMON_SETS, "kube-proxy", "kube-system")
        status = daemon_set.get("status") or {}
        updated, available, desired = (
            status.get(key, 0)
            for key in ("updatedNumberScheduled", "numberAvailable", "desiredNumberScheduled")
        )
        reason = "kube-proxy's DaemonSet has not started to replace its pods"
        if status.get("observedGeneration") == daemon_set["metadata"]["generation"]:
            if min(updated, available) >= desired:
                return
            reason = f"of kube-proxy's {desired} pods, {updated} are replaced and {available} are available"
        try:
            await timeout.sleep(reason, state=reason)
        except waiting.TimedOut:
            reporter.note(
                f"warning: {reason}. Services may not work on every node. To follow the update, run: "
                "kubectl -n kube-system rollout status daemonset/kube-proxy"
            )
            return


async def _restore_kube_proxy(api: rest.Client, proxy: dict[str, Any], reporter: progress.Reporter) -> None:
    """Restore the DaemonSet's fields. Its absence must not block an undo, which has no way back."""
    try:
        await _patch_kube_proxy(api, **proxy)
        if proxy["strategy"]["type"] == "RollingUpdate":
            await _wait_for_kube_proxy(api, reporter)
    except api_errors.StatusError as error:
        if not api_errors.is_not_found(error):
            raise
        reporter.note(
            "warning: the DaemonSet kube-system/kube-proxy was deleted during the adoption, so Services "
            "may not work. Unless you have replaced kube-proxy, recreate it with kubeadm or kubespray."
        )


async def undo_adoption_changes(
    api: rest.Client,
    inventory: model.Inventory,
    proxy: dict[str, Any],
    reporter: progress.Reporter | None = None,
) -> None:
    await api_session.wait_for_api_ready(api, builtin_objects.API_DEADLINE)
    if proxy:
        await _restore_kube_proxy(api, proxy, reporter or progress.SilentReporter())
    for obj in _required_rbac_objects(inventory):
        await _delete_if_exists(
            api,
            manifests.RESOURCES[obj["apiVersion"], obj["kind"]],
            meta.name_of(obj),
            meta.namespace_of(obj),
        )


async def finish_adoption_changes(api: rest.Client, inventory: model.Inventory) -> None:
    if inventory.settings.kube_proxy:
        await _delete_if_exists(api, DAEMON_SETS, "kube-proxy", "kube-system")
    await set_adopted_label(api, [machine.name for machine in inventory.cluster], None)


async def _delete_if_exists(
    api: rest.Client, resource: GroupVersionResource, name: str, namespace: str
) -> None:
    try:
        await api.delete(resource, name, namespace)
    except api_errors.StatusError as error:
        if not api_errors.is_not_found(error):
            raise
