"""Loads KubeProxyConfiguration (kubeproxy.config.k8s.io/v1alpha1) and rejects unsupported settings.

All fields of a generated default configuration are known, so kubeadm's file loads. Only the active mode's
section applies. As upstream, an empty value means the default.

Source: k8s.io/kube-proxy/config/v1alpha1 (types.go), pkg/proxy/apis/config/v1alpha1/defaults.go.
"""

import ipaddress
from collections.abc import Iterator, Sequence
from typing import Any

import msgspec
import yaml

from control_plane.api import validation_names
from control_plane.component_base import configfile
from control_plane.component_base.flag_tables.kube_proxy import FLAG_SET, IPTABLES, IPVS, MODES, NFTABLES
from control_plane.component_base.flags import UsageError, Values
from control_plane.lib.duration import format_duration, parse_duration

__all__ = [
    "FLAG_SET",
    "IPTABLES",
    "IPVS",
    "MODES",
    "NFTABLES",
    "ConntrackConfiguration",
    "IpvsSettings",
    "KubeProxyConfiguration",
    "Settings",
    "build_settings",
    "render_config",
]

API_VERSION = "kubeproxy.config.k8s.io/v1alpha1"
_HEALTHZ_PORT = 10256
_METRICS_PORT = 10249
#: The CIDRs that the keywords of ``nodePortAddresses`` stand for. Those of ``primary`` depend on the Node.
_NODE_PORT_KEYWORDS = {"primary": (), "localhost": ("127.0.0.0/8", "::1/128"), "all": ("0.0.0.0/0", "::/0")}
_LOCALHOST_WARNING = "nodePortAddresses: only the iptables mode serves NodePorts on localhost"
_IPVS_DEPRECATION_WARNING = (
    "mode ipvs is deprecated, and Kubernetes supports it only until 1.42; switch to nftables before then"
)


class _Strict(msgspec.Struct, frozen=True, forbid_unknown_fields=True, rename="camel"):
    pass


class ClientConnection(_Strict, frozen=True):
    """The settings for the API server connection."""

    kubeconfig: str = ""
    accept_content_types: str = ""
    content_type: str = ""
    qps: float = 0
    burst: int = 0


class NftablesConfiguration(_Strict, frozen=True):
    """The settings for nftables mode."""

    masquerade_bit: int | None = None
    masquerade_all: bool = False
    sync_period: str = "30s"
    min_sync_period: str = "1s"


class ConntrackConfiguration(_Strict, frozen=True):
    """Connection tracking limits and timeouts. 0 keeps the kernel's value."""

    max_per_core: int | None = None
    min: int | None = None
    tcp_established_timeout: str | None = None
    tcp_close_wait_timeout: str | None = None
    tcp_be_liberal: bool = False
    udp_timeout: str | None = None
    udp_stream_timeout: str | None = None


class DetectLocal(_Strict, frozen=True):
    """The interfaces that identify traffic from local pods."""

    bridge_interface: str = ""
    interface_name_prefix: str = ""


class IptablesConfiguration(_Strict, frozen=True):
    """The settings for iptables mode. If unset, ``localhost_node_ports`` is on where the kernel allows it."""

    masquerade_bit: int | None = None
    masquerade_all: bool = False
    localhost_node_ports: bool | None = None
    sync_period: str = ""
    min_sync_period: str = ""


class IpvsConfiguration(_Strict, frozen=True):
    """The settings for IPVS mode. The timeouts apply to idle connections, and 0 keeps the kernel's."""

    sync_period: str = ""
    min_sync_period: str = ""
    scheduler: str = ""
    exclude_cidrs: list[str] | None = msgspec.field(default=None, name="excludeCIDRs")
    strict_arp: bool = msgspec.field(default=False, name="strictARP")
    tcp_timeout: str = ""
    tcp_fin_timeout: str = ""
    udp_timeout: str = ""


class LoggingConfiguration(_Strict, frozen=True):
    """The log format and verbosity."""

    format: str = ""
    flush_frequency: int | str = 0
    verbosity: int = 0
    vmodule: Any = None
    options: Any = None


