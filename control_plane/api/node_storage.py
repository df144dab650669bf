"""The names and rules that the local storage driver shares with the scheduler and the installer."""

from typing import Final

from control_plane.api import meta

DRIVER: Final = "node-storage.kubeforge.io"
NODE_LABEL: Final = f"{DRIVER}/node"
"""The Node label for volume affinity. Volumes have it too, so each node watches only its own."""
FINALIZER: Final = "external-provisioner.volume.kubernetes.io/finalizer"
"""Upstream's finalizer, which keeps a PersistentVolume until its data is deleted."""
_ACCESS_MODES: Final = frozenset({"ReadWriteOnce", "ReadWriteOncePod"})


def unsupported_reason(claim: meta.Object) -> str:
    """Returns why a local directory cannot satisfy the PVC, or an empty string."""
    spec = claim["spec"]
    if (spec.get("volumeMode") or "Filesystem") != "Filesystem":
        return f"volumeMode {spec['volumeMode']} is not supported, because volumes are directories"
    unsupported_modes = set(spec.get("accessModes") or ()) - _ACCESS_MODES
    if unsupported_modes:
        modes = ", ".join(sorted(unsupported_modes))
        return f"access mode {modes} is not supported, because each volume is on one node"
    for field in ("selector", "volumeAttributesClassName"):
        if spec.get(field):
            return f"{field} is not supported, because local volumes have no options"
    return ""
