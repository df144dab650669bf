"""The names that the local storage driver shares with the code that removes nodes."""

from __future__ import annotations

from typing import Final

DRIVER: Final = "node-storage.kubeforge.io"
NODE_LABEL: Final = f"{DRIVER}/node"
"""The Node label for volume affinity. Volumes have it too, so each node watches only its own."""
FINALIZER: Final = "external-provisioner.volume.kubernetes.io/finalizer"
"""Upstream's finalizer, which keeps a PersistentVolume until its data is deleted."""
