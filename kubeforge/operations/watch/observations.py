"""Observes machines, nodes and drift for `kubeforge watch`."""

from __future__ import annotations

import asyncio
import datetime

from control_plane.api import errors as api_errors
from control_plane.api import meta
from control_plane.api.resources import NODES
from control_plane.client import rest
from kubeforge import errors
from kubeforge.config import schema
from kubeforge.inventory import clouds, hybrid, members, model
from kubeforge.operations.membership import removal_plan
from kubeforge.operations.upgrade import draining as emptied
from kubeforge.operations.watch import repair_policy
from kubeforge.progress import Silent
from kubeforge.ssh import client as ssh
from kubeforge.stages.builtin_objects import admin_client
from kubeforge.stages.plan import stage as plans
from kubeforge.stages.provision import stage as provisioning
from kubeforge.stages.verify import external_cni
from kubeforge.stages.verify import stage as verify
from kubeforge.state import local as states

_SECONDS = 10.0


def is_healthy(settings: schema.ClusterSettings, node: meta.Object) -> bool:
    """Return whether a node is Ready, or only lacks a third-party network that we cannot fix."""
    found = verify.node_info(node)
    return found.ready or external_cni.lack_network(settings, {found.name: found.reason}, [found.name])


def ready(settings: schema.ClusterSettings, state: states.ClusterState) -> dict[str, bool]:
    """Return whether each node is healthy, by name.

    Raises: errors.VerifyError when the API does not answer.
    """

    async def ask() -> dict[str, bool]:
        async with admin_client.client(state) as api, asyncio.timeout(_SECONDS):
            nodes = (await api.list(NODES)).items
            return {meta.name_of(node): is_healthy(settings, node) for node in nodes}

    try:
        return asyncio.run(ask())
    except TimeoutError as error:
        raise errors.VerifyError(f"the API did not respond within {_SECONDS:.0f} s") from error
    except rest.Unavailable as error:
        raise errors.VerifyError(f"the API is unavailable: {admin_client.reason(error)}") from error
    except api_errors.StatusError as error:
        raise errors.VerifyError(f"the API returns an error: {error.message}") from error


def uncordon(state: states.ClusterState, names: tuple[str, ...]) -> bool:
    """Uncordon the nodes of a failed scale-down, and return whether that succeeded."""

    async def change() -> None:
        async with asyncio.timeout(_SECONDS):
            await emptied.uncordon(state, names)

    try:
        asyncio.run(change())
    except (TimeoutError, rest.Unavailable, api_errors.StatusError):
        return False
    return True


def machines_now(
    inventory: model.Inventory, state: states.ClusterState, nodes: dict[str, bool] | None
) -> tuple[repair_policy.ObservedMachine, ...]:
    """Return each machine's state from its provider and `nodes`, which is None if the API is down.

    Raises: errors.ProvisionFailed.
    """
    provider = provisioning.provider(inventory, state)
    known: dict[str, bool | None] | None = None
    if clouds.is_cloud(inventory.settings):
        # The cloud controller deletes the Nodes of deleted machines. Only provisioning checks the other
        # machines.
        if nodes is not None:
            others = (*inventory.load_balancer, *filter(hybrid.is_outside_cloud, inventory.machines))
            known = dict.fromkeys((*(one.name for one in others), *nodes))
    elif provider is not None:
        known = {one.name: one.running for one in provider.describe()}
    present = members.read(state)
    joined = [one for one in inventory.machines if one.name in present]
    return tuple(
        repair_policy.ObservedMachine(
            name=one.name,
            control_plane=one in inventory.control_plane,
            exists=known is None or one.name in known,
            runs=None if known is None else known.get(one.name, False),
            ready=None if nodes is None or one not in inventory.cluster else nodes.get(one.name, False),
        )
        for one in joined
    )


def answers(inventory: model.Inventory, state: states.ClusterState, name: str) -> bool:
    """Return whether a machine accepts an SSH login."""
    machine = provisioning.with_connections(inventory, state).machine(name)
    if machine is None:
        return False
    try:
        with ssh.connect(machine, state.known_hosts):
            return True
    except ssh.Unreachable:
        return False


def membership_differences(inventory: model.Inventory, state: states.ClusterState) -> list[str]:
    """Describe the machines that must join, leave or rejoin the cluster."""
    present = members.read(state)
    lines = [
        f"{one.name} {removal_plan.describe_removal(one, inventory)}"
        for one in removal_plan.departures(inventory, present).all
    ]
    lines += [f"{one.name} is new" for one in inventory.machines if one.name not in present]
    return lines


def drift(inventory: model.Inventory, state: states.ClusterState, now: datetime.datetime) -> list[str]:
    """Return what `up` would change.

    Raises: errors.KubeforgeError if the plan cannot be computed.
    """
    found = plans.run(inventory, state, now, Silent().step)
    lines = [f"{machine.name}: {item.text}" for machine in found.machines for item in machine.items]
    return lines + [item.text for item in found.cluster]
