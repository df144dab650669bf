"""Marks the user's own machines that join a cloud cluster from a connected network. No I/O.

Their provider ID and labels make the cloud's controllers and drivers ignore them.
"""

import re

import msgspec

from kubeforge.config import cloud
from kubeforge.inventory import model

OUTSIDE_CLOUD_LABEL = "kubeforge.io/outside-cloud"
"""The label of such a node."""
LABELS = {OUTSIDE_CLOUD_LABEL: "true", "node.kubernetes.io/exclude-from-external-load-balancers": "true"}


def is_outside_cloud(machine: model.Machine) -> bool:
    return OUTSIDE_CLOUD_LABEL in machine.labels


def mark_outside_cloud(machine: model.Machine) -> model.Machine:
    return msgspec.structs.replace(machine, labels=LABELS | dict(machine.labels))


def provider_id(cluster: str, name: str) -> str:
    """Return a provider ID that no cloud claims."""
    return f"kubeforge://{cluster}/{name}"


def is_reserved_name(settings: cloud.CloudSettings, name: str) -> bool:
    """Return whether the name is reserved for provisioned machines."""
    pools = (re.escape(pool.name) for pool in settings.pools)
    return re.fullmatch(rf"bastion|(cp|lb)\d+|({'|'.join(pools)})-\d+", name) is not None
