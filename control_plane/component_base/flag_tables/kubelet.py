"""The kubelet's command line. Most flags override a KubeletConfiguration field.

Source: cmd/kubelet/app/options (options.go, globalflags_linux.go).
"""

from collections.abc import Iterable
from typing import Any, Final

from control_plane.component_base.flag_tables import common
from control_plane.component_base.flags import (
    Flag,
    FlagSet,
    UsageError,
    Values,
    mark_no_effect,
    restrict_to_default,
)
from control_plane.lib.duration import format_duration

COMMAND: Final = "kubelet"

_COMMAND_LINE_ONLY_FLAGS: Final = (
    Flag("config", help="file with the kubelet's configuration (KubeletConfiguration)"),
    Flag(
        "config-dir", help="directory of *.conf drop-in files that override the configuration, in name order"
    ),
    Flag("kubeconfig", help="kubeconfig that names the API server; without it only static pods run"),
    Flag("bootstrap-kubeconfig", help="kubeconfig used once to get a client certificate"),
    Flag("cert-dir", "string", "/var/lib/kubelet/pki", "directory for the kubelet's certificates"),
    Flag("root-dir", "string", "/var/lib/kubelet", "directory for the kubelet's files, such as volumes"),
    Flag("node-ip", "strings", (), "addresses of the node"),
    Flag("runtime-cgroups", help="cgroup of the container runtime, for the Summary API"),
    Flag("hostname-override", help="the node's name, instead of the host name"),
    Flag("node-labels", "map", {}, "labels to register the node with"),
    Flag("register-with-taints", "strings", (), "taints to register with: key=value:effect"),
    Flag(
        "cloud-provider",
        "string",
        "",
        "external, or empty",
        only=("", "external"),
        why="cloud providers run in the cloud controller manager",
    ),
    Flag(
        "image-credential-provider-config",
        help="file or directory that configures the image credential providers",
    ),
    Flag("image-credential-provider-bin-dir", help="directory of the credential provider programs"),
    Flag("feature-gates", "map", {}, "gate=true|false"),
)

