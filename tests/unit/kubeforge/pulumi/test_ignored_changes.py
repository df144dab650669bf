"""What Pulumi must leave alone on running resources, and the bastion's boot script."""

import base64
from typing import Any

import pytest
from pulumi.runtime import mocks

from kubeforge.pulumi import bastion
from tests.unit.kubeforge.pulumi import aws_graph, azure_graph, gcp_graph

type Ignored = dict[tuple[str, str], set[str]]


@pytest.fixture
def ignored_changes(monkeypatch: pytest.MonkeyPatch) -> Ignored:
    """The `ignoreChanges` that the engine receives, by resource type and name."""
    by_resource: Ignored = {}
    register = mocks.MockMonitor.RegisterResource

    def record(monitor: mocks.MockMonitor, request: Any) -> Any:
        by_resource[request.type.rpartition(":")[2], request.name] = set(request.ignoreChanges)
        return register(monitor, request)

    monkeypatch.setattr(mocks.MockMonitor, "RegisterResource", record)
    return by_resource


def test_gcp_instances_ignore_changes_to_attached_disks(ignored_changes: Ignored) -> None:
    machines = gcp_graph.build_graph().resources_of_kind("Instance")
    assert "prod-bastion" in machines
    for name, machine in machines.items():
        assert "attachedDisks" in ignored_changes["Instance", name]
        script = bastion.BOOT_SCRIPT if name == "prod-bastion" else None
        assert machine["metadata"].get("startup-script") == script
        assert "metadataStartupScript" not in machine, "changing it replaces the machine"


def test_azure_ignores_changes_to_disks_routes_and_security_rules(ignored_changes: Ignored) -> None:
    machines = azure_graph.build_graph().resources_of_kind("VirtualMachine")
    for name, machine in machines.items():
        assert {"storageProfile.dataDisks", "osProfile.customData"} <= ignored_changes["VirtualMachine", name]
        script = base64.b64decode(machine["osProfile"].get("customData", "")).decode()
        assert script == (bastion.BOOT_SCRIPT if name == "prod-bastion" else "")
    assert "storageProfile.osDisk.diskSizeGB" in ignored_changes["VirtualMachine", "prod-bastion"]
    assert "routes" in ignored_changes["RouteTable", "prod"]
    assert "securityRules" in ignored_changes["NetworkSecurityGroup", "prod"]


def test_debian_release_change_does_not_replace_existing_machines(ignored_changes: Ignored) -> None:
    assert (
        aws_graph.build_graph(debian_release=13).resources_of_kind("Instance")["prod-cp1"]["ami"]
        == "debian-13-amd64-*"
    )
    assert "ami" in ignored_changes["Instance", "prod-cp1"]
    disk = gcp_graph.build_graph(debian_release=13).resources_of_kind("Instance")["prod-cp1"]["bootDisk"]
    assert disk["initializeParams"]["image"] == "image:debian-13"
    assert "bootDisk.initializeParams.image" in ignored_changes["Instance", "prod-cp1"]
    storage = azure_graph.build_graph(debian_release=13).resources_of_kind("VirtualMachine")["prod-cp1"][
        "storageProfile"
    ]
    assert (storage["imageReference"]["offer"], storage["imageReference"]["sku"]) == ("debian-13", "13-gen2")
    assert "storageProfile.imageReference" in ignored_changes["VirtualMachine", "prod-cp1"]
