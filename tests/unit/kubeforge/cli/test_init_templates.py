"""New inventories get the settings that are off by default only for the sake of existing clusters."""

import pytest
import yaml

from kubeforge import resources


@pytest.mark.parametrize("name", ["inventory", "local", "libvirt", "cloud"])
def test_every_inventory_of_init_turns_on_the_recommended_settings(name):
    inventory = yaml.safe_load(resources.path(f"templates/{name}.yml").read_text())
    settings = inventory["all"]["vars"]["kubeforge"]
    assert settings["gateway"]["exclusive_hosts"] and settings["gateway"]["restrict_auth_urls"]
    assert settings["deny_external_ips"] and settings["clean_up_legacy_tokens"]
    assert settings["software"] == {"source": "upstream"}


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
