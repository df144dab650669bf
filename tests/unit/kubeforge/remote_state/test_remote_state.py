"""The state stored on the control plane: an archive's contents, and which copy is newer."""

import io
import tarfile
from pathlib import Path

import paramiko
import pytest

from kubeforge import errors
from kubeforge.inventory import load
from kubeforge.remote_state import archive, machines, revisions
from kubeforge.ssh import client as ssh
from kubeforge.state import local as states


@pytest.fixture
def state(tmp_path: Path) -> states.ClusterState:
    state = states.ClusterState(tmp_path / "a")
    for name in (
        "cluster.json",
        "admin.conf",
        "pki/etcd/ca.key",
        "pki/bootstrap-token",
        "files/w1/kube-proxy.conf",
        "files/w1/bootstrap-kubelet.conf",
        "machines/passphrase",
        "machines/backend/.pulumi/stacks/kubeforge/a.json",
        "machines/backend/.pulumi/history/a.json",
        "bundle/wheel.whl",
        "logs/converge.log",
    ):
        states.write_atomic(state.root / name, name)
    return state


def test_state_archive_includes_pulumi_state_only_when_encrypted(
    state: states.ClusterState,
) -> None:
    unencrypted = archive.read_files(state, sealed=False)
    assert list(unencrypted) == ["cluster.json", "files/w1/kube-proxy.conf", "pki/etcd/ca.key"]
    assert archive.read_files(state, sealed=True).keys() - unencrypted.keys() == {
        "machines/passphrase",
        "machines/backend/.pulumi/stacks/kubeforge/a.json",
    }


@pytest.mark.parametrize("passphrase", ["", "correct horse"])
def test_state_archive_round_trips(state: states.ClusterState, tmp_path: Path, passphrase: str) -> None:
    content = archive.read_files(state, sealed=bool(passphrase))
    target_state = states.ClusterState(tmp_path / "b")
    states.write_atomic(target_state.root / "pki/old.key", "of a machine that left")
    states.write_atomic(target_state.root / "admin.conf", "this operator's own")
    unpacked = archive.unpack_archive(archive.pack_archive(content, passphrase), passphrase)
    archive.replace_shared_files(target_state, unpacked, sealed=bool(passphrase))
    assert archive.read_files(target_state, sealed=True) == content
    assert (target_state.root / "admin.conf").read_text() == "this operator's own"


def test_unexpected_files_in_state_archive_are_ignored() -> None:
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w:gz") as tar:
        for name in (
            "pki/../../../.bashrc",
            "/etc/passwd",
            "admin.conf",
            "machines/passphrase",
            "pki/ca.crt",
        ):
            entry = tarfile.TarInfo(name)
            entry.size = 1
            tar.addfile(entry, io.BytesIO(b"x"))
        link = tarfile.TarInfo("pki/ca.key")
        link.type, link.linkname = tarfile.SYMTYPE, "/etc/passwd"
        tar.addfile(link)
    assert list(archive.unpack_archive(buffer.getvalue(), "")) == ["pki/ca.crt"]
    with pytest.raises(errors.StateError, match="damaged"):
        archive.unpack_archive(buffer.getvalue()[:60], "")


_ONE, _TWO, _OTHER = (archive.Revision(n, d * 16) for n, d in ((1, "a"), (2, "b"), (2, "c")))


@pytest.mark.parametrize(
    ("here", "seen", "cluster", "verdict"),
    [
        pytest.param("", None, None, "same", id="nothing-anywhere"),
        pytest.param("", None, _ONE, "fetch", id="no-folder"),
        pytest.param("x", revisions.LastSync(_ONE, ""), _ONE, "fetch", id="a-fetch-was-interrupted"),
        pytest.param("x", None, None, "newer", id="not-on-the-cluster-yet"),
        pytest.param(_ONE.digest, None, _ONE, "same", id="copied-by-hand"),
        pytest.param("x", None, _ONE, "apart", id="an-old-copy-by-hand"),
        pytest.param("x", revisions.LastSync(_ONE, "x"), _ONE, "same", id="nothing-new"),
        pytest.param("x", revisions.LastSync(_ONE, "x"), _TWO, "fetch", id="somebody-changed-it"),
        pytest.param("x", revisions.LastSync(_TWO, "x"), _OTHER, "fetch", id="somebody-replaced-it"),
        pytest.param("x", revisions.LastSync(_TWO, "x"), _ONE, "newer", id="only-an-older-machine-answers"),
        pytest.param("y", revisions.LastSync(_ONE, "x"), _ONE, "newer", id="changed-here"),
        pytest.param("y", revisions.LastSync(_ONE, "x"), _TWO, "apart", id="changed-here-and-there"),
    ],
)
def test_state_comparison_picks_newer_side_and_detects_divergence(
    here: str, seen: revisions.LastSync | None, cluster: archive.Revision | None, verdict: str
) -> None:
    assert revisions.compare_revisions(here, seen, cluster) == verdict


@pytest.mark.parametrize(("lasting", "verdict"), [("keys", "fetch"), ("other keys", "apart"), ("", "apart")])
def test_local_certificate_changes_do_not_block_pulling_newer_state(lasting: str, verdict: str) -> None:
    last_sync = revisions.LastSync(_ONE, "x", lasting="keys")
    assert revisions.compare_revisions("y", last_sync, _TWO, lasting) == verdict
    assert revisions.compare_revisions("y", revisions.LastSync(_ONE, "x"), _TWO, lasting) == "apart"


def test_state_archive_name_encodes_its_revision() -> None:
    encrypted = archive.Revision(12, "0123456789abcdef", True)
    assert archive.parse_revision(encrypted.file_name) == encrypted
    assert archive.parse_revision("notes.txt") is None


def test_ssh_error_without_message_is_reported_by_type(
    state: states.ClusterState, monkeypatch: pytest.MonkeyPatch
) -> None:
    def raise_eof(*_: object, **__: object) -> None:
        raise EOFError

    monkeypatch.setattr(ssh, "run", raise_eof)
    machine = load.load(Path(__file__).parents[4] / "inventories/single.yml").machines[0]
    with (
        paramiko.SSHClient() as client,
        pytest.raises(ssh.Unreachable, match="the connection broke: EOFError"),
    ):
        machines.as_root(client, machine, t"true")


@pytest.mark.parametrize(
    ("here", "cluster", "verdict"),
    [
        pytest.param("y", _TWO, "same", id="it-arrived"),
        pytest.param("z", _TWO, "newer", id="it-arrived-and-the-state-changed-again"),
        pytest.param("y", _ONE, "newer", id="it-did-not-arrive"),
        pytest.param("y", _OTHER, "apart", id="somebody-else-changed-it"),
    ],
)
def test_interrupted_upload_is_not_taken_for_another_administrators_change(
    state: states.ClusterState, here: str, cluster: archive.Revision, verdict: str
) -> None:
    revisions.write(state, revisions.LastSync(_ONE, "x", sent=revisions.LastSync(_TWO, "y")))
    assert revisions.compare_revisions(here, revisions.read_last_sync(state, cluster), cluster) == verdict


def test_temporary_key_of_a_killed_run_is_not_shared_and_the_next_run_deletes_it(
    state: states.ClusterState,
) -> None:
    expected, leftover = archive.read_files(state, sealed=True), state.pki_dir / "etcd/.ca.key.28ovzh0v.tmp"
    leftover.write_text("key")
    assert archive.read_files(state, sealed=True) == expected
    with state.lock():
        assert not leftover.exists()
    assert archive.read_files(state, sealed=True) == expected
