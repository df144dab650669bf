"""The API's load balancer and DNS record in Azure."""

from collections.abc import Sequence

import pulumi
import pulumi_azure_native as azure

from kubeforge.config.providers import azure as known
from kubeforge.pulumi import firewall
from kubeforge.pulumi.azure.site import Site

#: The cloud controller names its load balancer after the cluster, whose name cannot contain an underscore.
_API_BALANCER = "kubernetes_api"


def create_api_load_balancer(site: Site) -> tuple[azure.network.PublicIPAddress, pulumi.Output[str]]:
    """Create the load balancer, and return its address and the ID of its backend pool."""
    address = site.create_public_ip("api", site.zones)
    balancer_id = pulumi.Output.concat(
        site.group.id, f"/providers/Microsoft.Network/loadBalancers/{_API_BALANCER}"
    )

    def sub_resource(collection: str) -> azure.network.SubResourceArgs:
        return azure.network.SubResourceArgs(id=pulumi.Output.concat(balancer_id, f"/{collection}/api"))

    load_balancer = azure.network.LoadBalancer(
        f"{site.name}-api",
        load_balancer_name=_API_BALANCER,
        sku=azure.network.LoadBalancerSkuArgs(name="Standard"),
        frontend_ip_configurations=[
            azure.network.FrontendIPConfigurationArgs(
                name="api", public_ip_address=azure.network.PublicIPAddressArgs(id=address.id)
            )
        ],
        backend_address_pools=[azure.network.BackendAddressPoolArgs(name="api")],
        probes=[
            azure.network.ProbeArgs(
                name="api",
                protocol="Https",
                port=firewall.API,
                request_path="/readyz",
                interval_in_seconds=5,
                probe_threshold=2,
            )
        ],
        load_balancing_rules=[
            azure.network.LoadBalancingRuleArgs(
                name="api",
                protocol="Tcp",
                frontend_port=firewall.API,
                backend_port=firewall.API,
                frontend_ip_configuration=sub_resource("frontendIPConfigurations"),
                backend_address_pool=sub_resource("backendAddressPools"),
                probe=sub_resource("probes"),
                # Watches can be idle for a long time, and need a reset when they are dropped.
                idle_timeout_in_minutes=30,
                enable_tcp_reset=True,
                disable_outbound_snat=True,
            )
        ],
        tags=site.tags,
        opts=site.below(),
        **site.location_arguments,
    )
    return address, pulumi.Output.concat(load_balancer.id, "/backendAddressPools/api")


def create_api_dns_record(site: Site, addresses: Sequence[pulumi.Input[str]]) -> None:
    """Create the API's DNS record in an existing zone."""
    dns = site.settings.dns
    group, domain = known.parse_dns_zone_id(dns.zone)
    azure.dns.RecordSet(
        f"{site.name}-api",
        resource_group_name=group,
        zone_name=domain,
        relative_record_set_name=dns.name.removesuffix(f".{domain}"),
        record_type="A",
        ttl=60,
        a_records=[azure.dns.ARecordArgs(ipv4_address=address) for address in addresses],
        opts=site.below(),
    )
