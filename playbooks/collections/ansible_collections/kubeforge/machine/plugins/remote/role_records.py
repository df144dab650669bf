"""The machine's record of the files that each role has written, and of the directories created for them.

A file is recorded before it is written, so the record is complete wherever a run stops.
"""

from __future__ import annotations

import contextlib
import glob
import json
import os
from collections.abc import Collection, Iterable

from ansible_collections.kubeforge.machine.plugins.remote import atomic_write, managed_files, undo

ROOT = f"{managed_files.ROOT}/roles"
Tasks = dict[str, list[str]]
"""The paths of one role's files, by the name of the task that writes them."""


def _read_json(path: str) -> Tasks:
    try:
        with open(path) as file:
            return dict(json.load(file))
    except (FileNotFoundError, ValueError):  # The role's next run records its files again.
        return {}


def _write_json(path: str, value: Tasks, *, undoable: bool = False) -> None:
    if value == _read_json(path):
        return
    content = json.dumps(value, indent=1, sort_keys=True).encode() if value else None
    if undoable:
        undo.record_file(path, content)
    if content is None:
        os.unlink(path)
    else:
        os.makedirs(ROOT, mode=0o755, exist_ok=True)
        atomic_write.write(path, content, mode=0o644)


def read() -> dict[str, Tasks]:
    """Return the records by role."""
    return {os.path.basename(path)[:-5]: _read_json(path) for path in sorted(glob.glob(f"{ROOT}/*.json"))}


def write(role: str, tasks: Tasks, *, undoable: bool = False) -> None:
    """Replace a role's record. A revert of the rollout restores an `undoable` one."""
    content = {task: sorted(set(paths)) for task, paths in tasks.items() if paths}
    _write_json(f"{ROOT}/{role}.json", content, undoable=undoable)


def all_paths(records: Iterable[Tasks]) -> set[str]:
    return {path for tasks in records for paths in tasks.values() for path in paths}


def split_by_task(
    records: dict[str, Tasks], role: str, task: str, wanted: Collection[str]
) -> tuple[set[str], Tasks]:
    """Return the paths that a task has written, and the record of the role's other tasks.

    A task that has written one of the `wanted` paths is the same one under an earlier name.
    """
    tasks = records.get(role, {})
    others = {name: paths for name, paths in tasks.items() if name != task and not set(paths) & set(wanted)}
    return all_paths([{name: tasks[name] for name in tasks.keys() - others.keys()}]), others


def created_directories() -> list[str]:
    """Return the recorded directories, children before their parents."""
    return sorted(_read_json(f"{ROOT}/directories"), reverse=True)


def record_directories(role: str, wanted: Iterable[str], parents: Iterable[str]) -> None:
    """Record the directories that are about to be created, and which of them a role wants even when empty."""
    record = _read_json(f"{ROOT}/directories")
    for start in (*wanted, *parents):
        path = start
        while not os.path.lexists(path):
            record.setdefault(path, [])
            path = os.path.dirname(path)
    for path in record.keys() & set(wanted):
        record[path] = sorted({*record[path], role})
    _write_json(f"{ROOT}/directories", record)


def unused_directories(roles: Collection[str]) -> list[str]:
    """Return the empty directories that were created here, and that none of `roles` has asked for."""
    record, unused = _read_json(f"{ROOT}/directories"), list[str]()
    for path in created_directories():
        if os.path.islink(path) or os.path.ismount(path) or set(record[path]) & set(roles):
            continue
        with contextlib.suppress(FileNotFoundError, NotADirectoryError):
            if all(f"{path}/{name}" in unused for name in os.listdir(path)):
                unused.append(path)
    return unused


def forget_missing_paths() -> None:
    """Drop what is gone, because a file that appears there later is somebody else's."""
    for role, tasks in read().items():
        write(role, {task: list(filter(os.path.lexists, paths)) for task, paths in tasks.items()})
    record = _read_json(f"{ROOT}/directories")
    _write_json(f"{ROOT}/directories", {path: record[path] for path in record if os.path.isdir(path)})


def forget_files() -> None:
    """Drop the records of files, before a release that does not keep them up to date takes over."""
    for role in read():
        write(role, {})
