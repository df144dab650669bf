"""The journal of unfinished work, which `status` reports and which decides what may run meanwhile.

It is part of the shared state. Work is recorded before its first change and dropped after its last one.

Migrations, adoptions and rotations are read from the files in which they keep their steps. The other entries
are in `ClusterState.journal_dir`. Cordons are recorded on their Nodes; see `workloads.cordons`.
"""

import contextlib
import shlex
from collections.abc import Collection, Iterator, Mapping, Sequence
from pathlib import Path

import msgspec

from kubeforge import errors
from kubeforge.state import local as states

ADOPTION, MIGRATION, ROTATION = "adoption", "migration", "rotation"
REMOVAL, RESTORE, ROLLOUT, VOLUMES = "removal", "restore", "rollout", "volumes"
REBOOT = "reboot"
NAMESPACE = "namespace"
"""The restore of one namespace."""
MISSING_VOLUMES = "missing-volumes"
"""The last part of a restore, which outlasts its entry: the volumes that lack files get their copies."""
UP = "kubeforge up"
NEW_ROTATION, CONVERGE = "new rotation", "converge"
"""Parts of commands: a rotation that could wait, and a run of the stages that is no step of a migration."""
MACHINE_REMOVAL, WORKING_API = "machine removal", "working API"
"""Any removal of a machine, and a `restore` or `rollback` that is not needed to get the API back."""
_WAITS_FOR: Mapping[str, Collection[str]] = {
    "adopt": (),
    "backup": (),
    "state": (),
    "doctor": (MIGRATION,),
    # A reboot would lose the copies with which a rollout is reverted.
    "reboot": (ADOPTION, MIGRATION, ROTATION, RESTORE, ROLLOUT, VOLUMES),
    "rollback": (ADOPTION, MIGRATION),
    "rotate": (ADOPTION, MIGRATION),
    NEW_ROTATION: (REMOVAL, RESTORE, ROLLOUT),
    CONVERGE: (MIGRATION,),
    MACHINE_REMOVAL: (VOLUMES,),
    WORKING_API: (VOLUMES,),
}
"""The work during which a command is refused. Those that are not listed wait only for an adoption."""
CLEANUP_MARKER_FILE = "forgetting"
ENCRYPTION_MARKER_FILE = "encryption-rotating"
"""An adopted cluster can have several encryption keys too, so those alone do not show a rotation."""
_KEY_FILES = {
    "ca": ("ca-next.pem", "ca-removed.pem"),
    "etcd-ca": ("etcd/ca-next.pem", "etcd/ca-removed.pem"),
    "front-proxy-ca": ("front-proxy-ca-next.pem", "front-proxy-ca-removed.pem"),
    "service-accounts": ("sa-next.key", "sa-old.key"),
    "encryption": ("encryption-next-name",),
}
"""The files in `pki_dir` that exist only while a key is rotated."""


