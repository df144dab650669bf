"""Reads and writes the ``cpu_manager_state`` and ``memory_manager_state`` checkpoints.

The format and checksums match upstream's, so either kubelet can resume from the other's files. A checksum
covers Go's debug print of the value, including field and type names.

Source: kubernetes pkg/kubelet/cm/{cpumanager,memorymanager}/state, pkg/kubelet/checkpointmanager/checksum,
k8s.io/utils/dump.
"""

import logging
from collections.abc import Callable, Mapping
from typing import Any, Final

import msgspec

from control_plane.lib.files import atomic_write
from control_plane.node.kubelet import cpuset
from control_plane.node.kubelet.devices.default_placement import MemoryBlock
from control_plane.node.kubelet.managers import cpu_manager, memory_manager
from control_plane.node.kubelet.managers.errors import StateMismatch

log = logging.getLogger(__name__)

CPU_FILE: Final = "cpu_manager_state"
MEMORY_FILE: Final = "memory_manager_state"
_CORRUPT: Final = "checkpoint is corrupted"


class _CpuFile(msgspec.Struct, rename="camel", omit_defaults=True, kw_only=True):
    """The CPU checkpoint. ``data`` repeats it as text, which is authoritative since Kubernetes 1.37."""

    policy_name: str
    default_cpu_set: str = msgspec.field(name="defaultCpuSet")
    entries: dict[str, dict[str, str]] = {}
    checksum: int = 0
    data: str = ""
    data_checksum: int = 0


class _MemoryFile(msgspec.Struct, rename="camel", kw_only=True):
    policy_name: str
    machine_state: memory_manager.Nodes
    entries: memory_manager.Assignments = {}
    checksum: int = 0


def checksum(text: str) -> int:
    """FNV-1a with 32 bits."""
    value = 0x811C9DC5
    for byte in text.encode():
        value = (value ^ byte) * 0x01000193 & 0xFFFFFFFF
    return value


def _format_go_map(values: Mapping[Any, Any], format_value: Callable[[Any], str]) -> str:
    return f"map[{' '.join(f'{key}:{format_value(value)}' for key, value in sorted(values.items()))}]"


def _cpu_checksum_text(file: _CpuFile) -> str:
    entries = _format_go_map(file.entries, lambda pod: _format_go_map(pod, str))
    return (
        f"(*state.CPUManagerCheckpoint){{PolicyName:(string){file.policy_name} "
        f"DefaultCPUSet:(string){file.default_cpu_set} Entries:(map[string]map[string]string){entries} "
        "Checksum:(checksum.Checksum)0}"
    )


def _memory_checksum_text(file: _MemoryFile) -> str:
    def format_numbers(values: list[int]) -> str:
        return f"[{' '.join(map(str, values))}]"

    def format_table(stats: memory_manager.MemoryTable) -> str:
        return (
            f"<*>{{TotalMemSize:(uint64){stats.total} SystemReserved:(uint64){stats.system_reserved} "
            f"Allocatable:(uint64){stats.allocatable} Reserved:(uint64){stats.reserved} "
            f"Free:(uint64){stats.free}}}"
        )

    def format_node(node_state: memory_manager.NodeState) -> str:
        return (
            f"<*>{{NumberOfAssignments:(int){node_state.number_of_assignments} "
            "MemoryMap:(map[v1.ResourceName]*state.MemoryTable)"
            f"{_format_go_map(node_state.memory_map, format_table)} "
            f"Cells:([]int){format_numbers(node_state.cells)}}}"
        )

    def format_blocks(memory_blocks: list[MemoryBlock]) -> str:
        block_strings = (
            f"{{NUMAAffinity:([]int){format_numbers(block.nodes)} Type:(v1.ResourceName){block.type} "
            f"Size:(uint64){block.size}}}"
            for block in memory_blocks
        )
        return f"[{' '.join(block_strings)}]"

    entries = _format_go_map(file.entries, lambda pod: _format_go_map(pod, format_blocks))
    return (
        f"(*state.MemoryManagerCheckpoint){{PolicyName:(string){file.policy_name} "
        f"MachineState:(state.NUMANodeMap){_format_go_map(file.machine_state, format_node)} "
        f"Entries:(state.ContainerMemoryAssignments){entries} Checksum:(checksum.Checksum)0}}"
    )


