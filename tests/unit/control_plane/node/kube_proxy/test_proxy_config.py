"""kube-proxy's configuration: a generated default loads, and unsupported fields are rejected by name."""

import ipaddress
from pathlib import Path

import pytest

from control_plane.component_base.flags import UsageError
from control_plane.node.kube_proxy import conntrack_settings, interfaces, node_port_addresses
from control_plane.node.kube_proxy.config import (
    FLAG_SET,
    ConntrackConfiguration,
    IpvsSettings,
    Settings,
    build_settings,
)
from control_plane.node.kube_proxy.iptables import localhost

# What `kubeadm config print init-defaults --component-configs KubeProxyConfiguration` and a running kubeadm
# cluster carry.
KUBEADM = """
apiVersion: kubeproxy.config.k8s.io/v1alpha1
kind: KubeProxyConfiguration
bindAddress: 0.0.0.0
bindAddressHardFail: false
clientConnection: {acceptContentTypes: "", burst: 0, contentType: "", kubeconfig: /etc/p.conf, qps: 0}
clusterCIDR: 10.244.0.0/16
configSyncPeriod: 0s
conntrack:
  maxPerCore: null
  min: null
  tcpBeLiberal: false
  tcpCloseWaitTimeout: null
  tcpEstablishedTimeout: null
  udpStreamTimeout: 0s
  udpTimeout: 0s
detectLocal: {bridgeInterface: "", interfaceNamePrefix: ""}
detectLocalMode: ""
enableProfiling: false
healthzBindAddress: ""
hostnameOverride: ""
iptables:
  {localhostNodePorts: null, masqueradeAll: false, masqueradeBit: null, minSyncPeriod: 0s, syncPeriod: 0s}
ipvs: {excludeCIDRs: null, minSyncPeriod: 0s, scheduler: "", strictARP: false, syncPeriod: 0s,
  tcpFinTimeout: 0s, tcpTimeout: 0s, udpTimeout: 0s}
logging:
  flushFrequency: 0
  options: {json: {infoBufferSize: "0"}, text: {infoBufferSize: "0"}}
  verbosity: 0
metricsBindAddress: ""
mode: ""
nftables: {masqueradeAll: false, masqueradeBit: null, minSyncPeriod: 0s, syncPeriod: 0s}
nodePortAddresses: null
oomScoreAdj: null
portRange: ""
showHiddenMetricsForVersion: ""
winkernel:
  {enableDSR: false, forwardHealthCheckVip: false, networkName: "", rootHnsEndpointName: "", sourceVip: ""}
windowsRunAsService: false
"""
HEAD = "apiVersion: kubeproxy.config.k8s.io/v1alpha1\nkind: KubeProxyConfiguration\n"


def load(directory: Path, text: str, *flags: str) -> Settings:
    path = directory / "config.yaml"
    path.write_text(text)
    return build_settings(FLAG_SET.parse([f"--config={path}", "--kubeconfig=/k", *flags]))


def test_the_configuration_that_kubeadm_generates_loads_with_upstreams_defaults(tmp_path: Path) -> None:
    settings = load(tmp_path, KUBEADM, "--hostname-override=N1")
    assert settings.kubeconfig == "/etc/p.conf"
    assert settings.node_name == "n1"
    assert settings.healthz_bind_address == "0.0.0.0:10256"
    assert settings.metrics_bind_address == "127.0.0.1:10249"
    assert (settings.sync_period, settings.min_sync_period) == (30.0, 1.0)
    assert (settings.oom_score_adj, settings.masquerade_bit) == (-999, 14)