class KubeProxyConfiguration(_Strict, frozen=True):
    """The top level of the configuration file."""

    mode: str = ""
    cluster_cidr: str = msgspec.field(default="", name="clusterCIDR")
    bind_address: str = ""
    bind_address_hard_fail: bool = False
    healthz_bind_address: str = ""
    metrics_bind_address: str = ""
    hostname_override: str = ""
    detect_local_mode: str = ""
    detect_local: DetectLocal = DetectLocal()
    client_connection: ClientConnection = ClientConnection()
    config_sync_period: str = ""
    nftables: NftablesConfiguration = NftablesConfiguration()
    iptables: IptablesConfiguration = IptablesConfiguration()
    ipvs: IpvsConfiguration = IpvsConfiguration()
    conntrack: ConntrackConfiguration = ConntrackConfiguration()
    node_port_addresses: list[str] | None = None
    oom_score_adj: int | None = None
    feature_gates: dict[str, bool] | None = None
    enable_profiling: bool = False
    port_range: str = ""
    show_hidden_metrics_for_version: str = ""
    logging: LoggingConfiguration = LoggingConfiguration()
    winkernel: Any = None
    windows_run_as_service: bool = False


class IpvsSettings(msgspec.Struct, frozen=True, kw_only=True):
    """The parsed IPVS settings.

    Virtual servers in ``excluded`` belong to other programs. ``timeouts`` are for TCP, TCP after FIN, and
    UDP, in seconds. 0 keeps the kernel's value.
    """

    scheduler: str = "rr"
    excluded: tuple[ipaddress.IPv4Network | ipaddress.IPv6Network, ...] = ()
    strict_arp: bool = False
    timeouts: tuple[float, float, float] = (0.0, 0.0, 0.0)


class Settings(msgspec.Struct, frozen=True, kw_only=True):
    """The validated settings, with periods in seconds.

    - ``cluster_cidrs``: the pod CIDR of each proxied family ("ip", "ip6"), or "" if unknown.
    - ``pod_interface``: identifies local pod traffic instead of the CIDR. A trailing ``*`` marks a prefix.
    - ``localhost_node_ports``: None enables them if the kernel allows it.
    """

    mode: str

    kubeconfig: str
    node_name: str
    cluster_cidrs: dict[str, str]
    pod_interface: str
    detect_by_node_cidr: bool
    healthz_bind_address: str
    metrics_bind_address: str
    masquerade_all: bool
    masquerade_bit: int
    sync_period: float
    min_sync_period: float
    node_port_addresses: tuple[str, ...]
    #: Without nodePortAddresses, whether NodePorts use all local addresses or only the Node's.
    node_ports_everywhere: bool
    #: Whether nodePortAddresses has the keyword ``primary``.
    node_ports_on_node_ips: bool
    localhost_node_ports: bool | None
    virtual_servers: IpvsSettings
    conntrack: ConntrackConfiguration
    oom_score_adj: int
    verbosity: int
    logging_format: str
    profiling: bool = False
    #: Warnings about deprecated or ineffective settings, which are logged at startup.
    warnings: tuple[str, ...] = ()


def _canonical_cidr(text: str) -> str:
    """Returns a CIDR without host bits and leading zeros, both of which upstream accepts.

    Raises: UsageError.
    """
    try:
        return str(validation_names.parse_cidr(text) or ipaddress.ip_network(text))
    except ValueError as error:
        raise UsageError(f"not a CIDR: {error}") from error


def _node_port_cidrs(entries: Sequence[str]) -> Iterator[str]:
    """Yields the CIDRs of ``nodePortAddresses``, with its keywords expanded.

    Raises: UsageError.
    """
    for entry in filter(None, entries):
        if entry not in _NODE_PORT_KEYWORDS:
            try:
                yield _canonical_cidr(entry)
            except UsageError as error:
                expected = f"a valid CIDR or one of the keywords {', '.join(map(repr, _NODE_PORT_KEYWORDS))}"
                raise UsageError(f"nodePortAddresses: {entry!r} must be {expected}") from error
        elif entries.count(entry) > 1:
            raise UsageError(f"nodePortAddresses: {entry!r} is listed twice")
        else:
            yield from _NODE_PORT_KEYWORDS[entry]


