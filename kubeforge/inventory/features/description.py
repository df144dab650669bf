"""The types that describe a feature."""

from collections.abc import Callable, Iterable
from typing import Literal

import msgspec

from kubeforge.config import upgrade
from kubeforge.inventory import model

MACHINES, MACHINES_AND_PODS = ("machines",), ("machines", "pods")
POD_NETWORK_CHECKS: tuple[upgrade.CheckName, ...] = ("api-to-pod", "pod-dns")


class Traffic(msgspec.Struct, frozen=True):
    """What a machine has to accept, as protocols with ports, such as `tcp 53`.

    `sources` are the host firewall's address groups. `public` adds all addresses.
    """

    purpose: str
    sources: tuple[str, ...]
    protocols: tuple[str, ...]
    public: bool = False
    destination: str = ""


class Binding(msgspec.Struct, frozen=True):
    """A port that a unit binds. An empty address means all of the machine's addresses.

    `remedy` says how to move the unit to another port.
    """

    port: int
    unit: str
    address: str = ""
    protocol: Literal["tcp", "udp"] = "tcp"
    remedy: str = ""


def loopback_binding(inventory: model.Inventory, component: str, port: int, unit: str = "") -> list[Binding]:
    """Return a component's port for health checks and metrics, unless its flags may have moved it."""
    flags = inventory.settings.component_flags.get(component, {})
    if any(word in flag for flag in flags for word in ("healthz", "metrics", "config")):
        return []
    return [Binding(port, f"{unit or component}.service", "127.0.0.1")]


class Cleanup(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """What removing a feature involves, besides the files that the machine has recorded for its role.

    `files` stands in for that record on machines of earlier releases. `paths` is what the feature's programs
    create, as glob patterns. Both are removed only if a unit file of ours proves that the feature was there.
    `command` runs once its units have stopped. `packages` bring services, and are purged if KubeForge
    installed them and no path matches `packages_in_use`. `chains` has prefixes of iptables chains and IP
    sets, and `tables` has nftables tables. `sysctls` are turned on by the feature's programs.
    `readers` are the system's units that get a SIGHUP once `files` are gone.

    If the administrator has written the packages' `configuration` file, they and their service stay.
    `used_with` is a unit, a flag and a value: nothing is removed while the installed unit has that flag.
    `unused_links` belong to an add-on, and are removed only once they have no routes to other machines.
    `flannel_direct_routes` replaces the IPv6 routes of `host-gw` once flannel runs with VXLAN.
    """

    files: tuple[str, ...] = ()
    paths: tuple[str, ...] = ()
    command: tuple[str, ...] = ()
    user: str = ""
    packages: tuple[str, ...] = ()
    packages_in_use: tuple[str, ...] = ()
    configuration: str = ""
    used_with: tuple[str, ...] = ()
    links: tuple[str, ...] = ()
    unused_links: tuple[str, ...] = ()
    flannel_direct_routes: bool = False
    tables: tuple[str, ...] = ()
    chains: tuple[str, ...] = ()
    sysctls: tuple[str, ...] = ()
    readers: tuple[str, ...] = ()


class Feature(msgspec.Struct, frozen=True, kw_only=True):
    """A feature, and everything that follows from it on a machine where it `runs`.

    `units` have to be running, while `other_units` are jobs or are started on demand. `templates` are its
    files in `templates/addons`, which also name its images. `up` removes a `removable` feature from the
    machines where it does not run. The others hold data or pods, so only `down` and `remove` do.

    A feature with `units` keeps running until its replacement is there, and then `stops` in waves: after the
    built-in objects, or after the add-ons if one of them replaces it. Those that stop `with_roles` are
    replaced by a migration or a switch of binaries, which has already proven the replacement.

    `checks` show that it works for its users; `kubeforge.health.functions` describes them. If its
    `health_depends_on_users`, such as on their log backend, a unit that runs but is unhealthy does not fail
    `up`, which warns instead.
    """

    name: str
    runs: Callable[[model.Inventory, model.Machine], bool]
    checks: tuple[upgrade.CheckName, ...] = ()
    health_depends_on_users: bool = False
    role: str = ""
    units: tuple[str, ...] = ()
    other_units: tuple[str, ...] = ()
    traffic: Callable[[model.Inventory], Iterable[Traffic]] = lambda inventory: ()
    bindings: Callable[[model.Inventory, model.Machine], Iterable[Binding]] = lambda inventory, machine: ()
    templates: tuple[str, ...] = ()
    removable: bool = True
    stops: Literal["after_objects", "after_addons", "with_roles"] = "after_objects"
    cleanup: Cleanup = Cleanup()