#: Each such flag with the dotted path of its configuration field.
CONFIG_FIELD_FLAGS: Final[tuple[tuple[str, Flag], ...]] = (
    ("address", Flag("address", "string", "0.0.0.0", "address to serve on")),
    ("port", Flag("port", "int", 10250, "port to serve on")),
    (
        "readOnlyPort",
        Flag(
            "read-only-port",
            "int",
            0,
            "unauthenticated read-only port for pods, statistics and health; 0 disables it",
        ),
    ),
    ("enableServer", Flag("enable-server", "bool", True, "serve the kubelet's API")),
    ("healthzPort", Flag("healthz-port", "int", 10248, "port of the local health server; 0 disables it")),
    (
        "healthzBindAddress",
        Flag("healthz-bind-address", "string", "127.0.0.1", "address of the local health server"),
    ),
    (
        "enableDebuggingHandlers",
        Flag(
            "enable-debugging-handlers", "bool", True, "serve the debugging endpoints, such as logs and exec"
        ),
    ),
    (
        "enableContentionProfiling",
        Flag("contention-profiling", "bool", False, "there are no locks to profile"),
    ),
    (
        "streamingConnectionIdleTimeout",
        Flag(
            "streaming-connection-idle-timeout",
            "duration",
            14400.0,
            "idle timeout for exec, attach and port-forward",
        ),
    ),
    # Authentication and authorization
    ("authentication.anonymous.enabled", Flag("anonymous-auth", "bool", False, "allow anonymous requests")),
    (
        "authentication.webhook.enabled",
        Flag("authentication-token-webhook", "bool", True, "authenticate bearer tokens with TokenReviews"),
    ),
    (
        "authentication.webhook.cacheTTL",
        Flag(
            "authentication-token-webhook-cache-ttl",
            "duration",
            120.0,
            "how long to cache TokenReview responses",
        ),
    ),
    ("authentication.x509.clientCAFile", Flag("client-ca-file", help="CA of client certificates")),
    ("authorization.mode", Flag("authorization-mode", "string", "Webhook", "Webhook or AlwaysAllow")),
    (
        "authorization.webhook.cacheAuthorizedTTL",
        Flag(
            "authorization-webhook-cache-authorized-ttl",
            "duration",
            300.0,
            "how long to cache authorized responses",
        ),
    ),
    (
        "authorization.webhook.cacheUnauthorizedTTL",
        Flag(
            "authorization-webhook-cache-unauthorized-ttl",
            "duration",
            30.0,
            "how long to cache unauthorized responses",
        ),
    ),
    ("tlsCertFile", Flag("tls-cert-file", help="serving certificate")),
    ("tlsPrivateKeyFile", Flag("tls-private-key-file", help="key of the serving certificate")),
    ("tlsCipherSuites", Flag("tls-cipher-suites", "strings", (), "only the GCM suites are supported")),
    ("tlsMinVersion", common.MIN_TLS),
    ("rotateCertificates", Flag("rotate-certificates", "bool", False, "renew the client certificate")),
    (
        "serverTLSBootstrap",
        Flag(
            "rotate-server-certificates",
            "bool",
            False,
            "request the serving certificate from the API server and renew it",
        ),
    ),
    # The node
    ("registerNode", Flag("register-node", "bool", True, "register with the API server")),
    ("providerID", Flag("provider-id", help="this machine's identifier in its cloud")),
    (
        "nodeStatusUpdateFrequency",
        Flag("node-status-update-frequency", "duration", 10.0, "how often the node's status is checked"),
    ),
    (
        "nodeStatusMaxImages",
        Flag(
            "node-status-max-images", "int", 50, "maximum number of images in the node's status; -1 lists all"
        ),
    ),
    ("clusterDNS", Flag("cluster-dns", "strings", (), "addresses of the cluster's DNS")),
    ("clusterDomain", Flag("cluster-domain", help="the cluster's domain")),
    (
        "resolvConf",
        Flag(
            "resolv-conf",
            "string",
            "/etc/resolv.conf",
            "resolver configuration on which pods' DNS settings are based",
        ),
    ),
    ("podCIDR", Flag("pod-cidr", help="must be empty, because pod CIDRs come from the API server")),
    ("hairpinMode", Flag("hairpin-mode", "string", "promiscuous-bridge", "the CNI plugin controls this")),
    (
        "makeIPTablesUtilChains",
        Flag("make-iptables-util-chains", "bool", True, "no iptables rules are written"),
    ),
    # Pods
    ("staticPodPath", Flag("pod-manifest-path", help="directory of static pods")),
    ("staticPodURL", Flag("manifest-url", help="URL of static pods: a Pod or a PodList")),
    (
        "staticPodURLHeader",
        Flag(
            "manifest-url-header",
            "pairs",
            (),
            "NAME:VALUE,...: HTTP headers for requests to the static pod URL",
        ),
    ),
    ("fileCheckFrequency", Flag("file-check-frequency", "duration", 20.0, "how often static pods are read")),
    (
        "httpCheckFrequency",
        Flag("http-check-frequency", "duration", 20.0, "how often the static pod URL is fetched"),
    ),
    ("syncFrequency", Flag("sync-frequency", "duration", 60.0, "how often running pods are synced")),
    ("runOnce", Flag("runonce", "bool", False, "only false is supported")),
    ("maxPods", Flag("max-pods", "int", 110, "number of pods that can run on this node")),
    ("podsPerCore", Flag("pods-per-core", "int", 0, "number of pods that can run per CPU; 0 means no limit")),
    ("podPidsLimit", Flag("pod-max-pids", "int", -1, "number of processes a pod may have, -1 for no limit")),
    (
        "seccompDefault",
        Flag(
            "seccomp-default", "bool", False, "use the RuntimeDefault seccomp profile for pods that set none"
        ),
    ),
    ("allowedUnsafeSysctls", Flag("allowed-unsafe-sysctls", "strings", (), "sysctls that pods may set")),
    (
        "protectKernelDefaults",
        Flag(
            "protect-kernel-defaults",
            "bool",
            False,
            "exit if kernel settings differ from the kubelet's defaults",
        ),
    ),
    (
        "kernelMemcgNotification",
        Flag("kernel-memcg-notification", "bool", False, "memory is checked every 10 seconds"),
    ),
    (
        "enableControllerAttachDetach",
        Flag("enable-controller-attach-detach", "bool", True, "only true is supported"),
    ),
    ("volumePluginDir", Flag("volume-plugin-dir", help="FlexVolume is not supported")),
    (
        "volumeStatsAggPeriod",
        Flag("volume-stats-agg-period", "duration", 60.0, "volumes are measured once a minute"),
    ),
    # The runtime
    (
        "containerRuntimeEndpoint",
        Flag(
            "container-runtime-endpoint", "string", "unix:///run/containerd/containerd.sock", "the CRI socket"
        ),
    ),
    (
        "imageServiceEndpoint",
        Flag("image-service-endpoint", help="the CRI image socket, if it differs from the runtime's"),
    ),
    (
        "runtimeRequestTimeout",
        Flag("runtime-request-timeout", "duration", 120.0, "timeout for calls to the runtime"),
    ),
    ("serializeImagePulls", Flag("serialize-image-pulls", "bool", True, "pull one image at a time")),
    ("registryPullQPS", Flag("registry-qps", "int", 5, "the runtime limits the rate of image pulls")),
    ("registryBurst", Flag("registry-burst", "int", 10, "the runtime limits the rate of image pulls")),
    (
        "containerLogMaxSize",
        Flag("container-log-max-size", "string", "10Mi", "size at which a log is rotated"),
    ),
    (
        "containerLogMaxFiles",
        Flag("container-log-max-files", "int", 5, "number of log files to keep for each container"),
    ),
    # Resources
    ("cgroupDriver", Flag("cgroup-driver", "string", "cgroupfs", "cgroupfs or systemd")),
    ("cgroupRoot", Flag("cgroup-root", help="root cgroup for pods")),
    ("cgroupsPerQOS", Flag("cgroups-per-qos", "bool", True, "create a cgroup for each QoS class")),
    ("kubeletCgroups", Flag("kubelet-cgroups", help="cgroup in which the kubelet runs")),
    ("systemCgroups", Flag("system-cgroups", help="cgroup for system processes that are not already in one")),
    ("kubeReserved", Flag("kube-reserved", "map", {}, "resources reserved for Kubernetes components")),
    ("systemReserved", Flag("system-reserved", "map", {}, "resources reserved for the system")),
    ("kubeReservedCgroup", Flag("kube-reserved-cgroup", help="cgroup to which the reservation applies")),
    ("systemReservedCgroup", Flag("system-reserved-cgroup", help="cgroup to which the reservation applies")),
    (
        "enforceNodeAllocatable",
        Flag("enforce-node-allocatable", "strings", ("pods",), "pods, system-reserved, kube-reserved, ..."),
    ),
    ("qosReserved", Flag("qos-reserved", "map", {}, "must be empty")),
    (
        "reservedSystemCPUs",
        Flag(
            "reserved-cpus",
            help="CPUs reserved for the system, such as 0-1; overrides other CPU reservations",
        ),
    ),
    (
        "reservedMemory",
        Flag("reserved-memory", "pairs", (), "NODE:memory=1Gi,...: memory to reserve on each NUMA node"),
    ),
    ("cpuCFSQuota", Flag("cpu-cfs-quota", "bool", True, "enforce CPU limits with the CFS quota")),
    ("cpuCFSQuotaPeriod", Flag("cpu-cfs-quota-period", "duration", 0.1, "the CFS quota period")),
    ("cpuManagerPolicy", Flag("cpu-manager-policy", "string", "none", "none, or static for exclusive CPUs")),
    (
        "cpuManagerPolicyOptions",
        Flag("cpu-manager-policy-options", "map", {}, "options of the static policy"),
    ),
    (
        "cpuManagerReconcilePeriod",
        Flag("cpu-manager-reconcile-period", "duration", 10.0, "how often the CPU Manager reconciles"),
    ),
    ("memoryManagerPolicy", Flag("memory-manager-policy", "string", "None", "None or Static")),
    (
        "topologyManagerPolicy",
        Flag(
            "topology-manager-policy", "string", "none", "none, best-effort, restricted or single-numa-node"
        ),
    ),
    (
        "topologyManagerPolicyOptions",
        Flag("topology-manager-policy-options", "map", {}, "options of the policy"),
    ),
    ("topologyManagerScope", Flag("topology-manager-scope", "string", "container", "container or pod")),
    (
        "localStorageCapacityIsolation",
        Flag("local-storage-capacity-isolation", "bool", True, "measure local ephemeral storage"),
    ),
    ("failSwapOn", Flag("fail-swap-on", "bool", True, "refuse to run with swap")),
    ("failCgroupV1", Flag("fail-cgroupv1", "bool", False, "refuse to run with cgroup v1")),
    ("oomScoreAdj", Flag("oom-score-adj", "int", -999, "the oom-score-adj value of this process")),
    ("maxOpenFiles", Flag("max-open-files", "int", 1_000_000, "the systemd unit sets the limit")),
    # Eviction and garbage collection
    (
        "evictionHard",
        Flag("eviction-hard", "pairs", (), "hard eviction thresholds, such as memory.available<100Mi"),
    ),
    (
        "evictionSoft",
        Flag("eviction-soft", "pairs", (), "soft eviction thresholds, which apply after a grace period"),
    ),
    ("evictionSoftGracePeriod", Flag("eviction-soft-grace-period", "map", {}, "signal=time")),
    (
        "evictionMinimumReclaim",
        Flag("eviction-minimum-reclaim", "map", {}, "signal=quantity: the minimum to reclaim in an eviction"),
    ),
    (
        "evictionMaxPodGracePeriod",
        Flag("eviction-max-pod-grace-period", "int", 0, "maximum grace period in seconds for evicted pods"),
    ),
    (
        "evictionPressureTransitionPeriod",
        Flag(
            "eviction-pressure-transition-period",
            "duration",
            300.0,
            "how long to wait before clearing a pressure condition",
        ),
    ),
    (
        "imageMinimumGCAge",
        Flag(
            "minimum-image-ttl-duration",
            "duration",
            120.0,
            "minimum age of an unused image before it is garbage collected",
        ),
    ),
    (
        "imageGCHighThresholdPercent",
        Flag(
            "image-gc-high-threshold",
            "int",
            85,
            "disk usage in percent at which image garbage collection starts",
        ),
    ),
    (
        "imageGCLowThresholdPercent",
        Flag(
            "image-gc-low-threshold",
            "int",
            80,
            "disk usage in percent at which image garbage collection stops",
        ),
    ),
    # Calls to the API server
    (
        "contentType",
        Flag(
            "kube-api-content-type",
            "string",
            "application/vnd.kubernetes.protobuf",
            "this client always uses JSON",
        ),
    ),
    ("kubeAPIQPS", Flag("kube-api-qps", "int", 50, common.FLOW_CONTROL_REASON)),
    ("kubeAPIBurst", Flag("kube-api-burst", "int", 100, common.FLOW_CONTROL_REASON)),
    ("eventRecordQPS", Flag("event-qps", "int", 50, common.FLOW_CONTROL_REASON)),
    ("eventBurst", Flag("event-burst", "int", 100, common.FLOW_CONTROL_REASON)),
)

