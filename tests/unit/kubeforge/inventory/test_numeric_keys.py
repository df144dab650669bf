"""Keys that are numbers stay numbers in the user's own variables."""

from pathlib import Path

import pytest

from kubeforge.converge import role_inputs, variables
from kubeforge.inventory import load
from kubeforge.state import local as states


@pytest.mark.parametrize("name", ["c", "\"{{ 'c' }}\""], ids=["plain", "read-by-ansible"])
def test_numeric_keys_reach_the_generated_inventory(tmp_path: Path, name: str) -> None:
    path = tmp_path / "inventory.yml"
    path.write_text(
        f"all:\n  vars: {{kubeforge: {{name: {name}}}, ports: {{80: web, tls: 443}}}}\n"
        "  children: {control_plane: {hosts: {cp1: {ansible_host: 10.0.0.1}}}}\n"
    )
    generated = variables.build_ansible_inventory(
        load.load(path), states.ClusterState(tmp_path / "state"), {}
    )
    assert " 80: web\n" in variables.dump_yaml(generated)
    assert role_inputs.role_input_digests(generated, tmp_path)["cp1"]
