"""Validates the rules that span settings and machines. No I/O.

Each error is one line that says where, what, why and what to do.
"""

from __future__ import annotations

import re
from collections.abc import Iterator

from control_plane.component_base import feature_gates
from kubeforge.config import (
    addons,
    backups,
    bgp,
    component_flags,
    decode,
    dns,
    gateway,
    http_proxy,
    logs,
    network_plugins,
    plain_text,
    registries,
    runtimes,
    scheduler,
    schema,
)
from kubeforge.inventory import (
    clouds,
    harmful_flags,
    hybrid,
    model,
    upstream,
    validate_kubelets,
    validate_libvirt,
    validate_load_balancer_pools,
    validate_networks,
)

COMPONENTS = (
    "etcd",
    "kube-apiserver",
    "kube-controller-manager",
    "kube-scheduler",
    "kubelet",
    "kube-proxy",
    "kube-network",
    "node-storage",
    "gateway",
    "log-shipper",
    "metrics-relay",
    "cluster-dns",
    "metrics-server",
    "cloud-controller-manager",
)
SUPPORTED_VERSION = "1.37"
_NODE_NAME = re.compile(schema.DNS_SUBDOMAIN)
_SETTINGS = ("all", "vars", "kubeforge")
_CHILDREN = ("all", "children")


def problems(inventory: model.Inventory, where: decode.Where) -> list[str]:
    """Return every error in a decoded inventory."""
    checks = (
        _versions,
        _members,
        _names,
        validate_networks.problems,
        _api,
        _components,
        harmful_flags.problems,
        _plain_text,
        _registries,
        _scheduler,
        _runtimes,
        _addons,
        _network_plugin,
        _bgp,
        _backups,
        _logs,
        _dns,
        _gateway,
        _http_proxy,
        validate_load_balancer_pools.problems,
        validate_kubelets.problems,
        upstream.problems,
        validate_libvirt.problems,
    )
    return [f"{where(path)}: {text}" for check in checks for path, text in check(inventory)]


Found = Iterator[tuple[tuple[str, ...], str]]


def _setting(*keys: str) -> tuple[str, ...]:
    return (*_SETTINGS, *keys)


def _backups(inventory: model.Inventory) -> Found:
    for name, problem in backups.problems(inventory.settings.backup):
        yield _setting("backup", name), problem


def _dns(inventory: model.Inventory) -> Found:
    settings = inventory.settings
    for keys, problem in dns.problems(settings.dns, settings.service_cidr.first, settings.cluster_domain):
        yield _setting("dns", *keys), problem


def _gateway(inventory: model.Inventory) -> Found:
    for name, problem in gateway.problems(inventory.settings.gateway):
        yield _setting("gateway", name), problem


def _http_proxy(inventory: model.Inventory) -> Found:
    for name, problem in http_proxy.problems(inventory.settings.http_proxy):
        yield _setting("http_proxy", name), problem


def _logs(inventory: model.Inventory) -> Found:
    for name, problem in logs.problems(inventory.settings.logs):
        yield _setting("logs", name), problem


def _versions(inventory: model.Inventory) -> Found:
    settings = inventory.settings
    version = settings.kubernetes_version.removeprefix("v")
    if version != SUPPORTED_VERSION and not version.startswith(f"{SUPPORTED_VERSION}."):
        yield (
            _setting("kubernetes_version"),
            f"{settings.kubernetes_version} is not supported; this release installs Kubernetes "
            f"{SUPPORTED_VERSION}",
        )
    for gate in settings.feature_gates:
        if gate not in feature_gates.SWITCHES:
            yield (
                _setting("feature_gates", gate),
                (
                    f"this release can only switch {', '.join(sorted(feature_gates.SWITCHES))}; remove "
                    "this feature gate"
                ),
            )
    if settings.pki.leaf_lifetime <= settings.pki.renew_before:
        yield (
            _setting("pki", "leaf_lifetime"),
            "must be longer than renew_before, or every run would renew everything",
        )
    if settings.pki.ca_lifetime < settings.pki.leaf_lifetime:
        yield (
            _setting("pki", "ca_lifetime"),
            (
                "must not be shorter than leaf_lifetime, because a CA must outlive the certificates "
                "that it signs"
            ),
        )
    if settings.watch.scan_interval.total_seconds() < 1:
        yield _setting("watch", "scan_interval"), "must be 1s or longer"
    low, _, high = settings.node_port_range.partition("-")
    if not 1 <= int(low) <= int(high) <= 65535:
        yield (
            _setting("node_port_range"),
            f"{settings.node_port_range} is not a port range; write it like 30000-32767",
        )


def _members(inventory: model.Inventory) -> Found:
    settings = inventory.settings
    control_plane = inventory.control_plane
    if not control_plane:
        yield (
            (*_CHILDREN, "control_plane"),
            "there is no control-plane machine; put at least one host into the group"
            + (
                f" ({', '.join(inventory.others)}: in none of KubeForge's groups)" if inventory.others else ""
            ),
        )
        return
    members = len(inventory.etcd)
    # A cloud cluster has one extra member while machines are replaced.
    if members and members % 2 == 0 and not clouds.is_cloud(settings):
        group = "etcd" if inventory.group("etcd") else "control_plane"
        yield (
            (*_CHILDREN, group),
            (
                f"{members} etcd members tolerate no more failures than {members - 1}; use "
                f"{members - 1} or {members + 1} machines"
            ),
        )
    if settings.datastore == "sqlite":
        if len(control_plane) > 1 and clouds.is_cloud(settings):
            yield (
                _setting("datastore"),
                (
                    "replacing the control-plane machine requires copying its data to the new one "
                    "first, which sqlite cannot do; set datastore: etcd so that `up` moves the data, "
                    "or revert cloud.control_plane"
                ),
            )
        elif len(control_plane) > 1:
            yield (
                _setting("datastore"),
                (
                    f"sqlite supports one control-plane machine, but there are {len(control_plane)}; "
                    "use datastore: etcd"
                ),
            )
        if inventory.group("etcd"):
            yield (*_CHILDREN, "etcd"), "the group has hosts, but datastore is sqlite; remove one of the two"
    for machine in inventory.machines:
        if not set(machine.groups) & set(model.GROUPS):
            yield (
                ("all", "hosts", machine.name),
                f"the machine is in none of the groups {', '.join(model.GROUPS)}; put it into one or "
                "remove it",
            )


