"""The state directory, state archive and backup that the code of earlier releases writes."""

import base64
import datetime
import getpass
import grp
import os
import shutil
import types

import msgspec
import pytest
import yaml
from ansible_collections.kubeforge.machine.plugins.remote import datastore as datastore_program

from kubeforge.backups import datastore, restore_preparation
from kubeforge.inventory import load, members
from kubeforge.objects import builtin_objects
from kubeforge.pki import issuing as pki
from kubeforge.remote_state import archive, revisions
from kubeforge.state import encryption, identity
from kubeforge.state import local as states
from kubeforge.workloads import stale_nodes
from tests.component.apiserver.running_server import Launcher
from tests.component.kubeforge.previous_release import PreviousRelease
from tests.e2e.released import LAST_WITH_SHARED_PROXY, RELEASED

PASSPHRASE = "a passphrase for the tests"
NODES = ("cp1", "w1")
SECRETS = "/api/v1/namespaces/default/secrets"
_OPEN_STATE = """
import datetime, pathlib, threading
from kubeforge.inventory import load, members
from kubeforge.state import local
directory, now = pathlib.Path(sys.argv[1]), datetime.datetime.now(datetime.UTC)
inventory, state = load.load(directory / "inventory.yml"), local.ClusterState(directory / "state")
"""
_CREATE_STATE = """
from kubeforge.stages.pki import stage as pki
from kubeforge.state import encryption, identity
from kubeforge.state.remote import archive, revisions
state.create_directory()
identity.ensure_cluster_identity(state, inventory.settings.name, now)
pki.run(inventory, state, now, joining=frozenset())
members.record_members(state, inventory)
for passphrase in ("", encryption.read_passphrase()):
    files = archive.read_files(state, sealed=bool(passphrase))
    revision = archive.Revision(1, archive.content_digest(files), bool(passphrase))
    (directory / revision.file_name).write_bytes(archive.pack_archive(files, passphrase))
revisions.write(state, revisions.LastSync(revision, revision.digest))
"""
_APPLY_AND_BACK_UP = """
from ansible_collections.kubeforge.machine.plugins.remote import datastore
from kubeforge.operations.backup import stage as backup
from kubeforge.stages.builtin_objects import stage as builtin_objects
assert builtin_objects.apply(inventory, state, lambda *_: None)
datastore.run({"operation": "save", "store": "sqlite", "data": sys.argv[2], "file": sys.argv[3]}, False)
backup._write_archive(inventory, state, pathlib.Path(sys.argv[3]), directory / "backup.tar", "the backup")
"""


def start_api_server(launcher, state, database):
    server = launcher(
        datastore=f"sqlite:///{database}", encryption_provider_config=str(state.encryption_config_file)
    )
    state.super_admin_kubeconfig.write_text(server.kubeconfig().read_text())
    return server


@pytest.fixture(scope="module", params=[RELEASED[-1], LAST_WITH_SHARED_PROXY])
def old(request, tmp_path_factory):
    """A cluster of the release, with built-in objects, an encrypted Secret and a backup."""
    release = PreviousRelease(tmp_path_factory.mktemp("release"), request.param)
    directory = tmp_path_factory.mktemp("old")
    groups = {
        "control_plane": {"hosts": {"cp1": {"ansible_host": "192.0.2.11"}}},
        "workers": {"hosts": {"w1": {"ansible_host": "192.0.2.21"}}},
    }
    settings = {"name": "shop", "datastore": "sqlite", "metrics_server": False}
    inventory = {"all": {"vars": {"kubeforge": settings}, "children": groups}}
    (directory / "inventory.yml").write_text(yaml.safe_dump(inventory))
    state, launcher = states.ClusterState(directory / "state"), Launcher(tmp_path_factory.mktemp("server"))
    launcher.program = release.command("control_plane.apiserver")
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv(encryption.PASSPHRASE_VARIABLE, PASSPHRASE)
        release.run(_OPEN_STATE + _CREATE_STATE, directory)
        own_kubeconfig = state.super_admin_kubeconfig.read_text()
        try:
            admin = start_api_server(launcher, state, directory / "live.db").admin
            for name in NODES:
                assert admin.post("/api/v1/nodes", {"metadata": {"name": name}}).status == 201
            # The controller manager would publish this, by which a restore recognizes its own cluster.
            ca = {"ca.crt": (state.pki_dir / "ca.crt").read_text()}
            for namespace in ("default", "kube-system"):
                config_map = {"metadata": {"name": "kube-root-ca.crt"}, "data": ca}
                assert admin.post(f"/api/v1/namespaces/{namespace}/configmaps", config_map).status == 201
            secret = {"metadata": {"name": "kept"}, "stringData": {"key": "from the old release"}}
            assert admin.post(SECRETS, secret).status == 201
            release.run(
                _OPEN_STATE + _APPLY_AND_BACK_UP, directory, directory / "live.db", directory / "copy"
            )
        finally:
            launcher.close()
    state.super_admin_kubeconfig.write_text(own_kubeconfig)
    assert base64.b64encode(b"from the old release") not in (directory / "copy").read_bytes()
    return types.SimpleNamespace(
        commit=request.param,
        directory=directory,
        state=state,
        inventory=load.load(directory / "inventory.yml"),
        release=release,
    )


