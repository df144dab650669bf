"""Keeps what the roles' tasks asked of each machine, and asks a machine whether that still holds.

A record is the roles' output for certain inputs, whether or not it was applied. It has digests instead of the
content of files. Without a record, as on another administrator's computer, all roles run.
"""

import hashlib
from collections.abc import Collection, Mapping
from pathlib import Path
from typing import Any

import msgspec

from kubeforge.converge import programs
from kubeforge.inventory import model
from kubeforge.ssh import client as ssh
from kubeforge.state import local as states


class Call(msgspec.Struct, frozen=True, kw_only=True):
    """One task's call of a program on the machine.

    `observed` has the facts in its result on which later tasks depend. `sources` has the digests of the files
    that it read on the admin host.
    """

    role: str
    task: str
    programs: tuple[str, ...]
    params: dict[str, Any]
    observed: dict[str, Any] = {}
    sources: dict[str, str] = {}


class Record(msgspec.Struct, frozen=True, kw_only=True):
    """A machine's calls, and the digests of the roles' inputs from which they were made."""

    inputs: dict[str, str]
    calls: list[Call]


def _record_path(state: states.ClusterState, machine: str) -> Path:
    return state.ansible_dir / "records" / f"{machine}.json"


def read(state: states.ClusterState, machine: str) -> Record | None:
    try:
        return msgspec.json.decode(_record_path(state, machine).read_bytes(), type=Record)
    except FileNotFoundError, msgspec.DecodeError:
        return None


def save(
    state: states.ClusterState,
    machine: str,
    inputs: Mapping[str, str],
    log: Path,
    roles: Collection[str] | None,
) -> None:
    """Store the calls in a run's `log`. If only `roles` ran, the calls of the others are kept."""
    task_calls = [
        _to_portable_call(msgspec.json.decode(line, type=Call), state)
        for line in log.read_bytes().splitlines()
    ]
    if roles is not None:
        previous_record = read(state, machine)
        assert previous_record is not None, "a machine without a record runs all roles"
        # The playbook's own tasks have no role, and most of them run only if all roles do.
        repeated_tasks = {(task_call.role, task_call.task) for task_call in task_calls if not task_call.role}
        retained_calls = [
            task_call
            for task_call in previous_record.calls
            if task_call.role not in roles and (task_call.role, task_call.task) not in repeated_tasks
        ]
        task_calls = retained_calls + [
            task_call for task_call in task_calls if not task_call.role or task_call.role in roles
        ]
    states.write_atomic(
        _record_path(state, machine), msgspec.json.encode(Record(inputs=dict(inputs), calls=task_calls))
    )


def _to_portable_call(task_call: Call, state: states.ClusterState) -> Call:
    """Make paths relative to the state, and drop the bootstrap kubeconfig, which is deleted after its use."""
    sources = {
        path.removeprefix(f"{state.root}/"): digest
        for path, digest in task_call.sources.items()
        if not path.endswith(states.BOOTSTRAP_KUBECONFIG)
    }
    return msgspec.structs.replace(
        task_call, params=without_bootstrap_kubeconfig(task_call.params), sources=sources
    )


def without_bootstrap_kubeconfig(params: Mapping[str, Any]) -> dict[str, Any]:
    """Return the parameters for repeating a call, after which the kubelet has used and deleted that file."""
    if "files" not in params:
        return dict(params)
    files = [file for file in params["files"] if not file["dest"].endswith(states.BOOTSTRAP_KUBECONFIG)]
    return {**params, "files": files}


def are_source_files_unchanged(record: Record, state: states.ClusterState) -> bool:
    """Return whether the keys and other files that the tasks read on the admin host are unchanged."""
    sources = {path: digest for task_call in record.calls for path, digest in task_call.sources.items()}
    try:
        return all(
            hashlib.sha256((state.root / path).read_bytes()).hexdigest() == digest
            for path, digest in sources.items()
        )
    except OSError:
        return False


def call_program(
    machine: model.Machine, known_hosts: Path, program: str, params: dict[str, Any], timeout: float
) -> dict[str, Any]:
    """Run one of the collection's programs without Ansible, and return its result.

    Raises: ssh.Unreachable.
    """
    with programs.start(machine, known_hosts, timeout) as process:
        return process.call((program,), params)


def detect_drift(record: Record, machine: model.Machine, known_hosts: Path) -> str:
    """Return how the machine differs from its record or why that is unknown, or else an empty string."""
    try:
        with programs.start(machine, known_hosts, ssh.SCRIPT_TIMEOUT_SECONDS) as process:
            return ask_for_drift(record, process)
    except ssh.Unreachable as error:
        return str(error)


def ask_for_drift(record: Record, process: programs.Process) -> str:
    """Return how the process's machine differs from its record, or an empty string."""
    names = dict.fromkeys(name for task_call in record.calls for name in task_call.programs)
    result = process.call((*names, "drift"), {"calls": msgspec.to_builtins(record.calls)}, check=True)
    return str(result["drift"] if "drift" in result else result["msg"])
