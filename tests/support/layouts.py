"""The cluster layouts that the manual shows, as inventories for local machines.

``tests/component/kubeforge/test_layouts.py`` checks each one without machines, and
``tests/e2e/layouts/test_layouts.py`` takes each through its whole life cycle.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

NETWORK = "10.88.0.0/24"
_VIP = {"api": {"vip": "10.88.0.9"}}
_FIRST_ADDRESS = 11


@dataclass(frozen=True)
class Layout:
    """Machines by group, and settings. With a ``user`` the machines exist already and that user has sudo."""

    groups: Mapping[str, tuple[str, ...]]
    settings: Mapping[str, Any] = field(default_factory=dict)
    user: str = ""

    @property
    def addresses(self) -> dict[str, str]:
        names = [name for members in self.groups.values() for name in members]
        return {name: f"10.88.0.{number}" for number, name in enumerate(names, _FIRST_ADDRESS)}

    def inventory(self, name: str) -> dict[str, Any]:
        variables: dict[str, Any] = {"kubeforge": {"name": name, **self.settings}}
        if self.user:
            variables["ansible_user"] = self.user
        else:
            variables["kubeforge"] |= {"provider": "local", "local": {"network": NETWORK}}
        children = {
            group: {"hosts": {host: {"ansible_host": self.addresses[host]} for host in members}}
            for group, members in self.groups.items()
        }
        return {"all": {"vars": variables, "children": children}}


_THREE = ("cp1", "cp2", "cp3")
LAYOUTS = {
    "single-node-sqlite": Layout({"control_plane": ("node1",)}, {"datastore": "sqlite"}),
    "single-node-etcd": Layout({"control_plane": ("node1",)}, {"datastore": "etcd"}),
    "vip-without-load-balancer": Layout({"control_plane": _THREE}, _VIP),
    "load-balancers": Layout(
        {"load_balancer": ("lb1", "lb2"), "control_plane": _THREE, "workers": ("w1",)}, _VIP
    ),
    "external-etcd": Layout(
        {"etcd": ("etcd1", "etcd2", "etcd3"), "control_plane": ("cp1",), "workers": ("w1",)}
    ),
    "sudo-user": Layout({"control_plane": ("cp1",), "workers": ("w1",)}, user="admin"),
}
