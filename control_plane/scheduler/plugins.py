"""Names and weights of the plug-ins, apart from their code: a scheduler that waits for the lease reads its
configuration without loading NumPy, which is a quarter of its memory.

Source: k8s.io/kubernetes/pkg/scheduler/apis/config/v1/default_plugins.go.
"""

from __future__ import annotations

import msgspec

from control_plane.scheduler.arguments import Arguments
from control_plane.scheduler.custom_plugins import OwnPlugin

#: Filters of the default profile, in upstream's order.
FILTERS = (
    "NodeUnschedulable",
    "NodeName",
    "TaintToleration",
    "NodeAffinity",
    "NodePorts",
    "NodeResourcesFit",
    "VolumeRestrictions",
    "NodeVolumeLimits",
    "VolumeBinding",
    "VolumeZone",
    "PodTopologySpread",
    "InterPodAffinity",
    "DynamicResources",
    "NodeDeclaredFeatures",
)

#: Scores of the default profile with their weights.
SCORES = {
    "TaintToleration": 3,
    "NodeAffinity": 2,
    "PodTopologySpread": 2,
    "InterPodAffinity": 2,
    "DynamicResources": 2,
    "NodeResourcesFit": 1,
    "NodeResourcesBalancedAllocation": 1,
    "VolumeBinding": 1,
    "ImageLocality": 1,
}

PREEMPTION = "DefaultPreemption"
#: Plug-ins that do neither; all but preemption are always on.
OTHERS = ("DefaultBinder", PREEMPTION, "PrioritySort", "SchedulingGates")
#: Of the feature GenericWorkload.
GANGS = "GangScheduling"
#: Upstream's others, of features that are off and of earlier releases: one may be switched off all the same.
ABSENT = (
    GANGS,
    "AzureDiskLimits",
    "CinderLimits",
    "DeferredPodScheduling",
    "EBSLimits",
    "GCEPDLimits",
    "PodGroupPodsCount",
    "TopologyPlacementGenerator",
)


class ProfileSettings(msgspec.Struct, frozen=True):
    """Enabled filters in order, scores with their weights, whether others may have to go, arguments, and
    plug-ins of one's own, which come after the others."""

    filters: tuple[str, ...]
    scores: dict[str, int]
    preempts: bool = True
    arguments: Arguments = Arguments()
    own: tuple[OwnPlugin, ...] = ()
