"""Defaults, validation, CSI driver and prices for Microsoft Azure.

Source: github.com/kubernetes-sigs/azuredisk-csi-driver deploy/ and docs/driver-parameters.md.
"""

import json
import re

from kubeforge.config import cloud
from kubeforge.config.providers import interface

_NETWORK = "/subscriptions/<id>/resourceGroups/<group>/providers/Microsoft.Network/virtualNetworks/<name>"
_SUBNET = "the name of a subnet"
_NETWORKS = re.compile(
    r"/subscriptions/(?P<subscription>[^/]+)/resourceGroups/(?P<group>[^/]+)/providers/Microsoft\.Network/"
    r"virtualNetworks/(?P<name>[^/]+)",
    re.IGNORECASE,
)
_SUBNETS = re.compile(r"[a-zA-Z0-9]([-\w.]{0,78}\w)?")
_GROUPS = re.compile(
    r"/subscriptions/[^/]+/resourceGroups/[^/]+/providers/Microsoft\.Network/"
    r"applicationSecurityGroups/[^/]+",
    re.IGNORECASE,
)
_DNS_ZONES = re.compile(
    r"/subscriptions/[^/]+/resourceGroups/([^/]+)/providers/Microsoft\.Network/dnsZones/([^/]+)",
    re.IGNORECASE,
)
#: The size of Debian's images in GiB. Azure rejects a smaller OS disk.
_IMAGE_DISK = 30
#: Maps ID prefixes to the image reference field that accepts them.
_IMAGES = {
    "/subscriptions/": "id",
    "/communitygalleries/": "community_gallery_image_id",
    "/sharedgalleries/": "shared_gallery_image_id",
}


def parse_network_id(identifier: str) -> tuple[str, str, str]:
    """Subscription, resource group and name of the network. Raises ValueError."""
    match = _NETWORKS.fullmatch(identifier)
    if match is None:
        raise ValueError(f"network {identifier}: expected {_NETWORK}")
    return match["subscription"], match["group"], match["name"]


def parse_dns_zone_id(identifier: str) -> tuple[str, str]:
    """Resource group and domain of a DNS zone's identifier. Raises ValueError."""
    match = _DNS_ZONES.fullmatch(identifier)
    if match is None:
        raise ValueError(
            f"zone {identifier}: expected "
            "/subscriptions/<id>/resourceGroups/<group>/providers/Microsoft.Network/dnsZones/<domain>, "
            "as `az network dns zone list` shows it"
        )
    return match[1], match[2].lower()


def image_reference(name: str) -> dict[str, str]:
    """Convert `publisher:offer:sku:version` or a resource ID to image reference fields.

    Raises: ValueError.
    """
    for prefix, field in _IMAGES.items():
        if name.lower().startswith(prefix):
            return {field: name}
    parts = name.split(":")
    if len(parts) != 4 or not all(parts):
        raise ValueError(
            f"image {name}: expected publisher:offer:sku:version, or an identifier that begins with "
            "/subscriptions/, /communityGalleries/ or /sharedGalleries/"
        )
    return dict(zip(("publisher", "offer", "sku", "version"), parts, strict=True))


def zone_label(region: str, zone: str) -> str:
    """Return the zone label. It includes the region, because zone numbers repeat across regions."""
    return f"{region.lower()}-{zone}"


def _tag_error(key: str, value: str) -> str:
    if re.fullmatch(r"[^<>%&\\?/]{1,512}", key) and len(value) <= 256:
        return ""
    return "Azure tags need names of 1 to 512 characters without <>%&\\?/, and values of at most 256"


def _validate_cloud_settings(settings: cloud.CloudSettings) -> interface.Problems:
    if settings.image:
        try:
            image_reference(settings.image)
        except ValueError as error:
            yield "image", str(error)
    too_small_message = f"GiB is smaller than Azure's Debian image; set disk to {_IMAGE_DISK} or more"
    if not settings.image and settings.control_plane.disk < _IMAGE_DISK:
        yield "control_plane.disk", f"{settings.control_plane.disk} {too_small_message}"
    for pool in settings.pools:
        if not (pool.image or settings.image_for(pool.architecture)) and pool.disk < _IMAGE_DISK:
            yield "pools", f"pool {pool.name}: a disk of {pool.disk} {too_small_message}"
    dns = settings.dns
    if dns.name and dns.zone:
        try:
            _, domain = parse_dns_zone_id(dns.zone)
        except ValueError as error:
            yield "dns.zone", str(error)
        else:
            if not dns.name.endswith(f".{domain}"):
                yield "dns.name", f"{dns.name} is not in the zone {domain}"


