"""Inventories for tests of migrations."""

from pathlib import Path

import yaml

from kubeforge.inventory import load, model


def load_inventory(
    directory: Path, *, control_planes: int = 3, load_balancers: int = 0, **settings
) -> model.Inventory:
    groups = {
        "control_plane": {f"cp{n}": f"10.88.0.1{n}" for n in range(1, control_planes + 1)},
        "load_balancer": {f"lb{n}": f"10.88.0.3{n}" for n in range(1, load_balancers + 1)},
        "workers": {"w1": "10.88.0.21"},
    }
    children = {
        group: {"hosts": {name: {"ansible_host": address} for name, address in hosts.items()}}
        for group, hosts in groups.items()
        if hosts
    }
    path = directory / "inventory.yml"
    variables = {"kubeforge": {"api": {"vip": "10.88.0.9"}, **settings}}
    path.write_text(yaml.safe_dump({"all": {"vars": variables, "children": children}}))
    return load.load(path)
