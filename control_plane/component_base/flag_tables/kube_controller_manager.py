"""The command line of kube-controller-manager. Source: cmd/kube-controller-manager/app/options."""

from typing import Final

from control_plane.component_base.feature_gates import Gates
from control_plane.component_base.flag_tables import common
from control_plane.component_base.flags import (
    Flag,
    FlagSet,
    mark_no_effect,
    restrict_to_default,
    with_help_heading,
)

COMMAND: Final = "kube-controller-manager"
#: Specific to KubeForge: gateways are disabled, use the node addresses, or use a LoadBalancer Service.
_GATEWAY: Final = ("", "nodes", "load-balancer")

_HANDLED_IMMEDIATELY_REASON: Final = "changes are handled immediately"
_CLOUD: Final = "cloud providers run in the cloud controller manager"
_EVICTION_REQUESTS: Final = "EvictionRequests are not supported"
_MIGRATION: Final = "leader migration is not supported"
_QUOTAS: Final = "quotas are counted by the API server"
_RECYCLER: Final = "the recycler always uses the default pod and timeouts"
#: Signers by their names in flags.
SIGNERS: Final = {
    "kubelet-serving": "kubernetes.io/kubelet-serving",
    "kubelet-client": "kubernetes.io/kube-apiserver-client-kubelet",
    "kube-apiserver-client": "kubernetes.io/kube-apiserver-client",
    "legacy-unknown": "kubernetes.io/legacy-unknown",
}


def _concurrent_syncs_flag(name: str, default: int, resource: str) -> Flag:
    return Flag(f"concurrent-{name}-syncs", "int", default, f"number of {resource} to sync concurrently")


_CLOUDS: Final = (
    Flag("cloud-provider", "string", "", "external, or empty", only=("", "external"), why=_CLOUD),
    *mark_no_effect(
        _CLOUD,
        Flag("cloud-config"),
        Flag("external-cloud-volume-plugin"),
        Flag("configure-cloud-routes", "bool", True),
        Flag("route-reconciliation-period", "duration", 10.0),
        Flag("node-sync-period", "duration"),
        Flag("allow-untagged-cloud", "bool"),
        Flag("concurrent-service-syncs", "int", 1),
    ),
)

_GENERIC: Final = (
    Flag(
        "controllers",
        "strings",
        ("*",),
        (
            "controllers to run: 'foo' enables foo, '-foo' disables foo, and '*' enables all except "
            "bootstrap-signer-controller, token-cleaner-controller and selinux-warning-controller"
        ),
    ),
    Flag(
        "use-service-account-credentials", "bool", False, "use a separate service account for each controller"
    ),
    Flag("cluster-name", "string", "kubernetes", "instance prefix of the cluster"),
    Flag("cluster-cidr", help="pod CIDRs, one for each IP family"),
    Flag("allocate-node-cidrs", "bool", False, "allocate each node a range from the cluster CIDR"),
    Flag(
        "cidr-allocator-type",
        "string",
        "RangeAllocator",
        "type of the CIDR allocator",
        only=("RangeAllocator",),
        why="node ranges are always allocated from --cluster-cidr",
    ),
    Flag("node-monitor-period", "duration", 5.0, "how often nodes are checked"),
    Flag("controller-start-interval", "duration", 0.0, "interval between starting controllers"),
    *mark_no_effect("controllers stop immediately", Flag("controller-shutdown-timeout", "duration", 10.0)),
    *mark_no_effect(_HANDLED_IMMEDIATELY_REASON, Flag("min-resync-period", "duration", 43200.0)),
    *_CLOUDS,
)

_ACCESS: Final = (
    *with_help_heading(
        "Certificatesigningrequest-signing-controller",
        Flag("cluster-signing-cert-file", help="CA certificate for signing requests"),
        Flag("cluster-signing-key-file", help="CA key for signing requests"),
        Flag(
            "cluster-signing-duration", "duration", 8760 * 3600.0, "maximum lifetime of signed certificates"
        ),
        *(
            flag
            for signer, name in SIGNERS.items()
            for flag in (
                Flag(f"cluster-signing-{signer}-cert-file", help=f"separate CA certificate for {name}"),
                Flag(f"cluster-signing-{signer}-key-file", help=f"separate CA key for {name}"),
            )
        ),
    ),
    *with_help_heading(
        "Serviceaccount-controller",
        Flag("root-ca-file", help="CA published as kube-root-ca.crt in every namespace"),
        Flag("service-account-private-key-file", help="key for legacy service-account token secrets"),
        _concurrent_syncs_flag("serviceaccount-token", 5, "tokens"),
    ),
    *with_help_heading(
        "Legacy-serviceaccount-token-cleaner-controller",
        Flag(
            "legacy-service-account-token-clean-up-period",
            "duration",
            8760 * 3600.0,
            "how long a legacy token is unused before it is invalidated, and again before it is deleted",
        ),
    ),
    *with_help_heading(
        "Validatingadmissionpolicy-status-controller",
        _concurrent_syncs_flag("validating-admission-policy-status", 5, "policies"),
    ),
)

