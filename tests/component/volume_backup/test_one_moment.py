"""Backups, snapshots and clones of a volume in use are of one moment, and the pause harms no workload."""

import concurrent.futures
import contextlib
import logging
import mmap
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from control_plane.api import resources
from control_plane.lib.volume_copies import messages, records
from control_plane.node.storage import cloning, copier, pause_turns, pausing
from control_plane.node.storage.backup import copying, disk, reading
from kubeforge.volumes import agents
from tests.component.node_storage import storage_node
from tests.component.volume_backup import pods
from tests.component.volume_backup.backup_site import Site
from tests.component.volume_backup.shortcuts import annotate, client, node_config, repository
from tests.support import releases, volume_changes, waiting

#: Counts in one file through mmap and then in another with write, so the first is ahead by one at most.
COUNTER = """
import mmap, os, sys, time
first, second = (os.open(sys.argv[1] + suffix, os.O_RDWR | os.O_CREAT) for suffix in ("-a", "-z"))
os.truncate(first, 8)
mapping = mmap.mmap(first, 8)
for number in range(1, 500_000):
    mapping[:] = number.to_bytes(8)
    os.pwrite(second, number.to_bytes(8), 0)
    time.sleep(0.001)
"""
#: Freezes a volume's pods, and never finishes its work.
HANGS = """
import sys, time
from control_plane.node.storage import pausing
pausing.Pause(sys.argv[1], int(sys.argv[2]), sys.argv[3]).run(lambda _: time.sleep(300))
"""


def count(directory: Path, name: str) -> int:
    return int.from_bytes((directory / name).read_bytes())


@contextlib.contextmanager
def counting(path: Path, name: str = "count") -> Iterator[pods.Pod]:
    (path / "m").write_bytes(os.urandom(4 << 20))
    with pods.running(path, sys.executable, "-c", COUNTER, name) as pod:
        waiting.eventually(lambda: count(path, f"{name}-z"), "the first write", passing=(OSError,))
        yield pod


def assert_one_moment(directory: Path, name: str = "count") -> None:
    assert count(directory, f"{name}-z") and count(directory, f"{name}-a") - count(
        directory, f"{name}-z"
    ) in (0, 1)


def restored(site: Site, copy: records.Copy, target: Path) -> Path:
    """Uses restic alone, because a copy must be an ordinary snapshot."""
    environment = os.environ | {"RESTIC_PASSWORD": client(site, "n1").open(copy.volume).password}
    command = [
        releases.restic(),
        "--no-cache",
        "-r",
        repository(site, copy.volume),
        "restore",
        copy.id,
        "-t",
        target,
    ]
    subprocess.run(command, env=environment, check=True)
    return target / disk.DATA


def back_up_here(site: Site, volume: str) -> records.Copy:
    """Runs in this process, so that a test can act between the steps."""
    site.wake_store()
    config = node_config(site, "n1")
    node_disk = disk.Disk(config.path, config.run_directory)
    return copying.run_requested(config, node_disk, messages.Backup(volume=volume)).copies[0]


def around_first_read(
    monkeypatch: pytest.MonkeyPatch, after: Callable[[], object], before: Callable[[], object] = lambda: None
) -> None:
    read_volume = reading.Reader.read_volume

    def read(*arguments: Any, **options: Any) -> reading.Summary:
        monkeypatch.setattr(reading.Reader, "read_volume", read_volume)
        before()
        summary = read_volume(*arguments, **options)
        after()
        return summary

    monkeypatch.setattr(reading.Reader, "read_volume", read)


def test_default_backup_is_one_moment_of_all_pods_which_then_continue(site: Site, tmp_path: Path) -> None:
    path = site.path(volume := site.create_volume())
    with counting(path) as pod, counting(path, "other"):
        copy = site.back_up(volume)
        number = count(path, "count-z")
        waiting.eventually(lambda: count(path, "count-z") > number, "the writer to continue")
        assert (pod.directory / "paused-until").stat().st_mtime < time.time()
    assert copy.consistency == "paused"
    assert_one_moment(files := restored(site, copy, tmp_path))
    assert_one_moment(files, "other")
    assert (files / "m").read_bytes() == (path / "m").read_bytes()
    assert not list(path.parent.glob("paused-*")) and not list(path.parent.glob(".frozen-*"))
    assert pause_turns.LABEL not in site.pv(volume)["metadata"]["labels"]


