"""Pools of local machines, and pool size changes since the inventory was written."""

import os
from pathlib import Path

import msgspec
import pytest

from kubeforge.config import cloud, cloud_layout, local_machines, schema
from kubeforge.converge import variables
from kubeforge.inventory import load, members, model, pool_sizes
from kubeforge.membership import removal_plan
from kubeforge.providers import provisioning
from kubeforge.state import local as states
from tests.unit.kubeforge.inventories import load_errors, write

HOSTS = "control_plane: {hosts: {cp1: {ansible_host: 10.77.0.11}}}"
POOL = "provider: local\nlocal: {pools: [{name: burst, count: 2%s}]}"


def read(directory: Path, extra_fields: str = "") -> model.Inventory:
    return load.load(write(directory, POOL % extra_fields, HOSTS))


def state_of(inventory: model.Inventory) -> states.ClusterState:
    return states.ClusterState.for_inventory(inventory.path, "test")


def names(inventory: model.Inventory) -> list[str]:
    return [machine.name for machine in inventory.workers]


def test_a_pool_has_workers_with_addresses_labels_and_taints(tmp_path: Path) -> None:
    taint = {"key": "dedicated", "value": "ci", "effect": "NoSchedule"}
    inventory = read(tmp_path, f", labels: {{disk: fast}}, taints: [{msgspec.json.encode(taint).decode()}]")
    assert names(inventory) == ["burst-1", "burst-2"]
    first = inventory.workers[0]
    assert first.address == "10.77.0.254"
    assert first.labels == {"kubeforge.io/pool": "burst", "disk": "fast"}
    assert inventory.node_taints(first) == (taint,)


def test_pool_machines_skip_reserved_addresses(tmp_path: Path) -> None:
    settings = POOL % "" + "\nmetal_load_balancer: {addresses: [10.77.0.250-10.77.0.253]}"
    hosts = "control_plane: {hosts: {cp1: {ansible_host: 10.77.0.254}}}"
    inventory = load.load(write(tmp_path, settings, hosts))
    assert [machine.address for machine in inventory.workers] == ["10.77.0.249", "10.77.0.248"]


def test_shrinking_pool_keeps_lowest_numbers_and_growing_keeps_addresses(tmp_path: Path) -> None:
    before = read(tmp_path)
    members.record_members(state_of(before), before)
    smaller = load.load(write(tmp_path, (POOL % "").replace("2", "1"), HOSTS))
    assert [
        member.name for member in removal_plan.find_removals(smaller, members.read(state_of(before))).gone
    ] == ["burst-2"]
    larger = load.load(write(tmp_path, (POOL % "").replace("2", "3"), HOSTS))
    addresses = {machine.name: machine.address for machine in larger.machines}
    assert addresses.items() > {machine.name: machine.address for machine in before.machines}.items()


def test_changing_pool_machine_size_replaces_its_machines(tmp_path: Path) -> None:
    before = read(tmp_path)
    members.record_members(state_of(before), before)
    after = read(tmp_path, ', size: "cpu=1"')
    assert names(after) == ["burst-3", "burst-4"]
    removed = removal_plan.find_removals(after, members.read(state_of(after))).gone
    assert [member.name for member in removed] == ["burst-1", "burst-2"]


def test_pool_machine_size_limits_machine_and_node_allocatable(tmp_path: Path) -> None:
    inventory = read(tmp_path, ', size: "cpu=500m,memory=2Gi"')
    spec = provisioning.machine_specs(inventory)[1]
    assert (spec.cpus, spec.memory) == (0.5, 2 * 1024**3)
    host_vars = variables.host_variables(inventory, inventory.workers[0], state_of(inventory), {})
    reserved_millicores = ((os.cpu_count() or 1) - 0.5) * 1000
    assert host_vars["kubeforge_kubelet_config"]["systemReserved"]["cpu"] == f"{reserved_millicores:.0f}m"
    unsized = inventory.control_plane[0]
    unlimited = variables.host_variables(inventory, unsized, state_of(inventory), {})
    assert "systemReserved" not in unlimited["kubeforge_kubelet_config"]


@pytest.mark.parametrize(
    ("more", "line"),
    [
        pytest.param(", max: 1", "pool burst: count 2 is not within min 0 and max 1", id="bounds"),
        pytest.param(", size: large", "'large' is not a size; write it like cpu=1,memory=2Gi", id="size"),
        pytest.param(', size: "memory=1Mi"', "memory=1Mi is too little for a node", id="too-small"),
        pytest.param(", without: [w1]", "pool burst: w1 is not one of its machines", id="without"),
        pytest.param(
            ", taints: [{key: a}]", "a taint has the keys key, effect and optionally value", id="taint"
        ),
    ],
)
def test_invalid_pool_settings_are_rejected(tmp_path: Path, more: str, line: str) -> None:
    assert line in load_errors(write(tmp_path, POOL % more, HOSTS))


def test_local_pools_need_the_local_provider(tmp_path: Path) -> None:
    text = load_errors(write(tmp_path, "local: {pools: [{name: burst}]}"))
    assert "these pools are for provider local, but the provider is none" in text


def test_recorded_pool_size_applies_until_inventory_count_changes(tmp_path: Path) -> None:
    inventory = read(tmp_path, ", max: 5")
    record = pool_sizes.PoolSize(asked=2, count=4, without=("burst-1",))
    pool_sizes.write(state_of(inventory), {"burst": record})
    assert names(read(tmp_path, ", max: 5")) == ["burst-2", "burst-3", "burst-4", "burst-5"]
    assert names(read(tmp_path, ", max: 3")) == ["burst-2", "burst-3", "burst-4"]
    written = load.load(write(tmp_path, (POOL % "").replace("2", "1"), HOSTS))
    assert names(written) == ["burst-2"]


def test_cloud_pool_replaces_excluded_machine() -> None:
    def planned_pool_machines(
        *without: str, present: tuple[cloud.CloudMachine, ...] = ()
    ) -> list[cloud_layout.PlannedMachine]:
        pool = cloud.NodePool(name="default", count=2, without=without)
        settings = cloud.CloudSettings(region="eu-west-1", pools=(pool,))
        return [spec for spec in cloud_layout.plan_machines("aws", settings, present) if spec.pool]

    existing = tuple(
        msgspec.convert(
            spec.to_machine_fields | {"address": "10.0.0.1", "zone": "eu-west-1a"}, cloud.CloudMachine
        )
        for spec in planned_pool_machines()
    )
    assert [spec.name for spec in planned_pool_machines("default-1", present=existing)] == [
        "default-2",
        "default-3",
    ]
    assert [spec.name for spec in planned_pool_machines("default-1")] == ["default-2", "default-3"]


def test_machine_size_is_parsed_as_quantities() -> None:
    assert local_machines.parse_size("cpu=2") == local_machines.Size(2.0, None)
    assert local_machines.parse_size("") == local_machines.Size()
    assert schema.ClusterSettings().local == local_machines.LocalSettings()
