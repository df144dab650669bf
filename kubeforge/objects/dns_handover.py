"""Moves the Service kube-dns from CoreDNS pods back to cluster-dns, without a moment in which neither serves.

cluster-dns stands by while the Service has ready pods. A Service that loses its selector keeps the
EndpointSlices of its pods, and its Endpoints object is mirrored into new ones until that is deleted too.
"""

from collections.abc import Callable

from control_plane.api.meta import Object, labels_of, name_of
from control_plane.api.resources import ENDPOINT_SLICES, ENDPOINTS
from control_plane.client import rest
from kubeforge import api_session

SECONDS = 60.0
"""How long cluster-dns may take for each step."""
_NAMESPACE, _SERVICE = "kube-system", "kube-dns"
_OF_PODS, _OF_CLUSTER_DNS = "endpointslice-controller.k8s.io", "cluster-dns.kubeforge.io"


def is_without_pods(obj: Object) -> bool:
    """Return whether this is the Service in the form in which only cluster-dns serves it."""
    return (obj["kind"], name_of(obj)) == ("Service", _SERVICE) and "selector" not in obj["spec"]


async def has_ready_pods(api: rest.Client) -> bool:
    return any(conditions.get("ready") for conditions in await _conditions(api, _OF_PODS))


async def wait_for_standby(api: rest.Client) -> None:
    """Wait until cluster-dns could take over, if it has to. Raises: errors.VerifyError."""
    if await has_ready_pods(api):
        await _wait_for_cluster_dns(api, lambda conditions: not conditions.get("terminating"))


async def release_pods(api: rest.Client) -> None:
    """Take the pods out of the Service, which has no selector by now. Raises: errors.VerifyError."""
    for item in await _slices(api, _OF_PODS):
        await api.delete(ENDPOINT_SLICES, name_of(item), _NAMESPACE)
    managed = "endpoints.kubernetes.io/managed-by=endpoint-controller"
    found = await api.list(
        ENDPOINTS, _NAMESPACE, label_selector=managed, field_selector=f"metadata.name={_SERVICE}"
    )
    for endpoints in found.items:
        if any(subset.get("addresses") for subset in endpoints.get("subsets") or ()):
            await _wait_for_cluster_dns(api, lambda conditions: bool(conditions.get("ready")))
        await api.delete(ENDPOINTS, _SERVICE, _NAMESPACE)


async def _wait_for_cluster_dns(api: rest.Client, is_enough: Callable[[Object], bool]) -> None:
    wait = api_session.wait_for(api, SECONDS, hint="CoreDNS still serves; see: kubeforge logs -u cluster-dns")
    while not any(map(is_enough, await _conditions(api, _OF_CLUSTER_DNS))):
        await wait.sleep("cluster-dns has not published its address, so it cannot replace CoreDNS")


async def _conditions(api: rest.Client, manager: str) -> list[Object]:
    return [
        endpoint.get("conditions") or {}
        for item in await _slices(api, manager)
        for endpoint in item.get("endpoints") or ()
    ]


async def _slices(api: rest.Client, manager: str) -> list[Object]:
    found = await api.list(
        ENDPOINT_SLICES, _NAMESPACE, label_selector=f"kubernetes.io/service-name={_SERVICE}"
    )
    return [
        item
        for item in found.items
        if labels_of(item).get("endpointslice.kubernetes.io/managed-by") == manager
    ]
