"""Everything that sends or admits VXLAN packets follows the settings."""

import json

import pytest
import yaml

from control_plane.node.network import checksum_offload
from kubeforge.addons import cni_manifests
from kubeforge.config import network_plugins, pod_network, schema
from kubeforge.inventory import load
from kubeforge.providers import provisioning
from kubeforge.pulumi import firewall
from kubeforge.pulumi.azure import tables


def settings(plugin="kubeforge", mode="vxlan", **network):
    return schema.ClusterSettings(network=pod_network.NetworkSettings(plugin=plugin, mode=mode, **network))


@pytest.mark.parametrize("plugin", ["kubeforge", *network_plugins.PLUGINS])
def test_host_firewall_opens_only_the_configured_vxlan_port(plugin):
    traffic = network_plugins.node_traffic(settings(plugin, vxlan_port=4790))
    assert "udp 4790" in traffic and "udp 8472" not in traffic


def test_cloud_firewall_moves_its_vxlan_rules_in_place(tmp_path):
    cloud = {"region": "eu-central-1", "access": {"nodes_from": ["192.168.0.0/24"]}}
    variables = {"kubeforge": {"provider": "aws", "cloud": cloud, "network": {"vxlan_port": 4790}}}
    (tmp_path / "inventory.yml").write_text(yaml.safe_dump({"all": {"vars": variables}}))
    inventory = load.load(tmp_path / "inventory.yml")
    before, after = (
        firewall.rules(inventory.settings.cloud),
        firewall.rules(provisioning._cloud_settings(inventory)),
    )
    for old, new in zip(before, after, strict=True):
        assert (new.name, tables.rule_priority(new)) == (old.name, tables.rule_priority(old))
        assert (new.first, new.last) == ((4790, 4790) if old.first == 8472 else (old.first, old.last))


def test_cni_plugins_get_the_vxlan_settings():
    config_map = {"kind": "ConfigMap", "data": {"net-conf.json": "{}"}}
    [flannel] = cni_manifests.apply_network_settings(
        "flannel", [config_map], settings("flannel", vxlan_port=4790)
    )
    assert json.loads(flannel["data"]["net-conf.json"])["Backend"] == {"Type": "vxlan", "Port": 4790}

    daemon_set = {
        "kind": "DaemonSet",
        "spec": {"template": {"spec": {"containers": [{"name": "calico-node"}]}}},
    }
    calico_settings = settings("calico", vxlan_port=4790, vxlan_checksum_offload=False)
    [calico] = cni_manifests.apply_network_settings("calico", [daemon_set], calico_settings)
    env = {item["name"]: item["value"] for item in calico["spec"]["template"]["spec"]["containers"][0]["env"]}
    assert env["FELIX_VXLANPORT"] == "4790"
    assert env["FELIX_FEATUREDETECTOVERRIDE"] == "ChecksumOffloadBroken=true"

    [cilium] = network_plugins.with_plugin_addon(settings("cilium", vxlan_port=4790)).addons
    assert cilium.chart.values["tunnelPort"] == 4790


@pytest.mark.parametrize(
    ("given", "key"),
    [
        (settings(mode="routes", vxlan_port=4790), "vxlan_port"),
        (settings("none", vxlan_port=4790), "vxlan_port"),
        (settings("flannel", vxlan_checksum_offload=False), "vxlan_checksum_offload"),
    ],
)
def test_vxlan_setting_without_an_effect_is_rejected(given, key):
    assert [keys for keys, _ in network_plugins.validate_settings(given)] == [("network", key)]


@pytest.mark.parametrize(("driver", "is_wanted"), [("vmxnet3", False), ("virtio_net", True)])
def test_checksum_offload_is_off_by_default_only_with_vmxnet3(tmp_path, driver, is_wanted):
    for directory in (driver, "net/bond0", "net/ens192/device"):
        (tmp_path / directory).mkdir(parents=True)
    (tmp_path / "net/ens192/device/driver").symlink_to(tmp_path / driver)
    assert checksum_offload.is_wanted("auto", tmp_path / "net") == is_wanted
    assert checksum_offload.is_wanted("true", tmp_path / "net")
