"""Whatever a worker uploads or replies, its earlier copies, other nodes' volumes and its removal are safe."""

import datetime
import hashlib
import json
import os
import shutil
import uuid
from collections.abc import Callable
from pathlib import Path

import msgspec
import pytest

from control_plane.lib.volume_copies import messages, records, restic
from control_plane.node.kubelet.volumes import mounts
from control_plane.node.storage.backup import disk
from control_plane.services.volume_store import __main__ as volume_store
from control_plane.services.volume_store import cleanup
from kubeforge.state import journal
from kubeforge.volumes import agents, copies, observation, selection
from tests.component.volume_backup.backup_site import LocalAgents, Site
from tests.component.volume_backup.shortcuts import backdate, client, repository, status_of
from tests.support import waiting

LIAR, USER = "n2", "system:node-storage:n2"


def upload(site: Site, volume: str, kind: str, body: bytes) -> str:
    name = hashlib.sha256(body).hexdigest()
    assert status_of(site, USER, "POST", f"/{volume}/{kind}/{name}", body) == 200
    return name


def packs(site: Site, volume: str) -> list[Path]:
    """The largest comes last."""
    return sorted((repository(site, volume) / "data").glob("*/*"), key=lambda path: path.stat().st_size)


def with_random_file(site: Site) -> tuple[str, bytes]:
    volume = site.create_volume(LIAR)
    (site.path(volume, LIAR) / "file").write_bytes(content := os.urandom(300_000))
    return volume, content


def restored_file(site: Site, copy: records.Copy) -> bytes:
    site.run(site.plan_restore(copy.volume, at=copy.id))
    return (site.path(copy.volume, LIAR) / "file").read_bytes()


def lying(site: Site, lie: Callable[[str], str | None]) -> LocalAgents:
    """``lie`` gets each request to the liar, and returns its reply, or None for the true one."""
    local, honest = site.agents(), site.agents()
    local.run_script = lambda name, script, stdin, seconds=0: (
        (name == LIAR and lie(stdin)) or honest.run_script(name, script, stdin)
    )
    return local


def test_damaged_duplicates_displace_no_data_and_are_removed(site: Site) -> None:
    volume, content = with_random_file(site)
    good, pack = site.back_up(volume, LIAR), packs(site, volume)[-1]
    # The list of blobs is at a pack's end, and stays valid.
    junk = {upload(site, volume, "data", os.urandom(1000) + pack.read_bytes()[1000:]) for _ in range(20)}
    junk |= {upload(site, volume, kind, os.urandom(100)) for kind in ("data", "index", "snapshots")}
    client(site, LIAR).prune(volume)
    assert pack.exists() and not junk & {path.name for path in repository(site, volume).rglob("*")}
    assert restored_file(site, good) == content


@pytest.mark.tier3
def test_copies_with_damaged_contents_push_out_no_good_copy(site: Site) -> None:
    volume, content = with_random_file(site)
    backdate(site, good := site.back_up(volume, LIAR), days=9)
    (site.path(volume, LIAR) / "file").write_bytes(newer := os.urandom(400_000))
    for age in (3, 2):
        backdate(site, site.back_up(volume, LIAR), days=age)
    pack = packs(site, volume)[-1]
    pack.write_bytes(os.urandom(1000) + pack.read_bytes()[1000:])
    with pytest.raises(messages.VolumeError, match="some copies are damaged"):
        client(site, LIAR).prune(volume)
    healed = site.back_up(volume, LIAR)
    assert (restored_file(site, good), restored_file(site, healed)) == (content, newer)


@pytest.mark.tier3
def test_failed_runs_data_is_pruned_and_verified_data_is_not_read_again(site: Site) -> None:
    volume, _ = with_random_file(site)
    site.back_up(volume, LIAR)
    before = packs(site, volume)
    (site.path(volume, LIAR) / "other").write_bytes(os.urandom(400_000))
    failed = site.back_up(volume, LIAR)
    for kind in ("copies", "snapshots"):
        (repository(site, volume) / kind / failed.id).unlink()
    (partial := before[0].with_name(f".{'0' * 50}.{'0' * 16}.tmp")).write_text("a killed upload")
    client(site, LIAR).prune(volume)
    assert not partial.exists() and packs(site, volume) == before
    before[-1].write_bytes(os.urandom(1000) + before[-1].read_bytes()[1000:])
    client(site, LIAR).prune(volume)


@pytest.mark.tier3
def test_repository_of_a_deleted_volume_is_removed_only_if_it_never_had_a_copy(site: Site) -> None:
    copied, present = site.create_volume(LIAR, file="text"), site.create_volume(LIAR)
    site.back_up(copied, LIAR)
    client(site, LIAR).open(present)
    abandoned, deleted = (repository(site, f"pvc-{uuid.uuid4()}") for _ in range(2))
    shutil.copytree(repository(site, present), abandoned)
    shutil.copytree(repository(site, copied), deleted)
    site.restart_store()
    waiting.eventually(lambda: not abandoned.exists(), "the removal of the repository")
    config = msgspec.convert(site.store_config, volume_store.Configuration)
    volume_store.open_repositories(config).delete_abandoned(lambda: [present])
    assert deleted.exists() and repository(site, present).exists()


