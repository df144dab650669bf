"""Volumes are copied through volume-store, which lets a node add to its own repositories and no more."""

import contextlib
import datetime
import hashlib
import os
import socket
import subprocess
import sys
import time
import uuid
from pathlib import Path

import msgspec
import pytest

from control_plane.api import node_credentials, resources
from control_plane.lib.volume_copies import keys, messages, records
from control_plane.node.kubelet.volumes import mounts
from control_plane.node.storage.backup import copying, disk, store
from control_plane.services.volume_store import __main__ as volume_store
from control_plane.services.volume_store import connections, repositories
from kubeforge.state import volume_keys
from kubeforge.volumes import agents, copies
from tests.component.node_storage import storage_node
from tests.component.volume_backup.backup_site import Site
from tests.component.volume_backup.shortcuts import (
    annotate,
    backdate,
    client,
    connect,
    node_config,
    repository,
    status_of,
)
from tests.support import releases, waiting


def test_copy_is_encrypted_incremental_and_recorded_on_the_pv(site: Site) -> None:
    volume = site.create_volume(secret="the tenant's words")
    (site.path(volume) / "large").write_bytes(os.urandom(4 << 20))
    first, second = site.back_up(volume), site.back_up(volume)
    assert first.added_bytes > 4 << 20 and second.added_bytes < 10_000
    assert (second.consistency, second.bytes) == ("idle", (4 << 20) + 18)
    assert records.last_copy_of(site.pv(volume)) == second
    assert copies.read_catalog(site.agents()).of(volume) == [first, second]
    stored = b"".join(path.read_bytes() for path in Path(site.target).rglob("*") if path.is_file())
    assert b"the tenant's words" not in stored and volume_keys.read(site.state)[0].encode() not in stored


@pytest.mark.tier3
def test_manuals_commands_read_a_repository_without_kubeforge(site: Site, tmp_path: Path) -> None:
    copy = site.back_up(site.create_volume(file="text"))
    manual = (Path(__file__).parents[3] / "docs/volume-backups.md").read_text()
    commands = manual.partition("To read a repository without KubeForge:\n\n")[2].partition("\n\n")[0]
    (tmp_path / "passphrase").write_text("correct horse")
    path = f"{Path(sys.executable).parent}:{Path(releases.restic()).parent}"
    environment = {"PATH": f"{path}:{os.environ['PATH']}", "HOME": str(tmp_path)}
    environment |= {"pv": copy.volume, "ANSIBLE_VAULT_PASSWORD_FILE": str(tmp_path / "passphrase")}
    result = subprocess.run(
        ["sh", "-ec", commands], cwd=site.target, env=environment, input="", capture_output=True, text=True
    )
    assert copy.id[:8] in result.stdout, result.stderr


def test_node_reads_only_its_own_copies_and_deletes_none(site: Site) -> None:
    volume = site.create_volume(file="text")
    snapshot = f"/{volume}/snapshots/{site.back_up(volume).id}"
    owner, other = "system:node-storage:n1", "system:node-storage:n2"
    assert status_of(site, owner, "GET", snapshot) == 200
    for user, method, path in (
        (other, "GET", snapshot),
        (other, "GET", f"/{volume}/data/"),
        (other, "POST", f"/{volume}/open"),
        (other, "POST", f"/{volume}/prune"),
        ("system:node:n1", "GET", snapshot),
        (owner, "DELETE", snapshot),
        (owner, "DELETE", f"/{volume}/config"),
        (owner, "POST", f"/{volume}/config"),
        (owner, "POST", f"/{volume}/keys/{hashlib.sha256(b'').hexdigest()}"),
    ):
        assert status_of(site, user, method, path) == 403, (user, method, path)
    assert status_of(site, owner, "POST", snapshot, b"other content") == 400
    for path in (f"/{volume}/copies/", f"/{volume}/key-id", f"/{volume}/../keys/"):
        assert status_of(site, owner, "GET", path) == 404
    assert status_of(site, owner, "GET", snapshot) == 200


