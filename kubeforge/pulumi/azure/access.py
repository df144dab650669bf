"""Network security rules and the control plane's permissions in Azure."""

from collections.abc import Sequence
from typing import Any

import pulumi
import pulumi_azure_native as azure

from kubeforge.config.providers import azure as known
from kubeforge.pulumi import firewall
from kubeforge.pulumi.azure import permissions, tables
from kubeforge.pulumi.azure.network import Network
from kubeforge.pulumi.azure.site import Site


class Access:
    """An application security group for each role, and the rules between them."""

    def __init__(self, site: Site, network: Network) -> None:
        self._site, self._network = site, network
        self._security_groups: dict[str, azure.network.ApplicationSecurityGroup] = {
            role: azure.network.ApplicationSecurityGroup(
                f"{site.name}-{role}",
                application_security_group_name=role.replace("_", "-"),
                tags=site.tags,
                opts=site.below(),
                **site.location_arguments,
            )
            for role in firewall.machine_roles(site.settings)
            if role != "balancer"
        }

    def open_ports(self, nodes: Sequence[azure.network.PublicIPAddress]) -> azure.network.SecurityRule:
        """Create the security rules and return the last. `nodes` has the nodes' public addresses, if any.

        The rules are chained, because Azure updates one rule of a group at a time. Rules for the load
        balancer apply to the machines behind it, which see the client's address.
        """
        previous_rule = self._create_rule(
            "others-of-the-network",
            None,
            access="Deny",
            priority=tables.LAST_PRIORITY,
            description="Azure itself would open everything within the network",
            protocol="*",
            destination_port_range="*",
            destination_address_prefix="*",
            source_address_prefix="VirtualNetwork",
        )
        previous_rule = self._create_rule(
            "health-probes",
            previous_rule,
            access="Allow",
            priority=tables.PROBES_PRIORITY,
            # Health probes come from 168.63.129.16, which is also part of VirtualNetwork.
            description="Load balancers of Services ask nodes how they are",
            protocol="*",
            destination_port_range="*",
            destination_address_prefix="*",
            source_address_prefix="AzureLoadBalancer",
        )
        for rule in firewall.rules(self._site.settings):
            if rule.source == "nodes_outside" and not (self._network.nat_addresses or nodes):
                continue  # an existing network's egress addresses are unknown
            previous_rule = self._create_rule(
                rule.name,
                previous_rule,
                access="Allow",
                priority=tables.rule_priority(rule),
                description=rule.why,
                protocol=rule.protocol.capitalize(),
                destination_port_range=tables.rule_port_range(rule),
                destination_application_security_groups=self.application_security_groups(
                    "control_plane" if rule.to == "balancer" else rule.to
                ),
                **self._source_arguments(rule.source, nodes),
            )
        return previous_rule

    def _create_rule(
        self, name: str, before: azure.network.SecurityRule | None, **arguments: Any
    ) -> azure.network.SecurityRule:
        return azure.network.SecurityRule(
            f"{self._site.name}-{name}",
            security_rule_name=name,
            network_security_group_name=self._network.security_group.name,
            resource_group_name=self._site.group.name,
            direction="Inbound",
            source_port_range="*",
            opts=self._site.below(depends_on=[before] if before is not None else None),
            **arguments,
        )

    def application_security_groups(self, role: str) -> list[azure.network.ApplicationSecurityGroupArgs]:
        return [azure.network.ApplicationSecurityGroupArgs(id=self._security_groups[role].id)]

    def _source_arguments(
        self, peer: firewall.Peer, nodes: Sequence[azure.network.PublicIPAddress]
    ) -> dict[str, Any]:
        if peer == "balancer":
            # Only health probes originate from the load balancer.
            return {"source_address_prefix": "AzureLoadBalancer"}
        if networks := firewall.peer_cidrs(self._site.settings, peer):
            return tables.rule_source_arguments(networks)
        if peer == "nodes_outside":
            egress_ips = self._network.nat_addresses or nodes
            return tables.rule_source_arguments(
                [pulumi.Output.concat(address.ip_address, "/32") for address in egress_ips]
            )
        return {"source_application_security_groups": self.application_security_groups(peer)}


