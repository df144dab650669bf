"""Works out the Nodes as they will be after a change, and why one of them would not take a pod. No I/O."""

import re
from collections.abc import Iterable, Iterator, Sequence

from control_plane.api import meta, node_affinity, node_storage, quantity, tolerations
from control_plane.api.meta import Object
from kubeforge.config import kubelets
from kubeforge.effects import model, requirements
from kubeforge.inventory import model as inventories
from kubeforge.objects import node_labeling
from kubeforge.objects.node_labeling import describe_taint as describe_taint
from kubeforge.workloads import drain

_CORDON = {"key": "node.kubernetes.io/unschedulable", "effect": "NoSchedule"}
_REPAIRED_TAINTS = (
    "node.kubernetes.io/not-ready",
    "node.kubernetes.io/unreachable",
    "node.kubernetes.io/network-unavailable",
    "node.cloudprovider.kubernetes.io/uninitialized",
)
"""Taints of broken or starting nodes. `up` does not finish while one of its machines has them."""
_HOSTNAME = "kubernetes.io/hostname"
_PLATFORM_LABEL = re.compile(r"^(topology\.|((beta|node|failure-domain\.beta)\.)?kubernetes\.io/(?!exclude))")
_BASE_RESOURCES = ("cpu", "memory", "ephemeral-storage", "pods")
_UNLIMITED = "1P"
_MOST_VARIANTS = 12
_MAX_QUANTITY_LENGTH = 100


def after_change(
    nodes: Sequence[Object],
    inventory: inventories.Inventory | None,
    disruption: model.Disruption,
    pods: Iterable[Object] = (),
) -> dict[str, Object]:
    """Return the Nodes that remain or join, by name. Without an inventory, machines are only removed."""
    machines = {
        machine.name: machine
        for machine in (inventory.cluster if inventory else ())
        if disruption.limit is None or machine.name in disruption.limit
    }
    result = {meta.name_of(node): node for node in nodes if meta.name_of(node) not in disruption.removed}
    if inventory is None:
        return result
    platforms = list({_platform_labels(node): None for node in nodes})[:_MOST_VARIANTS] or [()]
    resources = {name for node in nodes for name in (node.get("status") or {}).get("allocatable") or ()}
    # One kubelet can report tens of thousands, and each joining machine gets a dozen copies of them.
    resources &= {*_BASE_RESOURCES, *(name for pod in pods for name in _requested_names(pod["spec"]))}
    for name, machine in machines.items():
        if name in result:
            limits = lowered_limits(machine, result[name])
            result[name] = _updated(result[name], node_labeling.patch(inventory, machine, result[name]))
            result[name]["status"]["allocatable"] |= limits
            continue
        allocatable = dict.fromkeys(resources, _UNLIMITED) | disruption.capacities.get(name, {})
        # Its zone is not known yet, so it stands in for each one that the cluster has.
        for index, labels in enumerate(platforms):
            node = {
                "metadata": {
                    "name": f"{name}~{index}" if index else name,
                    "labels": dict(labels) | {_HOSTNAME: name, node_storage.NODE_LABEL: name},
                },
                "spec": {},
                "status": {"allocatable": allocatable},
            }
            result[meta.name_of(node)] = _updated(node, node_labeling.patch(inventory, machine, node))
    return result


def _requested_names(spec: Object) -> Iterator[str]:
    yield from spec.get("overhead") or ()
    for holder in (spec, *(spec.get("containers") or ()), *(spec.get("initContainers") or ())):
        yield from (holder.get("resources") or {}).get("requests") or ()


def lowered_limits(machine: inventories.Machine, node: Object) -> dict[str, str]:
    """Return the allocatable resources that the machine's kubelet settings lower. Defaults are left out."""
    status = node.get("status") or {}
    capacity, allocatable = status.get("capacity") or {}, status.get("allocatable") or {}
    limits = {
        name: quantity.subtract(capacity[name], amount)
        for name, amount in kubelets.total_reserved(machine.kubelet).items()
        # The difference could have more digits than a quantity may.
        if name in capacity and len(capacity[name]) <= _MAX_QUANTITY_LENGTH
    }
    limits |= {"pods": str(machine.kubelet.max_pods)} if machine.kubelet.max_pods else {}
    return {
        name: limit
        for name, limit in limits.items()
        if name in allocatable and quantity.compare(limit, allocatable[name]) < 0
    }


