"""Loads prometheus_client without its HTTP servers and clients, until somebody asks for one of them.

With what they import they take 2.6 MiB, an eighth of a small service, and no component uses them:
``component_base/exposition.py`` writes the text.
"""

from __future__ import annotations

import importlib
import importlib.util
import sys
from typing import Any

_NAME = "prometheus_client"
#: Each registers itself.
_COLLECTORS = ("gc_collector", "platform_collector", "process_collector")


def load() -> None:
    """Does nothing where the package is loaded already, or not installed."""
    spec = None if _NAME in sys.modules else importlib.util.find_spec(_NAME)
    if spec is None or spec.loader is None:
        return
    package = sys.modules[_NAME] = importlib.util.module_from_spec(spec)
    names, loader = vars(package), spec.loader
    core = importlib.import_module(f"{_NAME}.core")
    names.update({name: getattr(core, name) for name in core.__all__})
    for collector in _COLLECTORS:
        importlib.import_module(f"{_NAME}.{collector}")

    def load_the_rest(name: str) -> Any:
        if name.startswith("__") and name != "__all__":
            raise AttributeError(name)
        del names["__getattr__"]
        loader.exec_module(package)
        return getattr(package, name)

    names["__getattr__"] = load_the_rest
