"""The released path of `importers.kubeadm`."""

from kubeforge.inventory.importers.kubeadm import KINDS, convert

__all__ = ["KINDS", "convert"]
