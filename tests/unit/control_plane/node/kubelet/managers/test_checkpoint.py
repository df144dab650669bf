"""The state files. The checksums are those of upstream's own tests (state_checkpoint_test.go)."""

import json
from pathlib import Path
from typing import Any

import pytest

from control_plane.node.kubelet import cpuset
from control_plane.node.kubelet.managers import checkpoint, memory_manager
from control_plane.node.kubelet.managers.errors import StateMismatch
from tests.unit.control_plane.node.kubelet.managers.cpu_managers import allocate_cpus, make_cpu_manager
from tests.unit.control_plane.node.kubelet.managers.machines import DUAL, GIB, SINGLE, container, pod


@pytest.mark.parametrize(
    ("shared", "entries", "checksum"),
    [
        ("4-6", {}, 354655845),
        ("1-3", {"pod": {"container1": "4-6", "container2": "1-3"}}, 3610638499),
    ],
)
def test_cpu_checkpoint_checksums_match_upstream(shared: str, entries: Any, checksum: int) -> None:
    file = checkpoint._CpuFile(policy_name="none", default_cpu_set=shared, entries=entries)
    assert checkpoint.checksum(checkpoint._cpu_checksum_text(file)) == checksum


_MEMORY: dict[str, Any] = {
    "policyName": "static",
    "machineState": {
        "0": {
            "numberOfAssignments": 0,
            "memoryMap": {
                "memory": {
                    "total": 2048,
                    "systemReserved": 512,
                    "allocatable": 1536,
                    "reserved": 512,
                    "free": 1024,
                }
            },
            "cells": [],
        }
    },
    "entries": {"pod": {"container1": [{"numaAffinity": [0], "type": "memory", "size": 512}]}},
    "checksum": 4215593881,
}


def test_memory_checkpoint_checksums_match_upstream(tmp_path: Path) -> None:
    file = checkpoint.msgspec.convert(_MEMORY, checkpoint._MemoryFile, strict=False)
    assert checkpoint.checksum(checkpoint._memory_checksum_text(file)) == 4215593881
    path = tmp_path / "state"
    path.write_text(json.dumps({**_MEMORY, "policyName": "Static"}))
    with pytest.raises(StateMismatch, match="checkpoint is corrupted"):
        checkpoint.read_memory_checkpoint(str(path))


def test_cpu_and_memory_checkpoints_round_trip(tmp_path: Path) -> None:
    cpus, path = make_cpu_manager(SINGLE), str(tmp_path / "cpu_manager_state")
    allocate_cpus(cpus, pod("uid", container("c", "2", "1Gi")))
    checkpoint.write_cpu_checkpoint(path, cpus)
    assert checkpoint.read_cpu_checkpoint(path) == (cpus.shared_pool, cpus.cpu_assignments)
    raw = json.loads(Path(path).read_text())
    assert raw["entries"] == {"uid": {"c": "1,5"}}
    assert json.loads(raw["data"]) == {key: raw[key] for key in ("policyName", "defaultCpuSet", "entries")}
    del raw["data"], raw["dataChecksum"]  # As a kubelet before 1.37 writes it.
    Path(path).write_text(json.dumps(raw))
    assert checkpoint.read_cpu_checkpoint(path) == (cpus.shared_pool, cpus.cpu_assignments)

    memory, path = (
        memory_manager.MemoryManager(DUAL, {0: {"memory": GIB}}),
        str(tmp_path / "memory_manager_state"),
    )
    memory.allocate_memory("uid", "c", {"memory": GIB}, memory_manager.Hint(None, False), (), lasting=True)
    checkpoint.write_memory_checkpoint(path, memory)
    assert checkpoint.read_memory_checkpoint(path) == (memory.numa_node_states, memory.memory_assignments)


@pytest.mark.parametrize(
    ("text", "why"),
    [
        ('{"policyName":"none","defaultCpuSet":"0-1"}',
         'configured policy "static" differs from state checkpoint policy "none"'),
        ('{"policyName":"static","defaultCpuSet":"0-1","checksum":1337}', "checkpoint is corrupted"),
        ('{"policyName":"static","defaultCpuSet":"0-1","data":"{}","dataChecksum":7}', "is corrupted"),
        ('{"policyName":"static","defaultCpuSet":"1.3"}', "'1.3' is neither a CPU number"),
        ("{", "Input data was truncated"),
    ],
)  # fmt: skip
def test_unusable_checkpoint_error_says_to_drain_and_delete_it(tmp_path: Path, text: str, why: str) -> None:
    path = tmp_path / "cpu_manager_state"
    path.write_text(text)
    with pytest.raises(StateMismatch) as raised:
        checkpoint.read_cpu_checkpoint(str(path))
    assert why in str(raised.value)
    assert f'please drain this node and delete the CPU manager checkpoint file "{path}"' in str(raised.value)


def test_missing_checkpoint_file_gives_empty_state(tmp_path: Path) -> None:
    assert checkpoint.read_cpu_checkpoint(str(tmp_path / "none")) == (frozenset(), {})
    assert checkpoint.read_memory_checkpoint(str(tmp_path / "none")) == ({}, {})


@pytest.mark.parametrize("text", ["", "0", "0-1", "0-3,8,10-11"])
def test_cpuset_text_round_trips(text: str) -> None:
    assert cpuset.format_cpu_list(cpuset.parse(text)) == text


@pytest.mark.parametrize("content", [b"", b"\0" * 62, b'{"policyName":"none"}"'])
@pytest.mark.parametrize(("kind", "policy"), [("CPU", "none"), ("memory", "None")])
def test_checkpoint_that_a_power_cut_damaged_is_ignored_without_a_policy(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, content: bytes, kind: str, policy: str
) -> None:
    (tmp_path / "state").write_bytes(content)
    checkpoint.check_checkpoint_policy(str(tmp_path / "state"), kind, policy)
    assert "is damaged" in caplog.text
