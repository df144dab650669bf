"""Parses a pod's requests, constraints, tolerations and ports once for the scheduler.

Source: k8s.io/kubernetes/pkg/scheduler/framework/types.go (PodInfo).
"""

from collections.abc import Iterable, Mapping
from typing import Any, Final, cast

import msgspec

from control_plane.api import resource_claims, v1
from control_plane.api.meta import (
    Object,
    get_condition,
    is_deleting,
    labels_of,
    name_of,
    namespace_of,
    uid_of,
)
from control_plane.api.resize_states import resize_states
from control_plane.api.selectors import LabelSelector, from_label_selector
from control_plane.scheduler.requests import (
    RESIZE_STATES,
    Resources,
    nonzero_pod_level_requests,
    nonzero_requests,
    pod_requests,
)


class Term(msgspec.Struct, frozen=True):
    """A pod affinity or anti-affinity term. Equal terms have the same ``key``."""

    key: str
    selector: LabelSelector
    namespaces: frozenset[str]
    all_namespaces: bool
    namespace_selector: LabelSelector | None
    topology_key: str
    weight: int = 0

    def matches(self, namespace: str, labels: Mapping[str, str], namespace_labels: Mapping[str, str]) -> bool:
        if not (
            self.all_namespaces
            or namespace in self.namespaces
            or (self.namespace_selector is not None and self.namespace_selector.matches(namespace_labels))
        ):
            return False
        return bool(self.selector.matches(labels))


class Spread(msgspec.Struct, frozen=True):
    """A topology spread constraint.

    ``hard`` means DoNotSchedule. ``default`` marks a system default, which also accepts nodes without the
    topology key.
    """

    key: str
    selector: LabelSelector
    topology_key: str
    max_skew: int
    hard: bool
    min_domains: int
    honor_affinity: bool
    honor_taints: bool
    default: bool = False


class Port(msgspec.Struct, frozen=True):
    """A host port that a pod uses."""

    ip: str
    protocol: str
    port: int

    def conflicts_with(self, other: Port) -> bool:
        if (self.protocol, self.port) != (other.protocol, other.port):
            return False
        return self.ip == other.ip or "0.0.0.0" in (self.ip, other.ip)


class PodInfo(msgspec.Struct, eq=False):
    """The scheduling properties of a pod. CPU is in millicores, other resources in whole units.

    - ``static_key`` is equal for pods with the same node selector, node affinity, tolerations and node name.
    - ``kind`` is equal if they also have the same requests and images.
    - ``claims`` holds PVC names, and ``resource_claims`` the entries of ``spec.resourceClaims``.
    - ``extended`` lists the extended resources that a ResourceClaim could provide.
    - ``gated`` means that the pod has a scheduling gate or waits for a claim from a template.
    """

    uid: str
    namespace: str
    name: str
    labels: Mapping[str, str]
    priority: int
    requests: Resources
    nonzero_cpu: int
    nonzero_memory: int
    static_key: bytes
    kind: bytes
    node_selector: Mapping[str, str]
    node_affinity: v1.NodeAffinity
    tolerations: tuple[v1.Toleration, ...]
    node_name: str
    ports: tuple[Port, ...]
    affinity: tuple[Term, ...]
    anti_affinity: tuple[Term, ...]
    preferred: tuple[Term, ...]
    spread: tuple[Spread, ...]
    images: tuple[str, ...]
    claims: tuple[str, ...]
    resource_claims: tuple[v1.PodResourceClaim, ...]
    extended: tuple[str, ...]
    features: frozenset[str]
    scheduler_name: str
    gated: bool
    deleting: bool
    nominated_node: str
    pod: v1.Pod
    #: Name of its PodGroup.
    group: str = ""
    #: The identity of each inline disk, and whether it is read-only.
    disks: tuple[tuple[str, bool], ...] = ()
    #: ``status.startTime``, or a text that sorts after every timestamp. Preemption reads it for many pods.
    started: str = ""
    #: Replaces ``nonzero_cpu`` and ``nonzero_memory`` in a node's totals, if there are pod-level requests.
    nonzero_on_node: Resources | None = None

    def __post_init__(self) -> None:
        self.update_pod_object(self.pod)

    def update_pod_object(self, pod: v1.Pod) -> None:
        """Stores a newer version of the pod that has the same requests and constraints."""
        self.pod = pod
        self.started = str((pod.get("status") or {}).get("startTime") or "never")


