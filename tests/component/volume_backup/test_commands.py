"""`kubeforge volumes`, as an administrator runs it. Only SSH, and with it the cluster's lock, is left out."""

import json
from pathlib import Path

import pytest

from control_plane.api import resources
from control_plane.lib.volume_copies import records
from kubeforge.backups import datastore
from kubeforge.cli import common, volume_actions
from kubeforge.state import encryption
from kubeforge.volumes import agents, copies, preview
from tests.component.node_storage import storage_node
from tests.component.volume_backup.backup_site import Killed, Site, Volumes
from tests.support import waiting


@pytest.mark.tier3
def test_volume_is_listed_copied_restored_moved_and_forgotten(site: Site, volumes: Volumes) -> None:
    volume = site.create_volume(file="copied")
    name, file = site.claim_name(volume), site.path(volume) / "file"
    assert f"none yet  /var/lib/kubeforge/volumes/{volume}" in volumes("list").replace("   ", "  ")
    assert "has no copy" in volumes(f"restore {name} --yes", expect=7)
    assert f"Copied PVC default/{name}" in volumes("backup")
    (copy,) = json.loads(volumes(f"copies {name} -o json"))["copies"]
    assert copy["id"][:8] in volumes("copies")

    file.write_text("changed")
    assert "data kept" in volumes(f"restore {name} --dry-run")
    assert "nothing was changed" in volumes(f"restore {name}", expect=130, answer="n\n")
    volumes(f"restore {name} --into beside --to n2 --at {copy['id'][:8]}", answer="y\n")
    assert file.read_text() == "changed"
    assert (site.path(site.pvc("beside")["spec"]["volumeName"], "n2") / "file").read_text() == "copied"
    assert "The previous files are kept" in volumes(f"restore {name} --yes")
    assert "n1 keeps old data" in volumes("list")

    assert f"Moved PVC default/{name} to n2." in volumes("move --node n1 --yes")
    assert "No volume has to move" in volumes(f"move {name} --to n2")
    assert "n2 lacks no volume" in volumes("restore --node n2")
    assert "No move or restore is unfinished" in volumes("resume")
    volumes(f"forget {name} --yes")
    assert "There are no copies" in volumes(f"copies {name}")


@pytest.mark.tier3
@pytest.mark.parametrize("text", ["first", "second"])
def test_restore_after_an_interrupted_one_uses_the_copy_that_it_names(
    site: Site, volumes: Volumes, text: str
) -> None:
    volume, ids = site.create_volume(), {}
    for content in ("first", "second"):
        (site.path(volume) / "file").write_text(content)
        ids[content] = site.back_up(volume).id[:8]
    with pytest.raises(Killed):
        site.run(site.plan_restore(volume, at=ids["first"]), site.killed_at("Activate"))
    output = volumes(f"restore {site.claim_name(volume)} --at {ids[text]} --yes")
    assert (site.path(volume) / "file").read_text() == text
    assert output.count("Restored PVC") == (1 if text == "first" else 2)


@pytest.mark.tier3
def test_forget_does_not_take_a_recreated_pvc_for_the_deleted_one(site: Site, volumes: Volumes) -> None:
    old = site.create_volume(file="old")
    name = site.claim_name(old)
    site.back_up(old)
    site.api(lambda api: api.delete(resources.PERSISTENT_VOLUME_CLAIMS, name, "default"))
    waiting.eventually(lambda: not site.path(old).exists(), "the deletion of the volume")
    new = site.api(lambda api: storage_node.create_pvc(api, name))
    waiting.eventually(lambda: storage_node.is_bound(site.pvc(name)), "a bound PVC")
    site.back_up(new)
    refusal = volumes(f"forget {name} --yes", expect=3)
    assert f"{old} was deleted" in refusal and f"{new} still exists" in refusal
    volumes(f"forget {old} --yes")
    assert [copy.volume for copy in copies.read_catalog(site.agents()).named(f"default/{name}")] == [new]


