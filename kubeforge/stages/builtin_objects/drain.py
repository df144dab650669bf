"""Cordons and drains nodes before their machines are removed, and then deletes the Nodes.

Evictions respect PodDisruptionBudgets and are retried until the deadline. DaemonSet pods and static pods are
left to stop with the machine. Pods on an unreachable node are evicted without waiting for them to terminate.

Source: kubectl drain's rules.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Sequence

from control_plane.api import errors as api_errors
from control_plane.api import meta, node_addresses, validation_names
from control_plane.api.meta import Object
from control_plane.api.resources import NODES, PODS
from control_plane.client import rest
from kubeforge import errors
from kubeforge.inventory import hybrid, members, model
from kubeforge.stages.builtin_objects import admin_client
from kubeforge.state import local as states

Progress = Callable[[str, str], None]
TIMEOUT_SECONDS = 600.0
"""Seconds allowed for draining all nodes."""
POLL = 1.0
_TOO_MANY_REQUESTS, _NOT_FOUND = 429, 404
_POD_REFUSALS = ("more than one PodDisruptionBudget", "because it is being terminated")
"""Errors that concern one pod or its namespace, and must not keep other pods from being evicted."""
_CONTROL_PLANE = "node-role.kubernetes.io/control-plane"
_MIRROR_POD_ANNOTATION = "kubernetes.io/config.mirror"


def drain_nodes(
    inventory: model.Inventory,
    state: states.ClusterState,
    names: Sequence[str],
    progress: Progress,
    *,
    timeout: float = TIMEOUT_SECONDS,
    control_plane: bool = False,
) -> None:
    """Drain the nodes `names` within `timeout` seconds.

    Raises: errors.VerifyError on timeout, or for a control-plane node unless `control_plane` allows it.
    """
    if not names or not state.super_admin_kubeconfig.exists():
        return
    drainer = Drainer(progress, control_plane=control_plane)
    asyncio.run(_drain_with_timeout(inventory, state, names, drainer, timeout))


def delete_nodes(state: states.ClusterState, names: Sequence[str]) -> None:
    """Delete the Node objects of machines that are gone."""
    if names and state.super_admin_kubeconfig.exists():
        asyncio.run(_delete_nodes(state, names))


async def _drain_with_timeout(
    inventory: model.Inventory,
    state: states.ClusterState,
    names: Sequence[str],
    drainer: Drainer,
    timeout: float,
) -> None:
    try:
        async with admin_client.client(state) as api, asyncio.timeout(timeout):
            await drainer.drain(api, names)
    except TimeoutError as error:
        blocked_messages = [
            f"{pod}: {reason}"
            for pods in drainer.blocked_pods.values()
            for pod, reason in sorted(pods.items())
        ]
        raise errors.VerifyError(
            "\n".join(
                [
                    (
                        f"some pods on {', '.join(names)} were not evicted within {timeout:.0f} s and "
                        "keep running there"
                    ),
                    *blocked_messages,
                ]
            ),
            hint="the nodes stay cordoned; run the command again, or undo that with: kubectl uncordon",
        ) from error
    except rest.Unavailable as error:
        raise errors.VerifyError(
            (
                f"{inventory.api_url} is unavailable, so {', '.join(names)} cannot be drained: "
                f"{admin_client.failure_reason(error)}"
            ),
            hint="repair the cluster before you remove machines; see: kubeforge status",
        ) from error
    except api_errors.StatusError as error:
        raise errors.VerifyError(
            f"draining {', '.join(names)}: {error.message}", hint="no machine was deleted; run again"
        ) from error


class Drainer:
    """Drains a set of nodes. `blocked_pods` records why pods remain, by node and pod."""

    def __init__(self, progress: Progress, *, control_plane: bool = False) -> None:
        self._report_progress = progress
        self._is_control_plane = control_plane
        self.blocked_pods: dict[str, dict[str, str]] = {}

    async def drain(self, api: rest.Client, names: Sequence[str]) -> None:
        """Cordon all of `names`, then evict their pods and wait until those are gone.

        Raises: errors.VerifyError, before anything is changed, for a control-plane node that must stay.
        """
        nodes = [node for node in [await _get_node(api, name) for name in names] if node is not None]
        for node in nodes:
            if not self._is_control_plane and _CONTROL_PLANE in node["metadata"].get("labels", {}):
                raise errors.VerifyError(
                    (
                        f"{node['metadata']['name']} is a control-plane machine, and changing a count "
                        "does not remove an etcd member"
                    ),
                    hint="revert cloud.control_plane.count",
                )
        for node in nodes:
            name = node["metadata"]["name"]
            self._report_progress(name, "cordoning")
            await api.patch(NODES, name, {"spec": {"unschedulable": True}})
        try:
            async with asyncio.TaskGroup() as group:
                for node in nodes:
                    name = node["metadata"]["name"]
                    group.create_task(self._evict_node_pods(api, name), name=f"drain {name}")
        except ExceptionGroup as failures:
            raise failures.exceptions[0] from failures

    async def _evict_node_pods(self, api: rest.Client, node: str) -> None:
        evicted_uids: set[str] = set()
        while True:
            pods = (await api.list(PODS, field_selector=f"spec.nodeName={node}")).items
            is_unreachable = await _is_node_unreachable(api, node)
            pods_left = [
                pod for pod in pods if needs_eviction(pod) and not (is_unreachable and meta.is_deleting(pod))
            ]
            if not pods_left:
                return
            blocked_reasons = self.blocked_pods[node] = {}
            for pod in pods_left:
                if pod["metadata"]["uid"] in evicted_uids:
                    reason = "it is still terminating"
                elif not (reason := await _evict_pod(api, pod)):
                    evicted_uids.add(pod["metadata"]["uid"])
                    continue
                blocked_reasons[f"{pod['metadata']['namespace']}/{pod['metadata']['name']}"] = reason
            first_reason = next((f"; {name}: {reason}" for name, reason in blocked_reasons.items()), "")
            self._report_progress(
                node,
                f"draining, {len(pods_left)} pod{'' if len(pods_left) == 1 else 's'} left{first_reason}",
            )
            await asyncio.sleep(POLL)


async def _get_node(api: rest.Client, name: str) -> Object | None:
    try:
        return await api.get(NODES, name)
    except api_errors.StatusError as error:
        if error.code == _NOT_FOUND:
            return None
        raise


async def _is_node_unreachable(api: rest.Client, name: str) -> bool:
    """Return whether a node has stopped reporting, so that no kubelet will terminate its pods."""
    ready_condition = meta.get_condition(await _get_node(api, name) or {}, "Ready")
    return ready_condition is not None and ready_condition.get("status") == "Unknown"


def needs_eviction(pod: Object) -> bool:
    """Return whether a pod must be evicted before its node is removed."""
    metadata = pod["metadata"]
    if _MIRROR_POD_ANNOTATION in metadata.get("annotations", {}):
        return False
    if pod.get("status", {}).get("phase") in ("Succeeded", "Failed"):
        return False
    owners = metadata.get("ownerReferences", ())
    return not any(owner.get("controller") and owner["kind"] == "DaemonSet" for owner in owners)


async def _evict_pod(api: rest.Client, pod: Object) -> str:
    """Request an eviction. Return what blocks it, or an empty string."""
    name, namespace = pod["metadata"]["name"], pod["metadata"]["namespace"]
    eviction: Object = {
        "apiVersion": "policy/v1",
        "kind": "Eviction",
        "metadata": {"name": name, "namespace": namespace},
    }
    try:
        await api.create(PODS, eviction, namespace, name=name, subresource="eviction")
    except api_errors.StatusError as error:
        is_blocked = error.code == _TOO_MANY_REQUESTS or any(text in error.message for text in _POD_REFUSALS)
        if not is_blocked and error.code != _NOT_FOUND:
            raise
        causes = (error.details or {}).get("causes") or ()
        message = " ".join(cause["message"] for cause in causes if cause.get("message"))
        return "" if error.code == _NOT_FOUND else message or error.message
    return ""


evict_pod = _evict_pod


def list_node_members(state: states.ClusterState) -> dict[str, members.Member]:
    """Return all Nodes as members, including unrecorded ones, or none if the API is unavailable."""

    async def list_nodes() -> list[Object]:
        async with admin_client.client(state) as api:
            return (await api.list(NODES)).items

    try:
        node_list = asyncio.run(list_nodes())
    except (rest.Unavailable, api_errors.StatusError):
        return {}
    by_name = {}
    owners = {
        address: member.name
        for member in members.read(state).values()
        for address in (member.address, member.host)
    }
    for node in node_list:
        name = node["metadata"]["name"]
        # A removal resets the machine at this address, and the kubelet can report any.
        address = next(iter(node_addresses.internal_ips(node)), "")
        if (ip := validation_names.parse_ip(address)) and any(
            owner != name and validation_names.parse_ip(known) == ip for known, owner in owners.items()
        ):
            address = name
        by_name[name] = members.Member(
            name=name,
            address=address,
            groups=("workers",),
            roles=("workers",),
            host=address,
            own=hybrid.OUTSIDE_CLOUD_LABEL in meta.labels_of(node),
        )
    return by_name


async def _delete_nodes(state: states.ClusterState, names: Sequence[str]) -> None:
    # Errors are ignored. In a cloud, the cloud-controller-manager deletes the Nodes a little later.
    with contextlib.suppress(rest.Unavailable, api_errors.StatusError):
        async with admin_client.client(state) as api:
            for name in names:
                with contextlib.suppress(api_errors.StatusError):
                    await api.delete(NODES, name)