def test_grant_opens_one_volume_to_one_node_for_reading(site: Site) -> None:
    volume, key, later = (
        site.create_volume(file="text"),
        volume_keys.read(site.state)[0],
        int(time.time()) + 600,
    )
    copy = site.back_up(volume)
    granted = client(site, "n2", keys.grant(key, "n2", volume, later))
    assert granted.open(volume).copies == [copy]
    with pytest.raises(messages.VolumeError, match="not a volume of this node"):
        granted.prune(volume)
    for grant in (keys.grant(key, "n3", volume, later), keys.grant(key, "n2", volume, later - 1200)):
        with pytest.raises(messages.VolumeError, match="not a volume of this node"):
            client(site, "n2", grant).open(volume)


def test_removed_nodes_certificate_is_refused(site: Site) -> None:
    assert status_of(site, "system:node-storage:n3", "GET", "/volumes") == 200
    revocations = node_credentials.revocations_config_map(
        {"n4": node_credentials.Revocation(0, is_removed=True)}
    )
    site.api(lambda api: api.create(resources.CONFIG_MAPS, revocations, "kube-system"))
    assert status_of(site, "system:node-storage:n4", "GET", "/volumes") == 403


def test_restic_cannot_follow_a_symlink_or_open_a_device_in_a_volume(site: Site, tmp_path: Path) -> None:
    (tmp_path / "volume").mkdir()
    (tmp_path / "outside").write_text("the node's own")
    (tmp_path / "volume/link").symlink_to(tmp_path)
    (tmp_path / "volume/file").write_text("inside")
    os.mknod(tmp_path / "volume/device", 0o20666, os.makedev(1, 3))
    confine = disk.Disk(str(tmp_path), str(tmp_path / "run")).confinement(
        str(tmp_path / "volume"), read_only=False
    )
    for script, code in (
        ("cat data/file", 0),
        ("cat data/link/outside", 1),
        ("touch data/link/new", 1),
        ("cat data/device", 1),
    ):
        assert subprocess.run(script.split(), preexec_fn=confine, capture_output=True).returncode == code, (
            script
        )


@pytest.mark.tier3
def test_scheduled_run_skips_opted_out_volumes_and_reports_each_failure(site: Site) -> None:
    kept, skipped, gone = (site.create_volume("n2", file="text") for _ in range(3))
    annotate(site, skipped, {records.MODE: "off"})
    site.path(gone, "n2").rename(site.path("elsewhere", "n2"))
    assert subprocess.run(site.node_command("n2")).returncode == 1
    assert records.last_copy_of(site.pv(kept)) and not records.failure_of(site.pv(kept))
    assert not repository(site, skipped).exists()
    assert "does not exist on this node" in records.failure_of(site.pv(gone)).reason
    site.path("elsewhere", "n2").rename(site.path(gone, "n2"))
    site.back_up(gone, "n2")
    assert not records.failure_of(site.pv(gone))


@pytest.mark.tier3
def test_pruning_keeps_the_newest_copies_and_drops_unrecorded_snapshots(site: Site) -> None:
    volume = site.create_volume(file="text")
    made = [site.back_up(volume) for _ in range(4)]
    for age, copy in enumerate(reversed(made), 1):
        backdate(site, copy, days=age)
    (repository(site, volume) / "copies" / made[1].id).unlink()
    client(site, "n1").prune(volume)
    for directory in ("copies", "snapshots"):
        assert set(os.listdir(repository(site, volume) / directory)) == {made[2].id, made[3].id}


@pytest.mark.tier3
def test_damage_stops_pruning_until_the_copies_that_stay_are_whole(site: Site) -> None:
    volume = site.create_volume()
    (site.path(volume) / "file").write_bytes(os.urandom(100_000))
    for age in (4, 3):
        backdate(site, site.back_up(volume), days=age)
    max((repository(site, volume) / "data").glob("*/*"), key=lambda path: path.stat().st_size).unlink()
    (site.path(volume) / "file").write_text("The lost data is never sent again.")
    backdate(site, whole := site.back_up(volume), days=2)
    with pytest.raises(messages.VolumeError, match="some copies are damaged"):
        client(site, "n1").prune(volume)
    assert len(os.listdir(repository(site, volume) / "copies")) == 3
    newest = site.back_up(volume)
    client(site, "n1").prune(volume)
    for directory in ("copies", "snapshots"):
        assert set(os.listdir(repository(site, volume) / directory)) == {whole.id, newest.id}


