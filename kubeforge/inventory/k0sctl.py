"""The released path of `importers.k0sctl`."""

from kubeforge.inventory.importers.k0sctl import KINDS, convert

__all__ = ["KINDS", "convert"]
