"""Restores and moves keep the PVC, and lose no data wherever they are interrupted."""

import datetime
import itertools
import os
import shutil
import socket
from pathlib import Path
from typing import Any

import pytest

from control_plane.api import meta, pvc_matching, resources
from control_plane.lib.volume_copies import messages, records
from control_plane.node.kubelet.volumes import mounts
from control_plane.node.storage.backup import contents
from kubeforge import api_session, errors
from kubeforge.state import encryption, journal
from kubeforge.volumes import agents, copies, observation, planning, rebinding, selection, transfer
from tests.component.node_storage.storage_node import is_bound
from tests.component.volume_backup.backup_site import NODES, Killed, Notes, Site
from tests.support import waiting


def leftovers(site: Site, volume: str) -> list[str]:
    """The names of everything that belongs to the volume, apart from the time in them."""
    paths = (path for node in NODES for path in site.nodes[node].volumes.glob(f"*{volume}*"))
    return sorted(path.name.partition(volume)[0] + "V" for path in paths)


def test_move_keeps_the_pvc_and_every_kind_of_file(site: Site) -> None:
    volume = site.create_volume(key="private")
    path, claim = site.path(volume), site.pvc(site.claim_name(volume))
    (path / "db").mkdir(mode=0o700)
    os.chown(path / "db", 999, 2000)
    os.chown(path, 0, 2000)
    path.chmod(0o2770)
    (path / "key").chmod(0o600)
    os.setxattr(path / "key", "user.note", b"kept")
    os.link(path / "key", path / "db/link")
    (path / "outside").symlink_to("/nowhere/else")
    (path / os.fsdecode(b"\xff name\n")).write_text("odd")
    os.mkfifo(path / "pipe")
    with socket.socket(socket.AF_UNIX) as server:
        server.bind(str(path / "s"))
    before = contents.digest(str(path))

    site.run(site.plan_move(volume, "n2"))
    moved, after = site.path(volume, "n2"), site.pvc(meta.name_of(claim))
    assert contents.digest(str(moved)) == before and (moved / "key").stat().st_nlink == 2
    assert moved.stat().st_mode & 0o7777 == 0o2770 and leftovers(site, volume) == ["V"]
    assert meta.uid_of(after) == meta.uid_of(claim) and is_bound(after)
    assert meta.annotations_of(after)[pvc_matching.SELECTED_NODE] == records.node_of(site.pv(volume)) == "n2"
    # The new node continues the history, and deletes the volume with its PVC.
    site.back_up(volume, "n2")
    site.api(lambda api: api.delete(resources.PERSISTENT_VOLUME_CLAIMS, meta.name_of(claim), "default"))
    waiting.eventually(lambda: not moved.exists(), "the deletion of the volume")


@pytest.mark.tier3
def test_move_notices_a_write_that_restic_has_missed(site: Site) -> None:
    volume, local = site.create_volume(file="before"), site.agents()
    requests = []

    def write_after_the_final_copy(node: str, request: str) -> None:
        requests.append(request)
        if '"Stage"' in request and sum('"Stage"' in text for text in requests) == 2:
            (site.path(volume) / "file").write_text("after")

    local.before = write_after_the_final_copy
    site.run(site.plan_move(volume, "n2"), local)
    assert (site.path(volume, "n2") / "file").read_text() == "after"


def test_restore_in_place_goes_to_a_chosen_time_and_keeps_the_replaced_files(site: Site) -> None:
    volume = site.create_volume(file="first")
    first = site.back_up(volume)
    (site.path(volume) / "file").write_text("second")
    site.back_up(volume)
    (site.path(volume) / "file").write_text("never copied")
    notes = site.run(site.plan_restore(volume, at=first.id[:8]))
    (kept,) = site.nodes["n1"].volumes.glob(f"replaced-{volume}-*")
    assert (site.path(volume) / "file").read_text() == "first"
    assert (kept / "file").read_text() == "never copied" and kept.name in notes[0]
    assert site.plan_restore(volume, at="2001-01-01") == []


