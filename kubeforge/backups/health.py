"""Judges what the backup target holds, for `status` and the dashboard."""

import datetime
from collections.abc import Sequence

import msgspec

from control_plane.api import meta
from control_plane.lib.datastore_files import keys, record, retention
from kubeforge import errors
from kubeforge.backups import key_checks, locations, restore_preparation, scheduled
from kubeforge.config import backups
from kubeforge.inventory import applied, members, model
from kubeforge.software.bundle import release
from kubeforge.state import encryption_keys
from kubeforge.state import local as states


class Report(msgspec.Struct, frozen=True, kw_only=True):
    """`last` is the newest backup that can be restored, and `files` has the newest in each place.

    `unchecked` are the machines that no `up` of this release has set up for backups.
    """

    last: record.Record | None = None
    files: tuple[str, ...] = ()
    problems: tuple[str, ...] = ()
    warnings: tuple[str, ...] = ()
    notes: tuple[str, ...] = ()
    unchecked: frozenset[str] = frozenset()


def check(inventory: model.Inventory, state: states.ClusterState, releases: dict[str, str]) -> Report:
    """Ask the control-plane machines among `releases`, which has the release of each reachable machine.

    `inventory` has connection details.
    """
    running = applied.as_applied(inventory, state)
    if not (inventory.settings.backup.schedule and running.settings.backup.schedule):
        return Report(notes=("Scheduled backups are off.",))
    if state.adoption_file.exists():
        return Report(notes=("Scheduled backups begin when the adoption is finished.",))
    current = members.read(state)
    machines = [item for item in running.control_plane if item.name in releases and item.name in current]
    views = scheduled.read_views(running, state, machines)
    report = judge(running.settings.backup, views, _read_keys(running, state))
    unchecked = [view.machine for view in views if not (view.found or view.unreachable)]
    problems, warnings, notes = list(report.problems), list(report.warnings), list(report.notes)
    if older := [name for name in unchecked if releases[name] != release.release_name()]:
        warnings.append(
            f"The backups of {', '.join(older)} are not checked, and may be off, until kubeforge up installs "
            "this release. List them with: kubeforge backup --list"
        )
    elif unchecked:
        problems.append(f"Backups are not set up on {', '.join(unchecked)}. Run: kubeforge up")
    directory = locations.local_directory(running)
    if report.last and directory and not (directory / report.last.file.rpartition("/")[2]).exists():
        notes.append(f"It is not in {directory} yet; fetch it with: kubeforge backup --fetch")
    return msgspec.structs.replace(
        report,
        problems=tuple(problems),
        warnings=tuple(warnings),
        notes=tuple(notes),
        unchecked=frozenset(older),
    )


def _read_keys(inventory: model.Inventory, state: states.ClusterState) -> keys.Keys:
    """Return the state's keys, and those of a custom configuration that only the machines have."""
    path = key_checks.custom_configuration_path(inventory)
    is_on_machines = path and not encryption_keys.adopted_file(state, path)
    content = (
        key_checks.collect_keys(inventory, state)
        if is_on_machines
        else encryption_keys.read_with_retired(state)
    )
    try:
        return restore_preparation.parse_keys(content)
    except errors.StateError:
        return restore_preparation.NO_KEYS


def judge(settings: backups.BackupSettings, views: Sequence[scheduled.View], known: keys.Keys) -> Report:
    """Judge the machines' views of the target with the `known` encryption keys. Pure."""
    problems: list[str] = []
    usable: dict[str, tuple[datetime.datetime, str]] = {}
    for view in views:
        if view.unchecked_file:
            usable[view.unchecked_file] = retention.time_of(view.unchecked_file), view.machine
        if (found := view.found) is None:
            continue
        if problem := scheduled.find_problem(settings, view.machine, found):
            problems.append(
                f"{problem}. Check backup.target, and that the machine can reach it."
                if found.error
                else f"{problem[0].upper()}{problem[1:]}. To back up now, run: kubeforge up"
            )
        if found.manifest and (unreadable := known.undecryptable(found.manifest.samples.items())):
            problems.append(
                f"No key in the state directory decrypts {unreadable[0]} in the newest backup, {found.file}. "
                "Put the missing key back, or delete that object."
            )
        elif found.manifest:
            usable[found.file] = meta.parse_time(found.manifest.time), found.manifest.machine or view.machine
    last, notes = record.Record(), ["Last backup: none found"] if views else []
    if usable:
        file = max(usable, key=lambda name: usable[name][0])
        taken_at, taken_by = usable[file]
        last = record.Record(time=record.format_time(taken_at), operator=taken_by, file=file)
        notes = [f"Last backup: {last.time} by {last.operator}, {last.file}"]
    failures = [(view.found.failure, view.machine) for view in views if view.found and view.found.failure]
    for failure, machine in sorted(failures, key=lambda pair: pair[0].time):
        last = msgspec.structs.replace(last, failed=record.format_time(failure.time), reason=failure.reason)
        notes.append(f"The backup of {last.failed} on {machine} failed: {failure.reason}")
    return Report(
        last=last if usable or failures else None,
        files=tuple(usable),
        problems=tuple(dict.fromkeys(problems)),
        warnings=tuple(
            f"The backups were not checked on {view.unreachable}" for view in views if view.unreachable
        ),
        notes=tuple(notes),
    )
