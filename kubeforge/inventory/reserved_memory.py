"""The memory that nodes keep from pods, unless the inventory says how much. No I/O.

`playbooks/group_vars/all.yml` computes the same amounts from each machine's own memory.
"""

from kubeforge.config import kubelets, local_machines, schema

MIB = 2**20


def has_default(
    settings: schema.ClusterSettings, kubelet: kubelets.KubeletSettings, size: str, *, is_control_plane: bool
) -> bool:
    """Return whether a node gets the default. A local worker's `size` already reserves all other memory."""
    if settings.provider == "local" and not is_control_plane and local_machines.parse_size(size).memory:
        return False
    return not kubelets.has_custom_memory_reservation(kubelet, settings.component_flags.get("kubelet", {}))


def default_bytes(memory_bytes: int, *, is_control_plane: bool) -> int:
    """Return the default for a node with this much memory."""
    memory = memory_bytes // MIB
    if is_control_plane:
        return min(max(memory // 8, 1024), 4096, memory // 2) * MIB
    return min(max(memory // 16, 512), 2048, memory // 4) * MIB
