"""The command line of kube-proxy. Source: cmd/kube-proxy/app/options.go."""

from typing import Final

from control_plane.component_base.flag_tables import common
from control_plane.component_base.flags import Flag, FlagSet, mark_no_effect, restrict_to_default

COMMAND: Final = "kube-proxy"
#: The proxy modes.
NFTABLES: Final = "nftables"
IPTABLES: Final = "iptables"
IPVS: Final = "ipvs"
MODES: Final = (NFTABLES, IPTABLES, IPVS)
_MODE_CHOICES: Final = " or ".join(MODES)

FLAG_SET: Final = FlagSet(
    COMMAND,
    (
        Flag("config", help="path to a KubeProxyConfiguration; most flags below are ignored with it"),
        Flag("write-config-to", help="write the configuration to this file and exit"),
        Flag(
            "init-only",
            "bool",
            False,
            ("perform the setup that needs full privileges (the kernel's connection tracking) and exit"),
        ),
        Flag("cleanup", "bool", False, "remove all rules of this proxy and exit"),
        Flag("kubeconfig", help="path to the kubeconfig"),
        Flag("master", help="address of the API server, overrides the kubeconfig's"),
        *common.CLIENT,
        *mark_no_effect("changes are handled immediately", Flag("config-sync-period", "duration", 900.0)),
        Flag("hostname-override", help="name of this node (default: the host name)"),
        Flag("proxy-mode", "string", NFTABLES, "the proxy mode", only=("", *MODES), why=_MODE_CHOICES),
        Flag("feature-gates", "map", {}, "gate=true|false"),
        # Addresses
        Flag("bind-address", "string", "0.0.0.0", "default address of the health server"),
        *mark_no_effect("failing to bind a port is always fatal", Flag("bind-address-hard-fail", "bool")),
        Flag("healthz-bind-address", "string", "0.0.0.0:10256", "address of the health server"),
        Flag("metrics-bind-address", "string", "127.0.0.1:10249", "address of the metrics server"),
        *restrict_to_default("use --healthz-bind-address instead", Flag("healthz-port", "int", 10256)),
        *restrict_to_default("use --metrics-bind-address instead", Flag("metrics-port", "int", 10249)),
        Flag("profiling", "bool", False, "serve /debug/pprof/ at the metrics address"),
        *mark_no_effect("no metrics are hidden", Flag("show-hidden-metrics-for-version")),
        # Traffic
        Flag("cluster-cidr", help="CIDR of all pods; traffic from elsewhere is masqueraded"),
        Flag("detect-local-mode", help="ClusterCIDR, NodeCIDR, BridgeInterface or InterfaceNamePrefix"),
        Flag("pod-bridge-interface", help="bridge of this node's pods, for BridgeInterface"),
        Flag(
            "pod-interface-name-prefix", help="name prefix of the pods' interfaces, for InterfaceNamePrefix"
        ),
        Flag("masquerade-all", "bool", False, "masquerade all traffic to cluster IPs"),
        Flag("nodeport-addresses", "strings", (), "addresses of NodePorts: CIDRs, primary, localhost or all"),
        Flag("oom-score-adj", "int", -999, "the oom-score-adj value of this process"),
        # Connection tracking
        Flag(
            "conntrack-max-per-core",
            "int",
            32768,
            "maximum number of tracked connections per CPU; 0 keeps the kernel's limit",
        ),
        Flag("conntrack-min", "int", 131072, "minimum size of the connection tracking table"),
        Flag("conntrack-tcp-be-liberal", "bool", False, "accept packets outside the TCP window"),
        Flag(
            "conntrack-tcp-timeout-established",
            "duration",
            0.0,
            "idle timeout for TCP connections; 0 keeps the kernel's setting",
        ),
        Flag(
            "conntrack-tcp-timeout-close-wait",
            "duration",
            3600.0,
            "timeout for TCP connections in the CLOSE_WAIT state; 0 keeps the kernel's setting",
        ),
        Flag(
            "conntrack-udp-timeout",
            "duration",
            0.0,
            "idle timeout for unreplied UDP flows; 0 keeps the kernel's setting",
        ),
        Flag(
            "conntrack-udp-timeout-stream",
            "duration",
            0.0,
            "idle timeout for replied UDP flows; 0 keeps the kernel's setting",
        ),
        # With --proxy-mode=iptables; the bit counts in mode ipvs too
        Flag("iptables-localhost-nodeports", "bool", True, "also serve node ports at 127.0.0.1"),
        Flag("iptables-masquerade-bit", "int", 14, "fwmark bit that marks packets for masquerading, 0 to 31"),
        Flag("iptables-min-sync-period", "duration", 1.0, "minimum interval between large rule updates"),
        Flag("iptables-sync-period", "duration", 30.0, "how often to check that the rules are in place"),
        # With --proxy-mode=ipvs
        Flag(
            "ipvs-exclude-cidrs",
            "strings",
            (),
            "CIDRs whose IPVS virtual servers kube-proxy must leave unchanged",
        ),
        Flag("ipvs-min-sync-period", "duration", 1.0, "minimum interval between large rule updates"),
        Flag("ipvs-scheduler", help="IPVS scheduler, by its ipvsadm name (default: rr)"),
        Flag(
            "ipvs-strict-arp",
            "bool",
            False,
            "enable strict ARP, so that nodes do not advertise Service addresses",
        ),
        Flag("ipvs-sync-period", "duration", 30.0, "how often to check that the rules are in place"),
        Flag(
            "ipvs-tcp-timeout",
            "duration",
            0.0,
            "idle timeout for TCP connections; 0 keeps the kernel's setting",
        ),
        Flag(
            "ipvs-tcpfin-timeout",
            "duration",
            0.0,
            "timeout for TCP connections after a FIN packet; 0 keeps the kernel's setting",
        ),
        Flag("ipvs-udp-timeout", "duration", 0.0, "idle timeout for UDP flows; 0 keeps the kernel's setting"),
    ),
)
