"""The inventories of `init` and of the importers get their protections from the defaults."""

import pytest
import yaml

from kubeforge import resources
from kubeforge.config import decode, hardening, schema
from kubeforge.state import local as states
from tests.unit.kubeforge.inventory.importers.installer_files import K0SCTL, KUBEADM, convert_inventory

SAFETY_SETTINGS = {"deny_external_ips", "clean_up_legacy_tokens", "encryption_at_rest", "hardening"}
GATEWAY_SAFETY_SETTINGS = {"exclusive_hosts", "restrict_auth_urls", "external_names"}
SERVER = "node-ip: 10.0.0.5\nsecrets-encryption: true\n"
SOURCES = {
    "k0sctl": K0SCTL,
    "kubeadm": KUBEADM,
    "kubespray": "[kube_control_plane]\n10.0.0.1\n[all:vars]\nkube_encrypt_secret_data=true\n",
    "k3s-ansible": "server: {hosts: {10.0.0.1: {}}}",
    "k3s": SERVER,
    "rke2": SERVER,
}


def assert_protected_without_safety_settings(path, directory):
    values = yaml.safe_load(path.read_text())["all"]["vars"]["kubeforge"]
    assert not SAFETY_SETTINGS & values.keys()
    assert not GATEWAY_SAFETY_SETTINGS & values.get("gateway", {}).keys()
    assert values["software"]["source"] == "upstream"  # An existing cluster could not go back from it.
    problems, state = [], states.ClusterState(directory / "state")
    settings = decode.decode(values, schema.ClusterSettings, (), lambda keys: "", problems)
    assert not problems and settings.denies_all_external_ips and settings.clean_up_legacy_tokens
    assert hardening.effective_hardening_level(settings, state) == "standard"
    assert hardening.encryption_provider(settings, state) == "secretbox"
    annotations = settings.gateway.class_annotations
    names = ("exclusive-hosts", "restrict-auth-urls", "external-names")
    assert [annotations[f"kubeforge.io/{name}"] for name in names] == ["true", "true", "false"]


@pytest.mark.parametrize("name", ["inventory", "local", "libvirt", "cloud"])
def test_inventory_of_init_is_protected_without_safety_settings(name, tmp_path):
    assert_protected_without_safety_settings(resources.path(f"templates/{name}.yml"), tmp_path)


@pytest.mark.parametrize("kind", SOURCES)
def test_imported_inventory_is_protected_without_safety_settings(kind, tmp_path, capsys):
    convert_inventory(kind, SOURCES[kind], tmp_path, capsys)
    assert_protected_without_safety_settings(tmp_path / "ours.yml", tmp_path)


def test_single_node_serves_ingresses_and_load_balancers_and_keeps_running_pods():
    inventory = yaml.safe_load(resources.path("templates/local.yml").read_text())["all"]
    settings = inventory["vars"]["kubeforge"]
    (node,) = inventory["children"]["control_plane"]["hosts"].values()
    assert (
        settings["gateway"]["enabled"]
        and settings["gateway"]["node_selector"] == node["kubeforge_node_labels"]
    )
    assert settings["metal_load_balancer"] == {"node_addresses": True}
    assert (node["ansible_connection"], node["kubeforge_node_taints"]) == ("local", [])