def _validate_configuration(config: KubeProxyConfiguration) -> None:
    """Rejects invalid and unsupported settings.

    Raises: UsageError.
    """
    if config.mode not in ("", *MODES):
        raise UsageError(
            f"proxy mode {config.mode!r} is not supported by KubeForge: use {' or '.join(MODES)}"
        )
    if config.windows_run_as_service:
        raise UsageError("windowsRunAsService is not supported by KubeForge")
    cidrs = [_canonical_cidr(cidr) for cidr in config.cluster_cidr.split(",") if cidr]
    if len(cidrs) != len({":" in cidr for cidr in cidrs}):
        raise UsageError(f"clusterCIDR: {config.cluster_cidr} has more than one network of an IP family")
    for section in ("nftables", "iptables"):
        bit = getattr(config, section).masquerade_bit
        if bit is not None and not 0 <= bit <= 31:
            raise UsageError(f"{section}.masqueradeBit must be within the range [0, 31]")
    score = config.oom_score_adj
    if score is not None and not -1000 <= score <= 1000:
        raise UsageError("oomScoreAdj must be within the range [-1000, 1000]")
    if config.bind_address:
        try:
            ipaddress.ip_address(config.bind_address)
        except ValueError as error:
            raise UsageError(f"bindAddress: {error}") from error


def _pod_interface_pattern(config: KubeProxyConfiguration) -> str:
    """Returns the interface pattern for detectLocalMode, or an empty string.

    Source: pkg/proxy/util/localdetector.go.
    """
    match config.detect_local_mode:
        case "" | "ClusterCIDR" | "NodeCIDR":
            return ""
        case "BridgeInterface":
            name, interface = "bridgeInterface", config.detect_local.bridge_interface
        case "InterfaceNamePrefix":
            name, interface = "interfaceNamePrefix", config.detect_local.interface_name_prefix
        case unknown_mode:
            raise UsageError(
                f"detectLocalMode {unknown_mode!r}: "
                "not ClusterCIDR, NodeCIDR, BridgeInterface, InterfaceNamePrefix"
            )
    if not interface or not interface.replace("-", "").replace(".", "").replace("_", "").isalnum():
        raise UsageError(f"detectLocalMode {config.detect_local_mode} needs detectLocal.{name}")
    return interface if name == "bridgeInterface" else f"{interface}*"


def _cluster_cidrs(config: KubeProxyConfiguration) -> dict[str, str]:
    """Returns the pod CIDR of each family that is proxied from the start. See ``other_family.py``."""
    by_family = {
        "ip6" if ":" in cidr else "ip": _canonical_cidr(cidr)
        for cidr in config.cluster_cidr.split(",")
        if cidr
    }
    if not by_family:
        return {"ip": "", "ip6": ""} if ":" in config.bind_address else {"ip": ""}
    return {family: by_family[family] for family in ("ip", "ip6") if family in by_family}


def _parse_period(name: str, text: str, default: float) -> float:
    """Parses a duration. As upstream, zero or an empty value means the default."""
    try:
        return (parse_duration(text) if text else 0.0) or default
    except ValueError as error:
        raise UsageError(f"{name}: {error}") from error


def _normalize_bind_address(name: str, text: str, host: str, port: int) -> str:
    """Normalizes a bind address to ``host:port``, filling in the defaults."""
    if not text:
        return f"{host}:{port}"
    try:
        ipaddress.ip_address(text)
        return f"[{text}]:{port}" if ":" in text else f"{text}:{port}"
    except ValueError:
        pass
    host_text, separator, number = text.rpartition(":")
    if not separator or not number.isdigit() or int(number) > 65535:
        raise UsageError(f"{name}: {text!r} is not an address and a port")
    return f"{host_text or '0.0.0.0'}:{number}"


