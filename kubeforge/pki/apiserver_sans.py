"""Decides the subject alternative names (SANs) of the API server's certificate."""

from kubeforge.config import families
from kubeforge.inventory import model


def sans_for_cluster(inventory: model.Inventory) -> tuple[str, ...]:
    """Return every name and address by which clients reach the API. All API servers share the list."""
    api = inventory.settings.api
    other_services = inventory.coexisting_values("service_cidr").get("service_cidr")
    names = [
        "kubernetes",
        "kubernetes.default",
        "kubernetes.default.svc",
        f"kubernetes.default.svc.{inventory.settings.cluster_domain}",
        "localhost",
        *(machine.name for machine in inventory.control_plane),
        "127.0.0.1",
        str(inventory.kubernetes_service_ip),
        *(machine.address for machine in inventory.control_plane),
        *(machine.address for machine in inventory.load_balancer),
        inventory.api_host,
        *([str(api.vip)] if api.vip else []),
        *api.extra_sans,
        *(str(name) for other in inventory.api_endpoints[1:] for name in (other.host, other.vip) if name),
        *([str(families.parse(other_services).first[1])] if other_services else []),
    ]
    return tuple(dict.fromkeys(names))
