"""What the target really holds, and how a directory's copies leave a control-plane machine."""

import contextlib
import datetime
import json
import os
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import msgspec
import pytest

from control_plane.lib.volume_copies import messages, records
from control_plane.services.volume_store import __main__ as volume_store
from control_plane.services.volume_store import repositories
from kubeforge import errors
from kubeforge.cli import common, volume_actions
from kubeforge.ssh import shell
from kubeforge.volumes import agents, copies, evacuation, holdings, listing
from tests.component.volume_backup.backup_site import Killed, LocalAgents, Site

OLD = "old-cp"


@pytest.fixture(autouse=True)
def empty_target(site: Site) -> None:
    for directory in (site.target, site.directory / OLD):
        shutil.rmtree(directory, ignore_errors=True)


class WithLeavingMachine(LocalAgents):
    """``OLD`` is a control-plane machine that has left the inventory, and has ``directory`` as its target."""

    def __init__(self, site: Site, directory: Path) -> None:
        super().__init__(site.inventory, site.state)
        self.site, self._directory = site, directory
        self.leaving = {OLD: msgspec.structs.replace(site.inventory.control_plane[0], name=OLD)}
        self._config = site.directory / "old.json"
        self._config.write_text(json.dumps(site.store_config | {"target": str(directory)}))

    def run_script(self, name: str, script: shell.Script, stdin: str, seconds: float = 0) -> str:
        if "--request" not in (text := shell.render(script)):
            target = str(self._directory) if name == OLD else self.site.target
            text = text.replace(self.inventory.settings.backup.machine_target, target)
            return subprocess.check_output(["sh", "-c", text], text=True)
        if name != OLD or name in self.down:
            return super().run_script(name, script, stdin)
        command = [*self.site.store_command()[:-1], f"--config={self._config}", "--request"]
        return subprocess.check_output(command, input=stdin, text=True)


def leave(site: Site) -> WithLeavingMachine:
    """Makes the copies so far those of the leaving machine."""
    os.rename(site.target, site.directory / OLD)
    return WithLeavingMachine(site, site.directory / OLD)


def move(local: LocalAgents) -> evacuation.Assessment:
    return evacuation.move(local, [OLD], lambda *_: None)


def restored_file(site: Site, copy: records.Copy) -> bytes:
    site.run(site.plan_restore(copy.volume, at=copy.id))
    return (site.path(copy.volume) / "file").read_bytes()


def listed(site: Site, volume: str) -> listing.Volume:
    objects = volume_actions.read_objects(site.inventory, site.state)
    found = listing.with_copies(site.inventory, site.state, objects, common.now())
    return next(each for each in found.volumes if each.name == volume)


@contextlib.contextmanager
def without(path: Path, aside: Path) -> Iterator[None]:
    path.rename(aside)
    yield
    aside.rename(path)