@pytest.mark.tier3
def test_deleted_pvc_is_restored_under_its_name(site: Site) -> None:
    volume = site.create_volume(file="text")
    name, local = site.claim_name(volume), site.agents()
    site.back_up(volume)
    site.api(lambda api: api.delete(resources.PERSISTENT_VOLUME_CLAIMS, name, "default"))
    waiting.eventually(lambda: not site.path(volume).exists(), "the deletion of the volume")
    catalog = copies.read_catalog(local)
    (planned,) = selection.new_volume(
        observation.observe(local), catalog, f"default/{name}", "", to="n2"
    ).transfers
    site.run([selection.create_pvc(local, planned)])
    assert is_bound(pvc := site.pvc(name))
    assert (site.path(pvc["spec"]["volumeName"], "n2") / "file").read_text() == "text"
    with pytest.raises(errors.ConfigError, match="already exists"):
        selection.new_volume(observation.observe(local), catalog, f"default/{name}", "")
    copies.delete(local, [volume])
    assert not Path(site.target, "volumes", volume).exists()


@pytest.mark.tier3
def test_lost_nodes_old_files_are_neither_used_nor_deleted(site: Site) -> None:
    volume = site.create_volume("n2", file="copied")
    site.back_up(volume, "n2")
    (site.path(volume, "n2") / "file").write_text("written later")
    with pytest.raises(errors.MachineError, match="its Node is Ready"):
        site.plan_restore(volume, down=["n2"])
    site.set_ready("n2", False)
    site.nodes["n2"].stop()
    try:
        site.run(site.plan_restore(volume, down=["n2"]), site.agents("n2"))
    finally:
        site.nodes["n2"].start()
        site.set_ready("n2", True)
    assert (site.path(volume) / "file").read_text() == "copied"
    site.create_volume("n2")  # The driver is back, and has looked at its directories.
    assert (site.path(volume, "n2") / "file").read_text() == "written later"
    unused = selection.unused_directories(site.agents().inspect(NODES), {volume: "n1"}, "/volumes")
    assert ("n2", f"/volumes/{volume}") in unused
    site.run(site.plan_move(volume, "n2"))
    (kept,) = site.nodes["n2"].volumes.glob(f"replaced-{volume}-*")
    assert [(path / "file").read_text() for path in (site.path(volume, "n2"), kept)] == [
        "copied",
        "written later",
    ]


@pytest.mark.tier3
def test_damaged_copy_changes_nothing(site: Site) -> None:
    volume = site.create_volume()
    (site.path(volume) / "file").write_bytes(content := os.urandom(100_000))
    site.back_up(volume)
    pack = max(Path(site.target, "volumes", volume).glob("data/*/*"), key=lambda path: path.stat().st_size)
    pack.write_bytes(bytes(pack.stat().st_size))
    with pytest.raises(errors.ConvergeError, match="restic restore failed"):
        site.run(site.plan_restore(volume))
    assert (site.path(volume) / "file").read_bytes() == content
    assert leftovers(site, volume) == ["V"] and not journal.read(site.state)


@pytest.mark.tier3
def test_full_disk_changes_nothing_and_the_move_can_be_repeated(site: Site) -> None:
    volume = site.create_volume()
    (site.path(volume) / "file").write_bytes(content := os.urandom(1 << 20))
    planned, disk = site.plan_move(volume, "n2"), str(site.nodes["n2"].volumes)
    mounts.mount_tmpfs(disk, 256 << 10)
    try:
        refused = selection.moves(site.agents(), observation.observe(site.agents()), [volume], [], "n2")
        assert not refused.transfers and "1.0 MiB are needed" in refused.problems[0]
        with pytest.raises(errors.ConvergeError, match=r"no space left|nearly full"):
            site.run(planned)
        assert leftovers(site, volume) == ["V"] and records.node_of(site.pv(volume)) == "n1"
    finally:
        mounts.unmount(disk)
    site.run(planned)
    assert (site.path(volume, "n2") / "file").read_bytes() == content


@pytest.mark.tier3
@pytest.mark.parametrize("operation", ["move", "restore"])
def test_interruption_at_any_step_loses_nothing(
    site: Site, monkeypatch: pytest.MonkeyPatch, operation: str
) -> None:
    """The installer is killed before each request to a machine and each write to the API, in turn."""
    volume, local, send = site.create_volume(file="0"), site.agents(), api_session.Client.send
    site.back_up(volume)
    remaining = [-1]

    def count(*_: object) -> None:
        remaining[0] -= 1
        if remaining[0] == -1:
            raise Killed

    async def counted_send(self: Any, method: str, path: str, **options: Any) -> Any:
        if method != "GET":
            count()
        return await send(self, method, path, **options)

    local.before = count
    monkeypatch.setattr(api_session.Client, "send", counted_send)
    for point in itertools.islice(itertools.count(), 40):
        source = records.node_of(site.pv(volume))
        target = next(node for node in NODES if (node == source) == (operation == "restore"))
        (site.path(volume, source) / "file").write_text(latest := f"write {point}")
        planned = site.plan_move(volume, target) if operation == "move" else site.plan_restore(volume)
        remaining[0] = point
        try:
            site.run(planned, local)
            break
        except Killed:
            assert [entry.command for entry in journal.read(site.state)] == [transfer.RESUME]
        is_finished = transfer.Runner(site.agents(), Notes()).settle() is not None
        node = records.node_of(site.pv(volume))
        assert node == (target if is_finished else source), point
        assert is_bound(site.pvc(site.claim_name(volume))) and not journal.read(site.state)
        texts = [(site.path(volume, node) / "file").read_text()]
        for kept in site.nodes[node].volumes.glob(f"replaced-{volume}-*"):
            texts.append((kept / "file").read_text())
            shutil.rmtree(kept)
        assert texts == (["0", latest] if is_finished and operation == "restore" else [latest]), point
        assert leftovers(site, volume) == ["V"], point
    assert 4 < point < 39


