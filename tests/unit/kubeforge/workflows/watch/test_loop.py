"""The `kubeforge watch` loop observes, reports, acts and survives failures, in that order."""

from __future__ import annotations

import contextlib
import datetime
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgspec
import pytest

from kubeforge import errors, progress
from kubeforge.config import schema
from kubeforge.config.pod_network import NetworkSettings
from kubeforge.inventory import load, members, model
from kubeforge.state import local as states
from kubeforge.workflows import pipeline
from kubeforge.workflows.watch import loop, observations, repair_policy
from tests.unit.kubeforge.inventories import host_group_yaml, write

HOSTS = """control_plane: {hosts: {cp1: {ansible_host: 192.0.2.11}}}
workers: {hosts: {w1: {ansible_host: 192.0.2.21}}}"""


class World:
    """A cluster whose `up` succeeds or fails as the test says. `messages` is the output that users see."""

    def __init__(self, directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self.path = write(directory, "", HOSTS)
        self.now = 1000.0
        self.failure: errors.KubeforgeError | None = None
        self.is_unavailable = self.away_after = False
        """Whether the API is away, now and once an `up` has failed."""
        self.broken: tuple[repair_policy.ObservedMachine, ...] = ()
        self.messages: list[str] = []
        self.up_count = 0
        monkeypatch.setattr(observations, "ready", self._ready)
        monkeypatch.setattr(observations, "machines_now", lambda *_: self.broken)
        monkeypatch.setattr(observations, "answers", lambda *_: False)
        monkeypatch.setattr(pipeline, "run", self._up)

    def watch(self, *, report: bool = False) -> loop.Watch:
        return loop.Watch(
            lambda: load.load(self.path),
            self._working,
            self.messages.append,
            report=report,
            clock=lambda: self.now,
        )

    def _ready(self, settings: schema.ClusterSettings, state: states.ClusterState) -> dict[str, bool]:
        if self.is_unavailable:
            raise errors.VerifyError("the API is unavailable: Connection refused")
        return dict.fromkeys(("cp1", "w1"), True)

    @contextlib.contextmanager
    def _working(self, inventory: model.Inventory, state: states.ClusterState) -> Iterator[pipeline.Context]:
        yield pipeline.Context(
            state=state, reporter=progress.SilentReporter(), now=datetime.datetime.now(datetime.UTC)
        )

    def _up(
        self,
        context: pipeline.Context,
        inventory: model.Inventory,
        stages: tuple[pipeline.Stage, ...],
        *,
        packages: bool,
    ) -> pipeline.Outcome:
        self.up_count += 1
        if self.failure:
            self.is_unavailable = self.away_after
            raise self.failure
        members.record_members(context.state, inventory)
        return pipeline.Outcome(inventory=inventory)


@pytest.fixture
def world(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> World:
    return World(tmp_path, monkeypatch)


def test_watch_applies_inventory_once_and_again_on_change(world: World) -> None:
    watch = world.watch()
    watch.reconcile_once()
    watch.reconcile_once()
    assert (world.up_count, world.messages) == (
        1,
        ["watching starts with an up: cp1 is new; w1 is new", "done in 0 s"],
    )
    write(world.path.parent, "metrics_server: false", HOSTS)
    watch.reconcile_once()
    assert (world.up_count, world.messages[2]) == (2, "the inventory has changed: settings")


def test_watch_reports_failure_once_and_retries_later(world: World) -> None:
    world.failure = errors.ConvergeError("w1: no", hint="repair it")
    watch = world.watch()
    watch.reconcile_once()
    assert world.messages[1:] == ["w1: no (repair it); retrying with back-off"]
    for seconds, ups in ((29, 1), (1, 2), (59, 2), (1, 3)):
        world.now += seconds
        watch.reconcile_once()
        assert (world.up_count, len(world.messages)) == (ups, 2)
    world.failure = None
    world.now += 120
    watch.reconcile_once()
    assert world.messages[2:] == [f"{world.messages[0]}: done in 0 s"]


def test_watch_report_mode_changes_nothing_and_reports_once(world: World) -> None:
    watch = world.watch(report=True)
    watch.reconcile_once()
    watch.reconcile_once()
    assert (world.up_count, len(world.messages)) == (0, 1)
    assert world.messages[0].startswith("dry run: ")


def test_watch_keeps_last_valid_inventory_when_new_one_is_invalid(world: World) -> None:
    watch = world.watch()
    watch.reconcile_once()
    write(world.path.parent, "colour: red", HOSTS)
    watch.reconcile_once()
    watch.reconcile_once()
    assert world.up_count == 1
    assert [line for line in world.messages if "colour" in line] == world.messages[2:]


def test_watch_waits_for_unavailable_api(world: World) -> None:
    watch = world.watch()
    watch.reconcile_once()
    world.is_unavailable = True
    write(world.path.parent, "metrics_server: false", HOSTS)
    watch.reconcile_once()
    watch.reconcile_once()
    assert world.messages[2:] == ["the API is unavailable: Connection refused; waiting for it"]
    world.is_unavailable = False
    watch.reconcile_once()
    assert world.up_count == 2


def test_node_of_aborted_scale_down_is_uncordoned_once_api_responds(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    uncordoned: list[tuple[str, ...]] = []

    def uncordon(state: states.ClusterState, names: tuple[str, ...]) -> bool:
        uncordoned.append(names)
        return not world.is_unavailable

    monkeypatch.setattr(observations, "uncordon", uncordon)
    monkeypatch.setattr(loop.Watch, "_scaling", lambda *_: None)
    watch = world.watch()
    watch.reconcile_once()
    scale_down = loop.Action(key="scale down", text="w1 goes, unneeded", notes={}, removed=("w1",))
    monkeypatch.setattr(loop.Watch, "_scaling", lambda *_: None if uncordoned else scale_down)
    world.failure, world.away_after = errors.VerifyError("the API is unavailable"), True
    watch.reconcile_once()
    watch.reconcile_once()
    assert uncordoned == [("w1",)]
    world.is_unavailable = False
    for _ in range(2):
        watch.reconcile_once()
    assert uncordoned == [("w1",), ("w1",)]


def test_unresponsive_unmanaged_machine_is_reported_once(world: World) -> None:
    watch = world.watch()
    watch.reconcile_once()
    healthy = repair_policy.ObservedMachine(name="cp1", control_plane=True, ready=True)
    world.broken = (healthy, repair_policy.ObservedMachine(name="w1", ready=False))
    for _ in range(3):
        watch.reconcile_once()
        world.now += 300
    assert world.up_count == 1
    assert world.messages[2:] == [
        "w1 is unhealthy and is not replaced: KubeForge did not create it; repair it, or remove it with: "
        "kubeforge remove w1 --force"
    ]


def test_watch_does_not_apply_inventory_that_removes_most_machines(world: World) -> None:
    workers = host_group_yaml("workers", *(f"192.0.2.{20 + number}" for number in range(1, 5)))
    control_plane = HOSTS.splitlines()[0]
    write(world.path.parent, "", f"{control_plane}\n{workers}")
    watch = world.watch()
    watch.reconcile_once()
    write(world.path.parent, "", control_plane)
    watch.reconcile_once()
    watch.reconcile_once()
    assert world.up_count == 1
    assert ["most machines were removed from the inventory" in line for line in world.messages[2:]] == [True]


def test_reachable_not_ready_machine_is_reconfigured_only_once(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(observations, "answers", lambda *_: True)
    watch = world.watch()
    watch.reconcile_once()
    healthy = repair_policy.ObservedMachine(name="cp1", control_plane=True, ready=True)
    world.broken = (healthy, repair_policy.ObservedMachine(name="w1", ready=False))
    for _ in range(4):
        watch.reconcile_once()
        world.now += 300
    assert world.up_count == 2
    assert world.messages[2] == "w1: NotReady; configuring again"
    assert "w1 is unhealthy and is not replaced" in world.messages[-1]


@pytest.mark.parametrize(
    ("plugin", "message", "expected"),
    [
        ("none", "container runtime network not ready: cni plugin not initialized", True),
        ("none", "container runtime is down", False),
        ("kubeforge", "container runtime network not ready: cni plugin not initialized", False),
    ],
)
def test_watch_ignores_node_waiting_for_external_cni(plugin: Any, message: str, expected: bool) -> None:
    settings = schema.ClusterSettings(network=NetworkSettings(plugin=plugin))
    ready = {"type": "Ready", "status": "False", "message": message}
    assert (
        observations.is_node_healthy(
            settings, {"metadata": {"name": "w1"}, "status": {"conditions": [ready]}}
        )
        is expected
    )


def test_inventory_digest_includes_machine_kubelet_settings(tmp_path: Path) -> None:
    old = model.Machine(name="w1", address="192.0.2.21", groups=("workers",))
    new = msgspec.structs.replace(old, kubelet=msgspec.structs.replace(old.kubelet, max_pods=50))
    before, after = (
        model.Inventory(path=tmp_path, settings=schema.ClusterSettings(), machines=(machine,))
        for machine in (old, new)
    )
    assert loop._inventory_digest(before) != loop._inventory_digest(after)
