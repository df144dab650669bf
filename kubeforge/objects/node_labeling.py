"""Decides which labels and taints `up` sets on each Node, and which it removes. No I/O.

An annotation on the Node records those that came from the inventory, so that others' are never removed.
`node_updates` applies them without stopping a workload's pods at once.
"""

from collections.abc import Iterator, Mapping

import msgspec
import yaml

from control_plane.api import node_affinity, tolerations, yaml_merges
from control_plane.api.meta import Object, annotations_of, labels_of
from kubeforge.inventory import hybrid, model, upstream
from kubeforge.objects import field_ownership
from kubeforge.workloads import controllers

RECORD_ANNOTATION = "kubeforge.io/applied"
PENDING_TAINT = "kubeforge.io/pending-change"
"""Keeps new pods off a node until its new labels and taints are set. The patch that sets them removes it."""
CONTROL_PLANE_LABELS = {"node-role.kubernetes.io/control-plane": ""}
DEDICATED_LABELS = {"node.kubernetes.io/exclude-from-external-load-balancers": ""}
"""Excludes control-plane nodes from load balancers, in clusters whose workers can take that traffic."""
_KEPT_LABELS = ("kubernetes.io/hostname", "kubernetes.io/os", "kubernetes.io/arch", "kubeforge.io/adopted")
"""Labels that a Node needs even if the inventory stops setting them, and that of an open adoption."""
_STARTUP_TAINT_PREFIXES = (
    "startup-taint.cluster-autoscaler.kubernetes.io/",
    "ignore-taint.cluster-autoscaler.kubernetes.io/",
    "node.cloudprovider.kubernetes.io/",
    "readiness.k8s.io/",
)
_STARTUP_TAINT_SUFFIX = "not-ready"


class _Record(msgspec.Struct, frozen=True):
    """The labels and taints that the inventory had at the last `up`."""

    labels: dict[str, str] = {}
    taints: list[dict[str, str]] = []


def node_labels(inventory: model.Inventory, machine: model.Machine) -> dict[str, str]:
    """Return a node's labels, including those that its kubelet may not set."""
    labels = dict(machine.labels)
    if machine not in inventory.control_plane:
        return labels
    has_other_backends = not all(map(hybrid.is_outside_cloud, inventory.workers))
    # Clients of Services on the nodes' own addresses know the first node's, which no worker can take over.
    is_dedicated = has_other_backends and not inventory.settings.metal_load_balancer.node_addresses
    return CONTROL_PLANE_LABELS | (DEDICATED_LABELS if is_dedicated else {}) | labels


def patch(inventory: model.Inventory, machine: model.Machine, node: Object) -> Object:
    """Return the merge patch that gives a Node the inventory's labels and taints, or an empty one.

    It replaces the list of taints, so it is valid only for this resourceVersion of the Node.
    """
    taints = [_normalize(taint) for taint in inventory.node_taints(machine)]
    return _patch(node, _Record(node_labels(inventory, machine), taints))


def opening_patch(inventory: model.Inventory, machine: model.Machine, node: Object) -> Object:
    """Return the part of `patch` that lets more pods onto a Node: it adds labels, and removes taints."""
    previous, actual = _read_record(node), labels_of(node)
    added = {key: value for key, value in node_labels(inventory, machine).items() if key not in actual}
    keys = {taint["key"] for taint in inventory.node_taints(machine)}
    taints = [taint for taint in recorded_taints(node) if taint["key"] in keys]
    present = list(map(_normalize, node["spec"].get("taints") or ()))
    labels = {key: value for key, value in previous.labels.items() if actual.get(key) == value}
    return _patch(node, _Record(labels | added, [taint for taint in taints if taint in present]))


def pending_patch(node: Object, effect: str) -> Object:
    """Return the patch that gives a Node `PENDING_TAINT` with this effect, or an empty one."""
    taints, pending = node["spec"].get("taints") or [], {"key": PENDING_TAINT, "effect": effect}
    others = [taint for taint in taints if taint["key"] != PENDING_TAINT]
    return {} if pending in taints else {"spec": {"taints": [*others, pending]}}


def patched(node: Object, node_patch: Object) -> Object:
    """Return the name, labels and taints that a Node has after a patch."""
    labels = {**labels_of(node), **node_patch.get("metadata", {}).get("labels", {})}
    return {
        "metadata": {
            "name": node["metadata"]["name"],
            "labels": {key: value for key, value in labels.items() if value is not None},
        },
        "spec": {"taints": (node_patch.get("spec") or node["spec"]).get("taints") or []},
    }


def admits_pods_again(inventory: model.Inventory, machine: model.Machine) -> bool:
    """Return whether a machine's kubelet, when it restarts, stops the running pods that no longer fit.

    Source: `HandlePodAdditions` in upstream's kubelet. KubeForge's kubelet keeps them.
    """
    return "kubelet" in upstream.upstream_components(inventory, machine)


def why_displaced(
    pod: Object, old_node: Object, new_node: Object, *, daemon_set: Object | None, is_admitted_again: bool
) -> str:
    """Return the change of a Node that stops a pod, now or when its toleration expires, or ""."""
    cause = _why_unfit(pod, old_node, new_node, checks_labels=is_admitted_again)
    if cause or daemon_set is None:
        return cause
    as_template = controllers.with_daemon_placement(pod, daemon_set)
    return _why_unfit(as_template, old_node, new_node, checks_labels=True)


