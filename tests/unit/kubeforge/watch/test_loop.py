"""The `kubeforge watch` loop observes, reports, acts and survives failures, in that order."""

import contextlib
import datetime
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgspec
import pytest

from kubeforge import errors, progress
from kubeforge.change.step import Context, Results
from kubeforge.commands import up
from kubeforge.commands.results import Machines
from kubeforge.config import cloud, schema
from kubeforge.config.pod_network import NetworkSettings
from kubeforge.inventory import clouds, load, members, model, pool_sizes
from kubeforge.software.bundle import release
from kubeforge.state import local as states
from kubeforge.watch import loop, observations, repair_policy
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
        self.fails_late = False
        monkeypatch.setattr(observations, "ready", self._ready)
        monkeypatch.setattr(observations, "machines_now", lambda *_: self.broken)
        monkeypatch.setattr(observations, "answers", lambda *_: False)
        monkeypatch.setattr(up, "run", self._up)
        monkeypatch.setattr(loop.remote_state, "refresh_local_state", lambda *_: ())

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
    def _working(self, inventory: model.Inventory, state: states.ClusterState) -> Iterator[Context]:
        yield Context(
            state=state, reporter=progress.SilentReporter(), now=datetime.datetime.now(datetime.UTC)
        )

    def _up(
        self,
        context: Context,
        inventory: model.Inventory,
        stages: up.Steps,
        **options: bool,
    ) -> Results:
        self.up_count += 1
        if self.fails_late:
            members.record_members(context.state, inventory)
            raise errors.VerifyError("a node is not ready")
        if self.failure:
            self.is_unavailable = self.away_after
            raise self.failure
        if clouds.is_cloud_provider(inventory.settings):
            clouds.write_outputs(context.state, cloud_outputs(inventory))
        members.remove_members(context.state, members.read(context.state))
        members.record_members(context.state, inventory)
        return Results(Machines(inventory))

    def write_cloud_inventory(self, pool: str, count: int) -> None:
        self.path.write_text(
            "all: {vars: {kubeforge: {name: test, provider: aws, cloud: {region: eu-central-1, "
            "control_plane: {count: 1, size: m6i.large}, "
            f"pools: [{{name: {pool}, count: {count}, size: m6i.large}}]}}}}}}}}"
        )

    def count_runs(self, watch: loop.Watch) -> int:
        """Returns the number of runs in the next few minutes."""
        before = self.up_count
        for _ in range(3):
            watch.reconcile_once()
            self.now += 60
        return self.up_count - before


def cloud_outputs(inventory: model.Inventory) -> cloud.CloudOutputs:
    machines = tuple(
        cloud.CloudMachine(
            name=machine.name,
            group=machine.groups[0],
            address=f"192.0.2.{number}",
            zone="eu-central-1a",
            size="m6i.large",
            pool=machine.labels.get(clouds.POOL_LABEL, ""),
        )
        for number, machine in enumerate(inventory.machines, start=1)
    )
    return cloud.CloudOutputs(machines=machines, api_host="api.example", ssh_user="admin")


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


@pytest.mark.parametrize("report", [False, True])
@pytest.mark.parametrize(
    ("settings", "hosts", "expected"),
    [
        pytest.param(
            "", HOSTS.replace(".21}", ".21, Ansible_User: ana}"), "ansible_user?", id="unread-variable"
        ),
        pytest.param(
            "component_flags: {kube-apiserver: {enable-admission-plugins: AlwaysPullImages}}",
            HOSTS,
            "lacks NodeRestriction",
            id="risky-flag",
        ),
    ],
)
def test_watch_logs_the_warnings_of_up_once_for_each_appearance(
    world: World, settings: str, hosts: str, expected: str, report: bool
) -> None:
    watch = world.watch(report=report)
    for _ in range(2):
        write(world.path.parent, "", HOSTS)
        world.count_runs(watch)
        write(world.path.parent, settings, hosts)
        world.count_runs(watch)
    warnings = [message for message in world.messages if message.startswith("warning: ")]
    assert len(warnings) == 2 and all(expected in warning for warning in warnings)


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


def test_machine_that_fails_again_after_it_recovered_is_reported_again(world: World) -> None:
    watch = world.watch()
    watch.reconcile_once()
    healthy = repair_policy.ObservedMachine(name="cp1", control_plane=True, ready=True)
    for is_ready in (False, True, False):
        world.broken = (healthy, repair_policy.ObservedMachine(name="w1", ready=is_ready))
        for _ in range(3):
            watch.reconcile_once()
            world.now += 300
    assert sum("w1 is unhealthy and is not replaced" in message for message in world.messages) == 2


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


def test_repair_does_not_apply_inventory_that_removes_most_machines(world: World) -> None:
    workers = host_group_yaml("workers", *(f"192.0.2.{20 + number}" for number in range(1, 5)))
    control_plane = HOSTS.splitlines()[0]
    write(world.path.parent, "", f"{control_plane}\n{workers}")
    watch = world.watch()
    watch.reconcile_once()
    write(world.path.parent, "", control_plane)
    watch._scaling = lambda *_: loop.Action(key="repair", text="cp1: NotReady; configuring again")
    watch.reconcile_once()
    assert world.up_count == 1
    assert ["most machines were removed" in line for line in world.messages[2:]] == [True]


