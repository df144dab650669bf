"""Parses and validates the resource managers' options by upstream's rules.

Source: kubernetes pkg/kubelet/cm/{cpumanager,topologymanager}/policy_options.go,
pkg/kubelet/cm/memorymanager/memory_manager.go (validateReservedMemory).
"""

from collections.abc import Iterator, Mapping
from typing import Final

from control_plane.api import quantity
from control_plane.node.kubelet.config import KubeletConfiguration
from control_plane.node.kubelet.managers import memory_manager, topology_hints
from control_plane.node.kubelet.managers.topology import Topology

_CPU_POLICY_OPTIONS: Final = (
    "full-pcpus-only",
    "strict-cpu-reservation",
    "prefer-align-cpus-by-uncorecache",
    "distribute-cpus-across-numa",
)
_ALPHA_CPU_POLICY_OPTIONS: Final = ("align-by-socket", "distribute-cpus-across-cores")
_MAX_NUMA_NODES: Final = 8
_BOOLEANS: Final = {
    **dict.fromkeys(("1", "t", "T", "TRUE", "true", "True"), True),
    **dict.fromkeys(("0", "f", "F", "FALSE", "false", "False"), False),
}


def _parse_bool_option(name: str, text: str) -> bool:
    if text not in _BOOLEANS:
        raise ValueError(f'bad value for option "{name}": {text!r} is neither true nor false')
    return _BOOLEANS[text]


def enabled_cpu_policy_options(policy_options: Mapping[str, str]) -> frozenset[str]:
    """Returns the enabled CPU Manager policy options.

    Raises: ValueError.
    """
    for name in policy_options:
        if name in _ALPHA_CPU_POLICY_OPTIONS:
            raise ValueError(
                f'CPU Manager Policy Alpha-level Options not enabled, but option "{name}" provided'
            )
        if name not in _CPU_POLICY_OPTIONS:
            raise ValueError(
                f'unknown CPU Manager Policy option: "{name}"; known: {", ".join(_CPU_POLICY_OPTIONS)}'
            )
    enabled_options = frozenset(
        name for name, text in policy_options.items() if _parse_bool_option(name, text)
    )
    if enabled_options >= {"prefer-align-cpus-by-uncorecache", "distribute-cpus-across-numa"}:
        raise ValueError(
            "static policy options prefer-align-cpus-by-uncorecache and distribute-cpus-across-numa can not "
            "be used at the same time"
        )
    return enabled_options


def build_hint_merger(config: KubeletConfiguration, machine: Topology) -> topology_hints.HintMerger | None:
    """Builds the hint merger, or returns None for the Topology Manager policy ``none``.

    Raises: ValueError.
    """
    if config.topology_manager_policy == "none":
        return None
    prefer_closest, max_nodes = False, _MAX_NUMA_NODES
    for name, text in config.topology_manager_policy_options.items():
        if name == "prefer-closest-numa-nodes":
            prefer_closest = _parse_bool_option(name, text)
        elif name == "max-allowable-numa-nodes":
            if not text.isdecimal() or int(text) < _MAX_NUMA_NODES:
                raise ValueError(
                    f'bad value for option "{name}": {text!r} is not a number of at least {_MAX_NUMA_NODES}'
                )
            max_nodes = int(text)
        else:
            raise ValueError(f'unknown Topology Manager Policy option: "{name}"')
    if len(machine.nodes) > max_nodes:
        raise ValueError(f"unsupported on machines with more than {max_nodes} NUMA Nodes")
    return topology_hints.HintMerger(machine, config.topology_manager_policy, closest=prefer_closest)


def parse_reserved_memory(
    config: KubeletConfiguration, machine: Topology, reserved: Mapping[str, str]
) -> memory_manager.Reserved:
    """Parses reservedMemory, whose sum over all NUMA nodes must equal ``reserved``.

    Raises: ValueError.
    """
    reserved_by_node: dict[int, dict[str, int]] = {}
    total = {name: "0" for name in reserved if _is_memory_resource(name)}
    for node, name, amount in _memory_reservations(config):
        if node not in machine.nodes:
            raise ValueError(
                f"the reserved memory configuration references a NUMA node {node} that does not exist on "
                "this machine"
            )
        if name in reserved_by_node.setdefault(node, {}):
            raise ValueError(
                f'the reserved memory has a duplicate value for NUMA node {node} and resource "{name}"'
            )
        reserved_by_node[node][name] = quantity.value(amount)
        total[name] = quantity.add(total.get(name, "0"), amount)
    for name, amount in total.items():
        expected_amount = reserved.get(name, "0")
        if quantity.parse(amount) != quantity.parse(expected_amount):
            raise ValueError(
                f'the total amount "{amount}" of type "{name}" is not equal to the value "{expected_amount}" '
                "determined by Node Allocatable feature (kubeReserved + systemReserved + evictionHard): "
                "change reservedMemory"
            )
    if not quantity.parse(total.get("memory", "0")):
        raise ValueError("you should specify the system reserved memory")
    return reserved_by_node


def _is_memory_resource(name: str) -> bool:
    return name == "memory" or name.startswith("hugepages-")


def _memory_reservations(config: KubeletConfiguration) -> Iterator[tuple[int, str, str]]:
    for reservation in config.reserved_memory:
        for name, amount in reservation.limits.items():
            if not _is_memory_resource(name):
                raise ValueError(
                    f'the limit type "{name}" for NUMA node {reservation.numa_node} is not supported'
                )
            yield reservation.numa_node, name, amount
