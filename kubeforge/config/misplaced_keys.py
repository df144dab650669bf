"""Says where a key belongs that is valid elsewhere in the inventory; pure."""

import functools
import typing
from collections.abc import Iterator

import msgspec

from control_plane.component_base import kubelet_configuration
from kubeforge.config import kubelets, schema

_MACHINE_VARIABLES = ("kubeforge_address", "kubeforge_node_labels", "kubeforge_node_taints", "kubelet")
_NEXT_TO_SETTINGS = "so put it next to `kubeforge`, or in the variables of a group or a machine"
_MAX_SUGGESTIONS = 3


def advice(key: str) -> str:
    """Return where an unknown key belongs, or "" if it is valid nowhere or in many places."""
    if key in _MACHINE_VARIABLES or key.startswith("ansible_"):
        return f"{key} is a variable of its own, {_NEXT_TO_SETTINGS}"
    for name in _MACHINE_VARIABLES[1:3]:
        if name.endswith(f"_{key}"):
            return f"use the variable {name}, next to `kubeforge` or in the variables of a group or a machine"
    name = kubelet_configuration.FIELDS.get(key, key)
    if name in kubelets.KubeletSettings.__struct_fields__ and name not in ("config", "flags"):
        return f"it belongs in the variable `kubelet`, next to `kubeforge`: kubelet: {{{name}: ...}}"
    paths = [path for path in _setting_paths() if path.endswith(f".{key}")]
    if 0 < len(paths) <= _MAX_SUGGESTIONS:
        return f"did you mean {' or '.join(paths)}{', as nested keys' if '.' in key else ''}?"
    if key in kubelet_configuration.FIELDS and key not in kubelets.MANAGED_FIELDS and not key.islower():
        return (
            f"it belongs in the variable `kubelet`, next to `kubeforge`: kubelet: {{config: {{{key}: ...}}}}"
        )
    return ""


@functools.cache
def _setting_paths() -> tuple[str, ...]:
    return tuple(_paths_below("kubeforge", schema.ClusterSettings))


def _paths_below(prefix: str, section: type[msgspec.Struct]) -> Iterator[str]:
    for name, type_hint in typing.get_type_hints(section).items():
        yield f"{prefix}.{name}"
        if isinstance(type_hint, type) and issubclass(type_hint, msgspec.Struct):
            yield from _paths_below(f"{prefix}.{name}", type_hint)
