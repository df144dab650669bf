"""Refuses the defaults of nodes that would break what runs there: reserved memory, and no NVIDIA handler.

The machines' facts show whether a default is about to take effect, so other runs make no request.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping

from control_plane.api import meta, quantity, resources
from control_plane.api.meta import Object
from control_plane.client import rest
from kubeforge import api_lists, api_session
from kubeforge.config import runtimes
from kubeforge.consent import Refusal
from kubeforge.effects import guard, requirements
from kubeforge.inventory import model, reserved_memory
from kubeforge.preflight import facts
from kubeforge.state import local as states
from kubeforge.workloads import controllers, observed_pods

_TEMPLATE_OWNERS = (resources.DEPLOYMENTS, resources.STATEFUL_SETS, resources.CRON_JOBS)
"""These may have no pod at the moment."""


def find_refusals(
    inventory: model.Inventory,
    state: states.ClusterState,
    facts_by_name: Mapping[str, facts.Facts],
    limit: Collection[str] | None,
) -> list[Refusal]:
    """Raises: api_session.ApiError."""
    installed = {
        machine.name: found
        for machine in inventory.cluster
        if (found := facts_by_name.get(machine.name)) and "kubelet" in found.own_units
    }
    growing = {
        name: added
        for name, added in added_reservations(inventory, installed).items()
        if limit is None or name in limit
    }
    losing = _nodes_that_lose_the_nvidia_handler(inventory, installed)
    if inventory.derived.is_held_back or not (growing or losing):
        return []

    async def read(api: rest.Client) -> list[Refusal]:
        pods = await api_lists.pods(api, field_selector=api_lists.UNFINISHED)
        refusals: list[Refusal] = []
        if growing:
            nodes = (await api.list(resources.NODES)).items
            refusals += _memory_refusals(growing, installed, nodes, pods)
        if losing:
            refusals += _nvidia_refusals(losing, await _users_of_nvidia_handler(api, pods))
        return refusals

    return api_session.run(state, read)


def added_reservations(inventory: model.Inventory, installed: Mapping[str, facts.Facts]) -> dict[str, int]:
    """Return the bytes by which the default reservation lowers each node's allocatable memory."""
    added = {}
    for machine in (machine for machine in inventory.cluster if machine.name in installed):
        found, is_control_plane = installed[machine.name], "control_plane" in machine.groups
        if reserved_memory.has_default(
            inventory.settings, machine.kubelet, machine.size, is_control_plane=is_control_plane
        ):
            default = reserved_memory.default_bytes(found.memory, is_control_plane=is_control_plane)
            added[machine.name] = default - found.reserved_memory
    return {name: amount for name, amount in added.items() if amount > 0}


def _memory_refusals(
    growing: Mapping[str, int],
    installed: Mapping[str, facts.Facts],
    nodes: Iterable[Object],
    pods: Iterable[Object],
) -> Iterator[Refusal]:
    requested = dict.fromkeys(growing, 0)
    for pod in pods:
        if (name := pod["spec"].get("nodeName")) in requested:
            requested[name] += int(requirements.amount_used(pod["spec"], "memory"))
    problems = []
    for node in nodes:
        name, allocatable = meta.name_of(node), (node.get("status") or {}).get("allocatable") or {}
        if not requested.get(name) or "memory" not in allocatable:
            continue
        free = int(quantity.parse(allocatable["memory"])) - requested[name]
        if free < growing[name]:
            default, most = (
                max(installed[name].reserved_memory + amount, 0) // reserved_memory.MIB
                for amount in (growing[name], free)
            )
            problems.append(
                f"{name}: its pods would no longer fit, because it now reserves {default}Mi of memory for "
                f"the system; to keep them, add to its variable kubelet: kube_reserved: {{memory: {most}Mi}}"
            )
    if problems:
        hint = (
            "nothing was changed; add these lines, or move pods to other nodes. "
            f"To reserve the memory anyway, add {guard.FLAG}"
        )
        yield Refusal(guard.WorkloadsAtRisk(problems, hint=hint), "downtime")


def _nodes_that_lose_the_nvidia_handler(
    inventory: model.Inventory, installed: Mapping[str, facts.Facts]
) -> list[str]:
    settings = inventory.settings
    runtime = settings.container_runtime
    if runtime.detect_nvidia or runtime.endpoint or runtimes.NVIDIA in settings.runtimes:
        return []
    return [
        name for name, found in installed.items() if found.has_nvidia_handler and found.has_nvidia_runtime
    ]


async def _users_of_nvidia_handler(api: rest.Client, pods: Iterable[Object]) -> set[str]:
    """Return the workloads of every class with that handler, also of one that KubeForge has not created."""
    classes = {
        meta.name_of(item)
        for item in (await api.list(resources.RUNTIME_CLASSES)).items
        if item["handler"] == runtimes.NVIDIA
    }
    observer = observed_pods.Observer(api, ())
    users = {
        str(await observer.root_of(controllers.workload_of(pod)))
        for pod in pods
        if pod["spec"].get("runtimeClassName") in classes
    }
    for resource in _TEMPLATE_OWNERS if classes else ():
        for owner in (await api.list(resource)).items:
            spec = owner["spec"].get("jobTemplate", owner)["spec"]["template"]["spec"]
            if spec.get("runtimeClassName") in classes:
                users.add(f"{resource.kind} {meta.name_of(owner)} in {meta.namespace_of(owner)}")
    return users


def _nvidia_refusals(nodes: Collection[str], users: Collection[str]) -> Iterator[Refusal]:
    if users:
        problem = (
            "without container_runtime.detect_nvidia: true, NVIDIA's runtime handler would be removed from "
            f"{controllers.list_names(nodes)}, because it lets any pod use all GPUs of a node, but these use "
            f"it: {controllers.list_names(users)}"
        )
        hint = (
            "nothing was changed; to keep the handler, add under kubeforge:\n"
            "  container_runtime: {detect_nvidia: true}\n"
            "then move the pods to CDI (see docs/nodes.md#nvidia-gpus), and delete that line. "
            f"To remove the handler anyway, add {guard.FLAG}"
        )
        yield Refusal(guard.WorkloadsAtRisk([problem], hint=hint), "downtime")
