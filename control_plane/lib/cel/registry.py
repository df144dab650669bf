"""All functions and types of upstream's environment, made when the first expression is compiled."""

from functools import cache
from importlib import import_module
from typing import Final

from control_plane.lib.cel import functions

LIBRARIES: Final = (
    "standard",
    "optionals",
    "strings",
    "lists",
    "sets",
    "regexes",
    "urls",
    "quantity",
    "network",
    "formats",
    "semver",
    "authz",
    "jsonpatch",
)


@cache
def kubernetes_registry() -> functions.Registry:
    registry = functions.Registry()
    for name in LIBRARIES:
        import_module(f"control_plane.lib.cel.library.{name}").register(registry)
    return registry
