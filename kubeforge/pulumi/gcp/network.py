"""A cluster's network in Google Cloud: a new one with Cloud NAT, or an existing one left unchanged."""

from collections.abc import Callable

import pulumi
import pulumi_gcp as gcp

from kubeforge.config import cloud, cloud_layout
from kubeforge.config.providers import gcp as known

#: Machines per NAT address. Each gets at least 64 of its 64512 ports.
_MACHINES_PER_ADDRESS = 500


class Network:
    """Creates or references the VPC network and its subnets.

    Firewall rules go in `project`, which is the host project for a Shared VPC. `nat_addresses` are the egress
    addresses that we created.
    """

    def __init__(
        self,
        name: str,
        settings: cloud.CloudSettings,
        *,
        machines: int,
        below: Callable[..., pulumi.ResourceOptions],
        address: Callable[[str], gcp.compute.Address],
    ) -> None:
        self._cluster_name, self._settings = name, settings
        self._child_options, self._create_address = below, address
        self.project = settings.project or None
        self.nat_addresses: list[gcp.compute.Address] = []
        self.id: pulumi.Input[str]
        self.name: pulumi.Input[str]
        self.public_subnet_id: pulumi.Input[str]
        self.private_subnet_id: pulumi.Input[str]
        self.subnetwork: pulumi.Input[str]
        if settings.existing.network_id:
            self._use_existing_network()
        else:
            self._create_network(machines)

    def _use_existing_network(self) -> None:
        existing_network = self._settings.existing
        self.project, self.name = known.parse_existing_network(self._settings)
        self.id = f"projects/{self.project}/global/networks/{self.name}"
        prefix = f"projects/{self.project}/regions/{self._settings.region}/subnetworks"
        public_id, private_id = (
            existing_network.public or existing_network.private,
            existing_network.private or existing_network.public,
        )
        self.public_subnet_id, self.private_subnet_id = (
            f"{prefix}/{public_id[0]}",
            f"{prefix}/{private_id[0]}",
        )
        self.subnetwork = public_id[0] if self._settings.access.mode == "public" else private_id[0]

    def _create_network(self, machines: int) -> None:
        network = gcp.compute.Network(
            self._cluster_name,
            name=self._cluster_name,
            project=self.project,
            auto_create_subnetworks=False,
            routing_mode="REGIONAL",
            opts=self._child_options(),
        )
        self.id, self.name = network.id, network.name
        public_cidr, private_cidr = self._settings.network.subnets(prefixlen_diff=1)
        # Reject a network that is too small, with the same message as in other clouds.
        cloud_layout.subnet_cidrs(self._settings.network, 1, public=True)
        subnet = self._create_subnet("public", str(public_cidr))
        self.public_subnet_id = self.private_subnet_id = subnet.id
        if self._settings.access.mode != "public":
            subnet = self._create_subnet("private", str(private_cidr))
            self.private_subnet_id = subnet.id
            self._create_nat_gateway(subnet, machines)
        self.subnetwork = subnet.name

    def _create_subnet(self, subnet_type: str, network: str) -> gcp.compute.Subnetwork:
        return gcp.compute.Subnetwork(
            f"{self._cluster_name}-{subnet_type}",
            name=f"{self._cluster_name}-{subnet_type}",
            project=self.project,
            region=self._settings.region,
            network=self.id,
            ip_cidr_range=network,
            private_ip_google_access=True,
            opts=self._child_options(),
        )

    def _create_nat_gateway(self, private_subnet: gcp.compute.Subnetwork, machines: int) -> None:
        """Create Cloud NAT with static addresses, so that the API's firewall rules can allow them."""
        count = 1 + machines // _MACHINES_PER_ADDRESS
        self.nat_addresses = [self._create_address(f"nat-{number + 1}") for number in range(count)]
        router = gcp.compute.Router(
            f"{self._cluster_name}-nat",
            name=f"{self._cluster_name}-nat",
            project=self.project,
            region=self._settings.region,
            network=self.id,
            opts=self._child_options(),
        )
        gcp.compute.RouterNat(
            f"{self._cluster_name}-nat",
            name=f"{self._cluster_name}-nat",
            project=self.project,
            region=self._settings.region,
            router=router.name,
            nat_ip_allocate_option="MANUAL_ONLY",
            nat_ips=[address.self_link for address in self.nat_addresses],
            source_subnetwork_ip_ranges_to_nat="LIST_OF_SUBNETWORKS",
            subnetworks=[
                gcp.compute.RouterNatSubnetworkArgs(
                    name=private_subnet.id, source_ip_ranges_to_nats=["ALL_IP_RANGES"]
                )
            ],
            # A machine that pulls many images takes more ports while it needs them.
            enable_dynamic_port_allocation=True,
            enable_endpoint_independent_mapping=False,
            min_ports_per_vm=64,
            max_ports_per_vm=4096,
            log_config=gcp.compute.RouterNatLogConfigArgs(enable=True, filter="ERRORS_ONLY"),
            opts=self._child_options(),
        )
