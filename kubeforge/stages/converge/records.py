"""Keeps what the roles' tasks asked of each machine, and asks a machine whether that still holds.

A record is the roles' output for certain inputs, whether or not it was applied. It has digests instead of the
content of files. Without a record, as on another administrator's computer, all roles run.
"""

from __future__ import annotations

import functools
import hashlib
import importlib.util
import shlex
from collections.abc import Collection, Mapping
from pathlib import Path
from types import ModuleType
from typing import Any

import msgspec

from kubeforge import resources
from kubeforge.inventory import model
from kubeforge.ssh import client as ssh
from kubeforge.state import local as states

_PROTOCOL_MODULE_PATH = (
    "playbooks/collections/ansible_collections/kubeforge/machine/plugins/plugin_utils/protocol.py"
)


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
    except (FileNotFoundError, msgspec.DecodeError):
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
        retained_calls = [
            task_call for task_call in previous_record.calls if task_call.role and task_call.role not in roles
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
    params = dict(task_call.params)
    if "files" in params:
        params["files"] = [
            file for file in params["files"] if not file["dest"].endswith(states.BOOTSTRAP_KUBECONFIG)
        ]
    return msgspec.structs.replace(task_call, params=params, sources=sources)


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


@functools.cache
def _load_protocol_module() -> ModuleType:
    """Load the collection's module, which is not on our import path.

    `runpy.run_path` fails once Ansible has read an inventory, because its import hook claims this path.
    """
    spec = importlib.util.spec_from_file_location("protocol", resources.path(_PROTOCOL_MODULE_PATH))
    assert spec and spec.loader
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


def call_program(
    machine: model.Machine, known_hosts: Path, program: str, params: dict[str, Any], timeout: float
) -> dict[str, Any]:
    """Run one of the collection's programs without Ansible, and return its result.

    Raises: ssh.Unreachable.
    """
    protocol = _load_protocol_module()
    request = protocol.encode_request((program,), params, check=False)
    python = str(machine.variables.get("ansible_python_interpreter") or "/usr/bin/python3")
    script = shlex.join([python, "-I", "-c", protocol.START])
    with ssh.connect(machine, known_hosts) as client:
        output = ssh.run_as_root(client, machine, script, f"{request.decode()}\n", timeout=timeout)
    return protocol.parse_result(output) or {"failed": True, "msg": "it returned no result"}


def detect_drift(record: Record, machine: model.Machine, known_hosts: Path) -> str:
    """Return how the machine differs from its record or why that is unknown, or else an empty string."""
    protocol = _load_protocol_module()
    programs = dict.fromkeys(name for task_call in record.calls for name in task_call.programs)
    request = protocol.encode_request(
        (*programs, "drift"), {"calls": msgspec.to_builtins(record.calls)}, check=True
    )
    python = str(machine.variables.get("ansible_python_interpreter") or "/usr/bin/python3")
    try:
        with ssh.connect(machine, known_hosts) as client:
            output = ssh.run_as_root(
                client, machine, shlex.join([python, "-I", "-c", protocol.START]), f"{request.decode()}\n"
            )
    except ssh.Unreachable as error:
        return str(error)
    result = protocol.parse_result(output) or {"msg": "it returned no result"}
    return str(result["drift"] if "drift" in result else result["msg"])
