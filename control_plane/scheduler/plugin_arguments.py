"""Plugin arguments from the ``pluginConfig`` field of KubeSchedulerConfiguration.

Source: k8s.io/kube-scheduler/config/v1 (types_pluginargs.go), k8s.io/kubernetes/pkg/scheduler/apis/config
(v1/defaults.go, validation/validation_pluginargs.go).
"""

from typing import Any, Final, Literal, cast

import msgspec

from control_plane.api import v1
from control_plane.lib.duration import parse_duration


class Strict(msgspec.Struct, frozen=True, forbid_unknown_fields=True, rename="camel"):
    """Base class for configuration types, with camelCase keys and no unknown fields."""

    def problem(self) -> str:
        """Returns a validation error that the types cannot express, or an empty string."""
        return ""


class ResourceSpec(Strict, frozen=True):
    """A resource and its weight in a score."""

    name: str
    weight: int = 1


CPU_AND_MEMORY: Final = (ResourceSpec("cpu"), ResourceSpec("memory"))


class ShapePoint(Strict, frozen=True):
    """A point on a scoring curve: ``utilization`` from 0 to 100 and ``score`` from 0 to 10."""

    utilization: int
    score: int


type Shape = tuple[ShapePoint, ...]


def _shape_error(shape: Shape) -> str:
    if not shape:
        return "shape: at least one point must be specified"
    steps = [point.utilization for point in shape]
    if steps != sorted(set(steps)):
        return "shape: values of utilization must be sorted in increasing order"
    if steps[0] < 0 or steps[-1] > 100:
        return "shape: utilization is not in the valid range [0, 100]"
    if any(not 0 <= point.score <= 10 for point in shape):
        return "shape: score is not in the valid range [0, 10]"
    return ""


class RequestedToCapacityRatio(Strict, frozen=True):
    """The curve that maps a node's utilization to its score."""

    shape: Shape = ()


class ScoringStrategy(Strict, frozen=True):
    """Selects whether NodeResourcesFit prefers empty nodes, full nodes or a custom curve."""

    type: Literal["LeastAllocated", "MostAllocated", "RequestedToCapacityRatio"]
    resources: tuple[ResourceSpec, ...] = CPU_AND_MEMORY
    requested_to_capacity_ratio: RequestedToCapacityRatio | None = None

    def problem(self) -> str:
        for resource in self.resources:
            if not 0 <= resource.weight <= 100:
                return f"resource weight of {resource.name} not in valid range (0, 100]"
        if self.type == "RequestedToCapacityRatio":
            if self.requested_to_capacity_ratio is None:
                return "requestedToCapacityRatio must be specified when type is RequestedToCapacityRatio"
            return _shape_error(self.requested_to_capacity_ratio.shape)
        if self.requested_to_capacity_ratio is not None:
            return "requestedToCapacityRatio must be nil when type is not RequestedToCapacityRatio"
        return ""


class NodeResourcesFitArgs(Strict, frozen=True):
    """Sets which resources NodeResourcesFit ignores and how it scores nodes."""

    ignored_resources: tuple[str, ...] = ()
    ignored_resource_groups: tuple[str, ...] = ()
    scoring_strategy: ScoringStrategy = ScoringStrategy("LeastAllocated")

    def problem(self) -> str:
        for group in self.ignored_resource_groups:
            if "/" in group:
                return f"ignoredResourceGroups: {group}: resource group name can't contain '/'"
        return self.scoring_strategy.problem()

    def ignores_resource(self, resource: str) -> bool:
        """Returns whether the filter skips a resource. Only extended resources can be ignored."""
        group, slash, _ = resource.partition("/")
        if not slash or group == "kubernetes.io" or group.endswith(".kubernetes.io"):
            return False
        return resource in self.ignored_resources or group in self.ignored_resource_groups


