"""Merges the definitions of our mapping variables key by key, where Ansible keeps only the last; pure."""

from collections.abc import Callable, Mapping
from typing import Any

from kubeforge.inventory import scalar_text, text

VARIABLES = ("kubeforge", "kubelet", "kubeforge_node_labels")


def merge(
    base: Mapping[Any, Any],
    overrides: Mapping[Any, Any],
    is_empty: Callable[[Any], bool],
    render: Callable[[str], Any] = lambda template: template,
    hint: Any = None,
) -> dict[Any, Any]:
    """Return `base` with `overrides`, in which a list replaces a list and `null` removes an entry.

    An overridden entry gets the later key object, because a key knows the file and line that it is from.

    Args:
        is_empty: says whether a key was written without any value. It overrides nothing.
        render: evaluates a template. It is called only for those that may stand for a mapping.
    """
    entries = {key: (key, value) for key, value in base.items()}
    for key, value in overrides.items():
        old, child = base.get(key), scalar_text.child_hint(hint, key)
        if key in base and value is None and is_empty(key):
            continue
        if key in base and value is None:
            del entries[key]
            continue
        if scalar_text.is_mapping(child) and _may_be_mapping(old) and _may_be_mapping(value):
            value = render(value) if isinstance(value, str) else value
            old = render(old) if isinstance(old, str) and isinstance(value, Mapping) else old
        if isinstance(old, Mapping) and isinstance(value, Mapping):
            value = merge(old, value, is_empty, render, child)
        entries[key] = key, value
    return dict(entries.values())


def _may_be_mapping(value: Any) -> bool:
    return isinstance(value, Mapping) or (isinstance(value, str) and text.is_template(value))
