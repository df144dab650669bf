"""Text from the inventory stays text in the files that are written from it, or is rejected."""

from pathlib import Path

import pytest

from kubeforge.converge import variables
from kubeforge.inventory import load
from kubeforge.state import local as states
from tests.unit.kubeforge.inventories import load_errors, write


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ('cluster_domain: "cluster.local\\n"', "line break"),
        ('node_storage: {path: "/srv/volumes\\n"}', "line break"),
        ('api: {vip_interface: "eth0\\nnotify /bin/sh"}', "line break"),
        ('api: {vip_interface: "eth0 }"}', "may only have"),
        ("images: {pause: 'pause\"'}", "may only have"),
        ('component_flags: {etcd: {"a\\nUser": root}}', "not the name of a flag"),
        ('component_flags: {etcd: {name: "a\\0b"}}', "control character"),
    ],
)
def test_inventory_text_that_could_inject_into_config_files_is_rejected(
    tmp_path: Path, settings: str, message: str
) -> None:
    assert message in load_errors(write(tmp_path, settings))


def test_ansible_does_not_evaluate_braces_in_a_flag(tmp_path: Path) -> None:
    inventory = load.load(write(tmp_path, "component_flags: {etcd: {name: !unsafe '{{ 1 + 1 }}'}}"))
    text = variables.dump_yaml(
        variables.build_ansible_inventory(inventory, states.ClusterState(tmp_path), {})
    )
    assert "name: !unsafe '{{ 1 + 1 }}'" in text


def test_ansible_does_not_evaluate_text_that_chooses_its_own_delimiters() -> None:
    text = "#jinja2:variable_start_string:'<<',variable_end_string:'>>'\n<< 1 + 1 >>"
    assert "!unsafe" in variables.dump_yaml({"kubeforge_kubelet_config": {"volumePluginDir": text}})
