"""A cluster's machines and network in Azure, as a Pulumi component.

    import kubeforge.pulumi as kubeforge
    settings = CloudSettings(region="swedencentral")
    cluster = kubeforge.AzureCluster("prod", settings=settings, ssh_public_key=key)
    pulumi.export("cluster", cluster.outputs)

A dedicated resource group holds everything, so resource names can be short. Subnets are regional, but each
zone gets its own because NAT gateways are zonal. Machines join an application security group for their role,
and one network security group holds the rules for all subnets. The cloud-controller-manager adds its rules
there, from priority 500.

Azure always encrypts disks. Encryption at host is not requested, because a subscription must register for it
first. The metadata service always requires its header. Only control-plane machines have an identity, so the
others have no token to leak. With `registries`, workers have one that can only pull images.
"""

import re
from collections.abc import Mapping, Sequence
from typing import Any

import pulumi
import pulumi_azure_native as azure

from kubeforge.config import cloud, cloud_layout
from kubeforge.config.providers import azure as known
from kubeforge.pulumi.azure import access, balancer, tables, virtual_machines
from kubeforge.pulumi.azure.network import Network
from kubeforge.pulumi.azure.site import Site

_DATED_ALIAS_PATTERN = re.compile(r"^azure-native:\w+/v\d{8}")


def cluster_tag(name: str) -> str:
    """Return the cluster's tag. Unlike other clouds, Azure allows no slash in it."""
    return f"kubernetes.io_cluster.{name}"


def check(settings: cloud.CloudSettings) -> None:
    """Raise ValueError for an invalid or too small network, or for invalid tags or images."""
    if settings.existing.network_id:
        known.parse_network_id(settings.existing.network_id)
    else:
        cloud_layout.subnet_cidrs(
            settings.network, len(cloud_layout.effective_zones("azure", settings)), public=True
        )
    known.CLOUD.check_tags(settings)
    for image in (settings.image, *(pool.image for pool in settings.pools)):
        if image:
            known.image_reference(image)


def _without_dated_aliases(args: pulumi.ResourceTransformationArgs) -> pulumi.ResourceTransformationResult:
    """Drop the SDK's aliases for dated Azure API versions, up to a hundred for each resource.

    Our stacks never use those types, and resolving them takes most of the program's time.
    """
    args.opts.aliases = [
        alias
        for alias in args.opts.aliases or ()
        if not _DATED_ALIAS_PATTERN.search(str(getattr(alias, "type_", "")))
    ]
    return pulumi.ResourceTransformationResult(args.props, args.opts)


