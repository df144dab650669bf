"""Control-plane machines that were cloned from one image can have the same host name."""

import pytest

from kubeforge.inventory import load
from kubeforge.stages.preflight import checks, facts
from tests.unit.kubeforge.inventories import write


@pytest.mark.parametrize(("component", "is_warned"), [("kube-controller-manager", True), ("kubelet", False)])
def test_shared_host_name_matters_only_to_upstreams_controller_manager(tmp_path, component, is_warned):
    hosts = ", ".join(f"cp{number}: {{ansible_host: 192.0.2.1{number}}}" for number in (1, 2, 3))
    settings = f"upstream: {{version: 1.37.0, components: [{component}]}}\napi: {{vip: 192.0.2.9}}"
    inventory = load.load(write(tmp_path, settings, f"control_plane: {{hosts: {{{hosts}}}}}"))
    host_names = {"cp1": "debian", "cp2": "other", "cp3": "debian"}
    warnings = checks.warnings(
        inventory, {name: facts.Facts(hostname=text) for name, text in host_names.items()}
    )
    assert any("cp1, cp3 have the same host name" in text for text in warnings) == is_warned
