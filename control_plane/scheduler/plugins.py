"""The names and default weights of the built-in plugins.

They are separate from the implementations so that a standby scheduler can read its configuration without
loading NumPy, which accounts for a quarter of its memory.

Source: k8s.io/kubernetes/pkg/scheduler/apis/config/v1/default_plugins.go.
"""

import msgspec

from control_plane.scheduler.custom_plugins import CustomPlugin
from control_plane.scheduler.plugin_arguments import Arguments

#: Filters of the default profile, in upstream's order.
FILTERS = (
    "NodeName",
    "NodeUnschedulable",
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
#: Plugins that neither filter nor score. All except preemption are always enabled.
OTHER_PLUGINS = ("DefaultBinder", PREEMPTION, "PrioritySort", "SchedulingGates")
#: Requires the GenericWorkload feature gate.
GANGS = "GangScheduling"
#: Upstream plugins from disabled features and earlier releases. A profile may still disable them.
UNSUPPORTED_PLUGINS = (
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
    """A resolved profile: ordered filters, score weights, preemption and plugin arguments.

    ``own`` holds the custom plugins, which run after the built-in ones.
    """

    filters: tuple[str, ...]
    scores: dict[str, int]
    preempts: bool = True
    arguments: Arguments = Arguments()
    own: tuple[CustomPlugin, ...] = ()