@pytest.mark.tier3
@pytest.mark.parametrize("is_missing", [False, True], ids=["unreadable", "missing"])
def test_useless_snapshots_push_out_no_good_copy(site: Site, is_missing: bool) -> None:
    volume = site.create_volume(file="text")
    backdate(site, good := site.back_up(volume), days=3)
    for _ in range(3):
        body = os.urandom(100)
        name = hashlib.sha256(body).hexdigest()
        assert status_of(site, "system:node-storage:n1", "POST", f"/{volume}/snapshots/{name}", body) == 200
        report = messages.Report(id=name, consistency="idle", bytes=1, added_bytes=1)
        client(site, "n1").commit(volume, report)
        if is_missing:
            (repository(site, volume) / "snapshots" / name).unlink()
        with pytest.raises(messages.VolumeError, match="some copies are damaged"):
            client(site, "n1").prune(volume)
    assert all((repository(site, volume) / kind / good.id).exists() for kind in ("copies", "snapshots"))
    assert site.back_up(volume).bytes == 4


@pytest.mark.tier3
def test_node_triggers_one_prune_at_a_time_and_few_between_two_runs_of_the_schedule(site: Site) -> None:
    volume, other = site.create_volume(file="text"), site.create_volume(file="text")
    now, refusals = site.back_up(volume).time, []
    config = msgspec.convert(site.store_config, volume_store.Configuration)

    def prune_meanwhile() -> datetime.datetime:
        with pytest.raises(messages.VolumeError, match="another volume of n1") as refusal:
            first.prune(other, "n1")
        refusals.append(refusal)
        return now

    (first := volume_store.open_repositories(config, prune_meanwhile)).prune(volume, "n1")
    assert refusals
    for _ in range(repositories.MAX_PRUNES_PER_PERIOD - 1):  # The count outlasts the process.
        volume_store.open_repositories(config, lambda: now).prune(volume, "n1")
    with pytest.raises(messages.VolumeError, match="since the schedule was last due"):
        volume_store.open_repositories(config, lambda: now).prune(volume, "n1")
    volume_store.open_repositories(config, lambda: now + datetime.timedelta(minutes=1)).prune(volume, "n1")


@pytest.mark.tier3
def test_second_cluster_only_reads_the_copies_until_it_takes_them_over(site: Site) -> None:
    volume = site.create_volume(file="text")
    for age in (4, 3, 2):
        backdate(site, site.back_up(volume), days=age)
    files = set(repository(site, volume).rglob("*"))
    with site.as_second_cluster():
        site.run(site.plan_restore(volume))
        with pytest.raises(agents.Failed, match=r"belong to another cluster.*volumes take-over"):
            site.back_up(volume)
        assert "belong to another cluster" in records.failure_of(site.pv(volume)).reason
        with pytest.raises(messages.VolumeError, match="belong to another cluster"):
            client(site, "n1").prune(volume)
        with pytest.raises(agents.Failed, match="belong to another cluster"):
            copies.delete(site.agents(), [volume])
        for kind in ("data", "locks"):
            path = f"/{volume}/{kind}/{hashlib.sha256(b'x').hexdigest()}"
            assert status_of(site, "system:node-storage:n1", "POST", path, b"x") == 409
        assert set(repository(site, volume).rglob("*")) == files

        assert volume in copies.take_over(site.agents())
        site.back_up(volume)
        client(site, "n1").prune(volume)
        assert len(os.listdir(repository(site, volume) / "copies")) == 2
    with pytest.raises(agents.Failed, match="belong to another cluster"):
        site.back_up(volume)
    assert volume in copies.take_over(site.agents())
    site.back_up(volume)


