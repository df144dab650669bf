"""Pushes and pulls the state, without overwriting changes that only one side has."""

import contextlib
import shutil
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path

import msgspec
import paramiko

from kubeforge import errors, fan_out
from kubeforge.inventory import model
from kubeforge.remote_state import archive, machines, pins, revisions
from kubeforge.ssh import client as ssh
from kubeforge.state import encryption, identity
from kubeforge.state import local as states


class Connection(msgspec.Struct, frozen=True):
    """An SSH connection to a control-plane machine."""

    machine: model.Machine
    client: paramiko.SSHClient


@contextlib.contextmanager
def connect_to_machines(
    control_plane: Sequence[model.Machine], state: states.ClusterState
) -> Iterator[tuple[list[Connection], list[ssh.Unreachable]]]:
    """Connect to all reachable machines, without creating a state directory."""
    addressable_machines = [machine for machine in control_plane if machine.address]
    connections: list[Connection] = []
    problems: list[ssh.Unreachable] = []
    with tempfile.TemporaryDirectory(prefix="kubeforge-") as directory, contextlib.ExitStack() as stack:
        known_hosts = Path(directory) / "known_hosts"
        if state.known_hosts.exists():
            shutil.copyfile(state.known_hosts, known_hosts)

        def connect(machine: model.Machine) -> None:
            resources = contextlib.ExitStack()
            try:
                connections.append(
                    Connection(machine, resources.enter_context(ssh.connect(machine, known_hosts)))
                )
                stack.push(resources)
            except ssh.Unreachable as error:
                problems.append(error)

        fan_out.run(connect, addressable_machines)
        yield sorted(connections, key=lambda connection: connection.machine.name), problems


class NewestRevision(msgspec.Struct, frozen=True):
    """The newest revision on the control plane, and a machine that has it."""

    revision: archive.Revision | None
    source: Connection | None
    found: dict[str, machines.StoredState]


def find_newest_revision(
    connections: Sequence[Connection], cluster: identity.Cluster | None, name: str
) -> NewestRevision:
    """Find the newest revision.

    Machines without root access are ignored, as are those of another cluster, judged by ID or else by `name`.
    """

    def is_same_cluster(stored_state: machines.StoredState) -> bool:
        if stored_state.cluster is None:
            return True
        return stored_state.cluster.id == cluster.id if cluster else stored_state.cluster.name == name

    def read_stored_state(connection: Connection) -> machines.StoredState | None:
        try:
            return machines.read_status(connection.client, connection.machine)
        except ssh.Unreachable:
            return None

    responses = zip(connections, fan_out.run(read_stored_state, connections), strict=True)
    matching_responses = [
        (connection, stored_state)
        for connection, stored_state in responses
        if stored_state and is_same_cluster(stored_state)
    ]
    candidates = [
        (stored_state.revision, connection)
        for connection, stored_state in matching_responses
        if stored_state.revision
    ]
    revision, source = max(candidates, key=lambda pair: pair[0], default=(None, None))
    return NewestRevision(
        revision,
        source,
        {connection.machine.name: stored_state for connection, stored_state in matching_responses},
    )


def pull_state_if_newer(
    state: states.ClusterState, name: str, connections: Sequence[Connection], *, force: bool = False
) -> bool:
    """Pull the cluster's state if it is newer, and return whether it was.

    The caller must hold the state directory's lock.

    Raises: errors.StateError if the two copies have diverged, or the archive cannot be read or decrypted.
    """
    newest_copy = find_newest_revision(connections, identity.read(state), name)
    local_digest, essential_digest = _state_digests(state) if has_local_ca(state) else ("", "")
    last_sync = _last_sync(state, newest_copy.revision)
    comparison = revisions.compare_revisions(local_digest, last_sync, newest_copy.revision, essential_digest)
    if comparison == "apart" and not force:
        raise _diverged_error(state, newest_copy)
    if newest_copy.revision is None or newest_copy.source is None or (comparison != "fetch" and not force):
        if newest_copy.revision is not None and comparison == "same" and local_digest:
            revisions.write(state, revisions.LastSync(newest_copy.revision, local_digest, essential_digest))
        return False
    if not newest_copy.revision.sealed and (state.root / "machines/backend").exists():
        raise errors.StateError(
            (
                f"the cluster has a newer state (revision {newest_copy.revision.number}), but without the "
                "Pulumi state, which is only shared when it is encrypted"
            ),
            hint=(
                "on the computer of the last up, run kubeforge state push with "
                f"{encryption.PASSPHRASE_VARIABLE} set, or copy {state.root} from there"
            ),
        )
    try:
        data = machines.read(newest_copy.source.client, newest_copy.source.machine, newest_copy.revision)
    except ssh.Unreachable as error:
        raise errors.StateError(f"the cluster's state cannot be read: {error}", hint="run again") from error
    passphrase = encryption.read_passphrase()
    if newest_copy.revision.sealed and not passphrase:
        raise errors.StateError(
            "the cluster's copy of the state is encrypted with a passphrase", hint=encryption.HINT
        )
    content = archive.unpack_archive(data, passphrase)
    _check_cluster_name(content, name, newest_copy.source.machine)
    if force and local_digest:
        save_replaced_state(state, archive.pack_archive(archive.read_files(state, sealed=True), ""))
    revisions.write(state, revisions.LastSync(newest_copy.revision, ""))
    pins.merge(state, content)
    archive.replace_shared_files(state, content, sealed=newest_copy.revision.sealed)
    revisions.write(state, revisions.LastSync(newest_copy.revision, *_state_digests(state)))
    return True