_NODES: Final = (
    *with_help_heading(
        "Node-ipam-controller",
        Flag("service-cluster-ip-range", help="Service CIDRs, one for each IP family"),
        Flag(
            "node-cidr-mask-size",
            "int",
            0,
            "prefix length of a node's range (default: 24 for IPv4, 64 for IPv6)",
        ),
        Flag("node-cidr-mask-size-ipv4", "int", 0, "prefix length of a node's IPv4 range"),
        Flag("node-cidr-mask-size-ipv6", "int", 0, "prefix length of a node's IPv6 range"),
    ),
    *with_help_heading(
        "Node-lifecycle-controller",
        Flag(
            "node-monitor-grace-period",
            "duration",
            50.0,
            "how long a node may be unresponsive before it is marked unhealthy",
        ),
        Flag(
            "node-startup-grace-period",
            "duration",
            60.0,
            "how long a starting node may be unresponsive before it is marked unhealthy",
        ),
        Flag("node-eviction-rate", "float", 0.1, "nodes per second whose pods are evicted in a healthy zone"),
        Flag(
            "secondary-node-eviction-rate",
            "float",
            0.01,
            "nodes per second whose pods are evicted in an unhealthy zone",
        ),
        Flag("large-cluster-size-threshold", "int", 50, "number of nodes above which a zone counts as large"),
        Flag("unhealthy-zone-threshold", "float", 0.55, "share of unready nodes that makes a zone unhealthy"),
    ),
)

_SERVICES: Final = (
    *with_help_heading(
        "Endpoints-controller",
        _concurrent_syncs_flag("endpoint", 5, "Services"),
        Flag("endpoint-updates-batch-period", "duration", 0.0, "period over which pod changes are batched"),
    ),
    *with_help_heading(
        "Endpointslice-controller",
        _concurrent_syncs_flag("service-endpoint", 5, "Services"),
        Flag(
            "endpointslice-updates-batch-period",
            "duration",
            0.0,
            "period over which pod changes are batched",
        ),
        Flag(
            "max-endpoints-per-slice",
            "int",
            100,
            "maximum number of endpoints in an EndpointSlice, at most 1000",
        ),
    ),
    *with_help_heading(
        "Endpointslice-mirroring-controller",
        Flag(
            "mirroring-concurrent-service-endpoint-syncs",
            "int",
            5,
            "number of Endpoints to sync concurrently",
        ),
        Flag(
            "mirroring-endpointslice-updates-batch-period",
            "duration",
            0.0,
            "period over which changes are batched",
        ),
        Flag(
            "mirroring-max-endpoints-per-subset",
            "int",
            1000,
            "maximum number of endpoints to mirror for each subset",
        ),
    ),
)

_VOLUMES: Final = (
    *with_help_heading(
        "Persistentvolume-attach-detach-controller",
        Flag(
            "disable-force-detach-on-timeout",
            "bool",
            False,
            (
                "volumes are only detached from an unhealthy node that has the taint "
                "node.kubernetes.io/out-of-service"
            ),
        ),
        *mark_no_effect(
            _HANDLED_IMMEDIATELY_REASON,
            Flag("attach-detach-reconcile-sync-period", "duration", 60.0),
            Flag("disable-attach-detach-reconcile-sync", "bool"),
        ),
    ),
    *with_help_heading("Ephemeral-volume-controller", _concurrent_syncs_flag("ephemeralvolume", 5, "claims")),
    *with_help_heading(
        "Persistentvolume-binder-controller",
        *restrict_to_default(
            "use StorageClasses without a provisioner to disable dynamic provisioning",
            Flag("enable-dynamic-provisioning", "bool", True),
        ),
        *mark_no_effect(
            "volumes are provisioned by CSI drivers", Flag("enable-hostpath-provisioner", "bool")
        ),
        *mark_no_effect("FlexVolume is not supported", Flag("flex-volume-plugin-dir")),
        *mark_no_effect(_HANDLED_IMMEDIATELY_REASON, Flag("pvclaimbinder-sync-period", "duration", 15.0)),
        *mark_no_effect(
            _RECYCLER,
            Flag("pv-recycler-increment-timeout-nfs", "int", 30),
            Flag("pv-recycler-minimum-timeout-hostpath", "int", 60),
            Flag("pv-recycler-minimum-timeout-nfs", "int", 300),
            Flag("pv-recycler-pod-template-filepath-hostpath"),
            Flag("pv-recycler-pod-template-filepath-nfs"),
            Flag("pv-recycler-timeout-increment-hostpath", "int", 30),
        ),
    ),
)

