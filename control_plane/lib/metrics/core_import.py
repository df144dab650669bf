"""Imports prometheus_client without its HTTP servers and clients, which take 2.5 MiB in each service.

The package's ``__init__`` imports them, so it runs only if something asks for a name that the core lacks.
``component_base/metrics.py`` renders the text format. Only ``programs.py`` calls this, so that other programs
get the library as it is.
"""

import importlib
import importlib.util
import sys

_PACKAGE = "prometheus_client"
#: Each registers its metrics when it is imported.
_COLLECTORS = ("gc_collector", "platform_collector", "process_collector")


def import_without_http() -> None:
    """Does nothing if the package is already imported, or is not installed."""
    spec = None if _PACKAGE in sys.modules else importlib.util.find_spec(_PACKAGE)
    if spec is None or spec.loader is None:
        return
    package = sys.modules[_PACKAGE] = importlib.util.module_from_spec(spec)
    namespace, loader = vars(package), spec.loader
    core = importlib.import_module(f"{_PACKAGE}.core")
    namespace.update({name: getattr(core, name) for name in core.__all__})
    for collector in _COLLECTORS:
        importlib.import_module(f"{_PACKAGE}.{collector}")

    def import_the_rest(name: str) -> object:
        if name.startswith("__") and name != "__all__":
            raise AttributeError(name)
        del namespace["__getattr__"]
        loader.exec_module(package)
        return getattr(package, name)

    namespace["__getattr__"] = import_the_rest
