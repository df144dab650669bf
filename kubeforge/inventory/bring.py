"""The released path of `conversion`."""

from kubeforge.inventory.conversion import KINDS
from kubeforge.inventory.conversion import convert as bring

__all__ = ["KINDS", "bring"]