_AUTOSCALING: Final = with_help_heading(
    "Horizontal-pod-autoscaler-controller",
    _concurrent_syncs_flag("horizontal-pod-autoscaler", 5, "autoscalers"),
    Flag(
        "horizontal-pod-autoscaler-sync-period",
        "duration",
        15.0,
        "how often HorizontalPodAutoscalers are synced",
    ),
    Flag(
        "horizontal-pod-autoscaler-downscale-stabilization",
        "duration",
        300.0,
        ("stabilization window: pods are removed only if no larger size was recommended in this period"),
    ),
    Flag(
        "horizontal-pod-autoscaler-tolerance",
        "float",
        0.1,
        "relative change in usage below which no scaling happens",
    ),
    Flag(
        "horizontal-pod-autoscaler-cpu-initialization-period",
        "duration",
        300.0,
        "period after a pod starts in which its CPU samples may be ignored",
    ),
    Flag(
        "horizontal-pod-autoscaler-initial-readiness-delay",
        "duration",
        30.0,
        "period after a pod starts in which a readiness change counts as its initial readiness",
    ),
)

_WORKLOADS: Final = (
    *with_help_heading("Cronjob-controller", _concurrent_syncs_flag("cron-job", 5, "CronJobs")),
    *with_help_heading("Daemonset-controller", _concurrent_syncs_flag("daemonset", 2, "DaemonSets")),
    *with_help_heading("Deployment-controller", _concurrent_syncs_flag("deployment", 10, "Deployments")),
    *with_help_heading(
        "Disruption-controller", _concurrent_syncs_flag("disruption", 2, "PodDisruptionBudgets")
    ),
    *with_help_heading("Job-controller", _concurrent_syncs_flag("job", 5, "Jobs")),
    *with_help_heading("Replicaset-controller", _concurrent_syncs_flag("replicaset", 10, "ReplicaSets")),
    *with_help_heading(
        "Replicationcontroller-controller", _concurrent_syncs_flag("rc", 10, "ReplicationControllers")
    ),
    *with_help_heading("Resourceclaim-controller", _concurrent_syncs_flag("resourceclaim", 5, "claims")),
    *with_help_heading("Statefulset-controller", _concurrent_syncs_flag("statefulset", 5, "StatefulSets")),
    *with_help_heading(
        "Ttl-after-finished-controller", _concurrent_syncs_flag("ttl-after-finished", 2, "finished Jobs")
    ),
)

_LIFECYCLE: Final = (
    *with_help_heading(
        "Device-taint-eviction-controller", _concurrent_syncs_flag("device-taint-eviction", 8, "pods")
    ),
    *with_help_heading(
        "Evictionrequest-controller",
        *mark_no_effect(
            _EVICTION_REQUESTS,
            Flag("concurrent-eviction-request-syncs", "int", 5),
            Flag("concurrent-imperative-eviction-responder-syncs", "int", 5),
        ),
    ),
    *with_help_heading(
        "Garbage-collector-controller",
        _concurrent_syncs_flag("gc", 10, "objects"),
        *restrict_to_default(
            "use --controllers=*,-garbage-collector-controller to disable it",
            Flag("enable-garbage-collector", "bool", True),
        ),
    ),
    *with_help_heading(
        "Namespace-controller",
        _concurrent_syncs_flag("namespace", 10, "namespaces"),
        *mark_no_effect(_HANDLED_IMMEDIATELY_REASON, Flag("namespace-sync-period", "duration", 300.0)),
    ),
    *with_help_heading(
        "Pod-garbage-collector-controller",
        Flag(
            "terminated-pod-gc-threshold",
            "int",
            12500,
            "number of terminated pods to keep; 0 or less keeps all",
        ),
    ),
    *with_help_heading(
        "Resourcequota-controller",
        *mark_no_effect(
            _QUOTAS,
            Flag("concurrent-resource-quota-syncs", "int", 5),
            Flag("resource-quota-sync-period", "duration", 300.0),
        ),
    ),
)

FLAG_SET: Final = FlagSet(
    COMMAND,
    (
        *common.leader_elected_component_flags(10257, COMMAND),
        *with_help_heading("Generic", *_GENERIC),
        *with_help_heading(
            "Leader migration",
            *restrict_to_default(
                _MIGRATION, Flag("enable-leader-migration", "bool"), Flag("leader-migration-config")
            ),
        ),
        *_ACCESS,
        *_NODES,
        *_SERVICES,
        *_VOLUMES,
        *_AUTOSCALING,
        *_WORKLOADS,
        *_LIFECYCLE,
        *with_help_heading(
            "KubeForge",
            Flag(
                "gateway",
                "string",
                "",
                "how the nodes' gateways are reached",
                only=_GATEWAY,
                why=" or ".join(_GATEWAY[1:]),
            ),
        ),
    ),
    Gates(needed=frozenset()),
)