# ---- reading


def check_checkpoint_policy(path: str, kind: str, configured: str) -> None:
    """Checks that a checkpoint was written under the configured policy.

    Raises: StateMismatch.
    """
    try:
        with open(path, "rb") as stream:
            saved_policy = msgspec.json.decode(stream.read(), type=dict[str, Any]).get("policyName")
    except FileNotFoundError:
        return
    except msgspec.DecodeError as error:
        if configured.lower() != "none":
            raise _restore_error(path, kind, str(error)) from error
        log.warning("%s is damaged (%s); ignoring it, because the policy is %s", path, error, configured)
        return
    if saved_policy != configured:
        text = f'configured policy "{configured}" differs from state checkpoint policy "{saved_policy}"'
        raise _restore_error(path, kind, text)


def _restore_error(path: str, manager_name: str, reason: str) -> StateMismatch:
    return StateMismatch(
        f"could not restore state from checkpoint: {reason}, "
        f"please drain this node and delete the {manager_name} "
        f'manager checkpoint file "{path}" before restarting Kubelet'
    )


def read_cpu_checkpoint(path: str) -> tuple[cpuset.CpuSet, cpu_manager.Assignments]:
    """Reads the shared pool and the exclusive CPU assignments.

    Raises: StateMismatch.
    """
    check_checkpoint_policy(path, "CPU", "static")
    try:
        with open(path, "rb") as stream:
            file = msgspec.json.decode(stream.read(), type=_CpuFile)
        if file.data or file.data_checksum:
            if file.data_checksum != checksum(f"(string){file.data}"):
                raise _restore_error(path, "CPU", _CORRUPT)
            file = msgspec.json.decode(file.data, type=_CpuFile)
        elif file.checksum and file.checksum != checksum(_cpu_checksum_text(file)):
            raise _restore_error(path, "CPU", _CORRUPT)
        assignments = {
            uid: {name: cpuset.parse(cpus_) for name, cpus_ in containers.items()}
            for uid, containers in file.entries.items()
        }
        return cpuset.parse(file.default_cpu_set), assignments
    except FileNotFoundError:
        return frozenset(), {}
    except (msgspec.DecodeError, ValueError) as error:
        raise _restore_error(path, "CPU", str(error)) from error


def read_memory_checkpoint(path: str) -> tuple[memory_manager.Nodes, memory_manager.Assignments]:
    """Reads the NUMA node state and the memory assignments.

    Raises: StateMismatch.
    """
    check_checkpoint_policy(path, "memory", "Static")
    try:
        with open(path, "rb") as stream:
            file = msgspec.json.decode(stream.read(), type=_MemoryFile)
    except FileNotFoundError:
        return {}, {}
    except msgspec.DecodeError as error:
        raise _restore_error(path, "memory", str(error)) from error
    if file.checksum and file.checksum != checksum(_memory_checksum_text(file)):
        raise _restore_error(path, "memory", _CORRUPT)
    return file.machine_state, file.entries


# ---- writing


def write_cpu_checkpoint(path: str, manager: cpu_manager.CpuManager) -> None:
    """Writes the CPU Manager's checkpoint.

    Raises: OSError.
    """
    entries = {
        uid: {name: cpuset.format_cpu_list(cpus) for name, cpus in sorted(containers.items())}
        for uid, containers in sorted(manager.cpu_assignments.items())
    }
    file = _CpuFile(
        policy_name="static", default_cpu_set=cpuset.format_cpu_list(manager.shared_pool), entries=entries
    )
    file.data = msgspec.json.encode(file).decode()
    file.data_checksum = checksum(f"(string){file.data}")
    file.checksum = checksum(_cpu_checksum_text(file))
    atomic_write.write(path, msgspec.json.encode(file))


def write_memory_checkpoint(path: str, manager: memory_manager.MemoryManager) -> None:
    """Writes the Memory Manager's checkpoint.

    Raises: OSError.
    """
    file = _MemoryFile(
        policy_name="Static", machine_state=manager.numa_node_states, entries=manager.memory_assignments
    )
    file.checksum = checksum(_memory_checksum_text(file))
    atomic_write.write(path, msgspec.json.encode(file))