_RESTART_ALL = "RestartAllContainers"
_DISRUPTION = "DisruptionTarget"
_PREEMPTED = "PreemptionByScheduler"
_METADATA_FIELDS = (
    "name",
    "namespace",
    "uid",
    "resourceVersion",
    "generation",
    "labels",
    "creationTimestamp",
    "deletionTimestamp",
    "ownerReferences",
)
_SPEC_FIELDS = (
    "affinity",
    "nodeName",
    "nodeSelector",
    "overhead",
    "preemptionPolicy",
    "priority",
    "resourceClaims",
    "resources",
    "schedulerName",
    "schedulingGates",
    "schedulingGroup",
    "tolerations",
    "topologySpreadConstraints",
)
_CONTAINER_LISTS: Final = ("containers", "initContainers")
_VOLUME_TYPES = frozenset(
    (
        "persistentVolumeClaim",
        "ephemeral",
        "image",
        "iscsi",
        "gcePersistentDisk",
        "awsElasticBlockStore",
        "rbd",
    )
)
_CONTAINER_FIELDS = ("image", "ports", "resources", "restartPolicy", "restartPolicyRules")


def slim_pod(pod: v1.Pod) -> v1.Pod:
    """Keeps only the fields that the scheduler reads, about a tenth, because it caches every pod."""
    meta, spec, status = pod.get("metadata") or {}, pod.get("spec") or {}, pod.get("status") or {}
    slim_spec: v1.PodSpec = _pick_keys(spec, _SPEC_FIELDS)
    for key in _CONTAINER_LISTS:
        if spec.get(key):
            slim_spec[key] = [_slim_container(item) for item in spec[key]]
    if states := resize_states(pod, "requests"):
        cast(Object, slim_spec)[RESIZE_STATES] = states
    volumes = [item for item in spec.get("volumes") or () if _VOLUME_TYPES & item.keys()]
    if volumes:
        slim_spec["volumes"] = volumes
    condition_type = _DISRUPTION if spec.get("nodeName") else "PodScheduled"
    conditions = [item for item in status.get("conditions") or () if item.get("type") == condition_type]
    slim_status: v1.PodStatus = _pick_keys(
        status, ("nominatedNodeName", "resourceClaimStatuses", "startTime")
    )
    if conditions:
        slim_status["conditions"] = conditions
    return {"metadata": _pick_keys(meta, _METADATA_FIELDS), "spec": slim_spec, "status": slim_status}


def _slim_container(container: v1.Container) -> v1.Container:
    slim_container = _pick_keys(container, _CONTAINER_FIELDS)
    if any("/" in name for name in (container.get("resources") or {}).get("requests") or ()):
        # The name is needed to map the devices of extended resources to containers.
        slim_container["name"] = container["name"]
    return slim_container


def nominated_node_of(pod: v1.Pod) -> str:
    """Returns ``status.nominatedNodeName``, or an empty string."""
    return str((pod.get("status") or {}).get("nominatedNodeName") or "")


def is_preempted(info: PodInfo) -> bool:
    """Returns whether the pod is terminating because a scheduler preempted it."""
    condition = get_condition(info.pod, _DISRUPTION) or {}
    return info.deleting and condition.get("status") == "True" and condition.get("reason") == _PREEMPTED


def _pick_keys[ObjectT: Mapping[str, Any] = Object](obj: ObjectT, keys: Iterable[str]) -> ObjectT:
    return cast(ObjectT, {key: obj[key] for key in keys if key in obj})