class NodeResourcesBalancedAllocationArgs(Strict, frozen=True):
    """Lists the resources whose utilization should be balanced on each node."""

    resources: tuple[ResourceSpec, ...] = CPU_AND_MEMORY

    def problem(self) -> str:
        names = [resource.name for resource in self.resources]
        if len(set(names)) != len(names):
            return "resources: a name is given twice"
        return "" if all(item.weight in (0, 1) for item in self.resources) else "resources: weight must be 1"


class InterPodAffinityArgs(Strict, frozen=True):
    """Sets how the affinity terms of existing pods affect a new pod's scores."""

    hard_pod_affinity_weight: int = 1
    ignore_preferred_terms_of_existing_pods: bool = False

    def problem(self) -> str:
        weight = self.hard_pod_affinity_weight
        return "" if 0 <= weight <= 100 else f"hardPodAffinityWeight: {weight} not in valid range [0, 100]"


class _Requirement(Strict, frozen=True):
    key: str
    operator: Literal["In", "NotIn", "Exists", "DoesNotExist", "Gt", "Lt"]
    values: tuple[str, ...] = ()


class _NodeTerm(Strict, frozen=True):
    match_expressions: tuple[_Requirement, ...] = ()
    match_fields: tuple[_Requirement, ...] = ()


class _NodeSelector(Strict, frozen=True):
    node_selector_terms: tuple[_NodeTerm, ...]


class _Preference(Strict, frozen=True):
    weight: int
    preference: _NodeTerm


class _NodeAffinity(Strict, frozen=True):
    required_during_scheduling_ignored_during_execution: _NodeSelector | None = None
    preferred_during_scheduling_ignored_during_execution: tuple[_Preference, ...] = ()


class NodeAffinityArgs(Strict, frozen=True):
    """A node affinity that applies to every pod of the profile."""

    added_affinity: _NodeAffinity | None = None

    def as_node_affinity(self) -> v1.NodeAffinity:
        """Returns the added affinity in the format of a pod's ``nodeAffinity``."""
        added_affinity: dict[str, Any] = msgspec.to_builtins(self.added_affinity or _NodeAffinity())
        return cast("v1.NodeAffinity", {key: value for key, value in added_affinity.items() if value})


class SpreadConstraint(Strict, frozen=True):
    """A default topology spread constraint. Its selector is derived for each pod."""

    max_skew: int
    topology_key: str
    when_unsatisfiable: Literal["DoNotSchedule", "ScheduleAnyway"]
    label_selector: dict[str, Any] | None = None
    min_domains: int = 1
    node_affinity_policy: Literal["Honor", "Ignore"] = "Honor"
    node_taints_policy: Literal["Honor", "Ignore"] = "Ignore"
    match_label_keys: tuple[str, ...] = ()


class PodTopologySpreadArgs(Strict, frozen=True):
    """Sets the topology spread constraints for pods that specify none."""

    default_constraints: tuple[SpreadConstraint, ...] = ()
    defaulting_type: Literal["System", "List"] = "System"

    def problem(self) -> str:
        if self.defaulting_type == "System" and self.default_constraints:
            return "defaultingType must be List when defaultConstraints are not empty"
        seen = set()
        for item in self.default_constraints:
            if item.max_skew <= 0:
                return f"defaultConstraints: maxSkew {item.max_skew} not in valid range (0, inf)"
            if not item.topology_key:
                return "defaultConstraints: topologyKey can not be empty"
            if item.label_selector is not None:
                return (
                    "defaultConstraints: constraint must not define a selector, as they deduced for each pod"
                )
            seen.add((item.topology_key, item.when_unsatisfiable))
        return "" if len(seen) == len(self.default_constraints) else "defaultConstraints: one is given twice"


class VolumeBindingArgs(Strict, frozen=True):
    """Sets the timeout for binding PVCs and the curve for scoring storage capacity."""

    bind_timeout_seconds: int = 600
    shape: Shape = (ShapePoint(0, 10), ShapePoint(100, 0))

    def problem(self) -> str:
        if self.bind_timeout_seconds < 0:
            return "bindTimeoutSeconds should not be a negative value"
        return _shape_error(self.shape)


