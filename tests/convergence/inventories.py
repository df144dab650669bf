"""Generates the sequences of inventories from the examples and a seed. CONVERGENCE_SEED chooses others."""

import itertools
import os
from collections.abc import Collection, Mapping
from typing import Any

from tests.convergence import examples, pairwise
from tests.e2e.cluster import CHEAP_LOGINS, ON_THIS_DISK

SEED = int(os.environ.get("CONVERGENCE_SEED", "1"))
ADDRESSES = {"cp1": examples.CONTROL_PLANE, "w1": examples.WORKER}
type Row = frozenset[str]
"""The features that are on."""
FIXED = frozenset(name for name, feature in examples.FEATURES.items() if feature.fixed)


def is_allowed(levels: Mapping[str, str]) -> bool:
    enabled = {name for name, level in levels.items() if level == "on"}
    # With an even number of fixed features, four walks cover all their pairs.
    has_odd_number = levels.keys() >= FIXED and len(enabled & FIXED) % 2
    lacks_requirement = any(levels.get(examples.REQUIREMENTS.get(name, "")) == "off" for name in enabled)
    has_conflict = any(conflict <= enabled for conflict in examples.CONFLICTS)
    return not (has_odd_number or lacks_requirement or has_conflict)


def covering_levels(seed: int = SEED) -> list[dict[str, str]]:
    """Return rows in which every two features meet in all four combinations of on and off."""
    return pairwise.covering_rows(dict.fromkeys(examples.FEATURES, ("off", "on")), is_allowed, seed)


def walks(seed: int = SEED) -> dict[str, list[Row]]:
    """Return the rows, grouped by their fixed features."""
    groups: dict[str, list[Row]] = {}
    for levels in covering_levels(seed):
        row = frozenset(name for name, level in levels.items() if level == "on")
        groups.setdefault("+".join(sorted(row & FIXED)) or "defaults", []).append(row)
    return groups


def most_features() -> Row:
    """Return all features that can change, without the later one of each conflict."""
    row: set[str] = set()
    for name in itertools.filterfalse(FIXED.__contains__, examples.FEATURES):
        if not any(conflict <= row | {name} for conflict in examples.CONFLICTS):
            row.add(name)
    return frozenset(row)


def _merge(target: dict[str, Any], name: str, value: Any) -> None:
    """Set a dotted name. Lists and mappings of several features add up."""
    *groups, key = name.split(".")
    for group in groups:
        target = target.setdefault(group, {})
    if isinstance(value, list):
        value = [*target.get(key, ()), *value]
    elif isinstance(value, dict):
        value = {**target.get(key, {}), **value}
    target[key] = value


def build(row: Collection[str], placeholders: Mapping[str, Any], **extra_settings: Any) -> dict[str, Any]:
    """Return the inventory with these features."""

    def filled(value: Any) -> Any:
        if isinstance(value, Mapping):
            return {key: filled(item) for key, item in value.items()}
        return placeholders.get(value, value) if isinstance(value, str) else value

    features = [feature for name, feature in examples.FEATURES.items() if name in row]
    settings: dict[str, Any] = {}
    for values in (examples.BASE, *(feature.settings for feature in features), extra_settings):
        for name, value in filled(values).items():
            _merge(settings, name, value)
    hosts: dict[str, dict[str, Any]] = {name: {"ansible_host": text} for name, text in ADDRESSES.items()}
    hosts["w1"]["kubelet"] = dict(ON_THIS_DISK)
    for feature in features:
        hosts["w1"] |= feature.worker
        for name, value in feature.kubelet.items():
            _merge(hosts["w1"]["kubelet"], name, value)
    balancers = ("w1", "cp1") if "second-load-balancer" in row else ("w1",)
    groups = {
        "load_balancer": {name: {"ansible_host": ADDRESSES[name]} for name in balancers},
        "control_plane": {"cp1": hosts["cp1"]},
        "workers": {"w1": hosts["w1"]},
    }
    return {
        "all": {
            "vars": {"kubeforge": settings, "kubelet": ON_THIS_DISK, **CHEAP_LOGINS},
            "children": {name: {"hosts": members} for name, members in groups.items()},
        }
    }