def test_change_that_is_saved_during_a_run_is_applied_afterwards(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    def edit_and_run(*arguments: Any, **options: Any) -> Results:
        write(world.path.parent, "metrics_server: false", HOSTS)
        return world._up(*arguments, **options)

    monkeypatch.setattr(up, "run", edit_and_run)
    assert world.count_runs(world.watch()) == 2


@pytest.mark.parametrize("has_failed_change", [True, False])
def test_scaling_neither_cancels_nor_causes_a_full_run(world: World, has_failed_change: bool) -> None:
    watch = world.watch()
    watch.reconcile_once()
    if has_failed_change:
        write(world.path.parent, "metrics_server: false", HOSTS)
        world.failure = errors.VerifyError("an add-on is not ready")
        watch.reconcile_once()
    actions = iter([loop.Action(key="pool", text="pods are pending", notes={})])
    watch._scaling = lambda *_: next(actions, None)
    world.failure = None
    assert world.count_runs(watch) == 1 + has_failed_change


def test_revert_of_a_failed_change_is_applied(world: World) -> None:
    watch = world.watch()
    watch.reconcile_once()
    write(world.path.parent, "metrics_server: false", HOSTS)
    world.failure = errors.VerifyError("only half of it was applied")
    watch.reconcile_once()
    write(world.path.parent, "", HOSTS)
    world.failure = None
    assert world.count_runs(watch) == 1


def test_restarted_watch_runs_only_if_it_is_a_new_release(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert [world.count_runs(world.watch()) for _ in range(2)] == [1, 0]
    monkeypatch.setattr(release, "release_name", lambda: "9.0.0+1a2b3c4d")
    assert world.count_runs(world.watch()) == 1


@pytest.mark.parametrize(
    ("settings", "name"),
    [("images: {archives: [app.tar]}", "app.tar"), ("scheduler: {plugins: [gpu]}", "gpu/plugin.py")],
)
def test_changed_local_file_is_applied(world: World, settings: str, name: str) -> None:
    file, watch = world.path.parent / name, world.watch()
    file.parent.mkdir(exist_ok=True)
    write(world.path.parent, settings, HOSTS)
    for content in ("first", "second"):
        file.write_text(content)
        assert world.count_runs(watch) == 1


def test_new_address_of_the_only_control_plane_machine_is_applied(world: World) -> None:
    watch = world.watch()
    watch.reconcile_once()
    write(world.path.parent, "", HOSTS.replace(".11", ".12"))
    assert world.count_runs(watch) == 1


def test_watch_follows_most_machines_to_new_addresses(world: World) -> None:
    watch = world.watch()
    for first, runs in ((20, 1), (120, 1)):
        workers = host_group_yaml("workers", *(f"192.0.2.{first + number}" for number in range(4)))
        write(world.path.parent, "", f"{HOSTS.splitlines()[0]}\n{workers}")
        assert world.count_runs(watch) == runs


def test_watch_replaces_a_cloud_pool_but_does_not_remove_most_of_it(world: World) -> None:
    watch = world.watch()
    for pool, count, runs in (("blue", 2, 1), ("blue", 10, 1), ("green", 10, 1), ("green", 1, 0)):
        world.write_cloud_inventory(pool, count)
        assert world.count_runs(watch) == runs, world.messages
    assert "most machines were removed" in world.messages[-1]


@pytest.mark.parametrize(("failed", "then"), [(("blue", 12), ("blue", 4)), (("green", 2), ("green", 2))])
def test_machines_of_a_failed_run_do_not_block_its_revert_or_retry(
    world: World, failed: tuple[str, int], then: tuple[str, int]
) -> None:
    for pool, fails in ((("blue", 4), False), (failed, True), (then, False)):
        world.write_cloud_inventory(*pool)
        world.fails_late = fails
        world.watch().reconcile_once()
    assert world.up_count == 3


def test_state_in_a_plugin_directory_starts_no_run(world: World) -> None:
    write(world.path.parent, "scheduler: {plugins: [.]}", HOSTS)
    assert world.count_runs(world.watch()) == 1


def test_interrupted_scale_down_of_most_machines_is_finished(world: World) -> None:
    world.write_cloud_inventory("blue", 4)
    world.watch().reconcile_once()
    size = pool_sizes.PoolSize(asked=4, count=1, without=("blue-1", "blue-2", "blue-3"))
    pool_sizes.write(states.ClusterState.for_inventory(world.path, "test"), {"blue": size})
    assert world.count_runs(world.watch()) == 1


@pytest.mark.parametrize("is_renamed", [True, False])
def test_watch_creates_no_cluster_after_a_rename_or_down(world: World, is_renamed: bool) -> None:
    watch = world.watch()
    watch.reconcile_once()
    if is_renamed:
        world.path.write_text(world.path.read_text().replace("name: test", "name: tst"))
    else:
        shutil.rmtree(states.ClusterState.for_inventory(world.path, "test").root)
    assert world.count_runs(watch) == 0
    assert ["restart kubeforge watch" in line for line in world.messages[2:]] == [True]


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
