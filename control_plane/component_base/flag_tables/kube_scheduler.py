"""The command line of kube-scheduler. Source: cmd/kube-scheduler/app/options (options.go, deprecated.go)."""

from typing import Final

from control_plane.component_base.feature_gates import SWITCHABLE, Gates
from control_plane.component_base.flag_tables import common
from control_plane.component_base.flags import Flag, FlagSet, with_help_heading

COMMAND: Final = "kube-scheduler"

#: Ignoring a request for these features would schedule pods incorrectly.
_UNSUPPORTED_FEATURES: Final = frozenset(
    ("CompositePodGroup", "GangScheduling", "TopologyAwareWorkloadScheduling")
)

FLAG_SET: Final = FlagSet(
    COMMAND,
    (
        *with_help_heading(
            "Misc",
            Flag("config", help="path to a KubeSchedulerConfiguration"),
            Flag("write-config-to", help="write the configuration to this file and exit"),
            Flag("master", help="address of the API server, overrides the kubeconfig's"),
        ),
        *common.secure_port_flags(10259),
        *with_help_heading(
            "Deprecated",
            *common.PROFILING,
            Flag("kubeconfig", help="path to the kubeconfig"),
            *common.CLIENT,
            Flag(
                "pod-max-in-unschedulable-pods-duration",
                "duration",
                300.0,
                "time after which an unschedulable pod is retried even if nothing has changed",
            ),
        ),
        *common.leader_election_flags(COMMAND),
        *with_help_heading("Feature gate", *common.GATES),
        *common.METRICS,
        *with_help_heading(
            "KubeForge",
            Flag("plugins", help="archive or directory of Python packages with custom plugins"),
        ),
    ),
    Gates(switches=SWITCHABLE, needed=_UNSUPPORTED_FEATURES),
)