def control_plane_identity(site: Site) -> azure.managedidentity.UserAssignedIdentity:
    return _create_node_identity(site, "control-plane")


def worker_identity(site: Site) -> azure.managedidentity.UserAssignedIdentity | None:
    """Create the workers' identity, which they need only for private registries."""
    return _create_node_identity(site, "workers") if site.settings.registries else None


def _create_node_identity(site: Site, name: str) -> azure.managedidentity.UserAssignedIdentity:
    """Create an identity that may pull images from the cluster's registries."""
    identity = azure.managedidentity.UserAssignedIdentity(
        f"{site.name}-{name}",
        resource_name_=name,
        tags=site.tags,
        opts=site.below(),
        **site.location_arguments,
    )
    for registry in site.settings.registries:
        parts = known.CLOUD.registry.parse(registry)
        roles = f"/subscriptions/{parts['subscription']}/providers/Microsoft.Authorization/roleDefinitions"
        # A registry honors only one of these roles, and its owner can switch between them.
        for verb, role, suffix in (
            ("pulls", permissions.PULL_ROLE, ""),
            ("reads", permissions.REPOSITORY_READER_ROLE, "/reader"),
        ):
            assignment_key = pulumi.Output.concat(registry.lower(), "/", identity.principal_id, suffix)
            azure.authorization.RoleAssignment(
                f"{site.name}-{name}-{verb}-{parts['name'].lower()}",
                role_assignment_name=assignment_key.apply(tables.uuid_of),
                scope=registry,
                principal_id=identity.principal_id,
                principal_type="ServicePrincipal",
                role_definition_id=f"{roles}/{role}",
                opts=site.below(),
            )
    return identity


def grant_permissions(
    site: Site,
    network: Network,
    identity: azure.managedidentity.UserAssignedIdentity,
    *,
    after: pulumi.Resource,
) -> None:
    """Grant the control plane permissions in its resource group and on an existing network.

    A new role takes a moment to propagate in Azure, so its assignment waits for the slow resource `after`.
    """
    group, existing_network_id = site.group.id, site.settings.existing.network_id
    _create_and_assign_role(
        site, identity, "control-plane", group, group, permissions.CONTROL_PLANE_ACTIONS, after
    )
    if existing_network_id:
        # A custom role is defined in a resource group, and can be assigned for a resource in it.
        group_id = pulumi.Output.from_input(existing_network_id.partition("/providers/")[0])
        scope = pulumi.Output.from_input(existing_network_id)
        _create_and_assign_role(
            site, identity, "network", group_id, scope, permissions.NETWORK_ACTIONS, after
        )


def _create_and_assign_role(
    azure_site: Site,
    identity: azure.managedidentity.UserAssignedIdentity,
    purpose: str,
    group_id: pulumi.Output[str],
    scope: pulumi.Output[str],
    actions: Sequence[str],
    dependency: pulumi.Resource,
) -> None:
    """Define a custom role in the resource group `group_id`, and assign it for `scope`."""
    # Role names must be unique in the tenant, so they derive from the resource group's ID.
    role_key = (
        azure_site.group.id
        if purpose == "control-plane"
        else pulumi.Output.concat(azure_site.group.id, "/", purpose)
    )
    role = azure.authorization.RoleDefinition(
        f"{azure_site.name}-{purpose}",
        role_definition_id=role_key.apply(tables.uuid_of),
        role_name=role_key.apply(tables.role_name),
        description="What the cloud controller manager of one Kubernetes cluster does",
        scope=group_id,
        assignable_scopes=[group_id],
        permissions=[azure.authorization.PermissionArgs(actions=list(actions))],
        opts=azure_site.below(),
    )
    azure.authorization.RoleAssignment(
        f"{azure_site.name}-{purpose}",
        role_assignment_name=pulumi.Output.concat(role_key, "/", identity.principal_id).apply(tables.uuid_of),
        scope=scope,
        principal_id=identity.principal_id,
        principal_type="ServicePrincipal",
        role_definition_id=role.id,
        opts=azure_site.below(depends_on=[dependency]),
    )
