"""Observes machines, nodes and drift for `kubeforge watch`."""

import datetime

from control_plane.api import meta
from control_plane.api.resources import NODES
from kubeforge import api_session, data_loss
from kubeforge.commands import plan as plans
from kubeforge.config import schema
from kubeforge.destruction import losses
from kubeforge.destruction import machines as destruction
from kubeforge.effects import report
from kubeforge.health import external_cni, verify
from kubeforge.inventory import clouds, hybrid, members, model
from kubeforge.membership import removal_plan
from kubeforge.progress import SilentReporter
from kubeforge.providers import provisioning
from kubeforge.rollout import draining
from kubeforge.ssh import client as ssh
from kubeforge.ssh import masters
from kubeforge.state import local as states
from kubeforge.watch import repair_policy

_TIMEOUT_SECONDS = 10.0


def is_node_healthy(settings: schema.ClusterSettings, node: meta.Object) -> bool:
    """Return whether a node is Ready, or only lacks a third-party network that we cannot fix."""
    info = verify.node_info(node)
    return info.ready or external_cni.is_waiting_for_cni(settings, {info.name: info.reason}, [info.name])


def ready(settings: schema.ClusterSettings, state: states.ClusterState) -> dict[str, bool]:
    """Return whether each node is healthy, by name.

    Raises: errors.VerifyError when the API does not answer.
    """
    nodes = api_session.run(
        state, lambda api: api.list(NODES), patience=api_session.Patience.BRIEF, timeout=_TIMEOUT_SECONDS
    )
    return {meta.name_of(node): is_node_healthy(settings, node) for node in nodes.items}


def uncordon(state: states.ClusterState, names: tuple[str, ...]) -> bool:
    """Uncordon the nodes of a failed scale-down, and return whether that succeeded."""

    try:
        api_session.run(state, lambda api: draining.uncordon_nodes(api, names), timeout=_TIMEOUT_SECONDS)
    except api_session.ApiError:
        return False
    return True


def machines_now(
    inventory: model.Inventory, state: states.ClusterState, nodes: dict[str, bool] | None
) -> tuple[repair_policy.ObservedMachine, ...]:
    """Return each machine's state from its provider and `nodes`, which is None if the API is down.

    Raises: errors.ProvisionFailed.
    """
    provider = provisioning.provider(inventory, state)
    running_by_name: dict[str, bool | None] | None = None
    if clouds.is_cloud_provider(inventory.settings):
        # The cloud controller deletes the Nodes of deleted machines. Only provisioning checks the other
        # machines.
        if nodes is not None:
            unmanaged_machines = (
                *inventory.load_balancer,
                *filter(hybrid.is_outside_cloud, inventory.machines),
            )
            running_by_name = dict.fromkeys((*(machine.name for machine in unmanaged_machines), *nodes))
    elif provider is not None:
        running_by_name = {machine.name: machine.running for machine in provider.describe()}
    current_members = members.read(state)
    joined_machines = [machine for machine in inventory.machines if machine.name in current_members]
    return tuple(
        repair_policy.ObservedMachine(
            name=machine.name,
            control_plane=machine in inventory.control_plane,
            exists=running_by_name is None or machine.name in running_by_name,
            runs=None if running_by_name is None else running_by_name.get(machine.name, False),
            ready=None
            if nodes is None or machine not in inventory.cluster
            else nodes.get(machine.name, False),
        )
        for machine in joined_machines
    )


def answers(inventory: model.Inventory, state: states.ClusterState, name: str) -> bool:
    """Return whether a machine accepts an SSH login."""
    machine = provisioning.with_connections(inventory, state).find_machine(name)
    if machine is None:
        return False
    masters.close_idle()  # An open connection keeps working after sshd has stopped.
    try:
        with ssh.connect(machine, state.known_hosts):
            return True
    except ssh.Unreachable:
        return False


def data_at_risk(inventory: model.Inventory, state: states.ClusterState, name: str) -> str:
    """Return which data would be lost with a machine and what to do, or an empty string."""
    verdict = destruction.assess(inventory, state, [losses.Departure(name, "deleted")])
    if not (found := [report.clip(f"{loss.owner}, {loss.volume}") for loss in verdict.losses if loss.blocks]):
        return ""
    remedies = ["repair it"]
    if inventory.settings.backup.volumes:
        remedies.append(f"or power it off and run: kubeforge volumes restore --node {name}")
    if clouds.is_cloud_provider(inventory.settings):
        remedies.append("or, to give this data up, delete it in the cloud")
    else:
        remedies.append(f"or, to give this data up, run: kubeforge remove {name} --force {data_loss.FLAG}")
    return f"that would destroy {'; '.join(report.bounded(found))} ({'; '.join(remedies)})"


def membership_differences(inventory: model.Inventory, state: states.ClusterState) -> list[str]:
    """Describe the machines that must join, leave, rejoin or move the cluster."""
    current_members = members.read(state)
    lines = [
        f"{machine.name} {removal_plan.describe_removal(machine, inventory)}"
        for machine in removal_plan.find_removals(inventory, current_members).all_members
    ]
    lines += [
        f"{member.name} {removal_plan.describe_move(member, inventory)}"
        for member in removal_plan.find_moves(inventory, current_members)
    ]
    lines += [
        f"{machine.name} is new" for machine in inventory.machines if machine.name not in current_members
    ]
    return lines


def detect_drift(inventory: model.Inventory, state: states.ClusterState, now: datetime.datetime) -> list[str]:
    """Return what `up` would change.

    Raises: errors.KubeforgeError if the plan cannot be computed.
    """
    plan = plans.run(inventory, state, now, SilentReporter().step).plan
    lines = [f"{machine.name}: {item.text}" for machine in plan.machines for item in machine.items]
    return lines + [item.text for item in plan.cluster]
