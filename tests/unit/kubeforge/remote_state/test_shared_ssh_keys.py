"""Admin hosts share the machines' pinned host keys, and private SSH keys only if they are encrypted."""

import datetime

import paramiko
import pytest

from kubeforge.inventory import model
from kubeforge.providers.local import keys
from kubeforge.remote_state import archive, exchange, machines
from kubeforge.state import encryption, identity
from kubeforge.state import local as states

CONNECTIONS = [exchange.Connection(model.Machine(name="cp1", address="10.0.0.1", groups=()), None)]


@pytest.fixture
def stored(monkeypatch):
    """The archives on the control plane."""
    archives = {}
    monkeypatch.delenv(encryption.PASSPHRASE_VARIABLE, raising=False)
    monkeypatch.setattr(
        machines, "read_status", lambda *_: machines.StoredState(None, max(archives, default=None))
    )
    monkeypatch.setattr(machines, "read", lambda client, machine, revision: archives[revision])
    monkeypatch.setattr(machines, "write", lambda *arguments: archives.update([arguments[2:]]))
    return archives


@pytest.fixture
def first(tmp_path, stored):
    state = states.ClusterState(tmp_path / "first")
    identity.ensure_cluster_identity(state, "shop", datetime.datetime.now(datetime.UTC))
    states.write_atomic(state.pki_dir / "ca.crt", "CA")
    return state


def push(state):
    return exchange.publish_state(state, "shop", CONNECTIONS, new=True)


def pull(state):
    return exchange.pull_state_if_newer(state, "shop", CONNECTIONS)


def pin(state, *entries):
    states.write_atomic(state.known_hosts, "".join(f"{host} ssh-ed25519 {key}\n" for host, key in entries))


def pins(state):
    return sorted(tuple(line.split()[::2]) for line in state.known_hosts.read_text().splitlines())


def test_pins_reach_other_admin_hosts_without_losing_their_own(first, tmp_path):
    second = states.ClusterState(tmp_path / "second")
    pin(first, ("cp1", "A"), ("[w1]:2222", "B"), ("w2", "C"), ("*", "Wildcard"))
    push(first)
    pin(second, (paramiko.HostKeys.hash_host("cp1"), "FirstUse"), ("w3", "D"))
    assert pull(second)
    assert pins(second) == [("[w1]:2222", "B"), ("cp1", "A"), ("w2", "C"), ("w3", "D")]

    pin(first, ("cp1", "A"), ("[w1]:2222", "Reinstalled"))
    assert push(first).number == push(first).number == 2
    assert pull(second)
    assert pins(second) == [("[w1]:2222", "Reinstalled"), ("cp1", "A"), ("w3", "D")]


def test_private_ssh_keys_leave_an_archive_that_is_not_encrypted(first, stored, tmp_path, monkeypatch):
    def private_files():
        with monkeypatch.context() as patch:
            patch.setattr(archive, "should_archive", lambda name, sealed: True)
            files = archive.unpack_archive(stored[max(stored)], "secret")
        return sorted(name for name, content in files.items() if b"PRIVATE KEY" in content)

    keys.load_or_generate(first.root / "machines/id_ed25519")
    public_key = keys.public_host_key(first.root / "machines/host_keys/w1", is_new=True)
    with monkeypatch.context() as release_07:
        release_07.setattr(
            archive, "_SHARED_PATTERNS", archive._SHARED_PATTERNS + archive._ENCRYPTED_ONLY_PATTERNS
        )
        push(first)
    assert private_files()
    assert push(first).number == 2 and not private_files()
    first.revision_file.unlink()
    assert not pull(first) and push(first).number == 2

    second = states.ClusterState(tmp_path / "second")
    states.write_atomic(second.root / "machines/id_ed25519", "copied by hand")
    assert pull(second) and (second.root / "machines/id_ed25519").exists()
    assert keys.public_host_key(second.root / "machines/host_keys/w1", is_new=False) == public_key

    monkeypatch.setenv(encryption.PASSPHRASE_VARIABLE, "secret")
    assert push(first).sealed and private_files() == ["machines/host_keys/w1", "machines/id_ed25519"]
