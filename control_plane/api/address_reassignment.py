"""How the installer changes a Service's cluster IPs or a Node's podCIDRs, which are otherwise immutable.

KubeForge's API server allows that in a PUT from the group ``system:masters`` that has ``PARAMETERS``. In a
POST, they let an alias share its Service's cluster IPs, so that those keep working while the Service moves.
"""

import hashlib
from typing import Final

PARAMETER: Final = "reassignAddresses"
PARAMETERS: Final = {PARAMETER: "true"}
RESOURCES: Final = frozenset({("", "services"), ("", "nodes")})
ALIAS_PREFIX: Final = "kubeforge-moved-"


def alias_names(service_name: str) -> tuple[str, str]:
    """Returns the names of a Service's aliases. It needs the second one on its way back."""
    name = ALIAS_PREFIX + hashlib.sha256(service_name.encode()).hexdigest()[:12]
    return name, f"{name}-2"


def may_share(first_name: str, second_name: str) -> bool:
    """Whether one of two Services in a namespace is named as an alias of the other."""
    return first_name in alias_names(second_name) or second_name in alias_names(first_name)