def _validate_existing_network(settings: cloud.CloudSettings) -> interface.Problems:
    try:
        subscription, _, _ = parse_network_id(settings.existing.network_id)
    except ValueError as error:
        yield "existing.network", str(error)
    else:
        if settings.subscription.lower() not in ("", subscription.lower()):
            yield (
                "existing.network",
                (
                    f"is in the subscription {subscription}; Azure requires the network to be in the "
                    f"machines' subscription, {settings.subscription}"
                ),
            )
    yield from interface.validate_subnet_names(settings, _SUBNETS, _SUBNET)
    group = _NETWORK.replace("virtualNetworks", "applicationSecurityGroups")
    yield from interface.validate_security_group_names(settings, _GROUPS, group)
    yield from interface.validate_regional_subnet_count(
        settings, "azure", _SUBNET, zones=max(1, len(settings.zones))
    )
    if settings.access.mode == "private" and settings.api_load_balancer == "cloud":
        yield (
            "api_load_balancer",
            (
                "the control plane cannot reach itself through an internal Azure load balancer; set "
                "api_load_balancer: haproxy"
            ),
        )


def _csi_driver(cluster: str, settings: cloud.CloudSettings) -> interface.Driver:
    tags = interface.format_csi_tags(settings)
    return interface.Driver(
        name="disk.csi.azure.com",
        container="azuredisk",
        image="mcr.microsoft.com/oss/v2/kubernetes-csi/azuredisk-csi:v1.36.1",
        controller="csi-azuredisk-controller",
        node="csi-azuredisk-node",
        controller_arguments=(),
        node_arguments=("--nodeid=$(KUBE_NODE_NAME)", "--allow-empty-cloud-config=true"),
        # Disks are always encrypted. The driver accepts tags only through the StorageClass.
        classes=(
            interface.DiskClass(
                "managed-disk", {"skuName": "StandardSSD_LRS", **({"tags": tags} if tags else {})}
            ),
        ),
        pod_info=True,
        needs_zone_label=True,
        fs_group_policy="File",
        paths=("/sys/bus/scsi/devices", "/sys/class/scsi_host"),
        config="/etc/kubernetes/cloud.conf",
        config_variable="AZURE_CREDENTIAL_FILE",
    )


def _cloud_controller_config(
    cluster: str, settings: cloud.CloudSettings, outputs: cloud.CloudOutputs | None
) -> str:
    details = outputs.details if outputs else {}
    values = {
        "cloud": "AzurePublicCloud",
        "tenantId": details.get("tenant"),
        "subscriptionId": details.get("subscription") or settings.subscription,
        "resourceGroup": details.get("resource_group"),
        "location": settings.region,
        "vmType": "standard",
        "vnetName": details.get("network"),
        "vnetResourceGroup": details.get("network_group"),
        "subnetName": details.get("subnet"),
        "securityGroupName": details.get("security_group"),
        "routeTableName": details.get("route_table"),
        "useManagedIdentityExtension": True,
        "userAssignedIdentityID": details.get("identity"),
        "tagsMap": settings.tags,
    }
    config = {key: value for key, value in values.items() if value}
    # A label excludes the control plane where there are workers. Without them, it has to take the traffic.
    config["excludeMasterFromStandardLB"] = False
    return json.dumps(config, indent=2) + "\n"


CLOUD = interface.Cloud(
    component="AzureCluster",
    distribution="pulumi-azure-native",
    account="subscription",
    sizes={"x86_64": "Standard_D2s_v5", "aarch64": "Standard_D2ps_v5"},
    small_size="Standard_B2ats_v2",
    small_disk=_IMAGE_DISK,
    zones=lambda region: ("1", "2", "3"),
    zone_label=zone_label,
    tag_problem=_tag_error,
    problems=_validate_cloud_settings,
    network=_NETWORK,
    subnet=_SUBNET,
    network_problems=_validate_existing_network,
    registry=interface.Registry(
        pattern=re.compile(
            r"/subscriptions/(?P<subscription>[^/]+)/resourceGroups/[^/]+/providers/"
            r"Microsoft\.ContainerRegistry/registries/(?P<name>[a-z0-9]+)",
            re.IGNORECASE,
        ),
        example=_NETWORK.replace("Network/virtualNetworks", "ContainerRegistry/registries"),
        images="{name}.azurecr.io",
        hashed_hosts="{name}-*.azurecr.io",
    ),
    # Prices in eastus, as of 2026.
    prices=interface.Prices(
        sizes={
            "Standard_B2ats_v2": 0.0094,
            "Standard_D2s_v5": 0.096,
            "Standard_D4s_v5": 0.192,
            "Standard_D8s_v5": 0.384,
            "Standard_D2ps_v5": 0.077,
            "Standard_D4ps_v5": 0.154,
            "Standard_D2ps_v6": 0.0702,
            "Standard_D4ps_v6": 0.1404,
        },
        disk=0.08,
        spot=0.4,
        balancer=0.025,
        nat_gateway=0.045,
        address=0.005,
    ),
    driver=_csi_driver,
    controller_config=_cloud_controller_config,
    traces="in Azure they are in the cluster's resource groups",
    example=(
        "        region: swedencentral\n"
        '        # subscription: ""          # if empty, the one that `az account show` prints\n'
    ),
)
