"""Machines are changed one wave after another, as a real API server tells how their nodes are."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path
from typing import Any, TypeVar

import pytest

from control_plane.api.resources import NODES
from control_plane.client.rest import Client
from kubeforge import errors
from kubeforge.inventory import load
from kubeforge.operations.upgrade import draining, rollout
from kubeforge.operations.upgrade.waves import Wave
from kubeforge.stages.builtin_objects import admin_client
from kubeforge.state import local as states
from tests.component.live_apiserver import launch, launcher  # noqa: F401  (fixtures)
from tests.unit.kubeforge.test_inventory import hosts, write

Answer = TypeVar("Answer")


class Operator:
    """Somebody with the state of a cluster that is an API server and three nodes."""

    def __init__(self, state: states.ClusterState) -> None:
        self.state = state
        for name in ("w1", "w2", "w3"):
            self.ask(lambda api, name=name: api.create(NODES, {"metadata": {"name": name}}))
            self.say(name, "True", "all is well")

    def ask(self, question: Callable[[Client], Awaitable[Answer]]) -> Answer:
        async def with_api() -> Answer:
            async with admin_client.client(self.state) as api:
                return await question(api)

        return asyncio.run(with_api())

    def say(self, name: str, ready: str, message: str) -> None:
        """What the node's kubelet tells."""
        told = {"type": "Ready", "status": ready, "reason": "Kubelet", "message": message}
        status = {"status": {"conditions": [told]}}
        self.ask(lambda api: api.patch(NODES, name, status, subresource="status"))

    def closed(self) -> set[str]:
        """Nodes that take no pods."""
        found = self.ask(lambda api: api.list(NODES)).items
        return {node["metadata"]["name"] for node in found if node["spec"].get("unschedulable")}


@pytest.fixture
def operator(launcher: Any, tmp_path: Path) -> Iterator[Operator]:  # noqa: F811
    server = launcher()
    state = states.ClusterState(tmp_path / "state")
    kubeconfig = server.kubeconfig("admin", "system:masters")
    states.write_atomic(state.super_kubeconfig, kubeconfig.read_bytes())
    yield Operator(state)
    server.stop()


def silent(machine: str, words: str) -> None:
    """For those who need no progress."""


def test_a_machine_that_does_not_come_back_stops_it_with_the_cause(
    operator: Operator, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(rollout, "DEADLINE", 0.5)
    changed = []

    def change(wave: Wave) -> None:
        changed.extend(wave.machines)
        if "w2" in wave.machines:
            operator.say("w2", "False", "container runtime is down")

    waves = [Wave("workers", (name,)) for name in ("w1", "w2", "w3")]
    with pytest.raises(errors.VerifyError, match=r"w2 is not Ready: .*container runtime is down") as raised:
        rollout.run(operator.state, waves, change, silent, "the upgrade to 2.0")
    assert changed == ["w1", "w2"]
    assert raised.value.hint == (
        "see: kubeforge logs -m w2; the upgrade to 2.0 stopped here (done: w1; untouched: w3)"
    )


def test_nodes_that_a_failed_run_left_empty_take_pods_again_with_the_next(
    operator: Operator, tmp_path: Path
) -> None:
    inventory = load.load(write(tmp_path, "", hosts("control_plane", "192.0.2.11")))
    by_hand = {"spec": {"unschedulable": True}}
    operator.ask(lambda api: api.patch(NODES, "w2", by_hand))
    with (
        pytest.raises(errors.ConvergeError),
        draining.drained(inventory, operator.state, ("w1", "w2"), silent),
    ):
        assert operator.closed() == {"w1", "w2"}
        raise errors.ConvergeError("w1 does not come back")
    assert operator.closed() == {"w1", "w2"}
    assert draining.uncordon_drained(operator.state) == ("w1",)
    assert operator.closed() == {"w2"}
    assert draining.uncordon_drained(operator.state) == ()


def test_a_wave_whose_kubelet_stays_silent_is_reverted_and_the_rest_is_untouched(
    operator: Operator, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Its node is still Ready: the node controller takes most of a minute to notice."""
    monkeypatch.setattr(rollout, "DEADLINE", 0.0)
    changed: list[str] = []
    reverted: list[Wave] = []

    def change(wave: Wave) -> None:
        changed.extend(wave.machines)
        if wave.machines == ("w1",):
            beat = {"type": "Ready", "status": "True", "lastHeartbeatTime": "2030-01-01T00:00:00Z"}
            status = {"status": {"conditions": [beat]}}
            operator.ask(lambda api: api.patch(NODES, "w1", status, subresource="status"))

    names = ("w1", "w2", "w3")
    waves = [Wave("workers", (name,)) for name in names]
    with pytest.raises(errors.VerifyError, match="w2 is not Ready: its kubelet has not reported") as raised:
        rollout.run(
            operator.state,
            waves,
            change,
            print,
            "the rollout",
            revert=reverted.append,
            restarts_kubelet=names,
        )
    assert (changed, reverted) == (["w1", "w2"], waves[1:2])
    assert "restored on w2" in raised.value.hint and "done: w1; untouched: w3" in raised.value.hint