class DynamicResourcesArgs(Strict, frozen=True):
    """Timeouts for Dynamic Resource Allocation.

    ``filter_timeout`` covers all nodes together. It is capped at one second, because filtering blocks other
    pods and the renewal of the leader lease.
    """

    filter_timeout: str = "10s"
    binding_timeout: str = "600s"

    def problem(self) -> str:
        for name, minimum in (("filterTimeout", 0), ("bindingTimeout", 1)):
            text = self.filter_timeout if name == "filterTimeout" else self.binding_timeout
            try:
                if parse_duration(text) < minimum:
                    return f"{name}: {text} is less than {minimum}s"
            except ValueError as error:
                return f"{name}: {error}"
        return ""

    @property
    def filter_timeout_seconds(self) -> float:
        return min(parse_duration(self.filter_timeout) or 1.0, 1.0)

    @property
    def binding_timeout_seconds(self) -> float:
        return parse_duration(self.binding_timeout)


class DefaultPreemptionArgs(Strict, frozen=True):
    """Sets how many candidate nodes preemption collects before it picks one."""

    min_candidate_nodes_percentage: int = 10
    min_candidate_nodes_absolute: int = 100

    def problem(self) -> str:
        if not 0 <= self.min_candidate_nodes_percentage <= 100:
            return "minCandidateNodesPercentage not in valid range [0, 100]"
        if self.min_candidate_nodes_absolute < 0:
            return "minCandidateNodesAbsolute not in valid range [0, inf)"
        if not self.min_candidate_nodes_percentage and not self.min_candidate_nodes_absolute:
            return "minCandidateNodesPercentage and minCandidateNodesAbsolute cannot be zero at the same time"
        return ""

    def candidate_count(self, nodes: int) -> int:
        """Returns how many candidates to collect among the nodes where preemption might help."""
        return max(nodes * self.min_candidate_nodes_percentage // 100, self.min_candidate_nodes_absolute)


class Arguments(msgspec.Struct, frozen=True, kw_only=True):
    """The arguments of all plugins in a profile, with one field for each plugin."""

    default_preemption: DefaultPreemptionArgs = DefaultPreemptionArgs()
    dynamic_resources: DynamicResourcesArgs = DynamicResourcesArgs()
    inter_pod_affinity: InterPodAffinityArgs = InterPodAffinityArgs()
    node_affinity: NodeAffinityArgs = NodeAffinityArgs()
    node_resources_balanced_allocation: NodeResourcesBalancedAllocationArgs = (
        NodeResourcesBalancedAllocationArgs()
    )
    node_resources_fit: NodeResourcesFitArgs = NodeResourcesFitArgs()
    pod_topology_spread: PodTopologySpreadArgs = PodTopologySpreadArgs()
    volume_binding: VolumeBindingArgs = VolumeBindingArgs()


#: Maps each configurable plugin to its field in ``Arguments`` and its argument type.
KINDS: Final[dict[str, tuple[str, type[Strict]]]] = {
    "DefaultPreemption": ("default_preemption", DefaultPreemptionArgs),
    "DynamicResources": ("dynamic_resources", DynamicResourcesArgs),
    "InterPodAffinity": ("inter_pod_affinity", InterPodAffinityArgs),
    "NodeAffinity": ("node_affinity", NodeAffinityArgs),
    "NodeResourcesBalancedAllocation": (
        "node_resources_balanced_allocation",
        NodeResourcesBalancedAllocationArgs,
    ),
    "NodeResourcesFit": ("node_resources_fit", NodeResourcesFitArgs),
    "PodTopologySpread": ("pod_topology_spread", PodTopologySpreadArgs),
    "VolumeBinding": ("volume_binding", VolumeBindingArgs),
}
