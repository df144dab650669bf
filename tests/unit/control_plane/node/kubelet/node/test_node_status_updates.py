"""The kubelet shares its Node with other writers, and keeps sending heartbeats."""

import asyncio
import contextlib
import copy
import os
import random
import socket
from collections.abc import AsyncIterator
from typing import Any

import msgspec
import pytest

from control_plane.lib.clock import FakeClock
from control_plane.node.kubelet import config, machine, node_ip, options
from control_plane.node.kubelet.node import lease, status, status_updater
from tests.unit.control_plane.node.kubelet.status_inputs import MACHINE, status_input

PROBLEM = {"type": "KernelDeadlock", "status": "True", "lastHeartbeatTime": "2026-01-01T00:00:00Z"}


class Cluster:
    """Stores one Node, and applies patches as far as these tests need."""

    def __init__(self, labels: dict[str, str] | None = None) -> None:
        self.node: Any = status.build_node_object(status_input(), {}, (), {})
        self.node["metadata"]["resourceVersion"] = "1"
        self.patches: list[Any] = []
        self.events: list[str] = []
        self.changed = asyncio.Event()

        async def compute(conditions: Any) -> status.NodeStatusInput:
            return status_input(old_conditions=conditions)

        self.updater = status_updater.NodeStatusUpdater(
            self,
            FakeClock(),
            name="n",
            compute=compute,
            labels=labels or {},
            taints=(),
            register=True,
            update_seconds=1000,
            report_seconds=1000,
            provided_ips=(),
            changed=self.changed,
            on_registered=lambda _: None,
            record=lambda _, reason, __: self.events.append(reason),
        )
        self.updater._clock.monotonic = lambda: 1.0

    async def get(self, *_: object) -> Any:
        return copy.deepcopy(self.node)

    async def patch(self, _: object, __: str, patch: Any, **___: object) -> Any:
        self.patches.append(patch)
        self.node["metadata"]["labels"] |= patch.get("metadata", {}).get("labels", {})
        for key, value in patch.get("status", {}).items():
            if key == "conditions":
                merged = {entry["type"]: entry for entry in (*self.node["status"][key], *value)}
                self.node["status"][key] = list(merged.values())
            elif isinstance(value, dict):
                self.node["status"][key] |= value
        return self.written()

    def written(self) -> Any:
        metadata = self.node["metadata"]
        metadata["resourceVersion"] = str(int(metadata["resourceVersion"]) + 1)
        return copy.deepcopy(self.node)

    async def notify(self) -> None:
        """Delivers the test's change of the Node, and lets the next periodic update run."""
        self.updater.on_add(self.written())
        self.changed.set()
        await FakeClock.settle()

    @contextlib.asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        task = asyncio.create_task(self.updater.run())
        await FakeClock.settle()
        try:
            yield
        finally:
            task.cancel()


async def test_ready_condition_is_restored_after_the_node_controller_set_it_to_unknown() -> None:
    cluster = Cluster()
    async with cluster.running():
        cluster.node["status"]["conditions"][-1] = {"type": "Ready", "status": "Unknown"}
        await cluster.notify()
    assert cluster.node["status"]["conditions"][-1]["status"] == "True"
    assert cluster.events == ["NodeReady"]


async def test_third_party_node_conditions_are_not_patched_and_trigger_no_update() -> None:
    cluster = Cluster()
    cluster.node["status"]["conditions"].append(PROBLEM)
    async with cluster.running():
        count = len(cluster.patches)
        await cluster.notify()
    assert len(cluster.patches) == count
    assert PROBLEM not in cluster.patches[-1]["status"]["conditions"]


async def test_extended_resources_survive_an_update_before_the_informer_has_synced() -> None:
    cluster = Cluster()
    cluster.node["status"]["capacity"]["example.com/dongle"] = "4"
    async with cluster.running():
        assert [
            cluster.node["status"][field]["example.com/dongle"] for field in ("capacity", "allocatable")
        ] == ["4", "4"]


async def test_well_known_node_labels_are_updated_on_an_existing_node() -> None:
    updated = {"kubernetes.io/hostname": "alias", "topology.kubernetes.io/zone": "b"}
    cluster = Cluster(labels={**updated, "team": "shop"})
    async with cluster.running():
        assert updated.items() <= cluster.node["metadata"]["labels"].items()
        assert "team" not in cluster.node["metadata"]["labels"]


async def test_removed_os_label_is_restored() -> None:
    cluster = Cluster()
    async with cluster.running():
        del cluster.node["metadata"]["labels"]["kubernetes.io/os"]
        await cluster.notify()
    assert cluster.node["metadata"]["labels"]["kubernetes.io/os"] == "linux"


async def test_cordon_and_uncordon_emit_events() -> None:
    cluster = Cluster()
    for unschedulable in (False, True, True, False):
        cluster.node["spec"]["unschedulable"] = unschedulable
        await cluster.notify()
    assert cluster.events == ["NodeNotSchedulable", "NodeSchedulable"]


def test_status_omits_absent_swap_and_unmanaged_ephemeral_storage() -> None:
    reported = status.build_node_status(
        status_input(machine=msgspec.structs.replace(MACHINE, swap=0), ephemeral_storage=None)
    )
    assert "swap" not in reported["nodeInfo"]
    assert "ephemeral-storage" not in reported["allocatable"]


async def test_hung_node_lease_request_is_retried(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(lease, "_MIN_TIMEOUT", 0.01)
    monkeypatch.setattr(lease, "_FIRST_RETRY", 0)

    class HangsOnce:
        calls = 0

        async def get(self, *_: object) -> Any:
            self.calls += 1
            if self.calls == 1:
                await asyncio.Event().wait()
            return {"metadata": {}}

        async def update(self, _: object, renewed: Any) -> Any:
            return renewed

    client = HangsOnce()
    await lease.LeaseController(client, FakeClock(), "n", 0, lambda: "").renew()
    assert client.calls == 2


def test_cpu_capacity_ignores_the_kubelets_own_affinity(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: set())
    assert machine.discover_machine().cpus == os.cpu_count()


@pytest.mark.parametrize(
    ("flag", "chosen"), [((), "10.0.0.5"), (("0.0.0.0",), "10.0.0.5"), (("::",), "fd00::5")]
)
def test_detected_node_ip_is_local_and_of_the_preferred_family(
    monkeypatch: pytest.MonkeyPatch, flag: tuple[str, ...], chosen: str
) -> None:
    resolved = ["fe80::1", "fd00::5", "127.0.1.1", "203.0.113.5", "10.0.0.5"]
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **__: [(0, 0, 0, "", (ip, 0)) for ip in resolved])
    monkeypatch.setattr(machine, "_is_local_address", lambda address: address != "203.0.113.5")
    kubelet_options = options.Options(config=config.KubeletConfiguration(), node_name="n", node_ips=flag)
    assert node_ip.node_addresses(kubelet_options) == (chosen,)


@pytest.mark.parametrize(("offset", "reports"), [(min, [500, 1500, 2500]), (max, [1500, 2500])])
async def test_first_periodic_report_has_a_random_offset(
    monkeypatch: pytest.MonkeyPatch, offset: Any, reports: list[int]
) -> None:
    """Otherwise nodes that start together keep reporting together."""
    monkeypatch.setattr(random, "uniform", offset)
    cluster, reported_after = Cluster(), []
    async with cluster.running():
        for seconds in range(250, 3000, 250):
            cluster.updater._clock.monotonic = lambda seconds=seconds: 1.0 + seconds
            cluster.patches.clear()
            await cluster.notify()
            reported_after += [seconds] * len(cluster.patches)
    assert reported_after == reports
