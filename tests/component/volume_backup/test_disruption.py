"""Moves and restores treat a workload as a drain does."""

import fcntl
import itertools
import json
import os
import signal
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from control_plane.api import resources
from control_plane.lib.volume_copies import messages, records
from control_plane.node.storage.backup import copying, disk, restoring, store
from kubeforge.state import journal
from kubeforge.volumes import agents, disruption
from kubeforge.workloads import eviction, recovery
from tests.component.node_storage import storage_node
from tests.component.volume_backup import shortcuts, simulated_pods
from tests.component.volume_backup.backup_site import Killed, Site, Volumes
from tests.support import waiting

pytestmark = pytest.mark.tier3
_NAMES = (f"app{number}" for number in itertools.count())


class App:
    """A workload on n1, whose replicas have their own volumes or share one."""

    def __init__(self, site: Site, pods: simulated_pods.Pods, replicas: int, *, shares: bool = False) -> None:
        self._site, self._pods, self.name = site, pods, next(_NAMES)
        self.claims = [f"data-{self.name}-{number}" for number in range(1 if shares else replicas)]
        for claim in self.claims:
            site.api(lambda api, claim=claim: storage_node.create_pvc(api, claim))
            waiting.eventually(lambda claim=claim: storage_node.is_bound(site.pvc(claim)), "a bound PVC")
        self.selector, pod = (
            {"matchLabels": {"app": self.name}},
            {"containers": [{"name": "c", "image": "c"}]},
        )
        template: Any = {"metadata": {"labels": {"app": self.name}}, "spec": pod}
        spec = {"replicas": replicas, "selector": self.selector, "template": template}
        if shares:
            template["spec"]["volumes"] = [
                {"name": "data", "persistentVolumeClaim": {"claimName": self.claims[0]}}
            ]
        else:
            size = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}}
            spec["volumeClaimTemplates"] = [{"metadata": {"name": "data"}, "spec": size}]
        self.create(resources.DEPLOYMENTS if shares else resources.STATEFUL_SETS, spec)
        self.wait_for(replicas)
        self._first_round = len(pods.ready) - 1

    def create(self, resource: resources.GroupVersionResource, spec: Any) -> None:
        self._site.api(
            lambda api: api.create(resource, {"metadata": {"name": self.name}, "spec": spec}, "default")
        )

    def back_up(self, number: int) -> None:
        """The simulated pods cannot be frozen."""
        name, patch = self.claims[number], {"metadata": {"annotations": {records.MODE: "live"}}}
        self._site.api(lambda api: api.patch(resources.PERSISTENT_VOLUME_CLAIMS, name, patch, "default"))
        self._site.back_up(self._site.pvc(name)["spec"]["volumeName"])

    def _count(self, names: set[str]) -> int:
        return sum(name.startswith(f"{self.name}-") for name in names)

    def wait_for(self, count: int) -> None:
        waiting.eventually(lambda: self._count(self._pods.ready[-1]) == count, f"{count} ready pods")

    def fewest_ready(self) -> int:
        return min(map(self._count, self._pods.ready[self._first_round :]))

    def nodes(self) -> list[str]:
        volumes = [self._site.pvc(claim)["spec"]["volumeName"] for claim in self.claims]
        return [records.node_of(self._site.pv(volume)) for volume in volumes]


@pytest.fixture(scope="module")
def running_pods(site: Site) -> Iterator[simulated_pods.Pods]:
    with simulated_pods.running(site) as pods:
        yield pods


@pytest.fixture
def pods(running_pods: simulated_pods.Pods) -> simulated_pods.Pods:
    running_pods.broken, running_pods.rounds_to_start = set(), 0
    return running_pods


@pytest.mark.parametrize("command", ["move {} --to n2", "restore {}"], ids=["move", "restore"])
def test_pod_that_its_stateful_set_would_not_recreate_stops_only_with_consent(
    site: Site, pods: simulated_pods.Pods, volumes: Volumes, command: str
) -> None:
    app = App(site, pods, 3)
    app.back_up(1)
    pods.broken.add(f"{app.name}-0")
    app.wait_for(2)
    command = f"{command.format(app.claims[1])} --yes"
    assert "This would be refused" in volumes(f"{command} --dry-run")
    refusal = volumes(command, expect=4)
    assert f"while {app.name}-0 is not ready" in refusal and "--allow-downtime" in refusal
    assert app.fewest_ready() == 2
    volumes(f"{command} --allow-downtime")
    app.wait_for(1)


def test_replicas_move_one_at_a_time_and_the_last_is_awaited_after_an_interruption(
    site: Site, pods: simulated_pods.Pods, volumes: Volumes, monkeypatch: pytest.MonkeyPatch
) -> None:
    app = App(site, pods, 3)
    pods.rounds_to_start = 20
    volumes(f"move {app.claims[0]} {app.claims[1]} --to n2 --yes")
    assert (app.fewest_ready(), app.nodes()) == (2, ["n2", "n2", "n1"])

    def kill(*_: object) -> None:
        raise Killed

    pods.rounds_to_start = 3
    with monkeypatch.context() as killing, pytest.raises(Killed):
        killing.setattr(disruption, "await_recovery", kill)
        volumes(f"move {app.claims[2]} --to n2 --yes")
    assert [entry.progress for entry in journal.read(site.state)] == ["recovering"]
    assert "Moved PVC" in volumes("resume")
    assert app.fewest_ready() == 2 and not site.api(recovery.read_losses)


