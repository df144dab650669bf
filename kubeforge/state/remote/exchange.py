"""Pushes and pulls the state, without overwriting changes that only one side has."""

from __future__ import annotations

import contextlib
import shutil
import tempfile
from collections.abc import Iterator, Sequence
from concurrent import futures
from pathlib import Path

import msgspec
import paramiko

from kubeforge import errors
from kubeforge.inventory import model
from kubeforge.ssh import client as ssh
from kubeforge.state import encryption, identity
from kubeforge.state import local as states
from kubeforge.state.remote import archive, machines, revisions


class Connection(msgspec.Struct, frozen=True):
    """An SSH connection to a control-plane machine."""

    machine: model.Machine
    client: paramiko.SSHClient


@contextlib.contextmanager
def connected(
    control_plane: Sequence[model.Machine], state: states.ClusterState
) -> Iterator[tuple[list[Connection], list[ssh.Unreachable]]]:
    """Connect to all reachable machines, without creating a state directory."""
    asked = [machine for machine in control_plane if machine.address]
    found: list[Connection] = []
    problems: list[ssh.Unreachable] = []
    with tempfile.TemporaryDirectory(prefix="kubeforge-") as folder, contextlib.ExitStack() as stack:
        known_hosts = Path(folder) / "known_hosts"
        if state.known_hosts.exists():
            shutil.copyfile(state.known_hosts, known_hosts)

        def connect(machine: model.Machine) -> None:
            own = contextlib.ExitStack()
            try:
                found.append(Connection(machine, own.enter_context(ssh.connect(machine, known_hosts))))
                stack.push(own)
            except ssh.Unreachable as error:
                problems.append(error)

        with futures.ThreadPoolExecutor(max_workers=max(1, len(asked))) as pool:
            list(pool.map(connect, asked))
        yield sorted(found, key=lambda one: one.machine.name), problems


class Newest(msgspec.Struct, frozen=True):
    """The newest revision on the control plane, and a machine that has it."""

    revision: archive.Revision | None
    source: Connection | None
    found: dict[str, machines.StoredState]


def newest(connections: Sequence[Connection], cluster: identity.Cluster | None, name: str) -> Newest:
    """Find the newest revision.

    Machines without root access are ignored, as are those of another cluster, judged by ID or else by `name`.
    """

    def ours(one: machines.StoredState) -> bool:
        if one.cluster is None:
            return True
        return one.cluster.id == cluster.id if cluster else one.cluster.name == name

    def ask(one: Connection) -> machines.StoredState | None:
        try:
            return machines.read_status(one.client, one.machine)
        except ssh.Unreachable:
            return None

    with futures.ThreadPoolExecutor(max_workers=max(1, len(connections))) as pool:
        answers = zip(connections, pool.map(ask, connections), strict=True)
        told = [(one, answer) for one, answer in answers if answer and ours(answer)]
    having = [(answer.revision, one) for one, answer in told if answer.revision]
    revision, source = max(having, key=lambda pair: pair[0], default=(None, None))
    return Newest(revision, source, {one.machine.name: answer for one, answer in told})


def fetch(
    state: states.ClusterState, name: str, connections: Sequence[Connection], *, force: bool = False
) -> bool:
    """Pull the cluster's state if it is newer, and return whether it was.

    The caller must hold the state directory's lock.

    Raises: errors.StateError if the two copies have diverged, or the archive cannot be read or decrypted.
    """
    top = newest(connections, identity.read(state), name)
    here, lasting = _digests(state) if has_keys(state) else ("", "")
    verdict = revisions.compare(here, revisions.read(state), top.revision, lasting)
    if verdict == "apart" and not force:
        raise _diverged_error(state, top)
    if top.revision is None or top.source is None or (verdict != "fetch" and not force):
        if top.revision is not None and verdict == "same" and here:
            revisions.write(state, revisions.LastSync(top.revision, here, lasting))
        return False
    if not top.revision.sealed and (state.root / "machines/backend").exists():
        raise errors.StateError(
            (
                f"the cluster has a newer state (revision {top.revision.number}), but without the "
                "Pulumi state, which is only shared when it is encrypted"
            ),
            hint=(
                f"on the computer of the last up, run kubeforge state push with {encryption.VARIABLE} set, "
                f"or copy {state.root} from there"
            ),
        )
    try:
        data = machines.read(top.source.client, top.source.machine, top.revision)
    except ssh.Unreachable as error:
        raise errors.StateError(f"the cluster's state cannot be read: {error}", hint="run again") from error
    passphrase = encryption.passphrase()
    if top.revision.sealed and not passphrase:
        raise errors.StateError(
            "the cluster's copy of the state is encrypted with a passphrase", hint=encryption.HINT
        )
    content = archive.unpack(data, passphrase)
    _check_cluster_name(content, name, top.source.machine)
    if force and here:
        save_replaced(state, archive.pack(archive.files(state, sealed=True), ""))
    revisions.write(state, revisions.LastSync(top.revision, ""))
    archive.replace(state, content, sealed=top.revision.sealed)
    revisions.write(state, revisions.LastSync(top.revision, *_digests(state)))
    return True


