"""Makes Calico follow the address plan while the CNI plugin changes, and undoes that afterwards.

Source: Calico's libcalico-go/lib/ipam and lib/backend/model/block_affinity.go, node/pkg/allocateip, and its
flannel migration controller.
"""

import base64
import hashlib
from collections.abc import Mapping

from control_plane.api import errors as api_errors
from control_plane.api import meta, node_addresses
from control_plane.api.meta import Object
from control_plane.api.resources import NODES, GroupVersionResource
from control_plane.client import rest
from kubeforge import api_lists
from kubeforge.migrations import network_plugin_addons as addons
from kubeforge.migrations import network_plugin_addresses as addresses
from kubeforge.migrations import node_by_node
from kubeforge.progress import Reporter
from kubeforge.workloads import drain, eviction, recovery

NAME = "calico"
GROUP = "crd.projectcalico.org"
AFFINITIES = GroupVersionResource(GROUP, "v1", "blockaffinities", "BlockAffinity", False)
BLOCKS = GroupVersionResource(GROUP, "v1", "ipamblocks", "IPAMBlock", False)
POOLS = GroupVersionResource(GROUP, "v1", "ippools", "IPPool", False)
RESERVATIONS = GroupVersionResource(GROUP, "v1", "ipreservations", "IPReservation", False)
FELIX = GroupVersionResource(GROUP, "v1", "felixconfigurations", "FelixConfiguration", False)
KEEP_BLOCKS_LABEL = "projectcalico.org/node-network-during-migration"
"""Calico's controller does not release the empty blocks of a node with this label."""
RESERVATION = "kubeforge-migration"


async def list_objects(api: rest.Client, resource: GroupVersionResource) -> list[Object]:
    """Return the objects of a custom resource, which may not be installed."""
    try:
        return (await api.list(resource)).items
    except api_errors.StatusError as error:
        if not api_errors.is_not_found(error):
            raise
        return []


async def read_plan(api: rest.Client, block_size: int) -> addresses.AddressPlan:
    """Return the plan for the present blocks. `block_size` applies until Calico has created its pool."""
    for pool in await list_objects(api, POOLS):
        block_size = pool["spec"].get("blockSize") or block_size
    blocks = {item["spec"]["cidr"]: item["spec"]["node"] for item in await list_objects(api, AFFINITIES)}
    for block in await list_objects(api, BLOCKS):
        blocks[block["spec"]["cidr"]] = (block["spec"].get("affinity") or "").removeprefix("host:")
    return addresses.plan_with_calico((await api.list(NODES)).items, blocks, block_size)


async def follow_plan(
    api: rest.Client, block_size: int, reporter: Reporter, downtime: recovery.Downtime | None = None
) -> addresses.AddressPlan:
    """Confine Calico to the plan, move what is in the way, and return the plan.

    Raises: errors.VerifyError.
    """
    plan = await read_plan(api, block_size)
    await _allow_tunnel_sources(api, is_allowed=True)
    for block, node in plan.new_blocks.items():
        await _create(api, AFFINITIES, _block_affinity(block, node))
    await _write_spec(api, RESERVATIONS, RESERVATION, {"reservedCIDRs": list(plan.reserved)})
    if pods := plan.misplaced_pods(await api_lists.pods(api)):
        node_by_node.warn_of_unmanaged_pods(reporter, pods, lambda _: True)
        request = eviction.Request(selects=lambda pod: bool(plan.misplaced_pods([pod])), downtime=downtime)
        await eviction.evict_pods(api, request, lambda message: reporter.step("", message))
    for node_object in (await api.list(NODES)).items:
        if placeholders := plan.misplaced_tunnels(node_object):
            await _renew_tunnel_addresses(api, meta.name_of(node_object), placeholders, reporter.step)
    return plan


async def release(api: rest.Client) -> None:
    """Undo `follow_plan`, except for the blocks that are in use by now."""
    await _allow_tunnel_sources(api, is_allowed=False)
    existing_blocks = {block["spec"]["cidr"] for block in await list_objects(api, BLOCKS)}
    for affinity in await list_objects(api, AFFINITIES):
        if affinity["spec"]["state"] == "pending" and affinity["spec"]["cidr"] not in existing_blocks:
            await api.delete(AFFINITIES, meta.name_of(affinity))
    if RESERVATION in map(meta.name_of, await list_objects(api, RESERVATIONS)):
        await api.delete(RESERVATIONS, RESERVATION)


def _block_affinity(block: str, node: str) -> Object:
    """Return a pending claim. Calico creates the block when the node first needs an address from it."""
    node_hash = base64.b32encode(hashlib.sha3_256(node.encode()).digest()).decode().rstrip("=")
    labels = {"hostname-hash": node_hash, "affinity-type": "host", "ip-version": "4"}
    return {
        "metadata": {
            "name": f"{node}-{block.replace('.', '-').replace('/', '-')}",
            "labels": {f"projectcalico.org/{key}": value for key, value in labels.items()},
        },
        "spec": {"cidr": block, "node": node, "type": "host", "state": "pending", "deleted": "false"},
    }


async def _create(api: rest.Client, resource: GroupVersionResource, obj: Object) -> None:
    await api.create(resource, {"apiVersion": resource.api_version, "kind": resource.kind, **obj})


async def _write_spec(api: rest.Client, resource: GroupVersionResource, name: str, spec: Object) -> None:
    if name in map(meta.name_of, await list_objects(api, resource)):
        await api.patch(resource, name, {"spec": spec})
    else:
        await _create(api, resource, {"metadata": {"name": name}, "spec": spec})


async def _allow_tunnel_sources(api: rest.Client, *, is_allowed: bool) -> None:
    """Calico drops VXLAN packets from nodes that do not run it, unless they are listed as external."""
    nodes = (await api.list(NODES)).items
    ours = {f"{address}/32" for node in nodes for address in node_addresses.internal_ips(node)[:1]}
    listed = {
        cidr
        for configuration in await list_objects(api, FELIX)
        if meta.name_of(configuration) == "default"
        for cidr in (configuration.get("spec") or {}).get("externalNodesList") or ()
    }
    if (wanted := listed | ours if is_allowed else listed - ours) != listed:
        await _write_spec(api, FELIX, "default", {"externalNodesList": sorted(wanted) or None})


async def _renew_tunnel_addresses(
    api: rest.Client, name: str, placeholders: Mapping[str, str], progress: drain.Progress
) -> None:
    """Restart Calico on a node, which then replaces tunnel addresses that it has not allocated.

    Without any address, the other nodes would drop their routes to this one until then.
    """
    progress(name, "moving Calico's tunnel to another address")
    await api.patch(NODES, name, {"metadata": {"annotations": dict(placeholders)}})
    uids = set(map(meta.uid_of, await addons.agent_pods(api, NAME, name)))
    request = eviction.Request(selects=lambda pod: meta.uid_of(pod) in uids, nodes=(name,))
    await eviction.evict_pods(api, request, lambda message: progress(name, message))
    await addons.wait_for_agents(api, NAME, name, progress, are_wanted=True)
