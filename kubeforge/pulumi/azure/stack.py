"""The Azure-specific parts of a stack: program, Pulumi configuration and credential check."""

import os
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

lazy import pulumi
lazy import pulumi_azure_native as azure

from kubeforge.config import cloud, cloud_layout
from kubeforge.pulumi import credentials
lazy from kubeforge.pulumi.azure import cluster as component
lazy from kubeforge.pulumi.azure import power, quotas

INSTANCE = "azure-native:compute:VirtualMachine"
#: The output that tells a VM from an earlier one of the same name.
INSTANCE_ID = "vmId"
#: Deleting this resource would also delete the disks of retained volumes.
HOLDS_DISKS = "azure-native:resources:ResourceGroup"
#: The path of each resource type within its resource group.
_RESOURCE_ID_TEMPLATES = {
    "compute:VirtualMachine": "Microsoft.Compute/virtualMachines/{vmName}",
    "dns:RecordSet": "Microsoft.Network/dnsZones/{zoneName}/{recordType}/{relativeRecordSetName}",
    "managedidentity:UserAssignedIdentity": "Microsoft.ManagedIdentity/userAssignedIdentities/{resourceName}",
    "network:ApplicationSecurityGroup": (
        "Microsoft.Network/applicationSecurityGroups/{applicationSecurityGroupName}"
    ),
    "network:LoadBalancer": "Microsoft.Network/loadBalancers/{loadBalancerName}",
    "network:NatGateway": "Microsoft.Network/natGateways/{natGatewayName}",
    "network:NetworkInterface": "Microsoft.Network/networkInterfaces/{networkInterfaceName}",
    "network:NetworkSecurityGroup": "Microsoft.Network/networkSecurityGroups/{networkSecurityGroupName}",
    "network:PublicIPAddress": "Microsoft.Network/publicIPAddresses/{publicIpAddressName}",
    "network:RouteTable": "Microsoft.Network/routeTables/{routeTableName}",
    "network:SecurityRule": (
        "Microsoft.Network/networkSecurityGroups/{networkSecurityGroupName}/securityRules/{securityRuleName}"
    ),
    "network:VirtualNetwork": "Microsoft.Network/virtualNetworks/{virtualNetworkName}",
    "resources:ResourceGroup": "",
    "authorization:RoleAssignment": "Microsoft.Authorization/roleAssignments/{roleAssignmentName}",
    "authorization:RoleDefinition": "Microsoft.Authorization/roleDefinitions/{roleDefinitionId}",
}
#: Any of these selects a source of credentials. Pulumi checks the related variables.
_CREDENTIAL_VARIABLES = ("ARM_CLIENT_ID", "ARM_USE_MSI", "ARM_USE_OIDC", "AZURE_CLIENT_ID")


def configuration(settings: cloud.CloudSettings) -> dict[str, str]:
    config = {"azure-native:location": settings.region}
    if settings.subscription:
        config["azure-native:subscriptionId"] = settings.subscription
    return config


def build(
    cluster: str,
    settings: cloud.CloudSettings,
    ssh_public_key: str,
    machines: Sequence[cloud_layout.PlannedMachine],
    existing: Sequence[cloud.CloudMachine] = (),
) -> Any:
    """Create the component. This runs as the Pulumi program. `existing` has the last run's machines."""
    zones = cloud_layout.effective_zones("azure", settings)
    quotas.check(_subscription_id(), settings.region, machines, zones, existing)
    azure_cluster = component.AzureCluster(cluster, settings, ssh_public_key, machines=machines)
    if not pulumi.runtime.is_dry_run():
        power.start_stopped_vms(azure_cluster.group, azure_cluster.machines.values())
    return azure_cluster


def find(kind: str, inputs: Mapping[str, Any]) -> str:
    """Return the ID that a resource would have. Pulumi then checks whether it exists.

    This runs inside the Pulumi program.
    """
    template = _RESOURCE_ID_TEMPLATES.get(kind.removeprefix("azure-native:"))
    if template is None:
        return ""
    scope = inputs.get("scope") or _resource_group_id(inputs["resourceGroupName"])
    return f"{scope}/providers/{template.format_map(inputs)}" if template else str(scope)


def _resource_group_id(name: str) -> str:
    return f"/subscriptions/{_subscription_id()}/resourceGroups/{name}"


def _subscription_id() -> str:
    subscription = pulumi.Config("azure-native").get("subscriptionId")
    return str(subscription or azure.authorization.get_client_config().subscription_id)


def check_credentials(environment: Mapping[str, str] = os.environ) -> None:
    """Check that some source of credentials is set. Only Azure can tell whether they are valid.

    Raises: credentials.MissingCredentials.
    """
    if any(environment.get(name) for name in _CREDENTIAL_VARIABLES):
        return
    home_dir = Path(environment.get("HOME", "~")).expanduser()
    profile = Path(environment.get("AZURE_CONFIG_DIR") or home_dir / ".azure") / "azureProfile.json"
    if profile.is_file():
        return
    raise credentials.MissingCredentials(
        f"there are no credentials for Azure: {profile} does not exist, and ARM_CLIENT_ID is not set",
        hint="run `az login`, or set ARM_CLIENT_ID, ARM_CLIENT_SECRET, ARM_TENANT_ID and ARM_SUBSCRIPTION_ID",
    )
