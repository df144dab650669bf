"""Tells a service that its cluster has only one control-plane machine.

Such a service has no rival, so it renews its Leases rarely, which spares the machine's disk. It still holds
them, so a second instance is safe even while this setting is outdated. It only takes over later.
"""

import os
from typing import Final

#: The unit sets this to the machine's ID. systemd never runs two processes of one unit.
VARIABLE: Final = "KUBEFORGE_SOLE_CONTROL_PLANE"
LEASE_SECONDS: Final = 120
#: Less than the minute after which the other API servers consider one dead.
RENEW_SECONDS: Final = 50.0


def machine_id() -> str:
    """Returns the ID of this machine if it is the only one of the control plane, and otherwise ""."""
    return os.environ.get(VARIABLE, "")