def _load_configuration(values: Values) -> KubeProxyConfiguration:
    """Loads the configuration file, or builds the configuration from flags if there is none.

    Raises: UsageError.
    """
    if values.get_string("config"):
        return configfile.load(
            values.get_string("config"),
            KubeProxyConfiguration,
            api_version=API_VERSION,
            name="KubeProxyConfiguration",
        )
    return KubeProxyConfiguration(
        mode=values.get_string("proxy-mode"),
        cluster_cidr=values.get_string("cluster-cidr"),
        bind_address=values.get_string("bind-address"),
        healthz_bind_address=values.get_string("healthz-bind-address"),
        metrics_bind_address=values.get_string("metrics-bind-address"),
        hostname_override=values.get_string("hostname-override"),
        client_connection=ClientConnection(kubeconfig=values.get_string("kubeconfig")),
        nftables=NftablesConfiguration(masquerade_all=values.get_bool("masquerade-all")),
        iptables=IptablesConfiguration(
            masquerade_all=values.get_bool("masquerade-all"),
            masquerade_bit=values.get_int("iptables-masquerade-bit"),
            localhost_node_ports=_flag_value_if_set(values, "iptables-localhost-nodeports"),
            sync_period=format_duration(values.get_duration_seconds("iptables-sync-period")),
            min_sync_period=format_duration(values.get_duration_seconds("iptables-min-sync-period")),
        ),
        ipvs=IpvsConfiguration(
            sync_period=format_duration(values.get_duration_seconds("ipvs-sync-period")),
            min_sync_period=format_duration(values.get_duration_seconds("ipvs-min-sync-period")),
            scheduler=values.get_string("ipvs-scheduler"),
            exclude_cidrs=list(values.get_string_list("ipvs-exclude-cidrs")),
            strict_arp=values.get_bool("ipvs-strict-arp"),
            tcp_timeout=format_duration(values.get_duration_seconds("ipvs-tcp-timeout")),
            tcp_fin_timeout=format_duration(values.get_duration_seconds("ipvs-tcpfin-timeout")),
            udp_timeout=format_duration(values.get_duration_seconds("ipvs-udp-timeout")),
        ),
        node_port_addresses=list(values.get_string_list("nodeport-addresses")),
        oom_score_adj=values.get_int("oom-score-adj"),
        detect_local_mode=values.get_string("detect-local-mode"),
        detect_local=DetectLocal(
            bridge_interface=values.get_string("pod-bridge-interface"),
            interface_name_prefix=values.get_string("pod-interface-name-prefix"),
        ),
        enable_profiling=values.get_bool("profiling"),
        conntrack=_conntrack_from_flags(values),
    )


def _flag_value_if_set(values: Values, flag: str) -> Any:
    """Returns a flag's value, or None if it was not set."""
    value = values[flag] if flag in values.explicitly_set else None
    return format_duration(value) if isinstance(value, float) else value


def _conntrack_from_flags(values: Values) -> ConntrackConfiguration:
    """Reads the conntrack flags. ``conntrack_settings.desired_sysctls`` supplies the defaults."""
    return ConntrackConfiguration(
        max_per_core=_flag_value_if_set(values, "conntrack-max-per-core"),
        min=_flag_value_if_set(values, "conntrack-min"),
        tcp_established_timeout=_flag_value_if_set(values, "conntrack-tcp-timeout-established"),
        tcp_close_wait_timeout=_flag_value_if_set(values, "conntrack-tcp-timeout-close-wait"),
        tcp_be_liberal=values.get_bool("conntrack-tcp-be-liberal"),
        udp_timeout=_flag_value_if_set(values, "conntrack-udp-timeout"),
        udp_stream_timeout=_flag_value_if_set(values, "conntrack-udp-timeout-stream"),
    )


def render_config(values: Values) -> str:
    """Renders the configuration for ``--write-config-to``.

    Raises: UsageError.
    """
    body = msgspec.to_builtins(_load_configuration(values))
    return yaml.safe_dump({"apiVersion": API_VERSION, "kind": "KubeProxyConfiguration", **body})


def _check_feature_gates(config: KubeProxyConfiguration) -> list[str]:
    """Validates the feature gates and returns warnings.

    Raises: UsageError for an unsupported feature.
    """
    requested_gates = {
        gate: str(is_enabled).lower() for gate, is_enabled in (config.feature_gates or {}).items()
    }
    try:
        return [
            f"featureGates: {warning}"
            for warning in FLAG_SET.feature_gates.no_effect_warnings(requested_gates)
        ]
    except ValueError as error:
        raise UsageError(f"featureGates: {error}") from error


def _other_mode_flag_warnings(values: Values, mode: str) -> list[str]:
    """Returns a warning for each flag that belongs to another mode."""
    count = ("iptables-masquerade-bit",) if mode == IPVS else ()
    return [
        f"--{name} has no effect: the mode is {mode}"
        for name in FLAG_SET.flags
        if name in values.explicitly_set
        and name.split("-")[0] in {IPTABLES, IPVS} - {mode}
        and name not in count
    ]


