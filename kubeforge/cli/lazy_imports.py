"""Makes the top-level imports of KubeForge's own modules lazy, because a run uses few of them.

`sys.set_lazy_imports("all")` would change the libraries too, and a filter that exempts them would also turn
off their own `lazy import` statements. So each of our modules gets `__lazy_modules__` (PEP 810) instead.
"""

import sys
from collections.abc import Sequence
from importlib import machinery
from types import ModuleType


class _AllButAnsible:
    """Ansible's modules register themselves when they are imported, so their order must stay."""

    def __contains__(self, name: str) -> bool:
        return name.partition(".")[0] != "ansible"


class _Loader(machinery.SourceFileLoader):
    def exec_module(self, module: ModuleType) -> None:
        vars(module)["__lazy_modules__"] = _AllButAnsible()
        super().exec_module(module)


class _Finder:
    def find_spec(
        self, name: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> machinery.ModuleSpec | None:
        spec = machinery.PathFinder.find_spec(name, path) if name.startswith("kubeforge.") else None
        if spec and isinstance(spec.loader, machinery.SourceFileLoader):
            spec.loader = _Loader(name, spec.loader.path)
        return spec


def enable() -> None:
    """Apply to the modules that are imported from now on."""
    sys.meta_path.insert(0, _Finder())