def publish(
    state: states.ClusterState,
    name: str,
    connections: Sequence[Connection],
    *,
    new: bool,
    force: bool = False,
) -> archive.Revision | None:
    """Push the state to machines with an older one. Return its revision, or None without any target.

    Machines that belong to no cluster get it only with `new`.

    Raises: ssh.Unreachable; errors.StateError if the cluster's state is newer, or encrypted with no
    passphrase set.
    """
    top = newest(connections, identity.read(state), name)
    targets = [one for one in connections if (at := top.found.get(one.machine.name)) and (new or at.cluster)]
    if not targets:
        return None
    passphrase = encryption.passphrase()
    seen = revisions.read(state)
    here, lasting = _digests(state)
    verdict = revisions.compare(here, seen, top.revision, lasting)
    if verdict in ("apart", "fetch") and not force:
        raise _diverged_error(state, top)
    content = archive.files(state, sealed=bool(passphrase))
    revision = top.revision
    if force or verdict != "same" or revision is None or (passphrase and not revision.sealed):
        last = max((one.number for one in (top.revision, seen and seen.revision) if one), default=0)
        revision = archive.Revision(last + 1, archive.digest(content), bool(passphrase))
    lacking = [one for one in targets if top.found[one.machine.name].revision != revision]
    if lacking and top.revision and top.revision.sealed and not passphrase and not force:
        raise errors.StateError(
            ("the cluster's copy of the state is encrypted, and no passphrase is set to encrypt the new one"),
            hint=encryption.HINT,
        )
    if force and top.revision and top.source and lacking:
        save_replaced(state, machines.read(top.source.client, top.source.machine, top.revision))
    if lacking:
        data = archive.pack(content, passphrase)
        with futures.ThreadPoolExecutor(max_workers=len(lacking)) as pool:
            list(pool.map(lambda one: machines.write(one.client, one.machine, revision, data), lacking))
    revisions.write(state, revisions.LastSync(revision, here, lasting))
    return revision


def _digests(state: states.ClusterState) -> tuple[str, str]:
    """Return the digests of all shared files and of the irreplaceable ones."""
    files = archive.files(state, sealed=True)
    return archive.digest(files), archive.digest(archive.irreplaceable(files))


def has_keys(state: states.ClusterState) -> bool:
    return (state.pki / "ca.crt").exists()


def exists_remotely(state: states.ClusterState, name: str, connections: Sequence[Connection]) -> bool:
    """Return whether the control plane has a copy of the state."""
    return newest(connections, identity.read(state), name).revision is not None


def save_replaced(state: states.ClusterState, data: bytes) -> None:
    """Save the state that a forced sync overwrites. Only the latest copy is kept."""
    states.write_atomic(state.replaced, data)


def _check_cluster_name(content: archive.Files, name: str, machine: model.Machine) -> None:
    """Raise errors.StateError if the archive belongs to a cluster with another name."""
    try:
        cluster = msgspec.json.decode(content["cluster.json"], type=identity.Cluster)
    except (KeyError, msgspec.DecodeError) as error:
        raise errors.StateError(f"the state on {machine.name} does not name its cluster") from error
    if cluster.name != name:
        raise errors.StateError(
            f"{machine.name} belongs to the cluster {cluster.name}, not to {name}",
            hint=f"to manage that cluster, set `name: {cluster.name}` in the inventory",
        )


def _diverged_error(state: states.ClusterState, top: Newest) -> errors.StateError:
    where = (
        f"revision {top.revision.number}, on {top.source.machine.name}" if top.revision and top.source else ""
    )
    return errors.StateError(
        (
            f"the state in {state.root} and the cluster's copy ({where}) have diverged: each has "
            "changes that the other lacks"
        ),
        hint=(
            "keep the cluster's copy with `kubeforge state pull --force`, or the local one with "
            "`kubeforge state push --force`; the replaced copy is saved in replaced.tar.gz"
        ),
    )