def _parse_ipvs_settings(config: IpvsConfiguration) -> IpvsSettings:
    """Parses the IPVS section.

    Raises: UsageError.
    """
    try:
        excluded_cidrs = tuple(
            ipaddress.ip_network(cidr, strict=False) for cidr in config.exclude_cidrs or ()
        )
    except ValueError as error:
        raise UsageError(f"ipvs.excludeCIDRs: {error}") from error
    timeouts = (
        _parse_period("ipvs.tcpTimeout", config.tcp_timeout, 0.0),
        _parse_period("ipvs.tcpFinTimeout", config.tcp_fin_timeout, 0.0),
        _parse_period("ipvs.udpTimeout", config.udp_timeout, 0.0),
    )
    if min(timeouts) < 0:
        raise UsageError("ipvs: timeouts must be greater than or equal to 0")
    return IpvsSettings(
        scheduler=config.scheduler or "rr",
        excluded=excluded_cidrs,
        strict_arp=config.strict_arp,
        timeouts=timeouts,
    )


def build_settings(values: Values) -> Settings:
    """Builds the settings from the flags and configuration file.

    Raises: UsageError for an invalid or unsupported setting.
    """
    config = _load_configuration(values)
    _validate_configuration(config)
    kubeconfig = config.client_connection.kubeconfig or values.get_string("kubeconfig")
    if not kubeconfig:
        raise UsageError("no kubeconfig: set clientConnection.kubeconfig or --kubeconfig")
    _parse_period("configSyncPeriod", config.config_sync_period, 900.0)
    for name in ("tcp_established_timeout", "tcp_close_wait_timeout", "udp_timeout", "udp_stream_timeout"):
        _parse_period(f"conntrack.{name}", getattr(config.conntrack, name) or "", 0.0)
    mode = config.mode or NFTABLES
    # IPVS mode takes its masquerade settings from the iptables section.
    section = config.nftables if mode == NFTABLES else config.iptables
    periods = config.ipvs if mode == IPVS else section
    bit, addresses = section.masquerade_bit, config.node_port_addresses or ()
    oom_score_adj = config.oom_score_adj
    return Settings(
        mode=mode,
        kubeconfig=kubeconfig,
        node_name=values.node_name(config.hostname_override),
        cluster_cidrs=_cluster_cidrs(config),
        pod_interface=_pod_interface_pattern(config),
        detect_by_node_cidr=config.detect_local_mode == "NodeCIDR",
        healthz_bind_address=_normalize_bind_address(
            "healthzBindAddress", config.healthz_bind_address, config.bind_address or "0.0.0.0", _HEALTHZ_PORT
        ),
        metrics_bind_address=_normalize_bind_address(
            "metricsBindAddress", config.metrics_bind_address, "127.0.0.1", _METRICS_PORT
        ),
        masquerade_all=section.masquerade_all,
        masquerade_bit=14 if bit is None else bit,
        sync_period=_parse_period(f"{mode}.syncPeriod", periods.sync_period, 30.0),
        min_sync_period=_parse_period(f"{mode}.minSyncPeriod", periods.min_sync_period, 1.0),
        node_port_addresses=tuple(_node_port_cidrs(addresses)),
        node_ports_on_node_ips="primary" in addresses,
        node_ports_everywhere=mode != NFTABLES and "primary" not in addresses,
        localhost_node_ports=config.iptables.localhost_node_ports,
        virtual_servers=_parse_ipvs_settings(config.ipvs),
        conntrack=config.conntrack,
        oom_score_adj=-999 if oom_score_adj is None else oom_score_adj,
        verbosity=config.logging.verbosity,
        logging_format=config.logging.format,
        profiling=config.enable_profiling,
        warnings=(
            *((_IPVS_DEPRECATION_WARNING,) if mode == IPVS else ()),
            *((_LOCALHOST_WARNING,) if mode != IPTABLES and "localhost" in addresses else ()),
            *_check_feature_gates(config),
            *_other_mode_flag_warnings(values, mode),
            *configfile.ignored_connection_settings(config.client_connection, ClientConnection()),
        ),
    )