@pytest.mark.tier3
@pytest.mark.parametrize("free_bytes", [1 << 20, 60_000, 0], ids=["set-aside", "changes-too-large", "full"])
def test_backup_has_the_changes_that_were_made_after_restic_had_read_the_files(
    site: Site,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
    free_bytes: int,
) -> None:
    volume_changes.prepare(path := site.path(volume := site.create_volume()))
    (path / "larger-than-the-free-space").write_bytes(os.urandom(4 << 20))
    (path / "mapped").write_bytes(bytes(8))
    monkeypatch.setattr(disk.Disk, "free_bytes", lambda _: free_bytes)
    caplog.set_level(logging.INFO)
    with pods.running(path), (path / "mapped").open("r+b") as file, mmap.mmap(file.fileno(), 0) as mapping:
        mapping.write(b"1")
        # The second write sets the times that restic sees, and the third does not change them.
        around_first_read(
            monkeypatch,
            lambda: (volume_changes.change(path), mapping.write(b"3")),
            lambda: mapping.write(b"2"),
        )
        copy = back_up_here(site, volume)
    assert volume_changes.describe(restored(site, copy, tmp_path)) == volume_changes.describe(path)
    assert ("during the pause" in caplog.text) == (free_bytes < 1 << 20)


@pytest.mark.tier3
def test_backup_notices_directories_that_were_swapped_only_while_restic_read_them(
    site: Site, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    volume_changes.prepare(path := site.path(volume := site.create_volume()))
    around_first_read(monkeypatch, *[lambda: volume_changes.swap(path / "blue", path / "green")] * 2)
    with pods.running(path):
        copy = back_up_here(site, volume)
    assert volume_changes.describe(restored(site, copy, tmp_path)) == volume_changes.describe(path)


@pytest.mark.tier3
def test_pod_that_starts_during_the_backup_of_an_idle_volume_is_paused(
    site: Site, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = site.path(volume := site.create_volume())
    with contextlib.ExitStack() as stack:
        around_first_read(monkeypatch, lambda: stack.enter_context(counting(path)))
        copy = back_up_here(site, volume)
    assert copy.consistency == "paused"
    assert_one_moment(restored(site, copy, tmp_path))


@pytest.mark.tier3
def test_next_backup_reads_only_the_changes_and_misses_no_write_through_mmap(
    site: Site, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = site.path(volume := site.create_volume(still="text", mapped="00"))
    with pods.running(path), (path / "mapped").open("r+b") as file, mmap.mmap(file.fileno(), 0) as mapping:
        around_first_read(monkeypatch, lambda: mapping.write(b"2"), lambda: mapping.write(b"1"))
        first = back_up_here(site, volume)
    client(site, "n1").prune(volume)
    assert len(os.listdir(repository(site, volume) / "snapshots")) == 2 and first.base
    summaries, summarize = [], reading.Reader._summary
    monkeypatch.setattr(
        reading.Reader, "_summary", lambda *it: summaries.append(summarize(*it)) or summaries[-1]
    )
    assert (restored(site, back_up_here(site, volume), tmp_path) / "mapped").read_text() == "12"
    assert [summary.files_unmodified for summary in summaries] == [1]


@pytest.mark.tier3
def test_backup_that_cannot_pause_the_pods_fails_unless_the_pvc_asks_for_a_live_one(site: Site) -> None:
    volume = site.create_volume(file="text")
    with pods.Pod(site.path(volume)).mounted():
        with pytest.raises(agents.Failed, match="has no cgroup"):
            site.back_up(volume)
        assert records.failure_of(site.pv(volume)) and not records.last_copy_of(site.pv(volume))
        annotate(site, volume, {records.MODE: "live"})
        assert site.back_up(volume).consistency == "live"


@pytest.mark.tier3
def test_copies_fail_and_the_pods_continue_if_the_pause_is_too_short(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = site.path(volume := site.create_volume(file="text"))
    annotate(site, volume, {records.PAUSE_SECONDS: "1"})
    (target := path.with_name("clone")).mkdir()
    with pods.running(path) as pod:
        # The guard thaws the pod while the copier still hangs.
        monkeypatch.setattr(
            copier.Copier, "finish", lambda *_: waiting.eventually(lambda: not pod.is_frozen())
        )
        with pytest.raises(messages.VolumeError, match="a pause of 1 s is too short"):
            back_up_here(site, volume)
        with pytest.raises(pausing.PauseTooShort):
            cloning.clone(str(path), str(target), 1 << 20, node_config(site, "n1").kubeconfig)
    assert records.failure_of(site.pv(volume)) and not records.last_copy_of(site.pv(volume))


def test_clone_of_a_volume_in_use_is_one_moment(site: Site) -> None:
    volume = site.create_volume()
    source = {"kind": "PersistentVolumeClaim", "name": site.claim_name(volume)}
    with counting(site.path(volume)):
        clone = site.api(lambda api: storage_node.create_pvc(api, "clone", dataSource=source))
        waiting.eventually(site.path(clone).exists, "the clone")
    assert_one_moment(site.path(clone))


@pytest.mark.tier3
def test_pod_that_starts_during_the_pause_is_frozen_in_another_attempt(site: Site) -> None:
    path, late, states = site.path(site.create_volume()), [], []
    with contextlib.ExitStack() as stack:

        def work(_: float) -> None:
            late[:] = late or [stack.enter_context(pods.running(path))]
            states.append(late[0].is_frozen())

        pausing.Pause(str(path), 60, node_config(site, "n1").kubeconfig).run(work)
    assert states == [False, True]


@pytest.mark.tier3
def test_one_replica_is_frozen_at_a_time_across_nodes(site: Site) -> None:
    nodes = ("n1", "n2", "n2")
    with contextlib.ExitStack() as stack, concurrent.futures.ThreadPoolExecutor(4) as pool:
        replicas = [stack.enter_context(pods.running(site.path(site.create_volume(n), n))) for n in nodes]

        def count_frozen(_: float) -> int:
            time.sleep(0.5)
            return sum(replica.is_frozen() for replica in replicas)

        pauses = [
            pausing.Pause(str(replica.volume), 60, node_config(site, node).kubeconfig)
            for replica, node in zip(replicas, nodes, strict=True)
        ]
        # The first volume is copied twice, as by a backup and a snapshot.
        assert list(pool.map(lambda pause: pause.run(count_frozen), [*pauses, pauses[0]])) == [1] * 4


def test_node_that_never_ends_its_turn_only_delays_the_others(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    volume, stuck = site.create_volume(), site.create_volume("n2")

    def label(value: str | None) -> None:
        patch = {"metadata": {"labels": {pause_turns.LABEL: value}}}
        site.api(lambda api: api.patch(resources.PERSISTENT_VOLUMES, stuck, patch))

    monkeypatch.setattr(pause_turns, "MAX_WAIT_SECONDS", 5)
    label(str(int(time.time()) + 600))
    try:
        with pause_turns.turn(node_config(site, "n1").kubeconfig, volume, 1):
            assert pause_turns.LABEL in site.pv(volume)["metadata"]["labels"]
    finally:
        label(None)


@pytest.mark.tier3
@pytest.mark.parametrize("with_guard", [False, True], ids=["copier", "copier-and-guard"])
def test_pods_are_thawed_after_the_copier_is_killed(site: Site, with_guard: bool) -> None:
    path = site.path(volume := site.create_volume())
    command = [sys.executable, "-c", HANGS, str(path), "300", node_config(site, "n1").kubeconfig]
    with pods.running(path) as pod, subprocess.Popen(command) as process:
        try:
            waiting.eventually(pod.is_frozen, "the pause")
            pausing.thaw_leftovers(str(path.parent))
            assert pod.is_frozen()
            if with_guard:
                os.kill(
                    int(Path(f"/proc/{process.pid}/task/{process.pid}/children").read_text()), signal.SIGKILL
                )
        finally:
            process.kill()
            process.wait()
            patch = {"metadata": {"labels": {pause_turns.LABEL: None}}}
            site.api(lambda api: api.patch(resources.PERSISTENT_VOLUMES, volume, patch))
        if with_guard:
            assert pod.is_frozen()
            site.nodes["n1"].stop()
            site.nodes["n1"].start()
        waiting.eventually(lambda: not pod.is_frozen(), "the thaw")
