"""The limits on what Services can ask of the cloud-controller-manager."""

from typing import Final

#: Each Service on a shared address is compared with all the others.
SERVICES_PER_ADDRESS: Final = 256
