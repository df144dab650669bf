"""The machines and settings, and what follows from them: the etcd members, the API's address, the taints."""

import functools
import ipaddress
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Literal

import msgspec

from kubeforge.config import api_endpoint, dns, families, kubelets, providers, runtimes, schema
from kubeforge.paths import expand_home

GROUPS = ("etcd", "control_plane", "workers", "load_balancer")
CONTROL_PLANE_TAINT = {"key": "node-role.kubernetes.io/control-plane", "value": "", "effect": "NoSchedule"}


class Sources(msgspec.Struct, frozen=True, kw_only=True):
    """The inventories that the user named, as for `ansible -i`, and the vault password options.

    If `ask_vault_password` is None, an interactive run prompts when needed, unless a password file is set.
    `become_password` is for the machines that have no `ansible_become_password`.
    """

    paths: tuple[str, ...]
    vault_password_files: tuple[str, ...] = ()
    ask_vault_password: bool | None = None
    become_password: str | None = None


class Machine(msgspec.Struct, frozen=True, kw_only=True):
    """A machine in the inventory, with its Ansible `variables` and the decoded KubeForge ones.

    `size` comes from its local pool. `second` is its address in the other IP family, if known.
    `leaving_features` are turned off, but stay on the machine until a rollout has stopped them.
    `previous_tunnel_port` is a VXLAN port that stays open until all nodes have switched, or 0.
    """

    name: str
    address: str
    second: str = ""
    groups: tuple[str, ...]
    variables: Mapping[str, Any] = {}
    labels: Mapping[str, str] = {}
    taints: tuple[Mapping[str, str], ...] | None = None
    size: str = ""
    kubelet: kubelets.KubeletSettings = kubelets.KubeletSettings()
    leaving_features: tuple[str, ...] = ()
    previous_tunnel_port: int = 0

    @property
    def is_node(self) -> bool:
        return "control_plane" in self.groups or "workers" in self.groups

    @property
    def is_admin_host(self) -> bool:
        """Whether this is the computer that KubeForge runs on, which needs no SSH."""
        return str(self.variables.get("ansible_connection")).rpartition(".")[2] == "local"

    @property
    def ssh_host(self) -> str:
        return str(self.variables.get("ansible_host") or self.address)

    @property
    def ssh_user(self) -> str:
        return str(self.variables.get("ansible_user") or "root")

    @property
    def ssh_port(self) -> int:
        return int(self.variables.get("ansible_port") or 22)

    @property
    def ssh_key(self) -> Path | None:
        value = self.variables.get("ansible_ssh_private_key_file")
        return expand_home(str(value)) if value else None


MigrationPhase = Literal["add", "move", "remove"]


class Migration(msgspec.Struct, frozen=True, kw_only=True):
    """The step of a migration that an inventory stands for; see `kubeforge.migrations`.

    `other` has the new values in the phase `add`, and later the old ones.
    """

    kind: str
    phase: MigrationPhase
    step: str
    other: Mapping[str, str]


class Derived(msgspec.Struct, frozen=True, kw_only=True):
    """How the inventory that a step applies differs from what the user wrote."""

    migration: Migration | None = None
    is_api_moving: bool = False
    """Whether `settings.api` comes from a migration, and so need not fit the machines."""
    previous_gateway_ports: tuple[int, int] | None = None
    """The ports to which the gateway's Service sends traffic until all gateways have the new ones."""
    is_held_back: bool = False
    """Whether a command other than `up` applies it, without pending edits or add-ons; see `applied`."""
    are_routes_checked: bool = True
    """False if it is held back, and no `up` has checked the routes and ExternalName backends so far."""
    has_nvidia_runtime: bool | None = None
    """Whether a node reports NVIDIA's container runtime, or None if the nodes were not inspected."""


_NOTHING_DERIVED = Derived()


