"""Names the settings that differ from those of the last `up`.

The old value of a password is in no vault any more, so only values that are known to be safe are shown.
"""

import json
from collections.abc import Iterator, Mapping
from typing import Any

import msgspec

from kubeforge import vault_values
from kubeforge.config import families
from kubeforge.inventory import applied
from kubeforge.inventory.model import Inventory
from kubeforge.state.local import ClusterState
from kubeforge.support import safe_values

_MOST_CHARACTERS = 60


def changes(inventory: Inventory, state: ClusterState) -> list[str]:
    """Return a line for each changed setting. Those of machines are named once for all that share them."""
    if not (record := applied.read(state)):
        return []
    old = applied.as_applied(inventory, state)
    lines = list(_compare(old.settings, inventory.settings))
    names_by_line: dict[str, list[str]] = {}
    for before in old.machines:
        if after := inventory.find_machine(before.name):
            for field in ("groups", "labels", "kubelet", "size"):
                for line in _compare(getattr(before, field), getattr(after, field), field):
                    names_by_line.setdefault(line, []).append(before.name)
            for line in _compare(_taints(old, before.name), _taints(inventory, before.name), "taints"):
                names_by_line.setdefault(line, []).append(before.name)
    variables = {f"the variables of {machine.name}": machine.name for machine in inventory.machines}
    for name in applied.fixed_edits(record, inventory):
        if name in variables:
            names_by_line.setdefault("Ansible variables: changed", []).append(variables[name])
        else:
            lines.append(f"{name}: changed")
    return lines + [f"{line} ({name_machines(names)})" for line, names in names_by_line.items()]


def name_machines(names: list[str], most: int = 8) -> str:
    rest = len(names) - most
    return ", ".join(names[:most]) + (f" and {rest} more" if rest > 0 else "")


def _taints(inventory: Inventory, name: str) -> list[str]:
    machine = inventory.find_machine(name)
    return [
        f"{taint['key']}{f'={value}' if (value := taint.get('value')) else ''}:{taint['effect']}"
        for taint in (inventory.node_taints(machine) if machine else ())
    ]


def _compare(old: object, new: object, name: str = "") -> Iterator[str]:
    old_values, new_values = (safe_values.Filter().filter_settings(value, name) for value in (old, new))
    yield from _differences(name, old, new, old_values, new_values)


def _differences(path: str, old: object, new: object, old_shown: Any, new_shown: Any) -> Iterator[str]:
    if old == new:
        return
    before, after = _parts(old, old_shown), _parts(new, new_shown)
    if before is None or after is None:
        texts = _text(old, old_shown), _text(new, new_shown)
        yield f"{path}: changed" if None in texts else f"{path}: {texts[0]} -> {texts[1]}"
        return
    for name in before | after:
        shown_name = safe_values.Filter().filter_key(name)  # A key can be a URL with a password.
        inner = f"{path}.{shown_name}" if path else shown_name
        if name in before and name in after:
            yield from _differences(inner, before[name][0], after[name][0], before[name][1], after[name][1])
            continue
        value, shown = before.get(name) or after[name]
        if isinstance(value, Mapping) and value and isinstance(shown, Mapping):
            pair = (value, {}, shown, {}) if name in before else ({}, value, {}, shown)
            yield from _differences(inner, *pair)
        elif name in after and _parts(value, shown) is None and (text := _text(value, shown)):
            yield f"{inner}: {text} (new)"
        else:
            yield f"{inner}: {'added' if name in after else 'removed'}"


def _parts(value: Any, shown: Any) -> dict[str, tuple[Any, Any]] | None:
    """Return the named parts of a section, a mapping or a list such as `addons`, and how each is shown."""
    if isinstance(value, families.Networks):
        return None
    if isinstance(value, msgspec.Struct):
        items = {field.encode_name: getattr(value, field.name) for field in msgspec.structs.fields(value)}
    elif isinstance(value, Mapping):
        items = {str(key): child for key, child in value.items()}
    elif isinstance(value, tuple) and all(hasattr(item, "name") for item in value) and _is_named(shown):
        items = {item.name: item for item in value}
    else:
        return None
    parts = shown.values() if isinstance(shown, Mapping) else shown
    hidden = [safe_values.MASK] * len(items)
    pairs = zip(items.values(), parts if _has_all(shown, items) else hidden, strict=True)
    return dict(zip(items, pairs, strict=True))


def _has_all(shown: Any, items: Mapping[Any, Any]) -> bool:
    return isinstance(shown, Mapping | list) and len(shown) == len(items)


def _is_named(shown: Any) -> bool:
    return isinstance(shown, list) and all(isinstance(item, Mapping) for item in shown)


def _text(value: object, shown: Any) -> str | None:
    if isinstance(value, families.Networks):
        return str(value)
    text = shown if isinstance(shown, str) and shown else json.dumps(shown, default=str)
    # A value from a vault also hides the one that it replaces.
    is_secret = safe_values.MASK in text or vault_values.hide(text) != text
    return None if is_secret or len(text) > _MOST_CHARACTERS else text
