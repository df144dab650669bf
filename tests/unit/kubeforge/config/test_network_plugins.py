"""Third-party network plugins: which add-on is used, its configuration, and what is rejected."""

import json
from pathlib import Path
from typing import Any

import msgspec
import pytest

from kubeforge.addons import cni_manifests
from kubeforge.config import addons, dns, families, metal, network_plugins, schema
from kubeforge.config.pod_network import NetworkSettings
from kubeforge.inventory import load

ANNOUNCED = metal.MetalLoadBalancerSettings(addresses=("192.0.2.1",))


def settings(plugin: Any = "kubeforge", **fields: Any) -> schema.ClusterSettings:
    network = NetworkSettings(plugin=plugin, **fields.pop("network", {}))
    return schema.ClusterSettings(network=network, pod_cidr=families.parse("10.7.0.0/16"), **fields)


@pytest.mark.parametrize("plugin", ["kubeforge", "none"])
def test_no_cni_addon_is_added_unless_requested(plugin: str) -> None:
    assert network_plugins.with_plugin_addon(settings(plugin)).addons == ()


def test_cni_addon_is_ordered_before_other_addons() -> None:
    shop = addons.AddonSettings(name="shop", manifests=("shop/",))
    completed = network_plugins.with_plugin_addon(settings("flannel", addons=(shop,))).addons
    assert [addon.name for addon in completed] == ["flannel", "shop"]
    assert list(addons.validate_settings(completed)) == []


def test_custom_addon_with_cni_name_replaces_built_in_one() -> None:
    custom = addons.AddonSettings(name="calico", manifests=("calico-3.31.yaml",))
    assert network_plugins.with_plugin_addon(settings("calico", addons=(custom,))).addons == (custom,)


def test_user_cilium_values_override_cluster_derived_values() -> None:
    chart = addons.ChartSettings(name="cilium", version="1.19.0", values={"ipam": {"extra": 1}, "MTU": 9000})
    custom = addons.AddonSettings(name="cilium", chart=chart)
    [addon] = network_plugins.with_plugin_addon(settings("cilium", kube_proxy=False, addons=(custom,))).addons
    assert addon.chart.version == "1.19.0"
    assert addon.chart.values == {
        "ipam": {"mode": "kubernetes", "extra": 1},
        "kubeProxyReplacement": True,
        "k8sServiceHost": "auto",
        "k8sServicePort": 6443,
        "routingMode": "native",
        "autoDirectNodeRoutes": True,
        "ipv4NativeRoutingCIDR": "10.7.0.0/16",
        "MTU": 9000,
    }


def flannel() -> list[dict[str, Any]]:
    network = {"Network": "10.244.0.0/16", "EnableNFTables": False, "Backend": {"Type": "vxlan"}}
    return [
        {"kind": "Namespace", "metadata": {"name": "kube-flannel"}},
        {"kind": "ConfigMap", "data": {"cni-conf.json": "{}", "net-conf.json": json.dumps(network)}},
    ]


@pytest.mark.parametrize(
    ("network", "backend"),
    [({}, {"Type": "host-gw"}), ({"mode": "vxlan", "mtu": 1400}, {"Type": "vxlan", "MTU": 1450})],
)
def test_flannel_config_gets_pod_cidr_and_backend(network: Any, backend: Any) -> None:
    manifests = flannel()
    _, config = cni_manifests.apply_network_settings(
        "flannel", manifests, settings("flannel", network=network)
    )
    net_conf = json.loads(config["data"]["net-conf.json"])
    enabled = {"EnableIPv4": True, "EnableIPv6": False}
    assert net_conf == {"Network": "10.7.0.0/16", "EnableNFTables": False, "Backend": backend, **enabled}
    assert manifests == flannel(), "what was read stays as it is"


@pytest.mark.parametrize("pods", ["10.7.0.0/16,fd00:7::/56", "fd00:7::/56,10.7.0.0/16", "fd00:7::/56"])
def test_flannel_config_gets_dual_stack_pod_cidrs(pods: str) -> None:
    cluster_settings = msgspec.structs.replace(settings("flannel"), pod_cidr=families.parse(pods))
    _, config = cni_manifests.apply_network_settings("flannel", flannel(), cluster_settings)
    net_conf = json.loads(config["data"]["net-conf.json"])
    assert (net_conf["EnableIPv6"], net_conf["IPv6Network"]) == (True, "fd00:7::/56")
    assert net_conf["EnableIPv4"] is ("10.7" in pods)


