"""Proxies the IP family that ``clusterCIDR`` does not name, once this node and the cluster use it.

Upstream always proxies both families. Waiting spares a single-stack cluster the second set of rules.
"""

import asyncio
from collections.abc import Callable

from control_plane.node.kube_proxy.proxier import Proxier


async def run_when_used(first: Proxier, create_proxier: Callable[[], Proxier]) -> None:
    """Waits until the family that ``first`` does not proxy is in use, and then runs its proxier."""
    await first.other_family_used.wait()
    proxier = create_proxier()
    async with asyncio.TaskGroup() as group:
        group.create_task(proxier.run(), name="proxier-other-family")
        group.create_task(proxier.maintain_routes(), name="routes-other-family")
