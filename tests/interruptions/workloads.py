"""What users have in the cluster. Each public function is an action of a user."""

import contextlib

from control_plane.api import errors as api_errors
from control_plane.api import meta, node_storage, pvc_matching, resources
from control_plane.client import rest
from control_plane.dev.simulation import behaviour
from control_plane.node.storage import provisioning_rules

NAMESPACES = ("shop", "full", "legacy")
LEDGER_VOLUMES = {
    name: f"pvc-00000000-0000-0000-0000-00000000000{number}" for number, name in enumerate(("rows", "log"))
}
LATE_VOLUME = "pvc-00000000-0000-0000-0000-000000000009"
_GITOPS_SERVICE = {
    "apiVersion": "v1",
    "kind": "Service",
    "metadata": {"name": "gitops", "namespace": "shop"},
    "spec": {"type": "NodePort", "selector": {"app": "web"}, "ports": [{"port": 80}]},
}


def _template(name: str, *, runs: str = "", **spec: object) -> meta.Object:
    """A pod that takes some polls of the installer to become ready."""
    metadata = {"labels": {"app": name}, "annotations": {behaviour.ANNOTATION: f"ready=4s{runs}"}}
    return {"metadata": metadata, "spec": {"containers": [{"name": "main", "image": "app"}], **spec}}


def _replicas(name: str, count: int, *, prefers: str = "", **spec: object) -> meta.Object:
    if prefers:
        preference = {"weight": 100, "preference": _on_node(prefers)}
        spec["affinity"] = {"nodeAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": [preference]}}
    return {
        "replicas": count,
        "selector": {"matchLabels": {"app": name}},
        "template": _template(name, **spec),
    }


def _on_node(name: str) -> meta.Object:
    return {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": [name]}]}


async def deploy(api: rest.Client) -> None:
    async def create(resource: resources.GroupVersionResource, key: str, **fields: object) -> None:
        namespace, _, name = key.rpartition("/")
        await api.create(resource, {"metadata": {"name": name}, **fields}, namespace)

    for namespace in NAMESPACES:
        await create(resources.NAMESPACES, namespace)
    await create(resources.SECRETS, "shop/password", stringData={"password": "one"})
    await create(resources.CONFIG_MAPS, "shop/settings", data={"color": "blue"})
    # Only the PDB protects these replicas, which all prefer the node that is removed.
    await create(resources.DEPLOYMENTS, "shop/web", spec=_replicas("web", 2, prefers="w2"))
    budget = {"selector": {"matchLabels": {"app": "web"}}, "maxUnavailable": 1}
    await create(resources.POD_DISRUPTION_BUDGETS, "shop/web", spec=budget)
    service = _GITOPS_SERVICE["spec"] | {"externalIPs": ["198.51.100.7"]}
    await create(resources.SERVICES, "shop/web", spec=service)
    await _apply_from_git(api)
    job = _template("report", runs=",run=1000h", restartPolicy="Never")
    await create(resources.JOBS, "shop/report", spec={"template": job})
    size = {"accessModes": ["ReadWriteOnce"], "storageClassName": ""}
    volume = {
        "local": {"path": "/data"},
        "nodeAffinity": {"required": {"nodeSelectorTerms": [_on_node("w1")]}},
    }
    await create(resources.PERSISTENT_VOLUMES, "data", spec=size | volume | {"capacity": {"storage": "1Gi"}})
    request = {"resources": {"requests": {"storage": "1Gi"}}, "volumeName": "data"}
    await create(resources.PERSISTENT_VOLUME_CLAIMS, "shop/data", spec=size | request)
    volumes = [{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}]
    await create(resources.STATEFUL_SETS, "shop/database", spec=_replicas("database", 1, volumes=volumes))
    await create(resources.RESOURCE_QUOTAS, "full/pods", spec={"hard": {"pods": "2"}})
    spread = {"maxSkew": 1, "topologyKey": "kubernetes.io/hostname", "whenUnsatisfiable": "ScheduleAnyway"}
    constraints = [spread | {"labelSelector": {"matchLabels": {"app": "queue"}}}]
    queue = _replicas("queue", 2, topologySpreadConstraints=constraints)
    await create(resources.DEPLOYMENTS, "full/queue", spec=queue)
    await create(resources.DEPLOYMENTS, "legacy/old", spec=_replicas("old", 2, prefers="w1"))


async def deploy_ledger(api: rest.Client) -> None:
    """Run a pod with two volumes of node-storage on w2, and do that driver's part."""
    for node in ("cp1", "w1", "w2"):
        await api.patch(resources.NODES, node, {"metadata": {"labels": {node_storage.NODE_LABEL: node}}})
    for name, volume in LEDGER_VOLUMES.items():
        await _create_volume_on_w2(api, name, volume)
    volumes = [{"name": name, "persistentVolumeClaim": {"claimName": name}} for name in LEDGER_VOLUMES]
    ledger = {"metadata": {"name": "ledger"}, "spec": _replicas("ledger", 1, volumes=volumes)}
    await api.create(resources.STATEFUL_SETS, ledger, "shop")


async def stop_ledger(api: rest.Client) -> None:
    await api.patch(resources.STATEFUL_SETS, "ledger", {"spec": {"replicas": 0}}, "shop")


async def retain_rows(api: rest.Client) -> None:
    patch = {"spec": {"persistentVolumeReclaimPolicy": "Retain"}}
    await api.patch(resources.PERSISTENT_VOLUMES, LEDGER_VOLUMES["rows"], patch)


async def report_w2_not_ready(api: rest.Client) -> None:
    """It lasts until the clock moves, because the simulated kubelet keeps working."""
    patch = {"status": {"conditions": [{"type": "Ready", "status": "Unknown"}]}}
    await api.patch(resources.NODES, "w2", patch, subresource="status")


async def create_late_volume(api: rest.Client) -> None:
    await _create_volume_on_w2(api, "late", LATE_VOLUME)


async def _create_volume_on_w2(api: rest.Client, name: str, volume: str) -> None:
    spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}}
    pvc = {
        "metadata": {"name": name, "annotations": {pvc_matching.SELECTED_NODE: "w2"}},
        "spec": spec | {"storageClassName": "node-storage", "volumeName": volume},
    }
    pv = provisioning_rules.build_pv(
        await api.create(resources.PERSISTENT_VOLUME_CLAIMS, pvc, "shop"), {}, "w2"
    )
    pv["metadata"]["name"] = pv["spec"]["csi"]["volumeHandle"] = volume
    await api.create(resources.PERSISTENT_VOLUMES, pv)


