"""Decides which RuntimeClasses KubeForge maintains. No I/O."""

from collections.abc import Iterable

from control_plane.api.meta import Object, name_of
from kubeforge.config import runtimes
from kubeforge.inventory import model
from kubeforge.objects import ownership


def wanted(inventory: model.Inventory, existing: Iterable[Object]) -> dict[str, runtimes.RuntimeSettings]:
    """Return those of the setting `runtimes`, and `nvidia` if a node has that runtime.

    Any node can claim to have it, so that class has fixed content, and never replaces one that a user or an
    operator has created. If the nodes were not inspected, it stays as it is.
    """
    configured = inventory.settings.runtimes
    if not inventory.detects_nvidia_runtime:
        return configured
    current = next((item for item in existing if name_of(item) == runtimes.NVIDIA), None)
    if current is None:
        is_wanted = inventory.derived.has_nvidia_runtime is True
    else:
        is_wanted = ownership.is_ours(current) and inventory.derived.has_nvidia_runtime is not False
    return configured | ({runtimes.NVIDIA: runtimes.RuntimeSettings()} if is_wanted else {})