@pytest.mark.parametrize("step", ["Activate", "Retire"])
@pytest.mark.tier3
def test_original_stays_if_the_target_dies_during_the_switch(site: Site, step: str) -> None:
    volume = site.create_volume(file="text")
    with pytest.raises(Killed):
        site.run(site.plan_move(volume, "n2"), site.killed_at(step))
    assert transfer.Runner(site.agents("n2"), Notes()).settle() is None
    assert [(path / "file").read_text() for path in site.nodes["n1"].volumes.glob(f"*{volume}*")] == ["text"]
    assert records.node_of(site.pv(volume)) == ("n1" if step == "Activate" else "n2")
    transfer.Runner(site.agents(), Notes()).release_leftovers()
    assert site.agents().ask_node("n2", messages.Inspect()).unfinished == ()


@pytest.mark.tier3
@pytest.mark.parametrize("is_killed", [False, True], ids=["before-the-run", "before-resume"])
def test_lost_node_that_has_come_back_keeps_its_volume(site: Site, is_killed: bool) -> None:
    volume = site.create_volume("n2", file="copied")
    site.back_up(volume, "n2")
    with site.not_ready("n2"):
        planned = site.plan_restore(volume, down=["n2"])
        if is_killed:
            with pytest.raises(Killed):
                site.run(planned, site.killed_at("Activate", "n2"))
    (site.path(volume, "n2") / "file").write_text("acknowledged")
    if is_killed:
        assert transfer.Runner(site.agents(), Notes()).settle() is None
    else:
        with pytest.raises(errors.MachineError, match="n2 is back"):
            site.run(planned)
    selected_node = meta.annotations_of(site.pvc(site.claim_name(volume)))[pvc_matching.SELECTED_NODE]
    assert records.node_of(site.pv(volume)) == selected_node == "n2"
    assert (site.path(volume, "n2") / "file").read_text() == "acknowledged"
    assert leftovers(site, volume) == ["V"] and not journal.read(site.state)


@pytest.mark.tier3
@pytest.mark.parametrize("deletes_pv", [False, True], ids=["released", "deleted"])
def test_resume_keeps_a_reclaim_policy_that_was_changed_meanwhile(site: Site, deletes_pv: bool) -> None:
    volume, pvs = site.create_volume(file="text"), resources.PERSISTENT_VOLUMES
    name = site.claim_name(volume)
    with pytest.raises(Killed):
        site.run(site.plan_move(volume, "n2"), site.killed_at("Activate"))
    site.api(lambda api: api.patch(pvs, volume, {"spec": {"persistentVolumeReclaimPolicy": "Retain"}}))
    site.api(lambda api: api.delete(resources.PERSISTENT_VOLUME_CLAIMS, name, "default"))
    waiting.eventually(lambda: site.pv(volume)["status"]["phase"] == "Released", "a released volume")
    if deletes_pv:
        site.api(lambda api: api.delete(pvs, volume))
        waiting.eventually(lambda: not site.api(lambda api: rebinding.get_or_none(api, pvs, volume)), "no PV")
    transfer.Runner(site.agents(), Notes()).settle()
    assert site.pv(volume)["spec"]["persistentVolumeReclaimPolicy"] == "Retain"
    assert (site.path(volume, "n2") / "file").read_text() == "text"