async def reject_replacements(api: rest.Client) -> None:
    """Reject the new pods of a namespace. A dry run passes, so that the installer cannot know in advance."""
    metadata = {"metadata": {"name": "frozen"}}
    rule = {"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["pods"]}
    condition = "request.dryRun || request.namespace != 'legacy'"
    policy = {"matchConstraints": {"resourceRules": [rule]}, "validations": [{"expression": condition}]}
    await api.create(resources.VALIDATING_ADMISSION_POLICIES, metadata | {"spec": policy})
    binding = {"policyName": "frozen", "validationActions": ["Deny"]}
    await api.create(resources.VALIDATING_ADMISSION_POLICY_BINDINGS, metadata | {"spec": binding})


async def replace_web_pods(api: rest.Client) -> None:
    for pod in (await api.list(resources.PODS, "shop", label_selector="app=web")).items:
        await api.delete(resources.PODS, meta.name_of(pod), "shop")


async def deploy_newcomer(api: rest.Client) -> None:
    spec = _replicas("newcomer", 1, prefers="w2")
    await api.create(resources.DEPLOYMENTS, {"metadata": {"name": "newcomer"}, "spec": spec}, "shop")


async def stop_database(api: rest.Client) -> None:
    await api.patch(resources.STATEFUL_SETS, "database", {"spec": {"replicas": 0}}, "shop")


async def cordon_w1(api: rest.Client) -> None:
    await api.patch(resources.NODES, "w1", {"spec": {"unschedulable": True}})


async def cordon_cp1(api: rest.Client) -> None:
    await api.patch(resources.NODES, "cp1", {"spec": {"unschedulable": True}})


async def run_bare_pod(api: rest.Client) -> None:
    pod = _template("debug", nodeName="w2")
    pod["metadata"] |= {"name": "debug", "annotations": {}}
    await api.create(resources.PODS, pod, "shop")


async def damage_settings(api: rest.Client) -> None:
    await api.patch(resources.CONFIG_MAPS, "settings", {"data": {"color": "damaged"}}, "shop")


async def delete_legacy(api: rest.Client) -> None:
    await api.delete(resources.NAMESPACES, "legacy")


async def change_workloads(api: rest.Client) -> None:
    """Update one Deployment, replace the pods of other workloads, and add a namespace with a Deployment."""
    update = {"spec": {"template": {"spec": {"containers": [{"name": "main", "image": "app:2"}]}}}}
    await api.patch(resources.DEPLOYMENTS, "web", update, "shop")
    for namespace, app in (("shop", "database"), ("shop", "report"), ("legacy", "old")):
        for pod in (await api.list(resources.PODS, namespace, label_selector=f"app={app}")).items:
            await api.delete(resources.PODS, meta.name_of(pod), namespace)
    await api.create(resources.NAMESPACES, {"metadata": {"name": "later"}})
    await api.create(
        resources.DEPLOYMENTS, {"metadata": {"name": "extra"}, "spec": _replicas("extra", 2)}, "later"
    )


async def _apply_from_git(api: rest.Client) -> None:
    await api.patch(
        resources.SERVICES,
        "gitops",
        _GITOPS_SERVICE,
        "shop",
        patch_type=rest.APPLY,
        field_manager="git",
        force=True,
    )


async def reconcile(api: rest.Client) -> None:
    """Apply a Service again whenever it changes, as a GitOps controller does."""
    selector = "metadata.name=gitops"
    version = (await api.list(resources.SERVICES, "shop", field_selector=selector)).resource_version
    async for event in api.watch(
        resources.SERVICES, "shop", resource_version=version, field_selector=selector
    ):
        if event.type != "BOOKMARK":
            with contextlib.suppress(api_errors.StatusError):
                await _apply_from_git(api)