@pytest.mark.parametrize(
    ("line", "complaint"),
    [
        pytest.param("mode: kernelspace", "proxy mode 'kernelspace'", id="another-mode"),
        pytest.param("mode: ipvs\nipvs: {excludeCIDRs: [here]}", "ipvs.excludeCIDRs", id="excluded"),
        pytest.param("mode: ipvs\nipvs: {tcpTimeout: -1s}", "ipvs: timeouts must", id="timeout"),
        pytest.param("bindAddress: nowhere", "bindAddress", id="address"),
        pytest.param("clusterCIDR: 10.0.0.0/99", "not a CIDR", id="cidr"),
        pytest.param("clusterCidr: 10.0.0.0/8", "did you mean 'clusterCIDR'", id="misspelt"),
        pytest.param("detectLocalMode: BridgeInterface", "detectLocal.bridgeInterface", id="no-bridge"),
        pytest.param("detectLocalMode: Magic", "detectLocalMode 'Magic'", id="detect-mode"),
        pytest.param("nodePortAddresses: [local]", "CIDR or one of the keywords", id="keyword"),
        pytest.param("nodePortAddresses: [all, all]", "nodePortAddresses: 'all' is listed twice", id="twice"),
        pytest.param("oomScoreAdj: 2000", "oomScoreAdj", id="oom"),
        pytest.param("configSyncPeriod: often", "configSyncPeriod", id="period"),
        pytest.param("featureGates: {X: true}", "featureGates", id="gates"),
        pytest.param("healthzBindAddress: here", "healthzBindAddress", id="healthz"),
    ],
)
def test_unsupported_proxy_config_is_rejected_by_field_name(
    tmp_path: Path, line: str, complaint: str
) -> None:
    with pytest.raises(UsageError, match=complaint.replace("(", r"\(")):
        load(tmp_path, HEAD + line + "\n")


def test_detect_local_mode_interface_name_prefix_is_supported(tmp_path: Path) -> None:
    text = HEAD + "detectLocalMode: InterfaceNamePrefix\ndetectLocal: {interfaceNamePrefix: veth}\n"
    assert load(tmp_path, text).pod_interface == "veth*"


def test_only_config_section_of_selected_proxy_mode_applies(tmp_path: Path) -> None:
    text = HEAD + "iptables: {masqueradeAll: true, masqueradeBit: 5, syncPeriod: 1m, minSyncPeriod: 2s}\n"
    default_mode = load(tmp_path, text)
    assert (default_mode.mode, default_mode.masquerade_all, default_mode.masquerade_bit) == (
        "nftables",
        False,
        14,
    )
    assert not default_mode.node_ports_everywhere
    loaded = load(tmp_path, text + "mode: iptables\n")
    assert (loaded.mode, loaded.masquerade_all, loaded.masquerade_bit) == ("iptables", True, 5)
    assert (loaded.sync_period, loaded.min_sync_period) == (60.0, 2.0)
    assert loaded.node_ports_everywhere and localhost.wants_localhost_node_ports(loaded)


def test_ipvs_mode_uses_masquerade_settings_of_iptables_section(tmp_path: Path) -> None:
    section = "{excludeCIDRs: [10.0.0.0/8], scheduler: lc, strictARP: true, syncPeriod: 1m, udpTimeout: 5m}"
    text = f"{HEAD}mode: ipvs\niptables: {{masqueradeAll: true, masqueradeBit: 5}}\nipvs: {section}\n"
    loaded = load(tmp_path, text)
    assert (loaded.masquerade_all, loaded.masquerade_bit, loaded.sync_period) == (True, 5, 60.0)
    assert loaded.node_ports_everywhere
    assert loaded.virtual_servers == IpvsSettings(
        scheduler="lc",
        excluded=(ipaddress.ip_network("10.0.0.0/8"),),
        strict_arp=True,
        timeouts=(0.0, 0.0, 300.0),
    )
    flags = ["--kubeconfig=/k", "--proxy-mode=ipvs", "--iptables-masquerade-bit=5", "--masquerade-all"]
    flags += ["--ipvs-exclude-cidrs=10.0.0.0/8", "--ipvs-scheduler=lc", "--ipvs-strict-arp"]
    from_flags = build_settings(FLAG_SET.parse([*flags, "--ipvs-sync-period=1m", "--ipvs-udp-timeout=5m"]))
    assert from_flags.virtual_servers == loaded.virtual_servers
    assert (from_flags.masquerade_all, from_flags.masquerade_bit, from_flags.sync_period) == (True, 5, 60.0)
    assert len(from_flags.warnings) == 1 and "deprecated" in from_flags.warnings[0]


