"""Keeps what running pods need: their Nodes, endpoints, addresses, credentials and configuration."""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import Final

from control_plane.api import meta, pod_references
from control_plane.api.meta import Object
from kubeforge.backups.carry import datasets, volumes
from kubeforge.objects import node_labeling, restore_leftovers
from kubeforge.workloads import controllers

_SERVICES, _ENDPOINTS = "/registry/services/specs/", "/registry/services/endpoints/"
_SLICES, _LEASES, _PDBS = (
    f"/registry/{name}/" for name in ("endpointslices", "leases", "poddisruptionbudgets")
)
_ACCOUNTS, _RESOURCE_CLAIMS = "/registry/serviceaccounts/", "/registry/resourceclaims/"
_ALLOCATIONS: Final = (
    *(f"/registry/{name}/" for name in ("volumeattachments", "csinodes", "resourceslices")),
    *(
        f"/registry/crd.projectcalico.org/{name}/"
        for name in ("ipamblocks", "ipamhandles", "blockaffinities")
    ),
    *(f"/registry/cilium.io/{name}/" for name in ("ciliumendpoints", "ciliumidentities", "ciliumnodes")),
)
"""Records of present disks, devices and addresses. With the saved ones, these could be given out twice."""
PREFIXES: Final = (_SERVICES, _ENDPOINTS, _SLICES, _LEASES, _PDBS, _ACCOUNTS, _RESOURCE_CLAIMS, *_ALLOCATIONS)
_SLICE_CONTROLLER: Final = "endpointslice-controller.k8s.io"


def merge_nodes(merge: datasets.Merge, running: Sequence[Object]) -> None:
    """Give the Nodes their present status, and no taint or label that would remove a running pod."""
    selected = defaultdict[str, set[str]](set)
    for pod in running:
        selected[pod["spec"]["nodeName"]].update(node_labeling.selected_labels(pod["spec"]))
    for key, saved in merge.saved.below(datasets.NODES).items():
        if not (live := merge.live.objects.get(key)):
            continue
        name, spec = meta.name_of(saved), dict(saved.get("spec") or {})
        saved_taints, live_taints = (
            spec.pop("taints", None) or (),
            (live.get("spec") or {}).get("taints") or (),
        )
        taints = [
            taint for taint in saved_taints if not _is_observed(taint) and taint["effect"] != "NoExecute"
        ]
        saved_keys = {(taint["key"], taint["effect"]) for taint in saved_taints}
        taints += [
            taint
            for taint in live_taints
            if _is_observed(taint)
            or (taint["effect"] == "NoExecute" and (taint["key"], "NoExecute") in saved_keys)
        ]
        for taint_key, effect in sorted(saved_keys - {(taint["key"], taint["effect"]) for taint in taints}):
            if not _is_observed({"key": taint_key}):
                merge.report("changes", f"Node {name} does not get its taint {taint_key}:{effect} back")
        labels = {
            label: value for label, value in meta.labels_of(saved).items() if label not in selected[name]
        }
        labels |= {label: value for label, value in meta.labels_of(live).items() if label in selected[name]}
        # Kubelets and CNI plugins write some of these only when they start.
        labels = {
            label: value for label, value in meta.labels_of(live).items() if label.startswith("topology.")
        } | labels
        annotations = {**meta.annotations_of(saved)} | {
            key: value
            for key, value in meta.annotations_of(live).items()
            if not key.startswith("kubeforge.io/")
        }
        node = meta.with_metadata(saved, labels=labels or None, annotations=annotations or None) | {
            "status": live.get("status") or {}
        }
        merge.put(key, node | {"spec": spec | ({"taints": taints} if taints else {})})


def _is_observed(taint: Object) -> bool:
    """Return whether a taint stands for one of the node's conditions."""
    return bool(taint["key"].startswith("node.kubernetes.io/")) and not taint["key"].endswith(
        "/unschedulable"
    )