_NO_EFFECT_FLAGS: Final = (
    *mark_no_effect("the runtime configures its own sandbox image", Flag("pod-infra-container-image")),
    # In the middle of an upgrade from 0.7.0 or earlier, this kubelet can start from a unit that has the flag.
    *mark_no_effect("new containers always get upstream's hash", Flag("legacy-container-hash", "bool")),
    *mark_no_effect(
        "dead containers are removed when their pods no longer need them",
        Flag("minimum-container-ttl-duration", "duration"),
        Flag("maximum-dead-containers-per-container", "int", 1),
        Flag("maximum-dead-containers", "int", -1),
    ),
    *mark_no_effect(
        "there is no cAdvisor: the kubelet measures containers itself",
        Flag("application-metrics-count-limit", "int", 100),
        Flag("boot-id-file"),
        Flag("container-hints"),
        Flag("containerd"),
        Flag("containerd-namespace", "string", "k8s.io"),
        Flag("enable-load-reader", "bool"),
        Flag("event-storage-age-limit"),
        Flag("event-storage-event-limit"),
        Flag("global-housekeeping-interval", "duration", 60.0),
        Flag("housekeeping-interval", "duration", 10.0),
        Flag("log-cadvisor-usage", "bool"),
        Flag("machine-id-file"),
        Flag("max-housekeeping-interval", "duration", 15.0),
        Flag("storage-driver-buffer-duration", "duration", 60.0),
        Flag("storage-driver-db"),
        Flag("storage-driver-host"),
        Flag("storage-driver-password"),
        Flag("storage-driver-secure", "bool"),
        Flag("storage-driver-table"),
        Flag("storage-driver-user"),
    ),
    *restrict_to_default(
        "systemd keeps one kubelet running", Flag("lock-file"), Flag("exit-on-lock-contention", "bool")
    ),
    *restrict_to_default(
        "eviction thresholds are always subtracted from allocatable resources",
        Flag("experimental-allocatable-ignore-eviction", "bool"),
    ),
    *restrict_to_default(
        "volumes are mounted with the system's mount command", Flag("experimental-mounter-path")
    ),
)