@pytest.mark.parametrize(
    ("lines", "expected"),
    [
        ("iptables: {localhostNodePorts: false}", False),
        ("nodePortAddresses: [10.0.0.0/8]", False),
        ("nodePortAddresses: [primary]", False),
        ("nodePortAddresses: [primary, localhost]", True),
        ("nodePortAddresses: [all]", True),
        ("nodePortAddresses: [10.0.0.0/8, 127.0.0.1/32]", True),
        ("nodePortAddresses: ['fd00::/8']", True),
    ],
)
def test_localhost_node_ports_are_enabled_unless_excluded(tmp_path: Path, lines: str, expected: bool) -> None:
    settings = load(tmp_path, f"{HEAD}mode: iptables\n{lines}\n")
    assert localhost.wants_localhost_node_ports(settings) is expected
    switch = tmp_path / "route_localnet"
    switch.write_text("0\n")
    assert localhost.enable_localhost_node_ports(settings, switch) is expected
    assert switch.read_text().strip() == str(int(expected))


@pytest.mark.parametrize(
    ("entries", "ipv6", "addresses", "everywhere"),
    [
        ("primary", False, ["192.0.2.1"], False),
        ("localhost", False, ["127.0.0.1"], False),
        ("localhost", True, ["::1"], False),
        ("primary, localhost", False, ["127.0.0.1", "192.0.2.1"], False),
        ("10.0.0.0/8, primary", False, ["10.0.0.1", "192.0.2.1"], False),
        ("primary, 10.0.0.0/8", True, ["2001:db8::1"], False),
        ("primary, all", False, ["10.0.0.1", "127.0.0.1", "192.0.2.1"], True),
        ("all", True, ["2001:db8::1", "::1", "fd00::1"], True),
    ],
)
async def test_node_port_address_keywords_can_be_combined_with_cidrs(
    tmp_path: Path, monkeypatch, entries: str, ipv6: bool, addresses: list[str], everywhere: bool
) -> None:
    primary, *others = ("2001:db8::1", "::1", "fd00::1") if ipv6 else ("192.0.2.1", "127.0.0.1", "10.0.0.1")

    async def addresses_by_interface(*, ipv6: bool) -> dict[str, set[str]]:
        return {"eth0": {primary, *others}}

    monkeypatch.setattr(interfaces, "addresses_by_interface", addresses_by_interface)
    settings = load(tmp_path, f"{HEAD}nodePortAddresses: [{entries}]\n")
    selected = await node_port_addresses.select_addresses(settings, lambda: [primary], ipv6=ipv6)
    assert selected == (addresses, everywhere)


def test_missing_route_localnet_fails_only_if_explicitly_requested(
    tmp_path: Path,
) -> None:
    missing = tmp_path / "none" / "route_localnet"
    assert not localhost.enable_localhost_node_ports(load(tmp_path, f"{HEAD}mode: iptables\n"), missing)
    explicit = load(tmp_path, f"{HEAD}mode: iptables\niptables: {{localhostNodePorts: true}}\n")
    with pytest.raises(UsageError, match="localhostNodePorts: false"):
        localhost.enable_localhost_node_ports(explicit, missing)


def test_iptables_flags_apply_in_iptables_mode_and_warn_in_others() -> None:
    flags = [
        "--kubeconfig=/k",
        "--iptables-masquerade-bit=3",
        "--iptables-sync-period=5s",
        "--masquerade-all",
    ]
    settings = build_settings(FLAG_SET.parse([*flags, "--proxy-mode=iptables"]))
    assert (settings.masquerade_bit, settings.sync_period, settings.masquerade_all) == (3, 5.0, True)
    assert settings.warnings == ()
    assert build_settings(FLAG_SET.parse(flags)).warnings == (
        "--iptables-masquerade-bit has no effect: the mode is nftables",
        "--iptables-sync-period has no effect: the mode is nftables",
    )