def copy_state(old, directory):
    return states.ClusterState(shutil.copytree(old.state.root, directory / "state"))


def update_keys(old, state):
    result = pki.run(old.inventory, state, datetime.datetime.now(datetime.UTC), joining=frozenset())
    return {(change.machine, change.path) for change in result.changes}


def test_state_directory_keeps_its_identity_members_and_keys(old, tmp_path):
    state = copy_state(old, tmp_path)
    keys = archive.irreplaceable_files(archive.read_files(state, sealed=True))
    assert identity.read(state).name == "shop" and not state.is_new_cluster
    assert tuple(members.read(state)) == NODES
    # Otherwise, the first command would take the state for changed or diverged.
    assert revisions.read(state).digest == archive.content_digest(archive.read_files(state, sealed=True))
    changed_paths = {path for machine, path in update_keys(old, state) if machine}
    assert changed_paths <= {"kube-proxy.conf"}
    assert keys.items() <= archive.read_files(state, sealed=True).items()


@pytest.mark.parametrize("suffix", ["tar.gz", "tar.gz.vault"])
def test_state_archive_gives_a_new_admin_host_the_same_state(old, tmp_path, suffix):
    (file,) = old.directory.glob(f"*.{suffix}")
    state, revision = states.ClusterState(tmp_path / "state"), archive.parse_revision(file.name)
    content = archive.unpack_archive(file.read_bytes(), PASSPHRASE)
    archive.replace_shared_files(state, content, sealed=revision.sealed)
    assert archive.content_digest(archive.read_files(state, sealed=revision.sealed)) == revision.digest
    assert identity.cluster_fingerprint(state) == identity.cluster_fingerprint(old.state)
    assert {path for machine, path in update_keys(old, state) if machine} <= {"kube-proxy.conf"}


@pytest.mark.parametrize("old", [RELEASED[-1]], indirect=True)  # There is no rollback to earlier ones.
def test_older_release_opens_the_state_again_after_an_upgrade(old, tmp_path):
    state = copy_state(old, tmp_path)
    update_keys(old, state)
    members.record_members(state, old.inventory)
    stale_nodes.record(state, ["w2"])
    files = archive.read_files(state, sealed=False)
    (tmp_path / "archive").write_bytes(archive.pack_archive(files, ""))
    shutil.copy(old.directory / "inventory.yml", tmp_path)
    script = """
from kubeforge.stages.pki import stage as pki
from kubeforge.state.remote import archive
pki.run(inventory, state, now, joining=frozenset())
files = archive.unpack_archive((directory / "archive").read_bytes(), "")
print(*members.read(state), archive.content_digest(files))
"""
    assert old.release.run(_OPEN_STATE + script, tmp_path).split() == [*NODES, archive.content_digest(files)]


@pytest.mark.parametrize("is_new_cluster", [False, True], ids=["same-cluster", "new-cluster"])
def test_backup_is_restored(old, tmp_path, monkeypatch, is_new_cluster):
    monkeypatch.setenv(encryption.PASSPHRASE_VARIABLE, PASSPHRASE)
    state = states.ClusterState(tmp_path / "state") if is_new_cluster else copy_state(old, tmp_path)
    identity.ensure_cluster_identity(state, "shop", datetime.datetime.now(datetime.UTC))
    update_keys(old, state)
    group = grp.getgrgid(os.getgid()).gr_name
    monkeypatch.setattr(shutil, "chown", lambda path, user, _, real=shutil.chown: real(path, user, group))
    with restore_preparation.open_backup(old.directory / "backup.tar") as contents:
        adaptation = restore_preparation.plan_adaptation(contents, old.inventory, state)
        plan = restore_preparation.plan_restore(contents, old.inventory, state, contents.found)
        (tmp_path / "changes").write_bytes(msgspec.json.encode(plan.changes))
        parameters = {
            "store": "sqlite",
            "data": str(tmp_path / "live.db"),
            "owner": getpass.getuser(),
            "file": str(contents.backup.data),
            "changes": str(tmp_path / "changes"),
            "revision": datastore.revision_after_restore(),
        }
        datastore_program.stage_restored_data(parameters)
    assert adaptation.foreign == is_new_cluster
    os.rename(datastore_program.live_and_staged_paths(parameters)[1], parameters["data"])
    launcher = Launcher(tmp_path)
    try:
        admin = start_api_server(launcher, state, parameters["data"]).admin
        assert base64.b64decode(admin.get(f"{SECRETS}/kept").json["data"]["key"]) == b"from the old release"
        builtin_objects.apply(old.inventory, state, lambda *_: None)
        assert builtin_objects.plan_changes(old.inventory, state) == ()
    finally:
        launcher.close()