@pytest.mark.tier3
def test_lost_node_is_previewed_and_a_volume_without_a_copy_blocks_no_other(
    site: Site, volumes: Volumes, monkeypatch: pytest.MonkeyPatch
) -> None:
    copied, uncopied = site.create_volume("n2", file="text"), site.create_volume("n2")
    site.back_up(copied, "n2")
    problem = f"PVC default/{site.claim_name(uncopied)} has no copy"
    monkeypatch.setattr(agents.Agents, "run_script", site.agents("n2").run_script)
    assert preview.lines(site.inventory, site.state, (), common.now()) == []
    with site.not_ready("n2"):
        lines = preview.lines(site.inventory, site.state, (), common.now())
        assert lines[0].endswith("kubeforge volumes restore --node n2") and problem in lines
        assert any(line.startswith("  data lost   the writes of the last") for line in lines)
        assert problem in volumes("restore --node n2 --yes", expect=7)
    assert (site.path(copied) / "file").read_text() == "text"


@pytest.mark.tier3
@pytest.mark.parametrize("code", [0, 7], ids=["warning", "failure"])
def test_objects_are_backed_up_although_a_volume_has_a_problem(
    site: Site, volumes: Volumes, monkeypatch: pytest.MonkeyPatch, tmp_path: Path, code: int
) -> None:
    """The site has no machine whose datastore could be saved."""
    volume, file = site.create_volume(), tmp_path / "objects.tar"
    name, patch = site.claim_name(volume), {"metadata": {"annotations": {records.MODE: "typo"}}}
    site.api(lambda api: api.patch(resources.PERSISTENT_VOLUME_CLAIMS, name, patch, "default"))
    listed = [each for each in volume_actions.read_volumes(site.inventory, site.state) if each.name == volume]
    monkeypatch.setattr(volume_actions, "read_volumes", lambda *_: listed)  # without the other tests' volumes
    monkeypatch.setattr(agents.Agents, "run_script", site.agents(*(["n1"] if code else [])).run_script)
    monkeypatch.setattr(common, "require_converged", lambda *_: None)
    monkeypatch.setattr(datastore, "save", lambda inventory, state, target, step: target.write_text("data"))
    output = volumes(f"{file} --volumes", expect=code, command="backup")
    assert file.exists() and ("was not copied" if code else "must be live, pause or off") in output


@pytest.mark.parametrize(
    ("arguments", "code", "message"),
    [
        ("move", 64, "name either PVCs or --node"),
        ("move shop/none", 3, "shop/none has no local volume"),
        ("move --node n1 --to n9", 3, "n9 is not a ready node"),
        ("restore --node n9", 3, "there is no node n9"),
        ("restore a b --into c", 64, "exactly one PVC"),
        ("restore shop/none", 7, "shop/none has no copy"),
        ("backup none", 3, "default/none has no local volume"),
        ("forget none", 3, "none has no copies"),
    ],
)
def test_mistake_is_explained(volumes: Volumes, arguments: str, code: int, message: str) -> None:
    assert message in volumes(arguments, expect=code)


@pytest.mark.tier3
def test_take_over_needs_the_passphrase_and_consent_and_survives_an_interruption(
    site: Site, volumes: Volumes, monkeypatch: pytest.MonkeyPatch
) -> None:
    site.back_up(volume := site.create_volume(file="text"))
    with site.as_second_cluster():
        with monkeypatch.context() as mistyped:
            mistyped.setenv(encryption.PASSPHRASE_VARIABLE, "correct house")
            assert "the passphrase is wrong" in volumes("take-over --yes", expect=9)
        assert "nothing was changed" in volumes("take-over", expect=130, answer="n\n")
        with monkeypatch.context() as killing, pytest.raises(Killed):
            killing.setattr(agents.Agents, "run_script", site.killed_at("TakeOverCopies").run_script)
            volumes("take-over --yes")
        assert "belong to another cluster" in volumes(f"backup {volume}", expect=7)
        volumes("take-over", answer="y\n")
        volumes(f"backup {volume}")
    volumes("take-over --yes")