FLAG_SET: Final = FlagSet(
    COMMAND,
    (*_COMMAND_LINE_ONLY_FLAGS, *(flag for _, flag in CONFIG_FIELD_FLAGS), *_NO_EFFECT_FLAGS),
)


def to_configuration_fields(values: Values) -> dict[str, Any]:
    """Converts the given flags to KubeletConfiguration fields.

    Raises: UsageError.
    """
    document: dict[str, Any] = {}
    for path, flag in CONFIG_FIELD_FLAGS:
        if flag.name in values.explicitly_set:
            *parents, key = path.split(".")
            section = document
            for name in parents:
                section = section.setdefault(name, {})
            section[key] = _to_config_value(flag, values[flag.name])
    return document


def _to_config_value(flag: Flag, value: Any) -> Any:
    """Converts a flag's value to its form in the configuration file."""
    match flag.type:
        case "duration":
            return format_duration(value)
        case "strings":
            return list(value)
        case "pairs" if flag.name == "reserved-memory":
            return [
                _parse_memory_reservation(reservation) for text in value for reservation in text.split(";")
            ]
        case "pairs" if flag.name == "manifest-url-header":
            return _parse_manifest_url_headers(value)
        case "pairs":
            return dict(
                _split_key_value(flag.name, pair, "<") for text in value for pair in text.split(",") if pair
            )
    return value