def test_copy_is_listed_only_while_the_target_can_give_it_back(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(agents.Agents, "run_script", site.agents().run_script)
    copy = site.back_up(volume := site.create_volume(file="text"))
    for name, problem in (
        ("", "is missing"),
        ("snapshots", "is missing"),
        ("config", "is damaged"),
        ("index", "is damaged"),
        ("keys", "cannot be decrypted"),
        ("key-id", "cannot be decrypted"),
    ):
        with without(Path(site.target, "volumes", volume, name), site.directory / "aside"):
            found = listed(site, volume)
            assert found.last_copy is None and found.problem.startswith(problem), name
            assert not copies.read_catalog(site.agents()).copies
    with site.as_second_cluster():
        assert "another cluster's key" in listed(site, volume).problem
    found = listed(site, volume)
    assert (found.last_copy, found.problem) == (listing.summarize(copy), "")
    monkeypatch.setattr(agents.Agents, "run_script", site.agents("n1").run_script)
    assert listed(site, volume).problem.startswith("cannot be checked")


def test_newest_copy_is_found_without_reading_the_other_records(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    copy = site.back_up(site.create_volume(file="text"))
    repos = volume_store.open_repositories(msgspec.convert(site.store_config, volume_store.Configuration))
    assert repos.catalog({copy.volume: "0" * 64}).copies == (copy,)
    monkeypatch.delattr(type(repos), "copies")
    assert repos.catalog({copy.volume: copy.id}).copies == (copy,)


@pytest.mark.tier3
def test_first_backup_after_the_loss_of_the_target_is_whole(site: Site) -> None:
    site.back_up(volume := site.create_volume(file="text"))
    shutil.rmtree(site.target)
    assert restored_file(site, site.back_up(volume)) == b"text"


def test_copies_move_to_a_machine_that_stays_despite_a_kill(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(evacuation, "BATCH_BYTES", 150_000)
    volume = site.create_volume()
    (site.path(volume) / "file").write_bytes(content := os.urandom(200_000))
    copy, local = site.back_up(volume), leave(site)
    title = f"PVC default/{site.claim_name(volume)}"
    stranded = evacuation.Stranded(machine=OLD, title=title, volume=volume, count=1)
    assert evacuation.assess(local, ["n2"]) == evacuation.Assessment()
    local.before = site.killed_at("AdoptCopies").before
    with pytest.raises(Killed):
        move(local)
    assert evacuation.assess(local, [OLD]) == evacuation.Assessment(stranded=(stranded,))
    incoming = Path(site.target, "volumes", repositories.INCOMING)
    pack = max(incoming.rglob("data/*/*"), key=lambda path: path.stat().st_size)
    pack.write_bytes(bytes(pack.stat().st_size + 1))
    files = local.ask_store(OLD, messages.ListFiles(volume=volume)).files
    local.before = site.agents().before
    with pytest.raises(agents.Failed, match="differs from the original"):
        local.ask_store("n1", messages.AdoptCopies(volume=volume, files=files))
    assert move(local) == evacuation.Assessment()
    assert not os.listdir(incoming) and os.listdir(Path(site.target, "volumes/keys"))
    assert restored_file(site, copy) == content


@pytest.mark.tier3
def test_moved_copies_are_merged_with_those_of_the_machine_that_stays(site: Site) -> None:
    volume = site.create_volume(file="first")
    first, local = site.back_up(volume), leave(site)
    (site.path(volume) / "file").write_text("second")
    second = site.back_up(volume)
    assert move(local) == evacuation.Assessment()
    for path in Path(site.target, "volumes", volume, "copies").iterdir():
        if path.name != second.id:
            path.unlink()  # as after a kill just before the record was written
    assert move(local) == evacuation.Assessment()
    merged = copies.read_catalog(local).of(volume)
    assert [copy.time for copy in merged] == [first.time, second.time]
    assert [restored_file(site, copy) for copy in merged] == [b"first", b"second"]


def test_shared_mount_strands_nothing_and_an_unreachable_machine_is_unknown(site: Site) -> None:
    site.back_up(volume := site.create_volume(file="text"))
    files = set(Path(site.target).rglob("*"))
    assert move(WithLeavingMachine(site, Path(site.target))) == evacuation.Assessment()
    assert set(Path(site.target).rglob("*")) == files
    (local := leave(site)).down = frozenset({"n1"})
    with pytest.raises(errors.ConvergeError, match="no control-plane machine that stays"):
        move(local)
    local.down = frozenset({OLD})
    assessment = move(local)
    assert assessment.unknown == {OLD: f"{OLD} is down"} and not assessment.stranded
    assert f"PVC default/{site.claim_name(volume)}" in (assessment.unaccounted or ())


def test_copies_are_still_found_after_volume_backups_were_turned_off(site: Site) -> None:
    site.back_up(volume := site.create_volume(file="text"))
    local, replace = leave(site), msgspec.structs.replace
    settings = local.inventory.settings
    local.inventory = replace(
        local.inventory, settings=replace(settings, backup=replace(settings.backup, volumes=False))
    )
    assert [each.volume for each in evacuation.assess(local, [OLD]).stranded] == [volume]
    with pytest.raises(errors.ConvergeError, match="while volume backups are off"):
        move(local)


def test_proof_finds_a_flipped_bit_and_a_lost_key_and_the_next_copy_is_whole(site: Site) -> None:
    def prove() -> records.Proof:
        site.wake_store()
        code = subprocess.run([*site.store_command(), "--prove=true"], check=False).returncode
        result = records.proof_of(site.pv(volume))
        assert code == bool(result.failure)
        return result

    volume = site.create_volume(data=os.urandom(50_000).hex())
    site.back_up(volume)
    packs = Path(site.target, "volumes", volume, "data").glob("*/*")
    pack = max(packs, key=lambda path: path.stat().st_size)
    content = bytearray(pack.read_bytes())
    content[1000] ^= 1
    pack.write_bytes(content)
    assert pack.name in prove().failure
    now = datetime.datetime.now(datetime.UTC)
    held = holdings.read(site.agents(), [site.pv(volume)], now)
    (described,) = listing.describe([site.pv(volume)], [], site.inventory.settings, now, held)
    assert described.problem.startswith("failed its proof") and described.proved is None

    assert site.back_up(volume).added_bytes > 50_000
    assert prove().failure == ""
    with site.as_second_cluster():
        assert "does not have the repository's key" in prove().failure
