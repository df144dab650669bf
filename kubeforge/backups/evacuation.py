"""Finds the datastore backups that exist only on machines that leave, and copies them to one that stays.

    stranded = evacuation.find_stranded(inventory, state, leaving)
    warnings = evacuation.evacuate(inventory, state, stranded, progress)

Only shell commands run on the machines, so this works with any release.
"""

import hashlib
import tempfile
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from pathlib import Path, PurePosixPath

import msgspec
import paramiko

from control_plane.lib.datastore_files import archive, history, retention, space
from control_plane.lib.s3 import bucket
from kubeforge import errors, fan_out
from kubeforge.backups import locations
from kubeforge.config import backups
from kubeforge.inventory import applied, model
from kubeforge.ssh import client as ssh
from kubeforge.ssh import framing, shell
from kubeforge.state import local as states


class Backup(msgspec.Struct, frozen=True):
    """A backup at `path` on a machine. `history` is the ID of its datastore, if it has a marker file."""

    machine: model.Machine
    path: PurePosixPath
    history: str = ""

    def __str__(self) -> str:
        return f"{self.machine.name}:{self.path}"


class Stranded(msgspec.Struct, frozen=True, kw_only=True):
    """The `backups` that would go with the leaving machines, oldest first.

    `receivers` are the reachable control-plane machines that stay. `unreachable` names the leaving machines
    whose backups are unknown.
    """

    backups: tuple[Backup, ...] = ()
    receivers: tuple[model.Machine, ...] = ()
    unreachable: tuple[str, ...] = ()
    others_have_backups: bool = False


def find_stranded(
    inventory: model.Inventory, state: states.ClusterState, leaving: Sequence[model.Machine]
) -> Stranded:
    """Return the backups of which only `leaving` machines have a copy. This only reads.

    All machines need connection details; see `members.to_machine` for those that the inventory lacks. A
    backup that another machine took in the same run counts as a copy, and so does one that was fetched.
    """
    if not leaving:
        return Stranded()
    cluster, leaving_names = inventory.settings.name, {machine.name for machine in leaving}
    targets = (
        item.settings.backup.machine_target for item in (inventory, applied.as_applied(inventory, state))
    )
    directories = {
        backups.DEFAULT_DIRECTORY,
        *(item for item in targets if not item.startswith(bucket.SCHEME)),
    }
    staying = [machine for machine in inventory.control_plane if machine.name not in leaving_names]
    outcomes = fan_out.outcomes(
        lambda machine: _list_backups(machine, state, cluster, directories),
        [*leaving, *staying],
        expected=ssh.Unreachable,
        read_only=True,
    )
    found = {outcome.item.name: outcome.result() for outcome in outcomes if not outcome.error}
    receivers = tuple(machine for machine in staying if machine.name in found)
    kept = [(item.path.name, item.history) for machine in receivers for item in found[machine.name]]
    if (local := locations.local_directory(inventory)) and local.is_dir():
        kept += [
            (name, "") for name in retention.backups_of(cluster, (path.name for path in local.iterdir()))
        ]
    at_risk = (item for machine in leaving for item in found.get(machine.name, ()))
    return Stranded(
        backups=tuple(without_copies(at_risk, kept)),
        receivers=receivers,
        unreachable=tuple(sorted(leaving_names - found.keys())),
        others_have_backups=bool(kept),
    )


def without_copies(at_risk: Iterable[Backup], kept: Iterable[tuple[str, str]]) -> list[Backup]:
    """Return one backup of each run that is not among the `kept` names and histories. Pure."""
    runs, result = [(retention.time_of(name), marked) for name, marked in kept], []
    for backup in sorted(at_risk, key=lambda item: item.path.name):
        time = retention.time_of(backup.path.name)
        if not any(
            other_time == time or (abs(other_time - time) < retention.SAME_RUN and marked == backup.history)
            for other_time, marked in runs
        ):
            runs.append((time, backup.history))
            result.append(backup)
    return result


