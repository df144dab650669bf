"""Cordons and drains nodes before their machines are removed, and then deletes the Nodes.

The pods go through the loop in `eviction`. DaemonSet pods and static pods are left to stop with the machine.

Source: kubectl drain's rules.
"""

from collections.abc import Callable, Sequence

from control_plane.api import errors as api_errors
from control_plane.api import meta, node_addresses, validation_names
from control_plane.api.meta import Object
from control_plane.api.resources import NODES
from control_plane.client import rest
from kubeforge import api_session, errors
from kubeforge.consent import NO_CONSENT, Consent
from kubeforge.inventory import hybrid, members
from kubeforge.state import local as states
from kubeforge.workloads import controllers, cordons, eviction, observed_pods, recovery, stale_nodes

type Progress = Callable[[str, str], None]
TIMEOUT_SECONDS = eviction.STALL_SECONDS
"""How long a drain may make no progress."""
MIGRATION_ANNOTATION = "kubeforge.io/migrating"
"""Marks the node that a migration is changing. Its value says what to do with the cordon at the end."""
UNCORDON, KEEP_CORDON = "uncordon", "keep-cordon"
_CONTROL_PLANE = "node-role.kubernetes.io/control-plane"


def is_cordoned_by_user(node: Object) -> bool:
    is_ours = meta.annotations_of(node).get(MIGRATION_ANNOTATION) == UNCORDON or cordons.is_ours(node)
    return bool(node["spec"].get("unschedulable")) and not is_ours


def drain_nodes(
    state: states.ClusterState,
    names: Sequence[str],
    progress: Progress,
    consent: Consent = NO_CONSENT,
    *,
    timeout: float = TIMEOUT_SECONDS,
    control_plane: bool = False,
    patience: api_session.Patience = api_session.Patience.NORMAL,
    nodes_return: bool = False,
) -> None:
    """Drain the nodes `names`. `nodes_return` says that they are not removed.

    Raises: errors.VerifyError after `timeout` seconds without progress, or for a control-plane node unless
    `control_plane` allows it.
    """
    if not names or not state.super_admin_kubeconfig.exists():
        return
    drainer = Drainer(
        progress,
        control_plane=control_plane,
        allows_downtime=consent.downtime,
        nodes_return=nodes_return,
    )
    api_session.run(
        state,
        lambda api: drainer.drain(api, names, timeout),
        doing=f"draining {', '.join(names)}",
        hint="no machine was deleted; repair the cluster and run the command again; see: kubeforge status",
        patience=patience,
    )


def delete_nodes(state: states.ClusterState, names: Sequence[str]) -> None:
    """Delete the Node objects of machines that are gone. If the API fails, `up` deletes them later."""

    async def delete(api: rest.Client) -> None:
        for name in names:
            try:
                await api.delete(NODES, name)
            except api_errors.StatusError as error:
                if api_session.is_temporary(error):
                    raise

    if names and state.super_admin_kubeconfig.exists():
        try:
            api_session.run(state, delete, repeatable=True)
        except api_session.ApiError:
            stale_nodes.record(state, names)


class Drainer:
    """Drains a set of nodes. `blocked_pods` records why pods remain, by node and pod.

    If it `allows_downtime`, it protects a workload's last ready pod only for half of its timeout. If the
    `nodes_return`, that pod also goes when the others fit on no node, because they may need its own.
    """

    def __init__(
        self,
        progress: Progress,
        *,
        control_plane: bool = False,
        allows_downtime: bool = False,
        nodes_return: bool = False,
    ) -> None:
        self._allows_downtime, self._nodes_return = allows_downtime, nodes_return
        self._report_progress = progress
        self._is_control_plane = control_plane
        self.blocked_pods: dict[str, dict[str, str]] = {}

    async def drain(self, api: rest.Client, names: Sequence[str], timeout: float = TIMEOUT_SECONDS) -> None:
        """Cordon all of `names`, then evict their pods and wait until their workloads have recovered.

        Raises: errors.VerifyError, before anything is changed, for a control-plane node that must stay,
        and after `timeout` seconds without progress.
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
            await cordons.cordon(api, node)
        if nodes:
            await self._evict_pods(api, list(map(meta.name_of, nodes)), timeout)

    async def _evict_pods(self, api: rest.Client, names: Sequence[str], timeout: float) -> None:
        def report(message: str) -> None:
            self._report_progress("" if names[1:] else names[0], message)

        stranded = eviction.Stranded.ACCEPT if self._allows_downtime else eviction.Stranded.WAIT
        request = eviction.Request(
            selects=needs_eviction,
            nodes=names,
            stranded=eviction.Stranded.POSTPONE if self._nodes_return else stranded,
            downtime=recovery.Downtime(report, is_forceful=False) if self._allows_downtime else None,
            stall_seconds=timeout,
            doing="draining",
            hint="repair those workloads, and run the command again. To accept an outage, add "
            f"{recovery.DOWNTIME_FLAG}, and delete the pods that a PodDisruptionBudget protects"
            f"{'' if self._nodes_return else '; the removal then deletes the volumes on those nodes'}. "
            "The nodes stay cordoned; to keep them instead, run kubeforge up with them in the inventory",
        )
        try:
            await eviction.evict_pods(api, request, report)
        except eviction.Stalled as error:
            self.blocked_pods = error.blocked_pods
            raise


async def _get_node(api: rest.Client, name: str) -> Object | None:
    return await observed_pods.get_object(api, NODES, name)


def needs_eviction(pod: Object) -> bool:
    """Return whether a pod must be evicted before its node is removed."""
    return not (controllers.is_static(pod) or controllers.is_finished(pod) or controllers.is_daemon(pod))


def list_node_members(state: states.ClusterState) -> dict[str, members.Member]:
    """Return all Nodes as members, including unrecorded ones, or none if the API is unavailable."""

    try:
        node_list = api_session.run(state, lambda api: api.list(NODES)).items
    except api_session.ApiError:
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
