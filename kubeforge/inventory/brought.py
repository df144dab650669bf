"""The released path of `importers.result`."""

from kubeforge.inventory.importers.result import Imported as Brought
from kubeforge.inventory.importers.result import merged, put, taint

__all__ = ["Brought", "merged", "put", "taint"]