def _list_backups(
    machine: model.Machine, state: states.ClusterState, cluster: str, directories: Collection[str]
) -> list[Backup]:
    with ssh.connect(machine, state.known_hosts) as client:
        listings: Mapping[str, list[str]] = {
            directory: ssh.run_as_root(
                client, machine, t"[ ! -e {directory} ] || ls -A {directory}"
            ).splitlines()
            for directory in sorted(directories)
        }
    return [
        Backup(
            machine, PurePosixPath(directory, name), retention.marked_histories(cluster, names).get(name, "")
        )
        for directory, names in listings.items()
        for name in retention.backups_of(cluster, names)
    ]


def evacuate(
    inventory: model.Inventory,
    state: states.ClusterState,
    stranded: Stranded,
    progress: Callable[[str, str], None],
) -> list[str]:
    """Copy the stranded backups to the first receiver with space, newest first, and return warnings.

    A copy gets its name only after its checksum was compared on the receiver, so this is safe to interrupt
    and to repeat. A damaged backup is left behind, with a warning.

    Raises: errors.MachineError if a backup cannot be copied.
    """
    warnings = []
    for backup in reversed(stranded.backups):
        try:
            with tempfile.TemporaryDirectory(prefix="backup-", dir=archive.scratch_directory()) as directory:
                progress(backup.machine.name, f"copying {backup.path.name} to another machine")
                file = Path(directory, backup.path.name)
                locations.download(backup.machine, state, str(backup.path), file)
                if damage := locations.find_damage(file):
                    warnings.append(f"{backup} was not copied, because it is damaged: {damage}")
                else:
                    _upload_to_any(inventory.settings.name, state, stranded.receivers, backup, file)
        except (OSError, errors.ConvergeError) as error:
            raise errors.MachineError(
                [f"{backup} could not be copied: {error}"], hint="it is still there; run the command again"
            ) from error
    return warnings


def _upload_to_any(
    cluster: str, state: states.ClusterState, receivers: Sequence[model.Machine], backup: Backup, file: Path
) -> None:
    problems = []
    for machine in receivers:
        try:
            return _upload(cluster, state, machine, backup, file)
        except ssh.Unreachable as error:
            problems.append(str(error))
        except (OSError, EOFError, paramiko.SSHException) as error:
            problems.append(f"{machine.name}: the connection broke: {str(error) or type(error).__name__}")
    raise errors.MachineError(
        [f"{backup} could not be copied to a control-plane machine that stays", *problems],
        hint="it is still there; correct that, and run the command again",
    )


def _upload(
    cluster: str, state: states.ClusterState, machine: model.Machine, backup: Backup, file: Path
) -> None:
    with file.open("rb") as source:
        digest = hashlib.file_digest(source, "sha256").hexdigest()
    directory, name = backup.path.parent, backup.path.name
    partial = f"{retention.partial_prefix(cluster)}copy"
    marker = retention.marker_name(name, history.History(backup.history))
    script = t"""set -e
umask 077
mkdir -p {directory} && cd {directory} && rm -rf {partial} && mkdir {partial}
trap {shell.render(t"rm -rf {partial}")} EXIT
cat >{partial}/file
sync {partial}/file
echo {digest} {partial}/file | sha256sum -c --quiet >&2
{t"touch {marker}" if backup.history else t""}
mv {partial}/file {name}
sync ."""
    with ssh.connect(machine, state.known_hosts) as client, file.open("rb") as source:
        usage = t"mkdir -p -m 700 {directory} && stat -f -c '%S %b %a' {directory}"
        block, total, free = map(int, ssh.run_as_root(client, machine, usage).split())
        # The machine's own next backup needs space for a snapshot and its archive.
        if block * free - space.reserve(block * total) < 3 * file.stat().st_size:
            raise ssh.Unreachable(machine.name, f"{backup.path.parent} lacks free space", "free some space")
        command, password = shell.wrap_as_root(machine, shell.with_path(script))
        remote = framing.Command(client, command, locations.TIMEOUT)
        remote.send(password)
        while chunk := source.read(1 << 20):
            remote.channel.sendall(chunk)
        remote.send("", last=True)
        remote.stdout.read()
        code, stderr = remote.wait_for_exit()
    if code:
        raise ssh.failure_as_root(machine.name, code, stderr)