class Boot(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The boot that a reboot ends, and what worked in it.

    `heartbeat` is the last one of a node that was Ready. `pods` has the ready pods' containers by UID.
    """

    identity: str = ""
    units: tuple[str, ...] = ()
    heartbeat: str = ""
    pods: dict[str, str] = {}


class Entry(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Work that was interrupted or is still running, and the `command` that continues it.

    `subject` names it in a sentence. `machines` are those that a removal or a reboot has yet to finish, or
    those of a rollout's current wave. `boots` has the machines whose reboot has begun.
    """

    kind: str
    subject: str
    command: str = UP
    progress: str = ""
    machines: tuple[str, ...] = ()
    boots: dict[str, Boot] = {}

    def __str__(self) -> str:
        progress = f" ({self.progress})" if self.progress else ""
        return (
            f"{self.subject[:1].upper()}{self.subject[1:]} was interrupted or is still running{progress}. "
            f"Continue it with: {self.command}"
        )


class _Change(msgspec.Struct, frozen=True):
    old: dict[str, str]
    new: dict[str, str]


class _Migration(msgspec.Struct, frozen=True):
    changes: tuple[_Change, ...]
    step: str


def read_record[RecordT](path: Path, record_type: type[RecordT]) -> RecordT | None:
    """Return what a file of the shared state records, if it exists.

    Raises: errors.StateError if it is damaged.
    """
    try:
        return msgspec.json.decode(path.read_bytes(), type=record_type)
    except FileNotFoundError:
        return None
    except msgspec.DecodeError as error:
        raise errors.StateError(
            f"{path} is damaged: {error}", hint="fetch it again with: kubeforge state pull --force"
        ) from error


def write_record(path: Path, record: object | None) -> bool:
    """Write a record, or delete it if it is None. Return whether that changed the file."""
    if record is not None:
        return states.write_atomic(path, msgspec.json.format(msgspec.json.encode(record)) + b"\n")
    if exists := path.exists():
        path.unlink()
    return exists


def read(state: states.ClusterState) -> tuple[Entry, ...]:
    """Return all unfinished work, without the rollouts that are steps of other work.

    Raises: errors.StateError if a record is damaged.
    """
    has_steps = state.migration_file.exists() or rotation_targets(state)
    return tuple(
        entry
        for kind in (
            ADOPTION,
            MIGRATION,
            ROTATION,
            RESTORE,
            REMOVAL,
            ROLLOUT,
            REBOOT,
            VOLUMES,
            MISSING_VOLUMES,
            NAMESPACE,
        )
        for entry in entries(state, kind)
        if not (has_steps and kind == ROLLOUT and entry.command == UP)
    )


def entries(state: states.ClusterState, kind: str) -> list[Entry]:
    """Return the unfinished work of one kind."""
    if kind == ADOPTION:
        adoption = Entry(kind=kind, subject="the adoption of this cluster", command="kubeforge adopt")
        return [adoption] if state.adoption_file.exists() else []
    if kind == ROTATION:
        return [
            Entry(
                kind=kind,
                subject=f"the rotation of {'all keys' if target == 'all' else target}",
                command=f"kubeforge rotate {target}",
                progress="the old keys are still trusted",
            )
            for target in rotation_targets(state)
        ]
    if kind == MIGRATION:
        if not (record := read_record(state.migration_file, _Migration)):
            return []
        subject = "".join(describe_change(change.old, change.new) for change in record.changes[:1])
        return [Entry(kind=kind, subject=f"the change of {subject}", progress=f"step {record.step}")]
    if kind == ROLLOUT and state.old_rollout_file.exists():
        return [Entry(kind=kind, subject="a rollout of KubeForge 0.6 or earlier", command="KubeForge 0.7.0")]
    entry = read_record(_entry_path(state, kind), Entry)
    return [entry] if entry else []


def describe_change(old: Mapping[str, str], new: Mapping[str, str]) -> str:
    """Name the values that a migration changes."""
    return ", ".join(
        f"{name} from {old.get(name) or 'none'} to {new.get(name) or 'none'}"
        for name in {**old, **new}
        if old.get(name, "") != new.get(name, "")
    )


def rotation_targets(state: states.ClusterState) -> list[str]:
    """Return the arguments of `kubeforge rotate` that finish the unfinished rotations."""
    targets = set(_rotating_keys(state))
    with contextlib.suppress(FileNotFoundError):
        targets.add((state.pki_dir / CLEANUP_MARKER_FILE).read_text())
    if "all" in targets or targets >= _KEY_FILES.keys() - {"encryption"}:
        return ["all"]
    return [target for target in _KEY_FILES if target in targets]


def _rotating_keys(state: states.ClusterState) -> Iterator[str]:
    for target, names in _KEY_FILES.items():
        if any((state.pki_dir / name).exists() for name in names):
            yield target
    if (state.pki_dir / ENCRYPTION_MARKER_FILE).exists() and has_old_encryption_keys(state):
        yield "encryption"


def has_old_encryption_keys(state: states.ClusterState) -> bool:
    """Return whether a rotation or an adoption has left several keys."""
    path = state.pki_dir / "encryption.key"
    return path.exists() and len(path.read_bytes().strip().splitlines()) > 1


def require_allowed(state: states.ClusterState, command: str) -> None:
    """Raise errors.StateError if `command` has to wait for unfinished work."""
    if command not in ("backup", "doctor", "state") and state.old_rollout_file.exists():
        raise errors.StateError(
            "KubeForge 0.6 or earlier has left a rollout unfinished, which this release cannot continue: "
            + state.old_rollout_file.read_text().strip(),
            hint="run that command with the release that began it, or with 0.7.0; if another admin host has "
            f"finished it, delete {state.old_rollout_file}",
        )
    for kind in _WAITS_FOR.get(command, (ADOPTION,)):
        if kind == ADOPTION:
            state.require_no_open_adoption()
        for entry in entries(state, kind):
            way_back = ", or put the old values back and run kubeforge up" if kind == MIGRATION else ""
            raise errors.StateError(
                f"{entry.subject} is not finished", hint=f"finish it with {entry.command}{way_back}"
            )


def _entry_path(state: states.ClusterState, kind: str) -> Path:
    return state.journal_dir / f"{kind}.json"


def write(state: states.ClusterState, entry: Entry, *, shares: bool = True) -> None:
    """Record a removal, a restore or a rollout. If it `shares`, other admin hosts see it at once."""
    write_record(_entry_path(state, entry.kind), entry)
    if shares:  # An interrupted run may have written the same entry without sharing it.
        share(state)


def share(state: states.ClusterState) -> list[str]:
    """Publish the state for the journal's sake, and return a warning if two attempts fail.

    That must not stop the work, which may be the repair of the control plane. The next run publishes it too.
    """
    for _ in range(2):
        try:
            state.publish()
            return []
        except errors.StateError as error:
            warning = f"{error.message}; share it later with: kubeforge state push"
    return [warning]


def finish(state: states.ClusterState, *kinds: str) -> bool:
    """Drop the entries of these kinds, and return whether there were any. The caller publishes the state."""
    return any([write_record(_entry_path(state, kind), None) for kind in kinds])


def removing(state: states.ClusterState) -> tuple[str, ...]:
    """Return the machines whose removal has begun."""
    return tuple(name for entry in entries(state, REMOVAL) for name in entry.machines)


def record_removal(state: states.ClusterState, names: Collection[str]) -> None:
    """Record which machines are being removed. It is finished when there are none."""
    if not (machines := tuple(sorted(set(names)))):
        finish(state, REMOVAL)
        return
    command = shlex.join(["kubeforge", "remove", *machines]) if state.command == "remove" else UP
    subject = f"the removal of {', '.join(machines)}"
    write(state, Entry(kind=REMOVAL, subject=subject, command=command, machines=machines))


def record_unfinished_rollout(
    state: states.ClusterState,
    description: str,
    command: str,
    completed: Sequence[str],
    remaining: Sequence[str],
    *,
    has_stopped: bool = False,
    current: Sequence[str] = (),
) -> None:
    """Note that the machines in `remaining` still await an operation, which `command` continues.

    Publishing every wave would be slow, so other admin hosts learn the progress only once it `has_stopped`.
    """
    entry = Entry(kind=ROLLOUT, subject=description, command=command, machines=tuple(current))
    if not (completed or has_stopped):
        write(state, entry)
        return
    progress = f"done: {', '.join(completed) or 'none'}; remaining: {', '.join(remaining)}"
    write(state, msgspec.structs.replace(entry, progress=progress), shares=has_stopped)


def clear_unfinished_rollout(state: states.ClusterState) -> None:
    if finish(state, ROLLOUT):
        share(state)