def publish_state(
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
    newest_copy = find_newest_revision(connections, identity.read(state), name)
    targets = [
        connection
        for connection in connections
        if (stored_state := newest_copy.found.get(connection.machine.name)) and (new or stored_state.cluster)
    ]
    if not targets:
        return None
    passphrase = encryption.read_passphrase()
    last_sync = _last_sync(state, newest_copy.revision)
    local_digest, essential_digest = _state_digests(state)
    comparison = revisions.compare_revisions(local_digest, last_sync, newest_copy.revision, essential_digest)
    if comparison in ("apart", "fetch") and not force:
        raise _diverged_error(state, newest_copy)
    revision = newest_copy.revision
    if (passphrase or not (revision and revision.sealed)) and pins.update_shared_copy(state):
        comparison, (local_digest, essential_digest) = "newer", _state_digests(state)
    content = archive.read_files(state, sealed=bool(passphrase))
    # Release 0.7 put the machines' private SSH keys into archives that are not encrypted.
    has_other_files = revision and not revision.sealed and revision.digest != archive.content_digest(content)
    needs_encryption = passphrase and not (revision and revision.sealed)
    if force or comparison != "same" or revision is None or needs_encryption or has_other_files:
        last_number = max(
            (
                candidate.number
                for candidate in (newest_copy.revision, last_sync and last_sync.revision)
                if candidate
            ),
            default=0,
        )
        revision = archive.Revision(last_number + 1, archive.content_digest(content), bool(passphrase))
    outdated_targets = [
        target for target in targets if newest_copy.found[target.machine.name].revision != revision
    ]
    if (
        outdated_targets
        and newest_copy.revision
        and newest_copy.revision.sealed
        and not passphrase
        and not force
    ):
        raise errors.StateError(
            ("the cluster's copy of the state is encrypted, and no passphrase is set to encrypt the new one"),
            hint=encryption.HINT,
        )
    if force and newest_copy.revision and newest_copy.source and outdated_targets:
        save_replaced_state(
            state, machines.read(newest_copy.source.client, newest_copy.source.machine, newest_copy.revision)
        )
    new_sync = revisions.LastSync(revision, local_digest, essential_digest)
    if outdated_targets:
        # Otherwise, the next run would take an interrupted upload for another administrator's change.
        if last_sync or not newest_copy.revision:
            revisions.write(state, msgspec.structs.replace(last_sync or new_sync, sent=new_sync))
        data = archive.pack_archive(content, passphrase)
        fan_out.run(
            lambda connection: machines.write(connection.client, connection.machine, revision, data),
            outdated_targets,
        )
    revisions.write(state, new_sync)
    return revision


def _last_sync(state: states.ClusterState, newest: archive.Revision | None) -> revisions.LastSync | None:
    """Return the last sync. Without a record, it is the `newest` revision if that has the local files."""
    last_sync = revisions.read_last_sync(state, newest)
    if last_sync or not (newest and has_local_ca(state)):
        return last_sync
    is_same = newest.digest == archive.content_digest(archive.read_files(state, sealed=newest.sealed))
    return revisions.LastSync(newest, *_state_digests(state)) if is_same else None


def _state_digests(state: states.ClusterState) -> tuple[str, str]:
    """Return the digests of all shared files and of the irreplaceable ones."""
    files = archive.read_files(state, sealed=True)
    return archive.content_digest(files), archive.content_digest(archive.irreplaceable_files(files))


def has_local_ca(state: states.ClusterState) -> bool:
    return (state.pki_dir / "ca.crt").exists()


def has_remote_state(state: states.ClusterState, name: str, connections: Sequence[Connection]) -> bool:
    """Return whether the control plane has a copy of the state."""
    return find_newest_revision(connections, identity.read(state), name).revision is not None


def save_replaced_state(state: states.ClusterState, data: bytes) -> None:
    """Save the state that a forced sync overwrites. Only the latest copy is kept."""
    states.write_atomic(state.replaced_state_backup, data)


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


def _diverged_error(state: states.ClusterState, newest_copy: NewestRevision) -> errors.StateError:
    location = (
        f"revision {newest_copy.revision.number}, on {newest_copy.source.machine.name}"
        if newest_copy.revision and newest_copy.source
        else ""
    )
    return errors.StateError(
        (
            f"the state in {state.root} and the cluster's copy ({location}) have diverged: each has "
            "changes that the other lacks"
        ),
        hint=(
            "keep the cluster's copy with `kubeforge state pull --force`, or the local one with "
            "`kubeforge state push --force`; the replaced copy is saved in replaced.tar.gz"
        ),
    )