@pytest.mark.tier3
@pytest.mark.parametrize("case", ["moved", "undone", "earlier-copy", "source-lost"])
def test_move_leaves_no_copy_of_a_volume_that_has_opted_out(site: Site, case: str) -> None:
    volume = site.create_volume(file="text")
    earlier = [site.back_up(volume)] if case == "earlier-copy" else []
    patch = {"metadata": {"annotations": {records.MODE: "off"}}}
    name = site.claim_name(volume)
    site.api(lambda api: api.patch(resources.PERSISTENT_VOLUME_CLAIMS, name, patch, "default"))
    if case == "source-lost":
        site.run(site.plan_move(volume, "n2"))
    if case in ("undone", "source-lost"):
        planned = site.plan_move(volume, "n2" if case == "undone" else "n1")
        with pytest.raises(Killed):
            site.run(planned, site.killed_at("Hold"))
        transfer.Runner(site.agents(*(["n2"] if case == "source-lost" else [])), Notes()).settle()
    else:
        notes = site.run(site.plan_move(volume, "n2"))
        assert any("volumes forget" in note for note in notes) == bool(earlier)
    remaining = copies.read_catalog(site.agents()).of(volume)
    is_kept = case in ("earlier-copy", "source-lost")
    assert Path(site.target, "volumes", volume).exists() == bool(remaining) == is_kept
    assert bool(records.last_copy_of(site.pv(volume))) == is_kept and remaining[: len(earlier)] == earlier


@pytest.mark.tier3
def test_objects_from_before_a_move_get_the_moved_files_and_no_old_copy(site: Site) -> None:
    volume = site.create_volume(file="copied")
    saved = site.pv(volume)
    site.run(site.plan_move(volume, "n2"))
    (site.path(volume, "n2") / "file").write_text("newer")
    site.api(lambda api: rebinding.replace_pv(api, saved, "n1"))
    site.api(lambda api: rebinding.select_node(api, saved, "n1"))
    observed, catalog = observation.observe(site.agents()), copies.read_catalog(site.agents())
    missing, advice = selection.after_cluster_restore(observed, catalog, NODES)
    command = f"kubeforge volumes move default/{site.claim_name(volume)} --to n2"
    assert not any(volume in each.volumes for each in missing.transfers)
    assert any(problem.endswith(command) for problem in advice)
    lines = planning.describe(site.plan_restore(volume), observed, datetime.datetime.now(datetime.UTC))
    assert any(line.endswith(command) for line in lines)
    site.run(site.plan_move(volume, "n2"))
    assert records.node_of(site.pv(volume)) == "n2" and is_bound(site.pvc(site.claim_name(volume)))
    assert (site.path(volume, "n2") / "file").read_text() == "newer" and leftovers(site, volume) == ["V"]


@pytest.mark.tier3
@pytest.mark.parametrize("step", ["Stage", "Activate"])
def test_failed_transfer_stops_the_others_only_if_it_is_unfinished(site: Site, step: str) -> None:
    failing, other, local = site.create_volume(file="a"), site.create_volume(file="b"), site.agents()

    def fail(node: str, request: str) -> None:
        if f'"{step}"' in request and failing in request:
            raise agents.Failed("n2: injected failure")

    local.before = fail
    first, second = *site.plan_move(failing, "n2"), *site.plan_move(other, "n2")
    with pytest.raises(errors.ConvergeError) as raised:
        transfer.Runner(local, Notes()).run_all([first, second], lambda: datetime.datetime.now(datetime.UTC))
    assert raised.value.message.splitlines() == (
        [f"{first.titles} is unchanged: n2: injected failure"]
        if step == "Stage"
        else [
            f"the work on {first.titles} is unfinished: n2: injected failure",
            f"{second.titles} was not started",
        ]
    )
    assert "no volume was changed" not in raised.value.hint
    transfer.Runner(site.agents(), Notes()).settle()
    nodes = [records.node_of(site.pv(volume)) for volume in (failing, other)]
    assert nodes == (["n1", "n2"] if step == "Stage" else ["n2", "n1"])


@pytest.mark.tier3
def test_new_cluster_needs_the_passphrase_of_the_old_one(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    volume = site.create_volume(file="text")
    site.back_up(volume)
    shutil.rmtree(site.path(volume))
    monkeypatch.setenv(encryption.PASSPHRASE_VARIABLE, "another one")
    site.replace_key()
    with pytest.raises(errors.StateError, match="the passphrase is wrong"):
        site.plan_restore(volume)
    monkeypatch.setenv(encryption.PASSPHRASE_VARIABLE, "correct horse")
    site.run(site.plan_restore(volume))
    assert (site.path(volume) / "file").read_text() == "text"
    copies.take_over(site.agents())
    assert site.back_up(volume).bytes == 4