def test_conntrack_settings_map_to_sysctls(tmp_path: Path) -> None:
    config = ConntrackConfiguration(
        max_per_core=1000, min=5000, tcp_established_timeout="24h", udp_timeout="0s", tcp_be_liberal=True
    )
    assert conntrack_settings.desired_sysctls(config, cores=2) == {
        "nf_conntrack_max": 5000,
        "nf_conntrack_tcp_timeout_established": 86400,
        "nf_conntrack_tcp_timeout_close_wait": 3600,
        "nf_conntrack_tcp_be_liberal": 1,
    }
    unset = {"nf_conntrack_max": 131072, "nf_conntrack_tcp_timeout_close_wait": 3600}
    unset["nf_conntrack_tcp_timeout_established"] = 86400
    assert (
        conntrack_settings.desired_sysctls(ConntrackConfiguration(), cores=64)["nf_conntrack_max"] == 1 << 20
    )
    assert conntrack_settings.desired_sysctls(ConntrackConfiguration(), cores=2) == unset
    assert conntrack_settings.desired_sysctls(ConntrackConfiguration(), cores=8)["nf_conntrack_max"] == 262144
    disabled = ConntrackConfiguration(
        max_per_core=0, tcp_close_wait_timeout="0s", tcp_established_timeout="0s"
    )
    assert conntrack_settings.desired_sysctls(disabled, cores=2) == {}
    conntrack_settings.apply(ConntrackConfiguration(max_per_core=10), folder=tmp_path)
    (tmp_path / "nf_conntrack_max").write_text("5")
    conntrack_settings.apply(ConntrackConfiguration(max_per_core=1000), folder=tmp_path)
    assert int((tmp_path / "nf_conntrack_max").read_text()) >= 1000
    close_wait = tmp_path / "nf_conntrack_tcp_timeout_close_wait"
    for timeout, expected in ((None, "7200"), ("10m", "600")):
        close_wait.write_text("7200")
        conntrack_settings.apply(ConntrackConfiguration(tcp_close_wait_timeout=timeout), folder=tmp_path)
        assert close_wait.read_text() == expected


@pytest.mark.parametrize(
    ("lines", "expected"),
    [
        pytest.param("clusterCIDR: 10.1.0.0/16", {"ip": "10.1.0.0/16"}, id="ipv4"),
        pytest.param(
            "clusterCIDR: fd00::/56,10.1.0.0/16", {"ip": "10.1.0.0/16", "ip6": "fd00::/56"}, id="both"
        ),
        pytest.param("clusterCIDR: fd00::/56", {"ip6": "fd00::/56"}, id="ipv6"),
        pytest.param("clusterCIDR: ''", {"ip": ""}, id="untold"),
        pytest.param("bindAddress: '::'", {"ip": "", "ip6": ""}, id="bound-to-both"),
    ],
)
def test_ip_families_are_proxied_according_to_cluster_cidr(
    tmp_path: Path, lines: str, expected: dict[str, str]
) -> None:
    assert load(tmp_path, f"{HEAD}{lines}\n").cluster_cidrs == expected


def test_two_cluster_cidrs_of_one_ip_family_are_rejected(tmp_path: Path) -> None:
    with pytest.raises(UsageError, match="more than one network of an IP family"):
        load(tmp_path, f"{HEAD}clusterCIDR: 10.1.0.0/16,10.2.0.0/16\n")


def test_proxy_flags_set_same_settings_as_config_file() -> None:
    flags = ["--kubeconfig=/k", "--detect-local-mode=BridgeInterface", "--pod-bridge-interface=cni0"]
    settings = build_settings(FLAG_SET.parse([*flags, "--conntrack-udp-timeout=30s", "--profiling"]))
    assert settings.pod_interface == "cni0"
    assert settings.conntrack == ConntrackConfiguration(udp_timeout="30s")
    assert settings.profiling
