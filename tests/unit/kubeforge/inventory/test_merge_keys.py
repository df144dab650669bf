"""Merge keys mean the same in every reader, whatever PyYAML's own loader makes of them."""

import pytest
import yaml

from control_plane.api import yaml_merges
from control_plane.node.kubelet.pods import static
from kubeforge.inventory import load

ANCHORS = "base: &base {k: 1}\na: &a {<<: *base, x: 1}\nb: &b {<<: *base, k: 2, y: 2}\n"


@pytest.mark.parametrize(
    "read", [yaml_merges.safe_load, lambda text: yaml.load(text, yaml_merges.SafeLoader)]
)
@pytest.mark.parametrize(
    ("merging", "expected"),
    [
        ("{<<: *a, <<: *b}", {"k": 2, "x": 1, "y": 2}),
        ("{<<: [*a, *b]}", {"k": 1, "y": 2, "x": 1}),
        ("{k: 3, <<: *b, =: 4}", {"k": 3, "y": 2, "=": 4}),
        ("&c {<<: *c, z: 1}", {"z": 1}),
    ],
)
def test_values_and_their_order_are_those_of_earlier_releases(read, merging, expected):
    assert list(read(f"{ANCHORS}c: {merging}")["c"].items()) == list(expected.items())


def test_only_mappings_can_be_merged():
    with pytest.raises(yaml.YAMLError, match=r"(?s)needs a mapping.*line 1"):
        yaml_merges.safe_load("a: {<<: [text]}")


def test_nested_merges_do_not_grow_exponentially():
    levels = [f"m{level + 1}: &m{level + 1} {{<<: [*m{level}, *m{level}]}}" for level in range(100)]
    assert yaml_merges.safe_load("\n".join(["m0: &m0 {k: 1}", *levels]))["m100"] == {"k": 1}


def test_an_inventory_keeps_the_entries_of_every_merge_key(tmp_path):
    (tmp_path / "inventory.yml").write_text(
        "all:\n  children:\n    control_plane:\n      hosts:\n        cp1:\n"
        "          <<: {ansible_host: 10.0.0.11}\n          <<: {ansible_user: admin}\n"
    )
    [machine] = load.load(tmp_path / "inventory.yml").machines
    assert (machine.address, machine.variables["ansible_user"]) == ("10.0.0.11", "admin")


def test_a_static_pod_keeps_the_entries_of_every_merge_key():
    container = "{<<: {securityContext: {runAsNonRoot: true}}, <<: {image: app}, name: app}"
    pod = static.load(f"{{apiVersion: v1, kind: Pod, spec: {{containers: [{container}]}}}}".encode())
    assert pod["spec"]["containers"][0]["securityContext"] == {"runAsNonRoot": True}
