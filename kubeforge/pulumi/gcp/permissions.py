"""The control plane's IAM permissions and custom role in Google Cloud. No I/O."""

#: Permissions for the cloud-controller-manager (pod routes, load balancers, firewall rules) and the CSI
#: controller (disks).
_VERBS_BY_COLLECTION = {
    "addresses": "create createInternal delete deleteInternal get list use useInternal",
    "diskTypes": "get list",
    "disks": "create delete get list resize setLabels use",
    "firewalls": "create delete get list update",
    "forwardingRules": "create delete get list setLabels",
    "globalOperations": "get",
    "instances": "attachDisk detachDisk get list use",
    "networkEndpointGroups": "attachNetworkEndpoints create delete detachNetworkEndpoints get list use",
    "networks": "get updatePolicy use",
    "regionBackendServices": "create delete get list update use",
    "regionHealthChecks": "create delete get list update use useReadOnly",
    "regionOperations": "get",
    "regions": "get",
    "routes": "create delete get list",
    "subnetworks": "get use",
    "zoneOperations": "get",
    "zones": "get list",
}
CONTROL_PLANE_PERMISSIONS = tuple(
    f"compute.{collection}.{verb}"
    for collection, verbs in _VERBS_BY_COLLECTION.items()
    for verb in verbs.split()
)
#: The network permissions, which a Shared VPC needs in its host project.
NETWORK_PERMISSIONS = tuple(
    control_plane_permission
    for control_plane_permission in CONTROL_PLANE_PERMISSIONS
    if control_plane_permission.split(".")[1] in ("firewalls", "globalOperations", "networks", "subnetworks")
)
SCOPE = "https://www.googleapis.com/auth/compute"
#: The narrowest scope with which Artifact Registry serves images.
PULL_SCOPE = "https://www.googleapis.com/auth/devstorage.read_only"


def role_id(name: str, account: str) -> str:
    """Return the ID of the control plane's custom role.

    A deleted role's ID stays reserved for weeks, so it includes `account`, the service account's unique
    number.

    Source: cloud.google.com/iam/docs/creating-custom-roles#deleting-custom-role.
    """
    return f"kubeforge_{name.replace('-', '_')}_{account[-8:]}"