def _names(inventory: model.Inventory) -> Found:
    owners: dict[str, str] = {}
    for machine in inventory.machines:
        place = validate_networks.place(machine)
        if not _NODE_NAME.match(machine.name) or len(machine.name) > 253:
            yield (
                place,
                (
                    "not a valid node name; use lowercase letters, digits, '-' and '.', starting and "
                    "ending with a letter or digit"
                ),
            )
        if hybrid.is_outside_cloud(machine) and hybrid.is_reserved_name(
            inventory.settings.cloud, machine.name
        ):
            provider = inventory.settings.provider
            yield (
                place,
                (
                    f"{machine.name} is reserved for a machine that {provider} creates; give yours another "
                    "name"
                ),
            )
        if not machine.address:
            continue  # a cloud machine that does not exist yet
        other = owners.setdefault(machine.address, machine.name)
        if other != machine.name:
            yield (
                place,
                (f"the address {machine.address} already belongs to {other}; every machine needs its own"),
            )
    vip = inventory.settings.api.vip
    if vip and str(vip) in owners:
        yield (
            _setting("api", "vip"),
            f"{vip} is the address of {owners[str(vip)]}; the virtual IP must be an unused address",
        )


def _api(inventory: model.Inventory) -> Found:
    api = inventory.settings.api
    control_plane = inventory.control_plane
    balancers = inventory.group("load_balancer")
    if clouds.is_cloud(inventory.settings):
        if api.vip:
            yield _setting("api", "vip"), "cloud networks do not support a virtual IP; remove it"
        return
    if len(control_plane) > 1 and not balancers and not api.vip and not api.host:
        yield (
            _setting("api", "vip"),
            (
                f"{len(control_plane)} control-plane machines need one shared address; set api.vip to "
                "an unused address, or add a load_balancer group"
            ),
        )
    if len(balancers) > 1 and not api.vip and not api.host:
        yield (
            _setting("api", "vip"),
            (f"{len(balancers)} load balancers need one shared address; set api.vip to an unused address"),
        )
    if api.vip and len(control_plane) == 1 and not balancers:
        yield _setting("api", "vip"), "a single control-plane machine needs no virtual IP; remove it"


def _components(inventory: model.Inventory) -> Found:
    settings = inventory.settings
    for component, flags in settings.component_flags.items():
        place = _setting("component_flags", component)
        if component not in COMPONENTS:
            yield place, f"unknown component; {decode.nearest(component, COMPONENTS)}"
        for flag, value in flags.items():
            if flag.startswith("-"):
                yield (*place, flag), f"write the flag without dashes: {flag.lstrip('-')}"
            elif problem := component_flags.problem(component, flag, value):
                yield (*place, flag), problem


def _plain_text(inventory: model.Inventory) -> Found:
    for keys, text in plain_text.problems(inventory.settings):
        yield _setting(*keys), text


def _scheduler(inventory: model.Inventory) -> Found:
    for keys, text in scheduler.problems(inventory.settings.scheduler):
        yield _setting("scheduler", *keys), text


def _registries(inventory: model.Inventory) -> Found:
    for keys, text in registries.problems(inventory.settings.registries):
        yield _setting("registries", *keys), text


def _runtimes(inventory: model.Inventory) -> Found:
    settings = inventory.settings
    for keys, text in runtimes.problems(settings.runtimes):
        yield _setting("runtimes", *keys), text
    archives = "images.archives" if settings.images.archives else ""
    containerd = next((name for name in ("runtimes", "registries") if getattr(settings, name)), archives)
    for keys, text in runtimes.endpoint_problems(
        settings.container_runtime, images=bool(settings.images.test), containerd=containerd
    ):
        yield _setting("container_runtime", *keys), text


def _addons(inventory: model.Inventory) -> Found:
    for keys, text in addons.problems(inventory.settings.addons):
        yield _setting("addons", *keys), text


def _network_plugin(inventory: model.Inventory) -> Found:
    for keys, text in network_plugins.problems(inventory.settings):
        yield _setting(*keys), text


def _bgp(inventory: model.Inventory) -> Found:
    settings = inventory.settings.network.bgp
    has_addresses = bool(inventory.settings.metal_load_balancer.all_addresses)
    for keys, text in bgp.problems(settings, has_addresses=has_addresses):
        yield _setting("network", "bgp", *keys), text
    for number, peer in enumerate(settings.peers, start=1):
        having = [machine for machine in inventory.cluster if peer in settings.peers_of(machine.labels)]
        if not having and not inventory.settings.hosted.pools:
            yield (
                _setting("network", "bgp", "peers", str(number), "node_selector"),
                "no machine has these labels; set them with kubeforge_node_labels",
            )