def _parse_manifest_url_headers(texts: Iterable[str]) -> dict[str, list[str]]:
    """Parses ``--manifest-url-header``. Raises: UsageError, without the possibly secret value."""
    headers: dict[str, list[str]] = {}
    for header in (header for text in texts for header in text.split(",") if header):
        name, colon, value = header.partition(":")
        if not colon or not name.strip():
            raise UsageError(f"{COMMAND}: --manifest-url-header: a part is not of the form NAME:VALUE")
        headers.setdefault(name.strip(), []).append(value.strip())
    return headers


def _parse_memory_reservation(text: str) -> dict[str, Any]:
    """Parses a memory reservation such as ``0:memory=1Gi,hugepages-2Mi=2Gi``."""
    node, limits = _split_key_value("reserved-memory", text, ":")
    if not node.isdigit():
        raise UsageError(f"{COMMAND}: --reserved-memory={text}: {node!r} is not a NUMA node number")
    pairs = (_split_key_value("reserved-memory", pair, "=") for pair in limits.split(","))
    return {"numaNode": int(node), "limits": dict(pairs)}


def _split_key_value(flag: str, text: str, separator: str) -> tuple[str, str]:
    name, sep, value = text.partition(separator)
    if not sep or not name.strip() or not value.strip():
        raise UsageError(f"{COMMAND}: --{flag}: {text!r} is not of the form NAME{separator}VALUE")
    return name.strip(), value.strip()
