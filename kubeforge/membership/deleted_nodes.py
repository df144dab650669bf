"""Brings back members whose Node object was deleted. A kubelet registers only when it starts."""

import asyncio
import contextlib
import functools
from collections.abc import Callable, Collection, Sequence

from control_plane.api import errors as api_errors
from control_plane.api import meta
from control_plane.api.resources import PODS
from control_plane.client import rest
from kubeforge import api_session, errors, waiting
from kubeforge.health import verify
from kubeforge.inventory import members, model
from kubeforge.ssh import client as ssh
from kubeforge.state import local as states

type Progress = Callable[[str, str], None]
_LIST_SECONDS = 10.0
_READY_SECONDS = 60.0
_POLL_SECONDS = 0.5
#: A kubelet that is stopped or not installed is left to the roles.
_RESTART = (
    t"if systemctl is-active -q kubelet; then systemctl restart --no-block kubelet && echo restarted; fi"
)


def register_again(
    inventory: model.Inventory,
    state: states.ClusterState,
    progress: Progress,
    limit: Collection[str] | None = None,
) -> list[str]:
    """Restart the kubelets of the members, or of those in `limit`, that have no Node. Return their names.

    Nothing happens while the API is unavailable. The later stages report a node that does not join.

    Raises: errors.VerifyError if a machine cannot be reached.
    """
    if state.uninitialized_marker.exists() or not state.super_admin_kubeconfig.exists():
        return []
    current_members = members.read(state)
    machines = [
        machine
        for machine in inventory.cluster
        if machine.name in current_members and (limit is None or machine.name in limit)
    ]
    return (
        api_session.run(state, lambda api: _register_again(api, machines, state, progress))
        if machines
        else []
    )


async def _register_again(
    api: rest.Client, machines: Sequence[model.Machine], state: states.ClusterState, progress: Progress
) -> list[str]:
    restarted_names: list[str] = []
    with contextlib.suppress(TimeoutError, waiting.TimedOut, *api_session.FAILURES):
        async with asyncio.timeout(_LIST_SECONDS):
            node_names = {node.name for node in await verify.list_nodes(api)}
        for machine in [machine for machine in machines if machine.name not in node_names]:
            progress(machine.name, "registering its deleted Node again")
            old_pods = (await api.list(PODS, field_selector=f"spec.nodeName={machine.name}")).items
            if await asyncio.to_thread(_restart_kubelet, machine, state):
                restarted_names.append(machine.name)
                for problem in await _delete_pods_with_addresses(api, old_pods):
                    progress(machine.name, problem)
        # A rollout's health gate would count these nodes as failed.
        wait = waiting.ProgressTimeout(_READY_SECONDS, _POLL_SECONDS, report=functools.partial(progress, ""))
        while restarted_names and not await _are_ready(api, restarted_names):
            await wait.sleep("waiting for the registered nodes to be Ready")
    return restarted_names


async def _are_ready(api: rest.Client, names: Collection[str]) -> bool:
    return {node.name for node in await verify.list_nodes(api) if node.ready}.issuperset(names)


async def _delete_pods_with_addresses(api: rest.Client, pods: Sequence[meta.Object]) -> list[str]:
    """Delete the pods that use an address of the old pod CIDR, and describe each deletion that fails.

    The pod garbage collector would delete them within a minute. A finished pod has released its address.
    """
    problems = []
    for pod in pods:
        status, name, namespace = pod.get("status") or {}, meta.name_of(pod), meta.namespace_of(pod)
        is_finished = status.get("phase") in ("Succeeded", "Failed")
        if status.get("podIP") and not is_finished and not pod["spec"].get("hostNetwork"):
            try:
                await api.delete(PODS, name, namespace, uid=meta.uid_of(pod))
            except api_errors.StatusError as error:
                if not api_errors.is_not_found(error) and not api_errors.is_conflict(error):
                    problems.append(
                        f"the pod {namespace}/{name} may have an old address, and cannot be deleted: {error}"
                    )
    return problems


def _restart_kubelet(machine: model.Machine, state: states.ClusterState) -> bool:
    try:
        with ssh.connect(machine, state.known_hosts) as client:
            return "restarted" in ssh.run_as_root(client, machine, _RESTART)
    except ssh.Unreachable as error:
        raise errors.VerifyError(
            f"the Node of {machine.name} was deleted, and its kubelet cannot be restarted: {error}",
            hint=f"restart it there, or remove the machine: kubeforge remove {machine.name}",
        ) from error