def _why_unfit(pod: Object, old_node: Object, new_node: Object, *, checks_labels: bool) -> str:
    name, old = old_node["metadata"]["name"], list(map(_normalize, old_node["spec"].get("taints") or ()))
    for taint in new_node["spec"].get("taints") or ():
        if taint["effect"] == "NoExecute" and _normalize(taint) not in old:
            # Only the first matching toleration counts.
            tolerated = pod["spec"].get("tolerations") or ()
            first = next((item for item in tolerated if tolerations.tolerates_taint(item, taint)), None)
            if first is None or first.get("tolerationSeconds") is not None:
                return f"{name} gets the taint {describe_taint(taint)}"
    if checks_labels:
        fits = [node_affinity.matches_required_affinity(pod["spec"], node) for node in (old_node, new_node)]
        return describe_change("labels", pod, old_node, new_node) if fits == [True, False] else ""
    return ""


def respelled_labels(old_node: Object, new_node: Object) -> list[str]:
    """Describe the labels that get the inventory's text, where a release up to 0.7 set YAML's value of it."""
    old, new = labels_of(old_node), labels_of(new_node)
    changes = []
    for key, value in new.items():
        if old.get(key) != value:
            old_key, old_value = key if key in old else _as_yaml_reads(key), _as_yaml_reads(value)
            if old.get(old_key) == old_value and new.get(old_key) != old_value:
                changes.append(
                    f"{old_key}={old_value} becomes {key}={value}, as the inventory has it; "
                    f'to keep it, write "{old_key}": "{old_value}" there'
                )
    return changes


def describe_change(what: str, pod: Object, old_node: Object, new_node: Object) -> str:
    """Return the cause of an effect on a pod, with the changed labels that the pod selects."""
    old, new = labels_of(old_node), labels_of(new_node)
    changes = respelled_labels(old_node, new_node) or [
        _describe_label(key, old.get(key), new.get(key))
        for key in dict.fromkeys(selected_labels(pod["spec"]))
        if old.get(key) != new.get(key)
    ]
    return ": ".join([f"the {what} of {old_node['metadata']['name']} change", *changes[:2]])


def selected_labels(spec: Object) -> Iterator[str]:
    """Yield the keys of the node labels that decide where a pod may run."""
    yield from spec.get("nodeSelector") or ()
    affinity = (spec.get("affinity") or {}).get("nodeAffinity") or {}
    required = affinity.get("requiredDuringSchedulingIgnoredDuringExecution") or {}
    for term in required.get("nodeSelectorTerms") or ():
        yield from (rule["key"] for rule in term.get("matchExpressions") or ())


def _describe_label(key: str, old: str | None, new: str | None) -> str:
    if old is None:
        return f"{key}={new} is added"
    return f"{key}={old} is removed" if new is None else f"{key}={old} becomes {key}={new}"


def _as_yaml_reads(text: str) -> str:
    try:
        value = yaml_merges.safe_load(text)
    except yaml.YAMLError, ValueError:
        return text
    return "" if value is None else str(value)


def describe_taint(taint: Mapping[str, str]) -> str:
    value = f"={taint['value']}" if taint.get("value") else ""
    return f"{taint['key']}{value}:{taint['effect']}"


def _patch(node: Object, desired: _Record) -> Object:
    previous, actual_labels = _read_record(node), labels_of(node)
    labels: dict[str, str | None] = {
        key: None
        for key, value in previous.labels.items()
        if key not in desired.labels and key not in _KEPT_LABELS and actual_labels.get(key) == value
    }
    labels |= {key: value for key, value in desired.labels.items() if actual_labels.get(key) != value}
    metadata: Object = {"labels": labels} if labels else {}
    record = msgspec.json.encode(desired, order="sorted").decode()
    if annotations_of(node).get(RECORD_ANNOTATION) != record:
        metadata["annotations"] = {RECORD_ANNOTATION: record}
    result: Object = {"metadata": metadata} if metadata else {}
    actual_taints = (node.get("spec") or {}).get("taints") or []
    if (new_taints := _merge_taints(actual_taints, previous, desired)) != actual_taints:
        result["spec"] = {"taints": new_taints}
    return result


def recorded_taints(node: Object) -> list[dict[str, str]]:
    """Return the taints that the inventory had for a Node at the last `up`."""
    return [taint for taint in _read_record(node).taints if {"key", "effect"} <= taint.keys()]


def _merge_taints(actual: list[Object], previous: _Record, desired: _Record) -> list[Object]:
    """Return the Node's new taints. A Node has one taint for each pair of key and effect."""
    enforced = {(taint["key"], taint["effect"]): taint for taint in desired.taints if not _is_startup(taint)}
    kept = [
        taint
        for taint in actual
        if taint["key"] != PENDING_TAINT
        if _normalize(taint) in desired.taints
        or (_normalize(taint) not in previous.taints and (taint["key"], taint["effect"]) not in enforced)
    ]
    present = {(taint["key"], taint["effect"]) for taint in kept}
    return kept + [taint for identity, taint in enforced.items() if identity not in present]


def _is_startup(taint: Mapping[str, str]) -> bool:
    """Return whether an agent removes this taint once a new node is ready, so that it must not come back."""
    return taint["key"].startswith(_STARTUP_TAINT_PREFIXES) or taint["key"].endswith(_STARTUP_TAINT_SUFFIX)


def _normalize(taint: Mapping[str, str]) -> dict[str, str]:
    return {field: taint[field] for field in ("key", "value", "effect") if taint.get(field)}


def _read_record(node: Object) -> _Record:
    """Return a Node's record. Without a valid one, only the labels that KubeForge patched are its own."""
    try:
        return msgspec.json.decode(annotations_of(node).get(RECORD_ANNOTATION, ""), type=_Record)
    except msgspec.DecodeError, RecursionError:
        patched = field_ownership.patched_fields(node).get("f:metadata", {}).get("f:labels", {})
        return _Record({key: value for key, value in labels_of(node).items() if f"f:{key}" in patched})