def test_calico_config_gets_pod_cidr() -> None:
    env = [{"name": "CALICO_IPV4POOL_IPIP", "value": "Always"}, {"name": "IP", "value": "autodetect"}]
    probe = {"exec": {"command": ["calico-node", "-felix-ready", "-bird-ready"]}}
    pod = {"containers": [{"name": "calico-node", "env": env, "readinessProbe": probe}]}
    manifests = [
        {"kind": "ConfigMap", "data": {"veth_mtu": "0"}},
        {"kind": "DaemonSet", "spec": {"template": {"spec": pod}}},
    ]
    mode = {"mode": "vxlan", "mtu": 1400}
    config, daemon_set = cni_manifests.apply_network_settings(
        "calico", manifests, settings("calico", network=mode)
    )
    assert config["data"] == {"veth_mtu": "1400", "calico_backend": "vxlan"}
    [container] = daemon_set["spec"]["template"]["spec"]["containers"]
    assert container["readinessProbe"]["exec"]["command"] == ["calico-node", "-felix-ready"]
    assert {variable["name"]: variable["value"] for variable in container["env"]} == {
        "IP": "autodetect",
        "CALICO_IPV4POOL_CIDR": "10.7.0.0/16",
        "CALICO_IPV4POOL_IPIP": "Never",
        "CALICO_IPV4POOL_VXLAN": "Always",
        "FELIX_VXLANPORT": "8472",
    }


def test_flannel_manifests_without_net_conf_are_rejected() -> None:
    with pytest.raises(ValueError, match="no ConfigMap with net-conf"):
        cni_manifests.apply_network_settings("flannel", flannel()[:1], settings("flannel"))


def test_non_cni_addon_manifests_are_unchanged() -> None:
    assert cni_manifests.apply_network_settings("flannel", flannel(), settings("none")) == flannel()
    assert cni_manifests.apply_network_settings("shop", flannel(), settings("flannel")) == flannel()


@pytest.mark.parametrize(
    ("given", "place", "text"),
    [
        pytest.param(
            settings("none", network={"mtu": 1400}), "mtu", "your CNI plugin sets the MTU", id="mtu"
        ),
        pytest.param(settings("flannel", network={"mtu": 1400}), "mtu", "interface's MTU", id="flannel-mtu"),
        pytest.param(
            settings("calico", network={"encryption": "wireguard"}),
            "encryption",
            "that plugin's encryption settings",
            id="encryption",
        ),
        pytest.param(
            settings(provider="aws", network={"encryption": "wireguard"}), "encryption", "aws", id="cloud"
        ),
        pytest.param(
            settings("flannel", addons=(addons.AddonSettings(name="flannel", kustomize="x"),)),
            "1",
            "not from kustomize",
            id="source",
        ),
        pytest.param(
            settings(
                kube_proxy=False,
                metal_load_balancer=metal.MetalLoadBalancerSettings(addresses=("192.0.2.1",)),
            ),
            "addresses",
            "kube_proxy is false",
            id="announced",
        ),
    ],
)
def test_incompatible_network_plugin_settings_are_reported(
    given: schema.ClusterSettings, place: str, text: str
) -> None:
    [(keys, message)] = network_plugins.validate_settings(given)
    assert keys[-1] == place
    assert text in message


@pytest.mark.parametrize(
    ("wanted", "runs", "found", "refused"),
    [
        pytest.param("kubeforge", "kubeforge", "10-kubeforge.conflist", False, id="as it is"),
        pytest.param("kubeforge", "", "87-podman.conflist", False, id="a new machine"),
        pytest.param("calico", "kubeforge", "10-kubeforge.conflist", True, id="from ours"),
        pytest.param("kubeforge", "flannel", "10-flannel.conflist", True, id="to ours"),
        pytest.param("kubeforge", "none", "", False, id="none was installed yet"),
        pytest.param("flannel", "none", "10-flannel.conflist", False, id="it was installed by hand"),
        pytest.param("calico", "none", "10-flannel.conflist", True, id="another was installed by hand"),
        pytest.param("none", "flannel", "10-flannel.conflist", True, id="the add-on would leave"),
    ],
)
def test_changing_cni_plugin_of_running_cluster_is_rejected(
    wanted: Any, runs: str, found: str, refused: bool
) -> None:
    assert bool(network_plugins.plugin_change_error(settings(wanted), runs, found)) is refused


def test_cni_config_that_sorts_first_is_detected_as_conflict() -> None:
    assert network_plugins.is_shadowed_by_cni_config(settings(), "05-cilium.conflist")
    assert not network_plugins.is_shadowed_by_cni_config(settings(), "87-podman.conflist")
    assert not network_plugins.is_shadowed_by_cni_config(settings(), "")
    assert not network_plugins.is_shadowed_by_cni_config(settings("none"), "05-cilium.conflist")
    assert not network_plugins.is_shadowed_by_cni_config(settings("flannel"), "10-flannel.conflist")


