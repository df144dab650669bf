"""Required APIs, labels and names for `GcpCluster`. No I/O."""

import hashlib

from kubeforge.config import cloud
from kubeforge.config.providers import gcp as known

#: The longest name of a machine is `<cluster>-<pool of 16>-1000`, of 63 characters at most; a label's key is
#: `kubernetes-io-cluster-<cluster>`.
_MAX_NAME_LENGTH = 41
#: APIs that a new project must enable. The first is needed to manage the others.
SERVICES = ("cloudresourcemanager", "compute", "iam")


def cluster_label(name: str) -> str:
    return f"kubernetes-io-cluster-{name}"


def network_tag(name: str, role: str) -> str:
    """Return the tag by which firewall rules select a role. All nodes also have the `node` tag."""
    return f"{name}-{role.replace('_', '-')}"


def truncate_name(name: str, limit: int = 63) -> str:
    """Return the name, truncated and suffixed with a hash if it exceeds Google's limit."""
    if len(name) <= limit:
        return name
    return f"{name[: limit - 9].rstrip('-')}-{hashlib.sha256(name.encode()).hexdigest()[:8]}"


def check_resource_names(name: str, settings: cloud.CloudSettings) -> None:
    """Raise ValueError for names that Google Cloud would reject."""
    if len(name) > _MAX_NAME_LENGTH or not name[:1].isalpha():
        raise ValueError(
            f"cluster name {name}: in Google Cloud the name must begin with a letter and have at "
            f"most {_MAX_NAME_LENGTH} characters"
        )
    known.CLOUD.check_tags(settings)
    if settings.existing.network_id:
        known.parse_existing_network(settings)
