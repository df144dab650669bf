"""Finds the addresses of `metal_load_balancer` that some node has to announce with VRRP."""

import contextlib
import ipaddress
from collections.abc import AsyncIterator, Collection, Iterable, Iterator

from control_plane.api import errors as api_errors
from control_plane.api import load_balancer_annotations, load_balancer_exclusion, meta
from control_plane.api.meta import Object
from control_plane.api.resources import ENDPOINT_SLICES, NODES, SERVICES
from control_plane.client import rest
from kubeforge import api_session, errors
from kubeforge.config import metal
from kubeforge.inventory import model
from kubeforge.inventory.features import table

DEADLINE = 60.0
"""Seconds that the test Service may take to get an address, and to give it back."""
_POLL = 0.1
_NAME = "load-balancer"
_GATEWAY_NAMESPACE, _GATEWAY_NAME = "kube-system", "gateway"
_HINT = "see: kubeforge logs -u cloud-controller-manager"


def are_announced(inventory: model.Inventory) -> bool:
    settings = inventory.settings
    return bool(
        table.machines_with(inventory, "metal-load-balancer")
        and not settings.network.bgp.announces_load_balancers
        and "service-addresses" not in settings.upgrade.skip_checks
    )


def _pool_addresses(service: Object, settings: metal.MetalLoadBalancerSettings) -> Iterator[str]:
    ranges = settings.parsed_ranges
    for entry in ((service.get("status") or {}).get("loadBalancer") or {}).get("ingress") or ():
        with contextlib.suppress(ValueError):
            address = ipaddress.ip_address(entry.get("ip", ""))
            if entry.get("ipMode", "VIP") == "VIP" and any(int(address) in item for item in ranges):
                yield str(address)


def expected_addresses(
    services: Iterable[Object], settings: metal.MetalLoadBalancerSettings, served: Collection[str] = ()
) -> dict[str, str]:
    """Return the Service of each address that has to be announced, whatever the state of tenants' pods.

    `served` names the Services that are known to have a ready endpoint on a node that may announce.
    """
    expected, optional = {}, set[str]()
    for service in services:
        spec = service["spec"]
        is_ours = spec.get("loadBalancerClass") in (None, load_balancer_annotations.CLASS)
        for address in _pool_addresses(service, settings):
            if spec.get("externalTrafficPolicy") == "Local" and str(meta.key_of(service)) not in served:
                optional.add(address)  # Only a node with a ready pod holds it.
            elif is_ours and not meta.is_deleting(service):
                expected[address] = str(meta.key_of(service))
    return {address: name for address, name in expected.items() if address not in optional}


async def _list_services(api: rest.Client) -> list[Object]:
    return list((await api.list(SERVICES, field_selector="spec.type=LoadBalancer")).items)


async def _announcing_nodes(api: rest.Client, inventory: model.Inventory) -> set[str]:
    """Return the nodes that may hold an address, or none unless all of them are machines that report.

    A node that is about to be removed is no longer in the inventory, but keeps its addresses until then.
    """
    nodes = (await api.list(NODES)).items
    names = {meta.name_of(node) for node in nodes if not load_balancer_exclusion.is_excluded(node)}
    return names if names <= {machine.name for machine in inventory.cluster} else set()


async def _ready_gateway_nodes(api: rest.Client) -> set[str]:
    selector = f"kubernetes.io/service-name={_GATEWAY_NAME}"
    slices = await api.list(ENDPOINT_SLICES, namespace=_GATEWAY_NAMESPACE, label_selector=selector)
    return {
        endpoint.get("nodeName", "")
        for item in slices.items
        for endpoint in item.get("endpoints") or ()
        if (endpoint.get("conditions") or {}).get("ready")
    }


async def read(api: rest.Client, inventory: model.Inventory) -> dict[str, str]:
    """Return the `expected_addresses`, if the machines' reports can show that one is missing."""
    services = await _list_services(api) if are_announced(inventory) else []
    if not (services and (nodes := await _announcing_nodes(api, inventory))):
        return {}
    has_gateway = inventory.settings.gateway.enabled and nodes & await _ready_gateway_nodes(api)
    served = [f"{_GATEWAY_NAMESPACE}/{_GATEWAY_NAME}"] if has_gateway else []
    return expected_addresses(services, inventory.settings.metal_load_balancer, served)


@contextlib.asynccontextmanager
async def address_in_use(api: rest.Client, inventory: model.Inventory, namespace: str) -> AsyncIterator[None]:
    """Give a test Service an address while no other Service has one, so that there is something to announce.

    Such a Service takes an address from nobody. It has given it back when the block ends without an error.

    Raises: errors.VerifyError.
    """
    is_created = are_announced(inventory) and await _create_if_pools_are_unused(api, inventory, namespace)
    limit = api_session.wait_for(api, DEADLINE, _POLL)
    settings = inventory.settings.metal_load_balancer
    while is_created and not any(_pool_addresses(await api.get(SERVICES, _NAME, namespace), settings)):
        if _is_in_use(await _list_services(api), settings):
            break  # Another Service was quicker, and may have the only address.
        error = errors.VerifyError("a new Service of type LoadBalancer gets no address", hint=_HINT)
        await limit.sleep(error.message, error=error)
    yield
    if is_created:
        await _delete(api, namespace)


def _is_in_use(services: Iterable[Object], settings: metal.MetalLoadBalancerSettings) -> bool:
    return any(any(_pool_addresses(service, settings)) for service in services)


async def _create_if_pools_are_unused(api: rest.Client, inventory: model.Inventory, namespace: str) -> bool:
    if inventory.settings.gateway.enabled:
        return False  # Its Service is about to get the first address.
    settings = inventory.settings.metal_load_balancer
    pools = {metal.POOL: settings.addresses} | {
        pool.name: pool.addresses for pool in settings.pools if pool.auto_assign
    }
    # The other pools are reserved, and a Service gets only addresses of its own IP family.
    has_ipv6 = next(iter(inventory.settings.service_cidr.ip_versions)) == 6
    if not any((":" in text) == has_ipv6 for texts in pools.values() for text in texts):
        return False
    if _is_in_use(await _list_services(api), settings) or not await _announcing_nodes(api, inventory):
        return False
    spec = {"type": "LoadBalancer", "allocateLoadBalancerNodePorts": False, "ports": [{"port": 80}]}
    try:
        await api.create(SERVICES, {"metadata": {"name": _NAME}, "spec": spec}, namespace)
    except api_errors.StatusError as error:
        if api_session.is_overload(error):
            raise
        return api_errors.is_already_exists(error)  # Otherwise, a policy forbids such Services.
    return True


async def _delete(api: rest.Client, namespace: str) -> None:
    limit = api_session.wait_for(api, DEADLINE, _POLL)
    error = errors.VerifyError("a deleted Service of type LoadBalancer keeps its address", hint=_HINT)
    try:
        uid = meta.uid_of(await api.get(SERVICES, _NAME, namespace))
        await api.delete(SERVICES, _NAME, namespace, uid=uid)
        while True:
            await api.get(SERVICES, _NAME, namespace)
            await limit.sleep(error.message, error=error)
    except api_errors.StatusError as failure:
        if not api_errors.is_not_found(failure):
            raise
