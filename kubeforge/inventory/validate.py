"""Validates the rules that span settings and machines. No I/O.

Each error is one line that says where, what, why and what to do.
"""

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
    node_storage,
    notifications,
    plain_text,
    registries,
    runtimes,
    scheduler,
    schema,
    tracing,
    trusted_cas,
)
from kubeforge.inventory import (
    clouds,
    harmful_flags,
    hybrid,
    model,
    moved_ports,
    reserved_ports,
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


def validate_inventory(inventory: model.Inventory, locate: decode.LocateKey) -> list[str]:
    """Return every error in a decoded inventory."""
    checks = (
        _validate_versions,
        _validate_group_members,
        _validate_names_and_addresses,
        validate_networks.validate_network_settings,
        _validate_api,
        _validate_components,
        harmful_flags.flag_errors,
        moved_ports.find_errors,
        _validate_plain_text_settings,
        _validate_registries,
        _validate_scheduler,
        _validate_container_runtimes,
        _validate_addons,
        _validate_network_plugin,
        _validate_bgp,
        _validate_backup,
        _validate_logs,
        _validate_tracing,
        _validate_dns,
        _validate_gateway,
        _validate_http_proxy,
        _validate_trusted_cas,
        validate_load_balancer_pools.validate_load_balancer_pools,
        validate_kubelets.validate_kubelet_settings,
        upstream.validate_upstream_settings,
        validate_libvirt.validate_libvirt_settings,
    )
    return [f"{locate(path)}: {text}" for check in checks for path, text in check(inventory)]


Problems = Iterator[tuple[tuple[str, ...], str]]


def _setting_path(*keys: str) -> tuple[str, ...]:
    return (*_SETTINGS, *keys)


def _validate_backup(inventory: model.Inventory) -> Problems:
    for name, problem in backups.validate_settings(inventory.settings.backup):
        yield _setting_path("backup", name), problem
    for name, problem in notifications.validate_settings(inventory.settings.notifications):
        yield _setting_path("notifications", name), problem
    settings = inventory.settings
    if settings.backup.volumes and not node_storage.is_enabled(settings.node_storage, settings.provider):
        yield (
            _setting_path("backup", "volumes"),
            "it backs up local volumes only, and node_storage is not enabled",
        )


def _validate_dns(inventory: model.Inventory) -> Problems:
    settings = inventory.settings
    for keys, problem in dns.validate_settings(
        settings.dns, settings.service_cidr.first, settings.cluster_domain
    ):
        yield _setting_path("dns", *keys), problem


def _validate_gateway(inventory: model.Inventory) -> Problems:
    clients = {
        f"the IPv{network.version} range of pod_cidr": str(network)
        for network in inventory.settings.pod_cidr.all_networks
    }
    for machine in (*inventory.control_plane, *inventory.workers):
        clients[f"machine {machine.name}"] = machine.address
        clients[f"the second address of machine {machine.name}"] = machine.second
    for name, problem in gateway.validate_settings(inventory.settings.gateway, clients):
        yield _setting_path("gateway", name), problem
    for name, problem in reserved_ports.gateway_port_problems(inventory):
        yield _setting_path("gateway", name), problem
    if inventory.settings.gateway.enabled and inventory.confined_gateways == []:
        yield (
            _setting_path("gateway", "node_selector"),
            "no node has these labels in the inventory; add them to kubeforge_node_labels or to a pool",
        )


def _validate_http_proxy(inventory: model.Inventory) -> Problems:
    for name, problem in http_proxy.validate_settings(inventory.settings.http_proxy):
        yield _setting_path("http_proxy", name), problem


def _validate_trusted_cas(inventory: model.Inventory) -> Problems:
    try:
        if inventory.settings.trusted_cas:
            trusted_cas.to_pem(inventory.settings.trusted_cas)
    except ValueError as error:
        yield _setting_path("trusted_cas"), str(error)


def _validate_logs(inventory: model.Inventory) -> Problems:
    for name, problem in logs.validate_settings(inventory.settings.logs):
        yield _setting_path("logs", name), problem


def _validate_versions(inventory: model.Inventory) -> Problems:
    settings = inventory.settings
    version = settings.kubernetes_version.removeprefix("v")
    if version != SUPPORTED_VERSION and not version.startswith(f"{SUPPORTED_VERSION}."):
        yield (
            _setting_path("kubernetes_version"),
            f"{settings.kubernetes_version} is not supported; this release installs Kubernetes "
            f"{SUPPORTED_VERSION}",
        )
    for gate in settings.feature_gates:
        if gate not in feature_gates.SWITCHABLE:
            yield (
                _setting_path("feature_gates", gate),
                (
                    f"this release can only switch {', '.join(sorted(feature_gates.SWITCHABLE))}; remove "
                    "this feature gate"
                ),
            )
    if settings.pki.leaf_lifetime <= settings.pki.renew_before:
        yield (
            _setting_path("pki", "leaf_lifetime"),
            "must be longer than renew_before, or every run would renew everything",
        )
    if settings.pki.ca_lifetime < settings.pki.leaf_lifetime:
        yield (
            _setting_path("pki", "ca_lifetime"),
            (
                "must not be shorter than leaf_lifetime, because a CA must outlive the certificates "
                "that it signs"
            ),
        )
    if settings.watch.scan_interval.total_seconds() < 1:
        yield _setting_path("watch", "scan_interval"), "must be 1s or longer"
    low_port, _, high_port = settings.node_port_range.partition("-")
    if not 1 <= int(low_port) <= int(high_port) <= 65535:
        yield (
            _setting_path("node_port_range"),
            f"{settings.node_port_range} is not a port range; write it like 30000-32767",
        )


def _validate_group_members(inventory: model.Inventory) -> Problems:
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
    if members and members % 2 == 0 and not clouds.is_cloud_provider(settings):
        group = "etcd" if inventory.machines_in_group("etcd") else "control_plane"
        yield (
            (*_CHILDREN, group),
            (
                f"{members} etcd members tolerate no more failures than {members - 1}; use "
                f"{members - 1} or {members + 1} machines"
            ),
        )
    if settings.datastore == "sqlite":
        if len(control_plane) > 1 and clouds.is_cloud_provider(settings):
            yield (
                _setting_path("datastore"),
                (
                    "replacing the control-plane machine requires copying its data to the new one "
                    "first, which sqlite cannot do; set datastore: etcd so that `up` moves the data, "
                    "or revert cloud.control_plane"
                ),
            )
        elif len(control_plane) > 1:
            yield (
                _setting_path("datastore"),
                (
                    f"sqlite supports one control-plane machine, but there are {len(control_plane)}; "
                    "use datastore: etcd"
                ),
            )
        if inventory.machines_in_group("etcd"):
            yield (*_CHILDREN, "etcd"), "the group has hosts, but datastore is sqlite; remove one of the two"
    for machine in inventory.machines:
        if not set(machine.groups) & set(model.GROUPS):
            yield (
                ("all", "hosts", machine.name),
                f"the machine is in none of the groups {', '.join(model.GROUPS)}; put it into one or "
                "remove it",
            )


def _validate_names_and_addresses(inventory: model.Inventory) -> Problems:
    owners: dict[str, str] = {}
    for machine in inventory.machines:
        key_path = validate_networks.machine_key_path(machine)
        if not _NODE_NAME.match(machine.name) or len(machine.name) > 253:
            yield (
                key_path,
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
                key_path,
                (
                    f"{machine.name} is reserved for a machine that {provider} creates; give yours another "
                    "name"
                ),
            )
        if not machine.address:
            continue  # a cloud machine that does not exist yet
        owner = owners.setdefault(machine.address, machine.name)
        if owner != machine.name:
            yield (
                key_path,
                (f"the address {machine.address} already belongs to {owner}; every machine needs its own"),
            )
    settings = inventory.settings
    if settings.is_hosted:
        first_address = settings.hosted_settings.network.first.network_address + 1
        if settings.provider == "local":
            owners.setdefault(str(first_address), "this computer")
        else:
            owners.setdefault(str(settings.libvirt.gateway or first_address), "the VMs' router")
    vip = settings.api.vip
    if vip and str(vip) in owners:
        yield (
            _setting_path("api", "vip"),
            f"{vip} is the address of {owners[str(vip)]}; the virtual IP must be an unused address",
        )


def _validate_api(inventory: model.Inventory) -> Problems:
    api = inventory.settings.api
    control_plane = inventory.control_plane
    load_balancers = inventory.machines_in_group("load_balancer")
    if clouds.is_cloud_provider(inventory.settings):
        if api.vip:
            yield _setting_path("api", "vip"), "cloud networks do not support a virtual IP; remove it"
        return
    if len(control_plane) > 1 and not load_balancers and not api.vip and not api.host:
        yield (
            _setting_path("api", "vip"),
            (
                f"{len(control_plane)} control-plane machines need one shared address; set api.vip to "
                "an unused address, or add a load_balancer group"
            ),
        )
    if len(load_balancers) > 1 and not api.vip and not api.host:
        yield (
            _setting_path("api", "vip"),
            (
                f"{len(load_balancers)} load balancers need one "
                "shared address; set api.vip to an unused address"
            ),
        )
    if api.vip and len(control_plane) == 1 and not load_balancers:
        yield _setting_path("api", "vip"), "a single control-plane machine needs no virtual IP; remove it"


def _validate_components(inventory: model.Inventory) -> Problems:
    settings = inventory.settings
    for component, flags in settings.component_flags.items():
        key_path = _setting_path("component_flags", component)
        if component not in COMPONENTS:
            yield key_path, f"unknown component; {decode.did_you_mean(component, COMPONENTS)}"
        for flag, value in flags.items():
            if flag.startswith("-"):
                yield (*key_path, flag), f"write the flag without dashes: {flag.lstrip('-')}"
            elif problem := component_flags.flag_error(component, flag, value, flags):
                yield (*key_path, flag), problem


def _validate_plain_text_settings(inventory: model.Inventory) -> Problems:
    for keys, text in plain_text.validate_settings(inventory.settings):
        yield _setting_path(*keys), text


def _validate_scheduler(inventory: model.Inventory) -> Problems:
    for keys, text in scheduler.validate_settings(inventory.settings.scheduler):
        yield _setting_path("scheduler", *keys), text


def _validate_registries(inventory: model.Inventory) -> Problems:
    for keys, text in registries.validate_settings(inventory.settings.registries):
        yield _setting_path("registries", *keys), text


def _validate_container_runtimes(inventory: model.Inventory) -> Problems:
    settings = inventory.settings
    for keys, text in runtimes.validate_settings(settings.runtimes):
        yield _setting_path("runtimes", *keys), text
    archives = "images.archives" if settings.images.archives else ""
    containerd = next((name for name in ("runtimes", "registries") if getattr(settings, name)), archives)
    for keys, text in runtimes.validate_external_runtime(
        settings.container_runtime, images=bool(settings.images.test), containerd=containerd
    ):
        yield _setting_path("container_runtime", *keys), text


def _validate_tracing(inventory: model.Inventory) -> Problems:
    for keys, text in tracing.validate_settings(inventory.settings.tracing):
        yield _setting_path("tracing", *keys), text


def _validate_addons(inventory: model.Inventory) -> Problems:
    for keys, text in addons.validate_settings(inventory.settings.addons):
        yield _setting_path("addons", *keys), text


def _validate_network_plugin(inventory: model.Inventory) -> Problems:
    for keys, text in network_plugins.validate_settings(inventory.settings):
        yield _setting_path(*keys), text


def _validate_bgp(inventory: model.Inventory) -> Problems:
    settings = inventory.settings.network.bgp
    has_addresses = bool(inventory.settings.metal_load_balancer.all_addresses)
    for keys, text in bgp.validate_settings(settings, has_addresses=has_addresses):
        yield _setting_path("network", "bgp", *keys), text
    for number, peer in enumerate(settings.peers, start=1):
        peered_machines = [
            machine for machine in inventory.cluster if peer in settings.peers_for_labels(machine.labels)
        ]
        if not peered_machines and not inventory.settings.hosted_settings.pools:
            yield (
                _setting_path("network", "bgp", "peers", str(number), "node_selector"),
                "no machine has these labels; set them with kubeforge_node_labels",
            )