def parse(pod: v1.Pod) -> PodInfo:
    spec = pod.get("spec") or {}
    affinity = spec.get("affinity") or {}
    node_affinity = affinity.get("nodeAffinity") or {}
    tolerations = tuple(spec.get("tolerations") or ())
    selector = spec.get("nodeSelector") or {}
    assumed_requests = pod_requests(spec, nonzero_requests)
    containers = (*(spec.get("containers") or ()), *(spec.get("initContainers") or ()))
    namespace = namespace_of(pod)
    required_terms, anti_affinity_terms, preferred_terms = _parse_pod_affinity(
        affinity, namespace, labels_of(pod)
    )
    requests = pod_requests(spec)
    volumes = spec.get("volumes") or ()
    volume_images = [str(volume["image"].get("reference") or "") for volume in volumes if "image" in volume]
    images = (*(str(item.get("image") or "") for item in containers), *volume_images)
    static_key = msgspec.json.encode(
        [selector, node_affinity, tolerations, spec.get("nodeName") or ""], order="sorted"
    )
    signature = msgspec.json.encode([requests, assumed_requests, images], order="sorted")
    return PodInfo(
        uid=uid_of(pod),
        namespace=namespace,
        name=name_of(pod),
        labels=labels_of(pod),
        priority=int(spec.get("priority") or 0),
        requests=requests,
        nonzero_cpu=assumed_requests.get("cpu", 0),
        nonzero_memory=assumed_requests.get("memory", 0),
        static_key=static_key,
        kind=static_key + signature,
        node_selector=selector,
        node_affinity=node_affinity,
        tolerations=tolerations,
        node_name=str(spec.get("nodeName") or ""),
        ports=tuple(_host_ports(spec)),
        affinity=required_terms,
        anti_affinity=anti_affinity_terms,
        preferred=preferred_terms,
        spread=tuple(
            parse_spread_constraint(item, namespace, labels_of(pod))
            for item in spec.get("topologySpreadConstraints") or ()
        ),
        images=images,
        claims=tuple(
            dict.fromkeys(
                volume["persistentVolumeClaim"]["claimName"]
                if "persistentVolumeClaim" in volume
                else f"{name_of(pod)}-{volume['name']}"
                for volume in spec.get("volumes") or ()
                if "persistentVolumeClaim" in volume or "ephemeral" in volume
            )
        ),
        resource_claims=tuple(spec.get("resourceClaims") or ()),
        extended=tuple(
            name
            for name in requests
            if "/" in name and requests[name] and resource_claims.is_dra_resource_name(name)
        ),
        features=frozenset(_required_node_features(containers)),
        scheduler_name=str(spec.get("schedulerName") or "default-scheduler"),
        gated=bool(spec.get("schedulingGates"))
        or any(
            resource_claims.claim_name(pod, entry) is None for entry in resource_claims.pod_claim_entries(pod)
        ),
        deleting=is_deleting(pod),
        nominated_node=nominated_node_of(pod),
        pod=pod,
        group=str((spec.get("schedulingGroup") or {}).get("podGroupName") or ""),
        disks=tuple(_inline_disks(volumes)),
        nonzero_on_node=nonzero_pod_level_requests(spec, requests)
        if (spec.get("resources") or {}).get("requests")
        else None,
    )


def _inline_disks(volumes: Iterable[v1.Volume]) -> Iterable[tuple[str, bool]]:
    """Yields the identity of each inline disk, and whether read-only users on a node can share it."""
    for volume in volumes:
        if iscsi := volume.get("iscsi"):
            yield str(iscsi["iqn"]), bool(iscsi.get("readOnly"))
        elif gce := volume.get("gcePersistentDisk"):
            yield f"gce {gce['pdName']}", bool(gce.get("readOnly"))
        elif ebs := volume.get("awsElasticBlockStore"):
            yield f"ebs {ebs['volumeID']}", False
        elif rbd := volume.get("rbd"):
            for monitor in rbd["monitors"]:
                yield f"rbd {monitor} {rbd.get('pool')} {rbd['image']}", bool(rbd.get("readOnly"))


def _required_node_features(containers: Iterable[v1.Container]) -> Iterable[str]:
    """Yields the declared node features that the pod requires.

    Source: k8s.io/component-helpers/nodedeclaredfeatures/features (those that are on by default).
    """
    for container in containers:
        if any(rule.get("action") == _RESTART_ALL for rule in container.get("restartPolicyRules") or ()):
            yield "RestartAllContainersOnContainerExits"


def _host_ports(spec: v1.PodSpec) -> Iterable[Port]:
    sidecars = (init for init in spec.get("initContainers") or () if init.get("restartPolicy") == "Always")
    for container in (*(spec.get("containers") or ()), *sidecars):
        for port in container.get("ports") or ():
            host_port = port.get("hostPort") or 0
            if host_port:
                yield Port(port.get("hostIP") or "0.0.0.0", port.get("protocol") or "TCP", int(host_port))


