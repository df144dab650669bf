"""Serves ``metrics.k8s.io`` from simulated usage, for ``kubectl top`` and autoscalers.

Like upstream's metrics-server, it is reached through the aggregation layer. It shares the kubelet port.
"""

import base64

from control_plane.api import errors
from control_plane.api.resources import NODES, PODS, GroupVersionResource
from control_plane.client.informer import SharedInformerFactory
from control_plane.client.rest import Client
from control_plane.component_base.delegated_auth import DelegatedAuth
from control_plane.component_base.front_proxy import FrontProxy
from control_plane.dev.credentials import CertificateAuthority
from control_plane.dev.simulation import server, usage
from control_plane.dev.simulation.fleet import Fleet
from control_plane.lib.clock import Clock
from control_plane.services.metrics_server.api import MetricsApi

SERVICE = ("kube-system", "metrics-server")
#: The common name of the client certificate that the API server presents to aggregated servers.
FRONT_PROXY = "front-proxy-client"
_API_SERVICES = GroupVersionResource("apiregistration.k8s.io", "v1", "apiservices", "APIService", False)


def build_handler(
    client: Client, informers: SharedInformerFactory, fleet: Fleet, clock: Clock, pki: CertificateAuthority
) -> server.Handler:
    """Returns the handler for paths under /apis."""
    auth = DelegatedAuth(
        client, clock=clock, front_proxy=FrontProxy(pki.certificate_pem, names=(FRONT_PROXY,))
    )
    nodes, pods = (informers.informer(resource).lister for resource in (NODES, PODS))
    return MetricsApi(usage.SimulatedUsageStore(fleet, clock), nodes, pods, auth, clock).handle


async def register_api_service(client: Client, ca: bytes) -> None:
    """Registers the APIService for ``metrics.k8s.io``.

    Raises: StatusError, Unavailable.
    """
    namespace, name = SERVICE
    api_service = {
        "apiVersion": "apiregistration.k8s.io/v1",
        "kind": "APIService",
        "metadata": {"name": "v1beta1.metrics.k8s.io"},
        "spec": {
            "group": "metrics.k8s.io",
            "version": "v1beta1",
            "groupPriorityMinimum": 100,
            "versionPriority": 100,
            "service": {"namespace": namespace, "name": name, "port": 443},
            "caBundle": base64.b64encode(ca).decode(),
        },
    }
    try:
        await client.create(_API_SERVICES, api_service)
    except errors.StatusError as error:
        if not errors.is_already_exists(error):
            raise
