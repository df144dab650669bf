"""The released path of `importers.k0s_charts`."""

from kubeforge.inventory.importers.k0s_charts import addons

__all__ = ["addons"]
