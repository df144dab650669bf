"""Moves Calico's IP pools, from which its pods get their addresses, to another pod CIDR.

A pool's CIDR is immutable, and pools must not overlap. Pools outside both CIDRs are never changed.

Source: Calico's node/pkg/allocateip (tunnel addresses) and libcalico-go/lib/clientv3/ippool.go (deletion).
"""

import ipaddress
import re
from collections.abc import Iterable, Sequence

from control_plane.api import errors as api_errors
from control_plane.api import meta, validation_names
from control_plane.api.meta import Object
from control_plane.api.resources import NODES, GroupVersionResource
from control_plane.client import rest
from kubeforge import api_session, errors
from kubeforge.migrations.pod_cidr_ranges import contains, overlaps
from kubeforge.workloads import controllers

Network = ipaddress.IPv4Network
_GROUP = "crd.projectcalico.org"
POOLS = GroupVersionResource(_GROUP, "v1", "ippools", "IPPool", namespaced=False)
BLOCKS = GroupVersionResource(_GROUP, "v1", "ipamblocks", "IPAMBlock", namespaced=False)
AFFINITIES = GroupVersionResource(_GROUP, "v1", "blockaffinities", "BlockAffinity", namespaced=False)
TUNNEL_SECONDS = 120.0
_DISABLED = "kubeforge.io/disabled-for-migration"
_TUNNEL_ANNOTATIONS = tuple(
    f"projectcalico.org/IPv4{name}Addr" for name in ("VXLANTunnel", "IPIPTunnel", "WireguardInterface")
)
_DEFAULT_BLOCK_SIZE = 26


def _cidr(obj: Object) -> Network | ipaddress.IPv6Network:
    return ipaddress.ip_network(obj["spec"]["cidr"], strict=False)


def _pod_pools(pools: Iterable[Object], *cidrs: Network) -> list[Object]:
    """Return the pools in these CIDRs that give out pod addresses, or did until the migration."""
    return [
        pool
        for pool in pools
        if any(overlaps(_cidr(pool), cidr) for cidr in cidrs)
        and "Workload" in (pool["spec"].get("allowedUses") or ["Workload"])
        and (not pool["spec"].get("disabled") or _DISABLED in meta.annotations_of(pool))
    ]


def _settings(pool: Object) -> Object:
    return {key: value for key, value in pool["spec"].items() if key not in ("cidr", "disabled")}


async def problems(api: rest.Client, old: Network, new: Network) -> list[str]:
    pools = (await api.list(POOLS)).items
    if not (own := _pod_pools(pools, old)):
        return [f"Calico has no enabled IP pool in pod_cidr {old}, so the setting does not describe its pods"]
    found = [
        f"Calico's IP pool {meta.name_of(pool)} ({_cidr(pool)}) is in the way of pod_cidr {new}, because "
        "pools cannot overlap or be resized; choose a range outside it"
        for pool in pools
        if overlaps(_cidr(pool), new) and not (contains(new, _cidr(pool)) and overlaps(_cidr(pool), old))
    ]
    if any(_settings(pool) | {"blockSize": 0} != _settings(own[0]) | {"blockSize": 0} for pool in own):
        found.append(
            f"Calico's IP pools {controllers.list_names(map(meta.name_of, own))} have different settings, "
            "so no single pool can replace or extend them; make them alike first"
        )
    return found


def _subtract(cidr: Network, others: Iterable[Network | ipaddress.IPv6Network]) -> list[Network]:
    parts = [cidr]
    for other in others:
        if isinstance(other, Network):
            parts = [
                rest_part
                for part in parts
                if not contains(other, part)
                for rest_part in (part.address_exclude(other) if contains(part, other) else [part])
            ]
    return parts


async def open_new_pools(api: rest.Client, old: Network, new: Network) -> None:
    """Have new pods get addresses in `new` only. Existing pods keep working."""
    pools = (await api.list(POOLS)).items
    own = _pod_pools(pools, old, new)
    if not own:
        raise errors.VerifyError(
            f"Calico has no enabled IP pool in {old} or {new}", hint="create one, and run kubeforge up again"
        )
    # What the administrator left unused in a CIDR that grows stays unused.
    for part in _subtract(new, [*map(_cidr, pools), *([old] if contains(new, old) else [])]):
        spec = _settings(own[0]) | {"cidr": str(part)}
        spec["blockSize"] = max(spec.get("blockSize") or _DEFAULT_BLOCK_SIZE, part.prefixlen)
        name = "kubeforge-" + re.sub(r"\W", "-", str(part))
        await api.create(POOLS, {"metadata": {"name": name}, "spec": spec})
    # Pools are enabled first, so that there always is one.
    for pool in sorted(own, key=lambda pool: not overlaps(_cidr(pool), new)):
        is_retired = not overlaps(_cidr(pool), new)
        if is_retired != (_DISABLED in meta.annotations_of(pool)):
            annotations = {_DISABLED: "true" if is_retired else None}
            patch = {"metadata": {"annotations": annotations}, "spec": {"disabled": is_retired or None}}
            await api.patch(POOLS, meta.name_of(pool), patch)


async def delete_old_pools(api: rest.Client) -> None:
    """Delete the pools that `open_new_pools` disabled, once no pod has an address in them.

    Their blocks go too, because nodes would keep routes for them.

    Raises: errors.VerifyError if a node's tunnel keeps its address.
    """
    for pool in (await api.list(POOLS)).items:
        if _DISABLED not in meta.annotations_of(pool):
            continue
        await _wait_for_tunnels(api, pool)
        for resource in (AFFINITIES, BLOCKS):
            for obj in (await api.list(resource)).items:
                if contains(_cidr(pool), _cidr(obj)):
                    await _delete(api, resource, obj)
        await _delete(api, POOLS, pool)


async def _delete(api: rest.Client, resource: GroupVersionResource, obj: Object) -> None:
    try:
        await api.delete(resource, meta.name_of(obj))
    except api_errors.StatusError as error:
        if not api_errors.is_not_found(error):
            raise


def _tunnel_users(nodes: Sequence[Object], pool: Object) -> list[str]:
    return [
        meta.name_of(node)
        for node in nodes
        if any(
            address in _cidr(pool)
            for text in map(meta.annotations_of(node).get, _TUNNEL_ANNOTATIONS)
            if text
            and (address := validation_names.parse_ip(text.partition("/")[0]))  # A kubelet can set it.
        )
    ]


async def _wait_for_tunnels(api: rest.Client, pool: Object) -> None:
    wait = api_session.wait_for(
        api, TUNNEL_SECONDS, hint="restart calico-node there, and run kubeforge up again"
    )
    while names := _tunnel_users((await api.list(NODES)).items, pool):
        reason = f"the tunnels of {controllers.list_names(names)} still have addresses in {_cidr(pool)}"
        await wait.sleep(reason, state=len(names))