def merge_endpoints(merge: datasets.Merge) -> None:
    """Give the Services the endpoints of the running pods, so that no request waits for the controllers."""

    def service_of(endpoint_slice: Object) -> Object | None:
        labels = meta.labels_of(endpoint_slice)
        if labels.get("endpointslice.kubernetes.io/managed-by") != _SLICE_CONTROLLER:
            return None
        name = labels.get("kubernetes.io/service-name")
        service = merge.saved.objects.get(f"{_SERVICES}{meta.namespace_of(endpoint_slice)}/{name}")
        return service if service and service["spec"].get("selector") else None

    for key, saved in merge.saved.below(_SLICES).items():
        if service_of(saved):
            merge.put(key, None)
    for key, live in merge.live.below(_SLICES).items():
        if service := service_of(live):
            references = [{**owner, "uid": meta.uid_of(service)} for owner in meta.owner_references(live)]
            merge.put(key, meta.with_metadata(live, ownerReferences=references or None))
    for key, service in merge.saved.below(_SERVICES).items():
        if service["spec"].get("selector"):
            endpoints_key = f"{_ENDPOINTS}{meta.key_of(service)}"
            merge.put(endpoints_key, merge.live.objects.get(endpoints_key))
        if (present := merge.live.objects.get(key)) and _addresses(present) != _addresses(service):
            change = f"from {_addresses(present)} to {_addresses(service)}"
            merge.report("changes", f"Service {meta.key_of(service)} moves {change}")
    for key, live in merge.live.below(_SERVICES).items():
        if key not in merge.saved.objects and not controllers.is_probe(live):
            merge.report("stops", f"Service {meta.key_of(live)}: it is not in the backup")


def _addresses(service: Object) -> str:
    spec = service["spec"]
    node_ports = [f"node port {port['nodePort']}" for port in spec.get("ports") or () if port.get("nodePort")]
    return ", ".join([spec.get("clusterIP") or "no address", *node_ports])


def merge_records(merge: datasets.Merge) -> None:
    """Keep what running programs have recorded: who leads, what is allocated, and how many pods may go."""
    for key in merge.saved.below(*_ALLOCATIONS):
        merge.put(key, None)
    for key, live in merge.live.below(*_ALLOCATIONS).items():
        group, _, plural = datasets.resource_of(key).partition("/")
        crd_key = f"/registry/apiextensions.k8s.io/customresourcedefinitions/{plural}.{group}"
        if not plural or crd_key in merge.saved.all_keys:
            merge.put(key, live)
    for key, saved in merge.saved.below(_LEASES).items():
        if lease := merge.live.objects.get(key):
            merge.put(key, saved | {"spec": lease.get("spec") or {}})
    for key, saved in merge.saved.below(_PDBS).items():
        merge.put(
            key, datasets.with_live_status(saved, merge.live.objects.get(key) or saved | {"status": {}})
        )


def _needed_keys(pod: Object) -> Iterator[str]:
    spec, namespace = pod["spec"], meta.namespace_of(pod)
    yield from (f"/registry/secrets/{namespace}/{name}" for name in pod_references.pod_secrets(spec))
    yield from (f"/registry/configmaps/{namespace}/{name}" for name in pod_references.pod_config_maps(spec))
    yield f"{_ACCOUNTS}{namespace}/{spec.get('serviceAccountName')}"
    yield from volumes.claim_keys(pod)
    statuses = (pod.get("status") or {}).get("resourceClaimStatuses") or ()
    for claim in (*(spec.get("resourceClaims") or ()), *statuses):
        yield f"{_RESOURCE_CLAIMS}{namespace}/{claim.get('resourceClaimName')}"


def keep_dependencies(merge: datasets.Merge, running: Sequence[Object]) -> None:
    """Add what running pods use and the backup lacks. It belongs to them, and so is deleted after them."""
    users = defaultdict[str, list[Object]](list)
    for pod in running:
        for key in set(_needed_keys(pod)):
            users[key].append(pod)
        key = datasets.NAMESPACES + meta.namespace_of(pod)
        if not merge.get(key) and (namespace := merge.live.objects.get(key)):
            merge.put(key, restore_leftovers.mark_namespace(namespace))
    merge.live.load(lambda key: key in users and key not in merge.saved.all_keys)
    for key, pods in users.items():
        if not (live := merge.live.objects.get(key)):
            continue
        if key not in merge.saved.all_keys and key not in merge.changes:
            references = [
                {"apiVersion": "v1", "kind": "Pod", "name": meta.name_of(pod), "uid": meta.uid_of(pod)}
                for pod in pods
            ]
            merge.put(key, meta.with_metadata(live, ownerReferences=references))
        elif key.startswith(_RESOURCE_CLAIMS):
            merge.put(key, live)
        elif key.startswith(_ACCOUNTS):
            # The pods' tokens name the UID.
            merge.put(key, meta.with_metadata(merge.saved.objects[key], uid=meta.uid_of(live)))
