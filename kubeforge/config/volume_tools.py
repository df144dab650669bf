"""The `volume_tools` setting: packages that volumes and storage add-ons need on the nodes."""

from collections.abc import Iterable
from typing import Literal

Tool = Literal["nfs", "iscsi", "lvm", "cryptsetup"]
PACKAGES: dict[Tool, str] = {
    "nfs": "nfs-common|nfs-utils",
    "iscsi": "open-iscsi|iscsi-initiator-utils",
    "lvm": "lvm2",
    "cryptsetup": "cryptsetup",
}
"""Alternative package names across distributions."""


def ansible_variables(tools: Iterable[Tool]) -> dict[str, list[str]]:
    """Return the Ansible variables. Removing a tool from the setting does not uninstall it."""
    names = [PACKAGES[tool] for tool in tools]
    return {"kubeforge_volume_packages": names} if names else {}