def test_network_variables_are_set_only_for_third_party_cni() -> None:
    assert network_plugins.ansible_variables(settings()) == {}
    assert network_plugins.ansible_variables(settings("none", kube_proxy=False)) == {
        "kubeforge_network_plugin": {"name": "none", "modules": [], "links": [], "conflist": ""},
        "kubeforge_kube_proxy": False,
    }


@pytest.mark.parametrize(
    ("plugin", "provider", "warns"),
    [
        ("calico", "kubeforge", True),
        ("cilium", "kubeforge", True),
        ("cilium", "coredns", False),
        ("flannel", "kubeforge", False),
        ("kubeforge", "kubeforge", False),
    ],
)
def test_warns_if_network_policies_cannot_select_dns_pods(plugin: str, provider: Any, warns: bool) -> None:
    text = "".join(network_plugins.plugin_warnings(settings(plugin, dns=dns.DnsSettings(provider=provider))))
    assert ("dns.provider: coredns" in text) == warns


@pytest.mark.parametrize(
    ("values", "port"), [({}, 8472), ({"tunnelPort": 8473}, 8473), ({"tunnelProtocol": "geneve"}, 6081)]
)
def test_cilium_tunnel_port_is_opened_on_machines_and_warned_about_in_a_cloud(values, port) -> None:
    addon = addons.AddonSettings(name="cilium", chart=addons.ChartSettings(name="cilium", values=values))
    given = settings("cilium", provider="aws", addons=(addon,))
    assert f"udp {port}" in network_plugins.node_traffic(given)
    assert ("cloud's firewall" in "".join(network_plugins.plugin_warnings(given))) == (port != 8472)


def test_cilium_tunnel_port_in_a_value_file_is_opened_too(tmp_path: Path) -> None:
    (tmp_path / "values.yaml").write_text("tunnelPort: 8473\n")
    (tmp_path / "broken.yaml").write_text("{")
    chart = {"name": "./chart", "value_files": ["values.yaml", "broken.yaml", "missing.yaml"]}
    variables = {"network": {"plugin": "cilium"}, "addons": [{"name": "cilium", "chart": chart}]}
    groups = {"control_plane": {"hosts": {"cp1": {"ansible_host": "192.0.2.11"}}}}
    path = tmp_path / "cluster.yml"
    path.write_text(json.dumps({"all": {"vars": {"kubeforge": variables}, "children": groups}}))
    assert "udp 8473" in network_plugins.node_traffic(load.load(path).settings)


def _calico(mtu: str, ipip: str) -> list[dict[str, Any]]:
    pod = {"containers": [{"name": "calico-node", "env": [{"name": "CALICO_IPV4POOL_IPIP", "value": ipip}]}]}
    return [
        {"kind": "ConfigMap", "data": {"veth_mtu": mtu, "calico_backend": "bird"}},
        {"kind": "DaemonSet", "spec": {"template": {"spec": pod}}},
    ]


def _flannel_with(**network: Any) -> list[dict[str, Any]]:
    return [{"kind": "ConfigMap", "data": {"net-conf.json": json.dumps(network)}}]


@pytest.mark.parametrize("mode", ["routes", "vxlan"])
@pytest.mark.parametrize(
    ("plugin", "manifests", "keys"),
    [
        ("flannel", flannel(), []),
        ("flannel", _flannel_with(Network="10.7.0.0/16"), []),
        ("flannel", _flannel_with(Network="10.9.0.0/16"), ["Network"]),
        (
            "flannel",
            _flannel_with(Backend={"Type": "wireguard", "PSK": "secret"}),
            ["Backend.Type", "Backend.PSK"],
        ),
        ("calico", _calico("0", "Always"), []),
        ("calico", _calico("1300", "CrossSubnet"), ["veth_mtu", "CALICO_IPV4POOL_IPIP"]),
    ],
)
def test_edited_manifest_values_that_the_settings_replace_are_reported(
    plugin: str, manifests: Any, keys: list[str], mode: str
) -> None:
    warnings = cni_manifests.overridden_values(plugin, manifests, settings(plugin, network={"mode": mode}))
    assert [warning.split()[0] for warning in warnings] == keys
    assert "secret" not in "".join(warnings)


def test_flannel_is_restarted_when_its_configuration_changes() -> None:
    def pod_template(mode: str) -> object:
        settings = schema.ClusterSettings(network=NetworkSettings(plugin="flannel", mode=mode))
        objects = [
            {"kind": "ConfigMap", "data": {"net-conf.json": "{}"}},
            {"kind": "DaemonSet", "spec": {"template": {"spec": {}}}},
        ]
        return cni_manifests.apply_network_settings("flannel", objects, settings)[1]["spec"]["template"]

    assert pod_template("routes") == pod_template("routes") != pod_template("vxlan")
