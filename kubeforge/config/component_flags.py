"""Validates `component_flags` against each component's flag table.

A flag that a component would reject at startup is reported before any machine is changed.
"""

import re
from collections.abc import Mapping
from typing import Final

from control_plane.component_base import kubelet_configuration
from control_plane.component_base.flag_tables import (
    kube_apiserver,
    kube_controller_manager,
    kube_proxy,
    kube_scheduler,
    kubelet,
)
from control_plane.component_base.flags import FlagSet, UsageError
from kubeforge.config import fixed_locations

TABLES: Final[Mapping[str, FlagSet]] = {
    module.COMMAND: module.FLAG_SET
    for module in (kube_apiserver, kube_controller_manager, kube_proxy, kube_scheduler, kubelet)
}
_NAME: Final = re.compile(r"[\w.-]+", re.ASCII)
_CONTROL: Final = re.compile(r"[\x00-\x08\x0b\x0c\x0e-\x1f\x7f]")
"""Control characters except tabs and line breaks, which the unit template escapes."""
_EXIT_IMMEDIATELY_FLAGS: Final = ("validate-only", "help", "version")


def flag_error(component: str, flag: str, value: str, others: Mapping[str, str] | None = None) -> str:
    """Return why a component would not start with a flag or break others with it, or nothing.

    A value may be valid only with one of the `others`, as for the two thresholds of image garbage collection.
    """
    if not _NAME.fullmatch(flag):
        return f"{flag!r} is not the name of a flag"
    if _CONTROL.search(value):
        return f"{value!r} has a control character"
    if flag in _EXIT_IMMEDIATELY_FLAGS and value.lower() not in ("false", "f", "0"):
        return f"with --{flag} the service would exit instead of running"
    if problem := fixed_locations.flag_error(component, flag, value):
        return problem
    if component not in TABLES:
        return ""
    own = f"--{flag}={value}"
    pairs = ([f"--{name}={text}", own] for name, text in (others or {}).items())
    problem = _parsing_error(component, [own])
    return problem if problem and all(_parsing_error(component, pair) for pair in pairs) else ""


def _parsing_error(component: str, arguments: list[str]) -> str:
    try:
        values = TABLES[component].parse(arguments)
        if component == kubelet.COMMAND:
            kubelet_configuration.read(kubelet.to_configuration_fields(values))
    except (UsageError, ValueError) as error:
        return str(error).removeprefix(f"{component}: ")
    return ""
