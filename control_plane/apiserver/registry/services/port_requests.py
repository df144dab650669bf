"""Decides which node ports a write to a Service has to allocate.

Both functions return the requested node ports with their field paths, and the groups of ports that each
need a free one. With ``fills`` false, ports without a node port stay so.

Source: kubernetes/kubernetes pkg/registry/core/service/storage/alloc.go (initNodePorts, updateNodePorts).
"""

from collections.abc import Iterable

from control_plane.api.meta import Object

type Requests = tuple[list[tuple[int, str]], list[list[Object]]]


def for_create(ports: list[Object], fills: bool) -> Requests:
    """The protocols of one port number share its node port, which is filled in. Other ports cannot."""
    named = {port.get("port"): port["nodePort"] for port in reversed(ports) if port.get("nodePort")}
    requests: dict[tuple[object, int], str] = {}
    open_slots: dict[object, list[Object]] = {}
    for index, port in enumerate(ports):
        number = port.get("port")
        if fills and not port.get("nodePort"):
            if number in named:
                port["nodePort"] = named[number]
            else:
                open_slots.setdefault(number, []).append(port)
        if port.get("nodePort"):
            requests.setdefault((number, port["nodePort"]), f"spec.ports[{index}].nodePort")
    return [(node_port, path) for (_, node_port), path in requests.items()], list(open_slots.values())


def for_update(ports: list[Object], old_ports: Iterable[Object], fills: bool) -> Requests:
    """Any ports can name the same node port, and each port without one gets its own."""
    held = {port.get("nodePort") for port in old_ports}
    requests: dict[int, str] = {}
    for index, port in enumerate(ports):
        if port.get("nodePort") and port["nodePort"] not in held:
            requests.setdefault(port["nodePort"], f"spec.ports[{index}].nodePort")
    return list(requests.items()), [[port] for port in ports if fills and not port.get("nodePort")]
