"""Judges what the backup target holds, for `status` and the dashboard."""

import datetime
from collections.abc import Sequence
from typing import Literal

import msgspec

from control_plane.api import meta
from control_plane.lib.datastore_files import keys, listing, proofs, record, retention
from kubeforge import errors
from kubeforge.backups import key_checks, locations, restore_preparation, scheduled
from kubeforge.config import backups
from kubeforge.inventory import applied, members, model
from kubeforge.software.bundle import release
from kubeforge.state import encryption_keys
from kubeforge.state import local as states


class ProofStatus(msgspec.Struct, frozen=True, kw_only=True):
    """The proof of a backup, whose `file` is as `kubeforge restore` accepts it. See `proofs.Proof`."""

    file: str
    outcome: proofs.Outcome | Literal["pending"] = "pending"
    time: datetime.datetime | None = None
    objects: int = 0
    detail: str = ""

    def __str__(self) -> str:
        if self.time is None:
            return f"Not proved yet: {self.file}"
        subject = f"{self.file} at {record.format_time(self.time)}"
        if self.outcome == "passed":
            return f"Proved {subject}: {self.objects} objects" + f"; not covered: {self.detail}" * bool(
                self.detail
            )
        result = "failed" if self.outcome == "failed" else "could not run"
        return f"The proof of {subject} {result}: {self.detail}"


class Report(msgspec.Struct, frozen=True, kw_only=True):
    """`last` is the newest backup that can be restored, and `files` has the newest in each place.

    `unchecked` are the machines that no `up` of this release has set up for backups.
    """

    last: record.Record | None = None
    files: tuple[str, ...] = ()
    proofs: tuple[ProofStatus, ...] = ()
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
    warnings = [f"The backups were not checked on {view.unreachable}" for view in views if view.unreachable]
    statuses: dict[str, ProofStatus] = {}
    for found in (view.found for view in views if view.found and view.found.manifest):
        by_name, summary = _proof_statuses(found), proofs.summarize(found.proofs)
        statuses |= {status.file: status for status in by_name.values()}
        newest = by_name[found.file.rpartition("/")[2]]
        if summary.failed:
            problems.append(
                f"{by_name[summary.failed.backup]}. No backup expires until one is proved. "
                "Fix the cause, and to back up now, run: kubeforge up"
            )
        if summary.passed:
            notes.append(str(by_name[summary.passed.backup]))
        if newest.outcome in ("pending", "incomplete"):
            (notes if newest.outcome == "pending" else warnings).append(str(newest))
    return Report(
        last=last if usable or failures else None,
        files=tuple(usable),
        proofs=tuple(statuses.values()),
        problems=tuple(dict.fromkeys(problems)),
        warnings=tuple(dict.fromkeys(warnings)),
        notes=tuple(dict.fromkeys(notes)),
    )


def _proof_statuses(found: listing.Listing) -> dict[str, ProofStatus]:
    """Return the status of the newest backup and of each with a proof, by file name."""
    directory, _, newest = found.file.rpartition("/")
    statuses = {
        proof.backup: ProofStatus(
            file=f"{directory}/{proof.backup}",
            outcome=proof.outcome,
            time=proof.time,
            objects=proof.objects,
            detail=proof.detail,
        )
        for proof in found.proofs
    }
    statuses.setdefault(newest, ProofStatus(file=found.file))
    return statuses