def test_workload_that_does_not_recover_stops_the_other_moves(
    site: Site, pods: simulated_pods.Pods, volumes: Volumes, monkeypatch: pytest.MonkeyPatch
) -> None:
    app, other = App(site, pods, 3), App(site, pods, 1)
    pods.broken.add("n2")
    monkeypatch.setattr(disruption, "EVICTION_SECONDS", -25.0)  # A pod's grace period is added.
    with monkeypatch.context() as impatient:
        impatient.setattr(eviction, "STALL_SECONDS", 2.0)
        output = volumes(f"move {app.claims[2]} {app.claims[1]} --to n2 --yes", expect=7)
    assert f"{app.name}-2 is not ready" in output and f"{app.claims[1]} was not started" in output
    assert not journal.read(site.state)
    assert "has to recover first" in volumes(f"move {app.claims[1]} --to n2 --yes", expect=8)
    assert (app.fewest_ready(), app.nodes()) == (2, ["n1", "n1", "n2"])
    # Another workload does not wait for that one.
    pods.broken = {f"{app.name}-2"}
    monkeypatch.setattr(disruption, "EVICTION_SECONDS", 120.0)
    volumes(f"move {other.claims[0]} --to n2 --yes")


def test_pods_that_share_a_volume_stop_together_only_with_consent(
    site: Site, pods: simulated_pods.Pods, volumes: Volumes
) -> None:
    app = App(site, pods, 2, shares=True)
    assert "2 pods would stop at once" in volumes(f"move {app.claims[0]} --yes", expect=4)
    assert app.fewest_ready() == 2
    volumes(f"move {app.claims[0]} --yes --allow-downtime")
    app.wait_for(2)
    assert app.nodes() == ["n2"]


def test_only_force_overrides_a_pdb(site: Site, pods: simulated_pods.Pods, volumes: Volumes) -> None:
    app, pdbs = App(site, pods, 1), resources.POD_DISRUPTION_BUDGETS
    app.create(pdbs, {"selector": app.selector, "minAvailable": 1})
    waiting.eventually(
        lambda: site.api(lambda api: api.get(pdbs, app.name, "default"))["status"].get("expectedPods")
    )
    assert "ignore it with --force" in volumes(f"move {app.claims[0]} --yes --allow-downtime", expect=4)
    volumes(f"move {app.claims[0]} --yes --force")
    assert app.nodes() == ["n2"]


def test_restore_is_refused_if_the_pod_could_not_return_to_its_cordoned_node(
    site: Site, pods: simulated_pods.Pods, volumes: Volumes
) -> None:
    app = App(site, pods, 1)
    app.back_up(0)
    site.api(lambda api: api.patch(resources.NODES, "n1", {"spec": {"unschedulable": True}}))
    try:
        assert "is cordoned" in volumes(f"restore {app.claims[0]} --yes", expect=4)
        volumes(f"move {app.claims[0]} --yes")
    finally:
        site.api(lambda api: api.patch(resources.NODES, "n1", {"spec": {"unschedulable": None}}))


@pytest.mark.parametrize(("node", "command"), [("n1", "backup"), ("n2", "restore")])
def test_store_that_hangs_during_the_last_copy_lets_the_pods_start_again(
    site: Site,
    pods: simulated_pods.Pods,
    volumes: Volumes,
    monkeypatch: pytest.MonkeyPatch,
    tmp_path: Path,
    node: str,
    command: str,
) -> None:
    """Without a watchdog, restic waits for longer than a test may take."""
    app, local, program, pid_file = App(site, pods, 1), site.agents(), tmp_path / "restic", tmp_path / "pid"
    hold = site.nodes["n1"].volumes / f".hold-{site.pvc(app.claims[0])['spec']['volumeName']}"
    config = site.nodes[node].folder / "backup.json"
    settings = json.loads(config.read_text())
    program.write_text(
        f'#!/bin/sh\n[ "$4" = {command} ] && [ -e {hold} ] && kill -STOP "$(cat {pid_file})"\n'
        f'exec {settings.get("restic", "restic")} "$@"\n'
    )
    program.chmod(0o755)

    def note_store(*_: str) -> None:
        site.wake_store()
        pid_file.write_text(str(site.store_pid))

    local.before = note_store
    monkeypatch.setattr(agents.Agents, "run_script", local.run_script)
    config.write_text(json.dumps(settings | {"restic": str(program)}))
    try:
        assert "is unavailable" in volumes(f"move {app.claims[0]} --yes", expect=7)
    finally:
        config.write_text(json.dumps(settings))
        os.kill(site.store_pid, signal.SIGCONT)
    app.wait_for(1)
    assert app.nodes() == ["n1"] and not site.agents().ask_node("n1", messages.Inspect()).unfinished


def test_store_that_hangs_in_a_call_does_not_keep_a_held_volume_waiting(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    site.back_up(volume := site.create_volume(file="text"))
    config = shortcuts.node_config(site, "n1")
    restoring.hold(node_disk := disk.Disk(config.path, config.run_directory), volume)
    monkeypatch.setattr(store, "_OUTAGE_SECONDS", 2)
    with Path(site.target, "volumes/.locks", volume).open() as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        (release := threading.Timer(20, lock.close)).start()
        try:
            with pytest.raises(messages.VolumeError, match="timed out"):
                copying.run_requested(config, node_disk, messages.Backup(volume=volume, for_move=True))
        finally:
            release.cancel()
            restoring.abort(node_disk, volume)
