"""Writes and loads an inventory from the names of its machines."""

from pathlib import Path
from typing import Any

import yaml

from kubeforge.inventory import load, model

_GROUPS = {"c": "control_plane", "w": "workers", "e": "etcd"}


def inventory(
    directory: Path, *names: str, addresses: dict[str, int] | None = None, **settings: Any
) -> model.Inventory:
    """`c1` is a control plane machine and `w1` a worker. `w1:control_plane` is in that group instead."""
    children: dict[str, Any] = {}
    for index, entry in enumerate(names):
        name, _, group = entry.partition(":")
        last = (addresses or {}).get(name, sum(map(ord, name)))
        hosts = children.setdefault(group or _GROUPS[name[0]], {"hosts": {}})["hosts"]
        hosts[name] = {"ansible_host": f"10.0.{index * 0}.{last}"}
    variables = {"kubeforge": {"api": {"host": "api.example"}, **settings}}
    path = directory / "inventory.yml"
    path.write_text(yaml.safe_dump({"all": {"vars": variables, "children": children}}))
    return load.load(path)