def test_worker_cannot_remove_the_lock_of_a_running_prune(site: Site) -> None:
    volume = site.create_volume(LIAR)
    client(site, LIAR).open(volume)
    config, now = (
        msgspec.convert(site.store_config, volume_store.Configuration),
        datetime.datetime.now(datetime.UTC),
    )
    for age, status in ((0, 403), (1, 200)):
        lock = upload(site, volume, "locks", os.urandom(100))
        then = now - datetime.timedelta(hours=age)
        volume_store.open_repositories(config, lambda then=then: then).note_own_lock(volume, lock)
        assert status_of(site, USER, "DELETE", f"/{volume}/locks/{lock}") == status


@pytest.mark.parametrize("min_cache_bytes", [cleanup.MIN_CACHE_BYTES, 1 << 20], ids=["no-room", "used-up"])
def test_restics_cache_is_given_up_before_it_fills_the_disk(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, min_cache_bytes: int
) -> None:
    runs = []

    def run(program: restic.Restic, *arguments: str, tick: Callable[[int], None], **_: object) -> None:
        runs.append("--no-cache" not in arguments)
        (cache,) = tmp_path.iterdir()
        for number in range(64 if runs[-1] else 0):
            (cache / str(number)).write_bytes(bytes(1 << 18))
            assert shutil.disk_usage(tmp_path).free > (16 << 20) // 20
            tick(0)

    monkeypatch.setenv("TMPDIR", str(tmp_path))
    monkeypatch.setattr(cleanup, "MIN_CACHE_BYTES", min_cache_bytes)
    monkeypatch.setattr(restic.Restic, "run", run)
    mounts.mount_tmpfs(str(tmp_path), 16 << 20)
    try:
        cleanup.run_restic("restic", restic.Directory("", ""), "check")
    finally:
        mounts.unmount(str(tmp_path))
    assert runs == [True, False][min_cache_bytes > 16 << 20 :]


@pytest.mark.parametrize("call", ["commit", "fail"])
def test_nested_message_to_the_store_is_a_bad_request(site: Site, call: str) -> None:
    volume = site.create_volume(LIAR)
    assert status_of(site, USER, "POST", f"/{volume}/{call}", b'{"x":' + b"[" * 16_000) == 400


@pytest.mark.parametrize(
    "reply",
    [
        pytest.param('{"x":' + "[" * 1_000_000, id="nested"),
        pytest.param('{"error": "\ud800"}', id="surrogate"),
        pytest.param(json.dumps({"kept": ["a"] * 100_000}), id="endless"),
        pytest.param(json.dumps({"kept": ["../../etc"]}), id="path"),
        pytest.param(json.dumps({"free_bytes": 10**40}), id="huge"),
        pytest.param(json.dumps({"inode": 10**40}), id="huge-inode"),
    ],
)
def test_malformed_reply_fails_only_its_own_node(site: Site, reply: str) -> None:
    local = lying(site, lambda _: reply)
    with pytest.raises(agents.Failed, match=f"^{LIAR}: the reply of volume-backup is invalid"):
        local.ask_node(LIAR, messages.Inspect())
    assert list(local.inspect(local.nodes, skips_failures=True)) == ["n1"]


def test_worker_cannot_claim_another_nodes_volume(site: Site) -> None:
    copy, own = site.back_up(volume := site.create_volume(file="text")), site.create_volume(LIAR)
    claim = msgspec.json.encode(messages.Reply(volumes=(volume,), copies=(copy,))).decode()
    with pytest.raises(agents.Failed, match="a copy that it was not asked for"):
        lying(site, lambda _: claim).ask_node(LIAR, messages.Backup(volume=own))
    shutil.rmtree(site.path(volume))
    observed = observation.observe(lying(site, lambda _: json.dumps({"volumes": [volume]})))
    chosen, _ = selection.after_cluster_restore(observed, copies.read_catalog(site.agents()), ["n1", LIAR])
    assert [each.target for each in chosen.transfers if volume in each.volumes] == ["n1"]


def test_tenants_sub_path_is_not_a_mount_of_the_volume_that_it_is_named_after(site: Site) -> None:
    volume, pod = site.create_volume(), site.nodes["n1"].folder / f"kubelet/pods/{uuid.uuid4()}"
    source, point = pod / "volumes/kubernetes.io~empty-dir/tmp" / volume, pod / "volume-subpaths/tmp/app/0"
    for path in (source, point):
        path.mkdir(parents=True)
    mounts.mount(str(source), str(point), "", mounts.MS_BIND)
    try:
        assert volume not in disk.mounted_volumes() and not disk.mount_points(volume)
    finally:
        mounts.unmount(str(point))


@pytest.mark.tier3
def test_worker_that_cannot_retire_its_files_leaves_no_work_that_blocks_its_removal(site: Site) -> None:
    volume = site.create_volume(LIAR, file="text")
    local = lying(
        site, lambda request: '{"error": "Read-only file system"}' if '"Retire"' in request else None
    )
    notes = site.run(site.plan_move(volume, "n1"), local)
    assert records.node_of(site.pv(volume)) == "n1" and [note for note in notes if "Read-only" in note]
    journal.require_allowed(site.state, "remove")
