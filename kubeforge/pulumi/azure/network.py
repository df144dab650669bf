"""A cluster's network in Azure: new subnets with egress for each zone, or an existing network.

An existing network is not changed, so the security rules are attached to the machines instead.
"""

import pulumi
import pulumi_azure_native as azure

from kubeforge.config import cloud_layout
from kubeforge.config.providers import azure as known
from kubeforge.pulumi.azure.site import Site


class Network:
    """Creates or references the virtual network, and selects each machine's subnet."""

    def __init__(self, site: Site) -> None:
        self._site = site
        self.nat_addresses: list[azure.network.PublicIPAddress] = []
        self.security_group = azure.network.NetworkSecurityGroup(
            self._site.name,
            network_security_group_name="nodes",
            tags=self._site.tags,
            # Rules are managed separately, by this program and by the cloud controller.
            opts=self._site.below(ignore_changes=["securityRules"]),
            **self._site.location_arguments,
        )
        self.route_table: azure.network.RouteTable | None = None
        self.id: pulumi.Input[str] = site.settings.existing.network_id
        self.name: pulumi.Input[str]
        if self.id:
            _, self.group, self.name = known.parse_network_id(site.settings.existing.network_id)
        else:
            self.group = ""
            self._create_network()

    def _create_network(self) -> None:
        self.route_table = azure.network.RouteTable(
            self._site.name,
            route_table_name="nodes",
            tags=self._site.tags,
            # The cloud controller manages the pod routes.
            opts=self._site.below(ignore_changes=["routes"]),
            **self._site.location_arguments,
        )
        subnets = [self._create_subnet("public", number, None) for number in range(len(self._site.zones))]
        if self._site.has_private_nodes:
            subnets += [
                self._create_subnet("private", number, self._create_nat_gateway(zone))
                for number, zone in enumerate(self._site.zones)
            ]
        network = azure.network.VirtualNetwork(
            self._site.name,
            virtual_network_name="network",
            address_space=azure.network.AddressSpaceArgs(address_prefixes=[str(self._site.settings.network)]),
            # Subnets are declared inline, because Azure rejects concurrent changes to subnets of one network.
            subnets=subnets,
            tags=self._site.tags,
            opts=self._site.below(),
            **self._site.location_arguments,
        )
        self.id, self.name = network.id, network.name

    def _create_subnet(
        self, subnet_type: str, zone_index: int, nat_gateway: azure.network.NatGateway | None
    ) -> azure.network.SubnetArgs:
        settings, zones = self._site.settings, self._site.zones
        blocks = cloud_layout.subnet_cidrs(settings.network, len(zones), public=subnet_type == "public")
        return azure.network.SubnetArgs(
            name=f"{subnet_type}-{self._site.zones[zone_index]}",
            address_prefix=blocks[zone_index],
            network_security_group=azure.network.NetworkSecurityGroupArgs(id=self.security_group.id),
            route_table=azure.network.RouteTableArgs(id=self.route_table.id) if self.route_table else None,
            nat_gateway=azure.network.SubResourceArgs(id=nat_gateway.id) if nat_gateway is not None else None,
            # Egress uses a public address or the NAT gateway, never an address that Azure picks.
            default_outbound_access=False,
        )

    def subnet(self, zone: int, *, public: bool) -> str:
        """Return the name of a zone's public or private subnet."""
        existing_network = self._site.settings.existing
        if not existing_network.network_id:
            return f"{'public' if public else 'private'}-{self._site.zones[zone]}"
        names = (
            (existing_network.public or existing_network.private)
            if public
            else (existing_network.private or existing_network.public)
        )
        return names[zone % len(names)]

    def subnet_id(self, zone: int, *, public: bool) -> pulumi.Output[str]:
        return pulumi.Output.concat(self.id, "/subnets/", self.subnet(zone, public=public))

    def _create_nat_gateway(self, zone: str) -> azure.network.NatGateway:
        """Create a NAT gateway for one zone, so that a zone's failure does not affect the others."""
        address = self._site.create_public_ip(f"nat-{zone}", [zone])
        self.nat_addresses.append(address)
        return azure.network.NatGateway(
            f"{self._site.name}-nat-{zone}",
            nat_gateway_name=f"nat-{zone}",
            public_ip_addresses=[azure.network.SubResourceArgs(id=address.id)],
            sku=azure.network.NatGatewaySkuArgs(name="Standard"),
            zones=[zone],
            tags=self._site.tags,
            opts=self._site.below(),
            **self._site.location_arguments,
        )