def _merged_selector(
    selector: v1.LabelSelector, keys: Iterable[str], labels: Mapping[str, str], operator: str
) -> v1.LabelSelector:
    """Adds the pod's values for ``matchLabelKeys`` or ``mismatchLabelKeys`` to a selector."""
    merged_selector = selector.copy()
    extra_requirements: list[v1.LabelSelectorRequirement] = [
        {"key": key, "operator": operator, "values": [labels[key]]} for key in keys if key in labels
    ]
    if extra_requirements:
        merged_selector["matchExpressions"] = [
            *(merged_selector.get("matchExpressions") or ()),
            *extra_requirements,
        ]
    return merged_selector


def _parse_term(term: v1.PodAffinityTerm, namespace: str, labels: Mapping[str, str], weight: int = 0) -> Term:
    selector = term.get("labelSelector")
    if selector is not None:
        # The API server has merged the values that the pod had at its creation, and later ones do not count.
        merged = {(item["key"], item["operator"]) for item in selector.get("matchExpressions") or ()}
        for keys, operator in ((term.get("matchLabelKeys"), "In"), (term.get("mismatchLabelKeys"), "NotIn")):
            unmerged_keys = [key for key in keys or () if (key, operator) not in merged]
            selector = _merged_selector(selector, unmerged_keys, labels, operator)
    namespaces = term.get("namespaces") or []
    namespace_selector = term.get("namespaceSelector")
    if not namespaces and namespace_selector is None:
        namespaces = [namespace]
    key = msgspec.json.encode(
        [selector, sorted(namespaces), namespace_selector, term["topologyKey"], weight], order="sorted"
    ).decode()
    return Term(
        key=key,
        selector=from_label_selector(selector),
        namespaces=frozenset(namespaces),
        all_namespaces=namespace_selector == {},
        namespace_selector=from_label_selector(namespace_selector) if namespace_selector else None,
        topology_key=str(term["topologyKey"]),
        weight=weight,
    )


def _parse_pod_affinity(
    affinity: v1.Affinity, namespace: str, labels: Mapping[str, str]
) -> tuple[tuple[Term, ...], tuple[Term, ...], tuple[Term, ...]]:
    """Required affinity, required anti-affinity, and preferred terms (anti-affinity with negative weight)."""
    required_key: Final = "requiredDuringSchedulingIgnoredDuringExecution"
    preferred_key: Final = "preferredDuringSchedulingIgnoredDuringExecution"
    pod_affinity = affinity.get("podAffinity") or {}
    pod_anti_affinity = affinity.get("podAntiAffinity") or {}
    preferred_terms = [
        _parse_term(item["podAffinityTerm"], namespace, labels, int(item["weight"]))
        for item in pod_affinity.get(preferred_key) or ()
    ]
    preferred_terms += [
        _parse_term(item["podAffinityTerm"], namespace, labels, -int(item["weight"]))
        for item in pod_anti_affinity.get(preferred_key) or ()
    ]
    return (
        tuple(_parse_term(item, namespace, labels) for item in pod_affinity.get(required_key) or ()),
        tuple(_parse_term(item, namespace, labels) for item in pod_anti_affinity.get(required_key) or ()),
        tuple(preferred_terms),
    )


def parse_spread_constraint(
    item: v1.TopologySpreadConstraint, namespace: str, labels: Mapping[str, str], *, default: bool = False
) -> Spread:
    """Parses a topology spread constraint for a pod with the given labels."""
    selector = item.get("labelSelector")
    if selector is not None:
        selector = _merged_selector(selector, item.get("matchLabelKeys") or (), labels, "In")
        if not selector.get("matchLabels") and not selector.get("matchExpressions"):
            selector = None  # Unlike elsewhere, an empty selector counts no pods.
    key = msgspec.json.encode([namespace, selector], order="sorted").decode()
    return Spread(
        key=key,
        selector=from_label_selector(selector),
        topology_key=str(item["topologyKey"]),
        max_skew=int(item["maxSkew"]),
        hard=item.get("whenUnsatisfiable", "DoNotSchedule") == "DoNotSchedule",
        min_domains=int(item.get("minDomains") or 1),
        honor_affinity=item.get("nodeAffinityPolicy", "Honor") == "Honor",
        honor_taints=item.get("nodeTaintsPolicy", "Ignore") == "Honor",
        default=default,
    )