class Inventory(msgspec.Struct, frozen=True, kw_only=True, dict=True):
    """The cluster's settings and machines.

    `others` are ignored hosts in unrelated groups. `counts` has the pool sizes as written, before any scaling
    by `kubeforge watch`.
    """

    path: Path
    settings: schema.ClusterSettings
    machines: tuple[Machine, ...]
    others: tuple[str, ...] = ()
    counts: Mapping[str, int] = {}
    unread: Mapping[str, str] = {}
    """Variables that are set and have no effect, with advice that may be empty."""
    invalid_values: tuple[str, ...] = ()
    """Errors that stop only the commands that apply the inventory; see `validate_text`."""
    tolerated_values: tuple[str, ...] = ()
    """Warnings about invalid values that the existing cluster can run with."""
    prefers_dns_pods: bool = False
    """Whether CoreDNS runs in front of cluster-dns, unless the cluster was created without it."""
    predates_dns_port: bool = False
    """Whether the cluster was created before `dns.port` existed. Only set where that matters."""

    @property
    def derived(self) -> Derived:
        """What a command has added for one of its steps, which is nothing in the user's own inventory."""
        return _NOTHING_DERIVED

    def derive(self, **changes: Any) -> Inventory:
        """Return the inventory with other values in `derived`."""
        fields = {name: getattr(self, name) for name in Inventory.__struct_fields__}
        derived = msgspec.structs.replace(self.derived, **changes)
        return (
            Inventory(**fields) if derived == _NOTHING_DERIVED else _StepInventory(**fields, derived=derived)
        )

    def without_previous_ports(self) -> Inventory:
        machines = tuple(msgspec.structs.replace(item, previous_tunnel_port=0) for item in self.machines)
        return msgspec.structs.replace(self, machines=machines).derive(previous_gateway_ports=None)

    def coexisting_values(self, kind: str) -> Mapping[str, str]:
        """Return the values that have to work beside the settings during a migration of this kind."""
        migration = self.derived.migration
        return migration.other if migration and migration.kind == kind and migration.phase != "remove" else {}

    @functools.cached_property
    def _machines_by_group(self) -> dict[str, tuple[Machine, ...]]:
        groups: dict[str, list[Machine]] = {}
        for machine in self.machines:
            for group in set(machine.groups):
                groups.setdefault(group, []).append(machine)
        return {group: tuple(machines) for group, machines in groups.items()}

    def machines_in_group(self, name: str) -> tuple[Machine, ...]:
        return self._machines_by_group.get(name, ())

    def find_machine(self, name: str) -> Machine | None:
        return next((machine for machine in self.machines if machine.name == name), None)

    @property
    def control_plane(self) -> tuple[Machine, ...]:
        return self.machines_in_group("control_plane")

    @functools.cached_property
    def workers(self) -> tuple[Machine, ...]:
        return tuple(
            machine for machine in self.machines_in_group("workers") if "control_plane" not in machine.groups
        )

    @property
    def etcd(self) -> tuple[Machine, ...]:
        """Members of etcd; stacked on the control plane when there is no group of their own."""
        if self.settings.datastore != "etcd":
            return ()
        return self.machines_in_group("etcd") or self.control_plane

    @property
    def load_balancer(self) -> tuple[Machine, ...]:
        """Machines that run HAProxy: their own group, or else an HA control plane with `api.vip`."""
        dedicated_machines = self.machines_in_group("load_balancer")
        if dedicated_machines:
            return dedicated_machines
        is_shared = len(self.control_plane) > 1 or self.derived.is_api_moving
        return self.control_plane if is_shared and self.has_virtual_ip else ()

    @property
    def api_endpoints(self) -> tuple[api_endpoint.ApiSettings, ...]:
        """The API's address, and during a migration also the other one."""
        other = self.coexisting_values(api_endpoint.MIGRATION)
        return (self.settings.api, *([api_endpoint.from_values(other)] if other else []))

    @property
    def has_virtual_ip(self) -> bool:
        return any(api.vip for api in self.api_endpoints)

    @property
    def service_cidrs(self) -> tuple[families.Networks, ...]:
        """All ranges in which Services may have addresses. The first is `service_cidr`."""
        other = self.coexisting_values("service_cidr").get("service_cidr")
        settings = self.settings
        ranges = (settings.service_cidr, *([families.parse(other)] if other else []))
        return tuple(dict.fromkeys((*ranges, *settings.extra_service_cidrs)))

    @property
    def cluster(self) -> tuple[Machine, ...]:
        """Machines that are nodes of the cluster."""
        return (*self.control_plane, *self.workers)

    def runs_gateway(self, machine: Machine) -> bool:
        """Return whether a machine runs the gateway. Only its labels in the inventory count."""
        gateway = self.settings.gateway
        return machine.is_node and gateway.enabled and gateway.node_selector.items() <= machine.labels.items()

    @property
    def confined_gateways(self) -> list[str] | None:
        """The names of the nodes that `gateway.node_selector` selects, or None without that setting."""
        if not self.settings.gateway.node_selector:
            return None
        return sorted(machine.name for machine in self.cluster if self.runs_gateway(machine))

    @property
    def api_host(self) -> str:
        """The name or address at which all clients reach the API."""
        api = self.settings.api
        if api.host:
            return api.host
        if api.vip:
            return str(api.vip)
        return (self.load_balancer or self.control_plane)[0].address

    @property
    def api_url(self) -> str:
        return f"https://{families.bracket_ipv6(self.api_host)}:{self.settings.api.port}"

    @property
    def cloud_provider(self) -> str:
        """The provider of the cloud-controller-manager; empty for clusters that have none."""
        settings = self.settings
        if settings.provider in providers.CLOUDS:
            return settings.provider
        metal = settings.metal_load_balancer
        return "metal" if metal.all_addresses or metal.node_addresses else ""

    @property
    def has_service_addresses(self) -> bool:
        """Whether each LoadBalancer Service, and so each Gateway, can get a dedicated address."""
        return bool(self.cloud_provider) and not self.settings.metal_load_balancer.node_addresses

    @property
    def preloads_images(self) -> bool:
        """Whether `up` imports images on the nodes, from archives or from the air gap file."""
        settings = self.settings
        return bool(
            settings.images.archives
            or (settings.software.air_gap and not settings.container_runtime.endpoint)
        )

    @property
    def detects_nvidia_runtime(self) -> bool:
        """Whether nodes that have NVIDIA's runtime get its handler without an entry in `runtimes`."""
        runtime = self.settings.container_runtime
        return (
            runtime.detect_nvidia and not runtime.endpoint and runtimes.NVIDIA not in self.settings.runtimes
        )

    @property
    def node_extras(self) -> tuple[str, ...]:
        """The project's extras that nodes need, for the cloud's client library and for tracing."""
        settings = self.settings
        kubelets = [machine.kubelet for machine in self.machines]
        kubelets += [pool.kubelet for pool in settings.cloud.pools]
        kubelets += [pool.kubelet for pool in settings.hosted_settings.pools]
        uses_tracing = "tracing-config-file" in settings.component_flags.get("kube-apiserver", {}) or any(
            kubelet.config.get("tracing") is not None for kubelet in kubelets
        )
        return (
            *((f"node-{settings.provider}",) if settings.provider in providers.CLOUDS else ()),
            *(("tracing",) if uses_tracing or settings.tracing.endpoint else ()),
        )

    @property
    def kubernetes_service_ip(self) -> ipaddress.IPv4Address | ipaddress.IPv6Address:
        """The address of Service default/kubernetes."""
        return self.settings.service_cidr.first[1]

    @property
    def dns_service_ip(self) -> ipaddress.IPv4Address | ipaddress.IPv6Address:
        """The address of Service kube-system/kube-dns."""
        return dns.service_address(self.settings.dns, self.settings.service_cidr.first)

    def node_taints(self, machine: Machine) -> tuple[Mapping[str, str], ...]:
        """Return a node's taints. By default, a control-plane-only node is tainted if there are workers."""
        if machine.taints is not None:
            return machine.taints
        is_dedicated = "control_plane" in machine.groups and "workers" not in machine.groups and self.workers
        return (CONTROL_PLANE_TAINT,) if is_dedicated else ()


class _StepInventory(Inventory, frozen=True, kw_only=True):
    derived: Derived
