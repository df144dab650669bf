"""The part of `plan` that says how the volumes of leaving and lost nodes, and deleted ones, can be saved."""

import collections
import datetime
import shlex
from collections.abc import Collection, Iterator

from control_plane.api import meta, node_storage
from control_plane.api.resources import NODES, PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES
from control_plane.client import rest
from control_plane.lib.volume_copies import records
from kubeforge import api_session, errors
from kubeforge.effects import report
from kubeforge.inventory import model
from kubeforge.state import local as states
from kubeforge.volumes import agents as agent_calls
from kubeforge.volumes import copies, observation, planning, rebinding, selection


def lines(
    inventory: model.Inventory, state: states.ClusterState, removed: Collection[str], now: datetime.datetime
) -> list[str]:
    """Describe the transfers for the nodes that `up` removes, and for lost ones. Nothing is changed."""
    if not (inventory.settings.backup.volumes and state.super_admin_kubeconfig.exists()):
        return []
    try:
        is_ready = api_session.run(state, _readiness_of_holders, patience=api_session.Patience.BRIEF)
    except api_session.ApiError:
        return []  # The rest of the plan reports that.
    if not (nodes := sorted(node for node in is_ready if node in removed or not is_ready[node])):
        return []
    try:
        return list(_describe(agent_calls.Agents(inventory, state), nodes, removed, now))
    except errors.KubeforgeError as error:
        return f"The volumes of {', '.join(nodes)} cannot be planned: {error.message}".splitlines()


def deleted_volumes(inventory: model.Inventory, state: states.ClusterState) -> list[str]:
    """Name the PVCs whose data is left only in copies. One that is created again starts empty."""
    if not (inventory.settings.backup.volumes and state.super_admin_kubeconfig.exists()):
        return []

    async def read(api: rest.Client) -> tuple[set[str], dict[str, meta.Object]]:
        pvs, pvcs = (
            (await api.list(PERSISTENT_VOLUMES)).items,
            (await api.list(PERSISTENT_VOLUME_CLAIMS)).items,
        )
        return set(map(meta.name_of, pvs)), {str(meta.key_of(pvc)): pvc for pvc in pvcs}

    try:
        volumes, pvcs = api_session.run(state, read, patience=api_session.Patience.BRIEF)
        catalog = copies.read_catalog(agent_calls.Agents(inventory, state))
    except errors.KubeforgeError:
        return []  # This plan may be the one that installs or repairs volume-store.
    by_name, result = collections.defaultdict[str, list[records.Copy]](list), list[str]()
    for copy in (copy for copy in catalog.copies if copy.volume not in volumes and copy.claim.name):
        by_name[str(copy.claim)].append(copy)
    for name, earlier in sorted(by_name.items()):
        offer = selection.offer_earlier_copy(earlier)
        if name not in pvcs:
            result.append(f"PVC {name} was deleted, and starts empty if it is created again. It has {offer}")
        elif not rebinding.has_other_volumes_data(pvcs[name]):
            result.append(f"PVC {name} was recreated without its data. It has {offer}")
    advice = ["To give up such data, see: kubeforge volumes forget --help"] if result else []
    return [*report.bounded(result, "; see: kubeforge volumes copies"), *advice]


async def _readiness_of_holders(api: rest.Client) -> dict[str, bool]:
    pvs = (await api.list(PERSISTENT_VOLUMES, label_selector=node_storage.NODE_LABEL)).items
    nodes = (await api.list(NODES)).items if pvs else []
    ready = {meta.name_of(node) for node in nodes if meta.is_condition_true(node, "Ready")}
    return {node: node in ready for node in map(records.node_of, pvs) if node}


def _describe(
    agents: agent_calls.Agents, nodes: Collection[str], removed: Collection[str], now: datetime.datetime
) -> Iterator[str]:
    observed = observation.observe(agents)
    nodes = [node for node in nodes if observed.local_volumes(node)]
    if leaving := [node for node in nodes if node in removed]:
        command = shlex.join(["kubeforge", "remove", *leaving, "--move-volumes"])
        yield f"`up` does not save the volumes of {', '.join(leaving)}. To keep them, first run: {command}"
    lost = [node for node in nodes if node not in removed and observed.is_lost(node)]
    for node in lost:
        yield f"{node} is lost. To bring its volumes back, run: kubeforge volumes restore --node {node}"
    if leaving or lost:
        chosen = selection.evacuation(
            agents, observed, [*leaving, *lost, *sorted(set(removed) - set(leaving))]
        )
        yield from planning.describe(chosen.transfers, observed, now)
        yield from (line for problem in chosen.problems for line in problem.splitlines())