def rejected_pods(pods: Iterable[Object], old_node: Object, new_node: Object) -> Iterator[tuple[str, str]]:
    """Yield the UIDs of the pods that exceed a kubelet's lower limits, and the resource that they lack.

    After its restart, upstream's kubelet admits them again, the oldest first.
    """
    before, after = ((node.get("status") or {}).get("allocatable") or {} for node in (old_node, new_node))
    free = {name: quantity.parse(limit) for name, limit in after.items() if limit != before.get(name)}
    for pod in sorted(pods, key=lambda pod: pod["metadata"]["creationTimestamp"]) if free else ():
        needs = {name: requirements.amount_used(pod["spec"], name) for name in free}
        if lacking := [name for name in free if needs[name] and needs[name] > free[name]]:
            yield meta.uid_of(pod), lacking[0]
        else:
            free = {name: free[name] - needs[name] for name in free}


def _platform_labels(node: Object) -> tuple[tuple[str, str], ...]:
    labels = meta.labels_of(node)
    return tuple(
        (key, labels[key]) for key in sorted(labels) if _PLATFORM_LABEL.match(key) and key != _HOSTNAME
    )


def _updated(node: Object, patch: Object) -> Object:
    patched = node_labeling.patched(node, patch)
    taints = patched["spec"]["taints"]
    return {
        "metadata": patched["metadata"],
        "spec": {
            "unschedulable": drain.is_cordoned_by_user(node),
            "taints": [taint for taint in taints if taint["key"] not in (*_REPAIRED_TAINTS, _CORDON["key"])],
        },
        "status": {"allocatable": dict((node.get("status") or {}).get("allocatable") or {})},
    }


def untolerated_taints(pod: Object, node: Object) -> list[Object]:
    """Return the taints that keep a pod off a node."""
    tolerated = pod["spec"].get("tolerations") or ()
    return [
        taint
        for taint in node["spec"].get("taints") or ()
        if taint["effect"] != "PreferNoSchedule" and taint["key"] != _CORDON["key"]
        if not tolerations.tolerations_tolerate_taint(tolerated, taint)
    ]


def new_taints(old_node: Object, new_node: Object) -> list[str]:
    """Describe the taints by which a node starts to keep pods away."""
    old, new = (set(map(describe_taint, untolerated_taints({"spec": {}}, n))) for n in (old_node, new_node))
    return sorted(new - old)


def obstacles(pod: Object, node: Object, volumes: Iterable[Object] = ()) -> Iterator[str]:
    """Yield why a node would not take a pod with these PVs, apart from capacity, as relative clauses."""
    for taint in untolerated_taints(pod, node):
        yield f"has the taint {describe_taint(taint)}"
    if not node_affinity.matches_required_affinity(pod["spec"], node):
        yield "does not match the pod's node selector or affinity"
    for volume in volumes:
        required = (volume["spec"].get("nodeAffinity") or {}).get("required")
        if required and not any(
            node_affinity.matches_term(term, node) for term in required["nodeSelectorTerms"]
        ):
            yield f"does not match the node affinity of the PV {meta.name_of(volume)}"
    if node["spec"].get("unschedulable") and not tolerations.tolerations_tolerate_taint(
        pod["spec"].get("tolerations") or (), _CORDON
    ):
        yield "is cordoned"


def is_only_on(volume: Object, name: str) -> bool:
    """Return whether a PV is tied to this node. Drivers such as TopoLVM have their own label for its name."""
    terms = ((volume["spec"].get("nodeAffinity") or {}).get("required") or {}).get("nodeSelectorTerms") or ()
    return local_node_of(volume) == name or (
        bool(terms)
        and all(
            any(
                item["operator"] == "In" and item.get("values") == [name]
                for item in (*(term.get("matchExpressions") or ()), *(term.get("matchFields") or ()))
            )
            for term in terms
        )
    )


def local_node_of(volume: Object) -> str:
    """Return the only node that can use a PV, or an empty string."""
    if name := meta.labels_of(volume).get(node_storage.NODE_LABEL):
        return name
    terms = ((volume["spec"].get("nodeAffinity") or {}).get("required") or {}).get("nodeSelectorTerms") or ()
    expressions = [item for term in terms for item in term.get("matchExpressions") or ()]
    for expression in expressions if len(terms) == 1 else ():
        if (expression["key"], expression["operator"]) == (_HOSTNAME, "In") and len(
            expression["values"]
        ) == 1:
            return str(expression["values"][0])
    return ""
