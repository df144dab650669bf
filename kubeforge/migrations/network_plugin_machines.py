"""Runs the collection's program `network_plugin` on the nodes."""

from collections.abc import Callable, Collection, Sequence
from typing import Any

import msgspec

from kubeforge import errors, fan_out, resources
from kubeforge.config import network_plugins, runtimes
from kubeforge.converge import records
from kubeforge.inventory import connection, model
from kubeforge.inventory.features import network as network_features
from kubeforge.migrations import interface, node_by_node
from kubeforge.migrations import network_plugin_addresses as addresses

_SECONDS = 1800.0
_OVERWRITTEN_PLUGINS = {"calico": ("bandwidth", "host-local", "loopback", "portmap", "tuning")}
"""The reference plugins that a plugin replaces with its own builds."""


def _call(run: interface.Run, machine: model.Machine, operation: str, params: dict[str, Any]) -> None:
    endpoint = run.inventory.settings.container_runtime.endpoint or runtimes.CONTAINERD
    programs = {
        f"{name}_program": resources.path(f"roles/cni/files/migration_{name}.py").read_text()
        for name in ("pods", "routes")
    }
    params = {"operation": operation, "endpoint": endpoint, **programs, **params}
    result = records.call_program(machine, run.state.known_hosts, "network_plugin", params, _SECONDS)
    if result.get("failed"):
        raise errors.MachineError(
            [f"{machine.name}: {result['msg']}"],
            hint="correct that and run kubeforge up again, or put the old network.plugin back",
        )


def call_all(
    run: interface.Run,
    names: Collection[str],
    operation: str,
    params_for: Callable[[str], dict[str, Any]] = lambda name: {},
) -> None:
    """Perform an operation on the named nodes at the same time.

    Raises: errors.KubeforgeError.
    """
    machines = [node_by_node.machine_of(run.inventory, name) for name in names]
    fan_out.run(
        lambda machine: _call(run, machine, operation, params_for(machine.name)),
        machines,
        limit=connection.parallel_connections(run.inventory),
    )


def routes_configuration(
    inventory: model.Inventory, plan: addresses.AddressPlan, node: str
) -> dict[str, Any]:
    """Return a node's configuration of `roles/cni/files/migration_routes.py`."""
    settings = inventory.settings
    return {
        "node": node,
        "nodes": msgspec.to_builtins(plan.nodes),
        "pod_cidrs": [str(network) for network in settings.pod_cidr.all_networks],
        "vxlan_port": settings.network.vxlan_port if settings.network.mode == "vxlan" else 0,
        "mtu": settings.network.mtu,
    }


def route(run: interface.Run, plan: addresses.AddressPlan) -> None:
    """Make all nodes use the temporary routes for this plan."""
    run.reporter.step("", "moving pod traffic to the temporary routes")
    call_all(
        run,
        plan.nodes,
        "prepare_routes",
        lambda name: {"configuration": routes_configuration(run.inventory, plan, name)},
    )
    call_all(run, plan.nodes, "activate_routes")


def switch_parameters(
    inventory: model.Inventory, old: str, new: str, agents: Sequence[str]
) -> dict[str, Any]:
    """Return what a node needs to remove the `old` plugin, whose DaemonSets are `agents`."""
    cleanup, settings = network_features.plugin_cleanup(old), inventory.settings
    modes = {old: "none", new: settings.network.mode}
    return {
        "agents": list(agents),
        "pod_cidrs": [str(network) for network in settings.pod_cidr.all_networks],
        "mode": modes.get(network_plugins.BUILT_IN, ""),
        "isolates_pods": (old, new) == (network_plugins.BUILT_IN, "calico"),
        "cleanup": {
            **{field: getattr(cleanup, field) for field in ("paths", "links", "tables", "chains")},
            "reference_plugins": _OVERWRITTEN_PLUGINS.get(old, ()),
        },
    }
