"""Parses upstream's azure.json and rejects unsupported settings by name.

Source: github.com/kubernetes-sigs/cloud-provider-azure pkg/provider/config, docs "Cluster config".
"""

from typing import Any

import msgspec

from control_plane.component_base.flags import UsageError, read_file
from control_plane.lib import go_json


class Endpoints(msgspec.Struct, frozen=True):
    """The URLs of a cloud's Resource Manager and token authority."""

    manager: str
    authority: str


_CLOUDS = {
    "azurepubliccloud": Endpoints("https://management.azure.com", "https://login.microsoftonline.com"),
    "azurecloud": Endpoints("https://management.azure.com", "https://login.microsoftonline.com"),
    "azureusgovernmentcloud": Endpoints(
        "https://management.usgovcloudapi.net", "https://login.microsoftonline.us"
    ),
    "azureusgovernment": Endpoints(
        "https://management.usgovcloudapi.net", "https://login.microsoftonline.us"
    ),
    "azurechinacloud": Endpoints("https://management.chinacloudapi.cn", "https://login.chinacloudapi.cn"),
}


class Config(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The contents of azure.json. The fields keep upstream's inconsistent spelling."""

    cloud: str = "AzurePublicCloud"
    resourceManagerEndpoint: str = ""
    tenantId: str = ""
    subscriptionId: str = ""
    aadClientId: str = ""
    aadClientSecret: str = ""
    useManagedIdentityExtension: bool = False
    userAssignedIdentityID: str = ""
    resourceGroup: str = ""
    location: str = ""
    vmType: str = ""
    vnetName: str = ""
    vnetResourceGroup: str = ""
    subnetName: str = ""
    securityGroupName: str = ""
    securityGroupResourceGroup: str = ""
    routeTableName: str = ""
    routeTableResourceGroup: str = ""
    loadBalancerName: str = ""
    loadBalancerResourceGroup: str = ""
    loadBalancerSku: str = "Standard"
    loadBalancerBackendPoolConfigurationType: str = "nodeIP"
    excludeMasterFromStandardLB: bool = True
    disableOutboundSNAT: bool = False
    clusterServiceLoadBalancerHealthProbeMode: str = "servicenodeport"
    tagsMap: dict[str, str] = {}

    @property
    def endpoints(self) -> Endpoints:
        return _CLOUDS[self.cloud.lower()]

    @property
    def uses_shared_probe(self) -> bool:
        """Whether one probe of kube-proxy replaces the per-port probes."""
        return self.clusterServiceLoadBalancerHealthProbeMode.lower() == "shared"

    # -- identifiers of resources

    def resource_group_id(self, name: str = "") -> str:
        return f"/subscriptions/{self.subscriptionId}/resourceGroups/{name or self.resourceGroup}"

    def network_resource_id(self, kind: str, name: str, group: str = "") -> str:
        return f"{self.resource_group_id(group)}/providers/Microsoft.Network/{kind}/{name}"

    def load_balancer_id(self, name: str) -> str:
        return self.network_resource_id("loadBalancers", name, self.loadBalancerResourceGroup)

    def load_balancer_name(self, cluster: str, *, internal: bool) -> str:
        """Returns the name of the public or internal load balancer, which Services share."""
        return (self.loadBalancerName or cluster) + ("-internal" if internal else "")

    def public_ip_id(self, name: str) -> str:
        return self.network_resource_id("publicIPAddresses", name, self.loadBalancerResourceGroup)

    @property
    def virtual_network_id(self) -> str:
        return self.network_resource_id("virtualNetworks", self.vnetName, self.vnetResourceGroup)

    @property
    def security_group_id(self) -> str:
        return self.network_resource_id(
            "networkSecurityGroups", self.securityGroupName, self.securityGroupResourceGroup
        )

    @property
    def route_table_id(self) -> str:
        return self.network_resource_id("routeTables", self.routeTableName, self.routeTableResourceGroup)


def load(path: str) -> Config:
    """Loads and validates azure.json.

    Raises: UsageError.
    """
    if not path:
        raise UsageError("--cloud-provider azure needs --cloud-config: azure.json")
    source = f"--cloud-config {path}"
    try:
        document = msgspec.json.decode(read_file(path, "cloud-config"), type=dict[str, Any])
        known_names = {name.casefold() for name in Config.__struct_fields__}
        unknown_fields = {
            name: value for name, value in document.items() if name.casefold() not in known_names
        }
        config = msgspec.convert(
            go_json.fold_keys(document, Config.__struct_fields__) | unknown_fields, Config
        )
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise UsageError(f"{source}: {error}") from error
    problem = _validation_error(config)
    if problem:
        raise UsageError(f"{source}: {problem}")
    return config


#: The supported values, in lower case, of settings for which upstream has more.
_CHOICES = {
    "cloud": tuple(_CLOUDS),
    "vmType": ("", "standard", "vmss", "vmssflex"),
    "loadBalancerSku": ("standard",),
    "loadBalancerBackendPoolConfigurationType": ("nodeip",),
    "clusterServiceLoadBalancerHealthProbeMode": ("servicenodeport", "shared"),
}
_REQUIRED_SETTINGS = ("subscriptionId", "resourceGroup", "location", "vnetName", "securityGroupName")


def _validation_error(config: Config) -> str:
    for name, allowed_values in _CHOICES.items():
        value = getattr(config, name)
        if value.lower() not in allowed_values:
            return f"{name}: {value!r} is not supported, only {', '.join(filter(None, allowed_values))}"
    for name in _REQUIRED_SETTINGS:
        if not getattr(config, name):
            return f"{name} is missing"
    if config.useManagedIdentityExtension:
        return (
            "useManagedIdentityExtension and aadClientSecret are both set" if config.aadClientSecret else ""
        )
    if not (config.tenantId and config.aadClientId and config.aadClientSecret):
        return "no credentials: set useManagedIdentityExtension, or tenantId, aadClientId and aadClientSecret"
    return ""