class AzureCluster(pulumi.ComponentResource):
    """The resources of one cluster. `outputs` is a `CloudOutputs` as a plain mapping.

    The resource group is `kubeforge-<name>-<six hex digits>`. `settings.subscription` defaults to the
    provider's. If it differs from the stack's, a provider is created unless `opts` has one.
    """

    outputs: pulumi.Output[Mapping[str, Any]]

    def __init__(
        self,
        name: str,
        settings: cloud.CloudSettings,
        ssh_public_key: str,
        opts: pulumi.ResourceOptions | None = None,
        machines: Sequence[cloud_layout.PlannedMachine] = (),
    ) -> None:
        """Declare the resources. `machines` overrides those that the settings plan.

        Raises: ValueError for invalid settings, such as a network that is too small or an unknown zone.
        """
        check(settings)
        planned_machines = tuple(machines) or cloud_layout.plan_machines("azure", settings)
        super().__init__("kubeforge:azure:Cluster", name, None, opts)
        self.name = name
        has_provider = opts is not None and (opts.provider is not None or opts.providers)
        self._provider: azure.Provider | None = None
        configured_subscription = pulumi.Config("azure-native").get("subscriptionId")
        if settings.subscription not in ("", configured_subscription) and not has_provider:
            self._provider = azure.Provider(
                name, subscription_id=settings.subscription, opts=self._child_options()
            )
        tags = {**settings.tags, cluster_tag(name): "owned"}
        self.group = azure.resources.ResourceGroup(
            name,
            resource_group_name=tables.resource_group_name(name, ssh_public_key),
            location=settings.region,
            tags=tags,
            opts=self._child_options(ignore_changes=["resourceGroupName"]),
        )
        self._site = azure_site = Site(
            name=name,
            settings=settings,
            zones=cloud_layout.effective_zones("azure", settings),
            tags=tags,
            group=self.group,
            below=self._child_options,
        )
        self.network = Network(azure_site)
        access_rules = access.Access(azure_site, self.network)
        self._control_plane_identity = access.control_plane_identity(azure_site)
        self._worker_identity = access.worker_identity(azure_site)
        identities = {
            "control_plane": self._control_plane_identity,
            "workers": self._worker_identity,
        }
        api_address, api_pool = (
            balancer.create_api_load_balancer(azure_site)
            if settings.api_load_balancer == "cloud"
            else (None, None)
        )
        self.addresses = {
            spec.name: azure_site.create_public_ip(spec.name, [azure_site.zones[spec.zone]])
            for spec in planned_machines
            if azure_site.is_public(spec)
        }
        self.interfaces = {
            spec.name: virtual_machines.create_network_interface(
                azure_site,
                spec,
                self.network.subnet_id(spec.zone, public=azure_site.is_public(spec)),
                roles=access_rules.application_security_groups(spec.group),
                address=self.addresses.get(spec.name),
                pools=[api_pool] if api_pool is not None and spec.group == "control_plane" else [],
                rules=self.network.security_group if settings.existing.network_id else None,
            )
            for spec in planned_machines
        }
        self.machines = {
            spec.name: virtual_machines.create_virtual_machine(
                azure_site,
                spec,
                self.interfaces[spec.name],
                identities.get(spec.group),
                ssh_public_key.strip(),
            )
            for spec in planned_machines
        }
        last_rule = access_rules.open_ports(
            [
                self.addresses[spec.name]
                for spec in planned_machines
                if spec.is_node and not azure_site.has_private_nodes
            ]
        )
        access.grant_permissions(azure_site, self.network, self._control_plane_identity, after=last_rule)
        balancer_addresses = (
            [api_address.ip_address] if api_address else self._load_balancer_addresses(planned_machines)
        )
        if settings.dns.name:
            balancer.create_api_dns_record(azure_site, balancer_addresses)
        self.outputs = self._build_outputs(planned_machines, balancer_addresses[0])
        self.register_outputs({"cluster": self.outputs})

    def _child_options(self, **options: Any) -> pulumi.ResourceOptions:
        return pulumi.ResourceOptions(
            parent=self, provider=self._provider, transformations=[_without_dated_aliases], **options
        )

    def _build_outputs(
        self, planned_machines: tuple[cloud_layout.PlannedMachine, ...], api: pulumi.Input[Any]
    ) -> pulumi.Output[Mapping[str, Any]]:
        azure_site, network, name = self._site, self.network, self._site.settings.dns.name
        details = {
            "tenant": self._control_plane_identity.tenant_id,
            "subscription": self.group.id.apply(tables.subscription_id_of),
            "resource_group": self.group.name,
            "network": network.name,
            "subnet": network.subnet(0, public=not azure_site.has_private_nodes),
            "security_group": network.security_group.name,
            "identity": self._control_plane_identity.client_id,
        }
        if self._worker_identity is not None:
            details["worker_identity"] = self._worker_identity.client_id
        if network.route_table is not None:
            details["route_table"] = network.route_table.name
        if azure_site.settings.existing.network_id:
            details |= {
                "existing_vpc": azure_site.settings.existing.network_id,
                "network_group": network.group,
            }
        return pulumi.Output.from_input(
            {
                "machines": [self._machine_output(spec) for spec in planned_machines],
                "api_host": name or api,
                "ssh_user": virtual_machines.SSH_USER,
                "zones": list(azure_site.zones),
                "details": details | ({"dns_name": name} if name else {}),
            }
        )

    def _load_balancer_addresses(
        self, planned_machines: Sequence[cloud_layout.PlannedMachine]
    ) -> list[pulumi.Output[Any]]:
        """Addresses of the machines that balance the API."""
        names = [spec.name for spec in planned_machines if spec.group == "load_balancer"]
        return [
            self.addresses[name].ip_address if name in self.addresses else self._private_address(name)
            for name in names
        ]

    def _private_address(self, name: str) -> pulumi.Output[Any]:
        address: pulumi.Output[Any] = self.interfaces[name].ip_configurations.apply(
            lambda configs: configs[0].private_ip_address
        )
        return address

    def _machine_output(self, spec: cloud_layout.PlannedMachine) -> dict[str, Any]:
        machine, address = self.machines[spec.name], self.addresses.get(spec.name)
        return {
            **spec.to_machine_fields,
            "address": self._private_address(spec.name),
            "public_address": address.ip_address if address else "",
            "provider_id": machine.id.apply(tables.provider_id),
            "instance_id": machine.vm_id.apply(lambda vm_id: vm_id or ""),
            "zone": known.zone_label(self._site.settings.region, self._site.zones[spec.zone]),
        }