@pytest.mark.tier3
def test_tenants_values_stop_no_other_volumes_copy(site: Site) -> None:
    modes = ["ReadWriteOnce"] * 5
    repeated = site.api(lambda api: storage_node.create_pvc(api, "modes", node="n2", accessModes=modes))
    waiting.eventually(lambda: storage_node.is_bound(site.pvc("modes")), "a bound PVC")
    first, last = sorted(site.create_volume("n2", file="text") for _ in range(2))
    # Neither this clone nor the next one can be removed.
    (stuck := site.path(f"paused-{first}", "n2") / "mount").mkdir(parents=True)
    mounts.mount_tmpfs(str(stuck), 4096)
    try:
        result = subprocess.run(site.node_command("n2"), capture_output=True, text=True)
    finally:
        mounts.unmount(str(stuck))
    assert result.returncode == 1 and "Traceback" not in result.stderr
    assert records.last_copy_of(site.pv(repeated)).claim.access_modes == ("ReadWriteOnce",)
    assert records.last_copy_of(site.pv(last)) and records.failure_of(site.pv(first))


@pytest.mark.tier3
def test_unexpected_error_fails_only_its_own_volume(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    first, last = sorted(site.create_volume("n2", file="text") for _ in range(2))
    config, mount_points = node_config(site, "n2"), disk.mount_points
    jobs = [job for job in client(site, "n2").jobs() if job.volume in (first, last)]
    monkeypatch.setattr(store.Store, "jobs", lambda _: jobs)
    monkeypatch.setattr(disk, "mount_points", lambda name: mount_points(name) if name == last else int(name))
    assert not copying.run_scheduled(config, disk.Disk(config.path, config.run_directory))
    assert "invalid literal" in records.failure_of(site.pv(first)).reason
    assert records.last_copy_of(site.pv(last))


def test_volume_that_is_deleted_during_a_scheduled_run_does_not_fail_it(site: Site, monkeypatch) -> None:
    volume, config, copy = (
        site.create_volume("n2", file="text"),
        node_config(site, "n2"),
        copying._copy_and_report,
    )

    def delete_first(*arguments):
        site.api(lambda api: api.delete(resources.PERSISTENT_VOLUME_CLAIMS, claim, "default"))
        waiting.eventually(lambda: not site.path(volume, "n2").exists(), "the volume's deletion")
        return copy(*arguments)

    claim = site.pv(volume)["spec"]["claimRef"]["name"]
    lists, first_available = [[messages.Job(volume, records.Policy())]], store.first_available

    def only_this_volume(config):
        """Other tests have left volumes."""
        server, found = first_available(config)
        return server, lists.pop() if lists else found

    site.wake_store()
    monkeypatch.setattr(copying, "_copy_and_report", delete_first)
    monkeypatch.setattr(store, "first_available", only_this_volume)
    assert copying.run_scheduled(config, disk.Disk(config.path, config.run_directory))


def test_scheduled_run_leaves_the_cache_of_a_running_restore_alone(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Removing it would also mean waiting for the restore's lock, before any volume is copied."""
    config, volume = node_config(site, "n2"), f"pvc-{uuid.uuid4()}"
    node_disk, cache = disk.Disk(config.path, config.run_directory), Path(config.cache, volume)
    site.wake_store()
    monkeypatch.setattr(store.Store, "jobs", lambda _: [])
    cache.mkdir(parents=True)
    os.mkdir(node_disk.staging(volume))
    assert copying.run_scheduled(config, node_disk) and cache.exists()
    os.rmdir(node_disk.staging(volume))
    assert copying.run_scheduled(config, node_disk) and not cache.exists()


@pytest.mark.parametrize("kind", ["data", "index", "locks", "snapshots"])
def test_no_upload_takes_the_reserved_space_of_the_target(site: Site, kind: str) -> None:
    volume, root = site.create_volume(), Path(site.target, "volumes")
    root.mkdir(parents=True, exist_ok=True)
    mounts.mount_tmpfs(str(root), 4 << 20)
    try:
        for size, status in ((3900 << 10, 403), (100, 200)):
            path = f"/{volume}/{kind}/{hashlib.sha256(bytes(size)).hexdigest()}"
            assert status_of(site, "system:node-storage:n1", "POST", path, bytes(size)) == status
    finally:
        mounts.unmount(str(root))


@pytest.mark.tier3
def test_move_accepts_times_that_restic_cannot_restore(site: Site) -> None:
    volume = site.create_volume(file="text")
    os.utime(site.path(volume) / "file", (11e9, 11e9))  # the year 2318
    site.run(site.plan_move(volume, "n2"))
    assert (site.path(volume, "n2") / "file").read_text() == "text"


def test_connections_without_a_certificate_keep_no_node_out(site: Site) -> None:
    site.wake_store()
    with contextlib.ExitStack() as stack:
        for _ in range(2 * connections.MAX_PER_NODE):
            stack.enter_context(socket.create_connection(site.listener.getsockname()))
        assert status_of(site, "system:node-storage:n1", "GET", "/volumes") == 200


def test_node_with_too_many_connections_keeps_no_other_node_out(site: Site) -> None:
    with contextlib.ExitStack() as stack:
        for _ in range(connections.MAX_PER_NODE):
            connection = stack.enter_context(connect(site, "system:node-storage:n5"))
            connection.request("GET", "/")
            assert connection.getresponse().status == 404
        assert status_of(site, "system:node-storage:n5", "GET", "/volumes") == 503
        assert status_of(site, "system:node-storage:n1", "GET", "/volumes") == 200
    waiting.eventually(lambda: status_of(site, "system:node-storage:n5", "GET", "/volumes") == 200)


@pytest.mark.tier3
def test_full_target_fails_the_copy_and_keeps_earlier_ones(site: Site) -> None:
    volume = site.create_volume(file="text")
    first, data = site.back_up(volume), repository(site, volume) / "data"
    (site.path(volume) / "large").write_bytes(os.urandom(1 << 20))
    mounts.mount_tmpfs(str(data), 64 << 10)
    try:
        with pytest.raises(agents.Failed, match="No space left on device"):
            site.agents().ask_node("n1", messages.Backup(volume=volume, reread=True))
    finally:
        mounts.unmount(str(data))
    assert records.last_copy_of(site.pv(volume)) == first and records.failure_of(site.pv(volume))
    assert site.back_up(volume).bytes > 1 << 20


@pytest.mark.tier3
def test_huge_sparse_file_fails_its_own_copy_instead_of_running_for_days(site: Site) -> None:
    volume = site.create_volume()
    mounts.mount_tmpfs(str(site.path(volume)), 1 << 20)
    try:
        with (site.path(volume) / "sparse").open("wb") as file:
            file.truncate(1 << 38)
        with pytest.raises(agents.Failed, match="sparse files"):
            site.back_up(volume)
    finally:
        mounts.unmount(str(site.path(volume)))


@pytest.mark.tier3
def test_hard_links_may_add_up_to_more_than_the_disk_but_not_without_limit(site: Site) -> None:
    path = site.path(volume := site.create_volume())
    mounts.mount_tmpfs(str(path), 2 << 20)
    try:
        (path / "0").write_bytes(os.urandom(1 << 20))
        for number in range(1, 30):
            os.link(path / "0", path / str(number))
        assert site.back_up(volume).disk_bytes == 1 << 20
        for number in range(30, 200):
            os.link(path / "0", path / str(number))
        with pytest.raises(agents.Failed, match="hard links"):
            site.back_up(volume)
    finally:
        mounts.unmount(str(path))


@pytest.mark.tier3
def test_volume_that_nearly_fills_its_disk_is_not_taken_for_a_sparse_one(site: Site) -> None:
    volume = site.create_volume()
    mounts.mount_tmpfs(str(site.path(volume)), 128 << 20)
    try:
        (site.path(volume) / "photos").write_bytes(os.urandom(120 << 20))
        assert site.back_up(volume).bytes == 120 << 20
    finally:
        mounts.unmount(str(site.path(volume)))


@pytest.mark.tier3
def test_pruning_removes_the_data_of_a_run_that_made_no_snapshot(site: Site) -> None:
    volume = site.create_volume()
    (site.path(volume) / "large").write_bytes(os.urandom(1 << 20))
    copy = site.back_up(volume)
    for directory in ("copies", "snapshots"):
        (repository(site, volume) / directory / copy.id).unlink()
    client(site, "n1").prune(volume)
    assert not list((repository(site, volume) / "data").glob("*/*"))
