"""Permissions, labels and names for `GcpCluster`. No I/O."""

from __future__ import annotations

import hashlib

from kubeforge.config import cloud
from kubeforge.config.providers import gcp as known

#: The longest name of a machine is `<cluster>-<pool of 16>-1000`, of 63 characters at most; a label's key is
#: `kubernetes-io-cluster-<cluster>`.
_LONGEST_NAME = 41
#: Permissions for the cloud-controller-manager (pod routes, load balancers, firewall rules) and the CSI
#: controller (disks).
_MAY = {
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
    f"compute.{collection}.{verb}" for collection, verbs in _MAY.items() for verb in verbs.split()
)
#: The network permissions, which a Shared VPC needs in its host project.
NETWORK_PERMISSIONS = tuple(
    one
    for one in CONTROL_PLANE_PERMISSIONS
    if one.split(".")[1] in ("firewalls", "globalOperations", "networks", "subnetworks")
)
SCOPE = "https://www.googleapis.com/auth/compute"
#: APIs that a new project must enable. The first is needed to manage the others.
SERVICES = ("cloudresourcemanager", "compute", "iam")


def cluster_label(name: str) -> str:
    return f"kubernetes-io-cluster-{name}"


def network_tag(name: str, role: str) -> str:
    """Return the tag by which firewall rules select a role. All nodes also have the `node` tag."""
    return f"{name}-{role.replace('_', '-')}"


def role_id(name: str, account: str) -> str:
    """Return the ID of the control plane's custom role.

    A deleted role's ID stays reserved for weeks, so it includes `account`, the service account's unique
    number.

    Source: cloud.google.com/iam/docs/creating-custom-roles#deleting-custom-role.
    """
    return f"kubeforge_{name.replace('-', '_')}_{account[-8:]}"


def shortened(name: str, limit: int = 63) -> str:
    """Return the name, truncated and suffixed with a hash if it exceeds Google's limit."""
    if len(name) <= limit:
        return name
    return f"{name[: limit - 9].rstrip('-')}-{hashlib.sha256(name.encode()).hexdigest()[:8]}"


def check(name: str, settings: cloud.CloudSettings) -> None:
    """Raise ValueError for names that Google Cloud would reject."""
    if len(name) > _LONGEST_NAME or not name[:1].isalpha():
        raise ValueError(
            f"cluster name {name}: in Google Cloud the name must begin with a letter and have at "
            f"most {_LONGEST_NAME} characters"
        )
    known.CLOUD.check_tags(settings)
    if settings.existing.given:
        known.network(settings)
