"""Rejects changes to immutable settings by comparing them with the running services' flags. No I/O."""

import ipaddress
from collections.abc import Iterator, Mapping

from kubeforge.config import network_plugins
from kubeforge.inventory import model, node_cidrs
from kubeforge.preflight import facts

_NETWORKS = ("pod_cidr", "service_cidr")
_REASONS = {
    "service_cidr": "existing Services have addresses in it",
    "cluster_domain": "existing pods use it to resolve each other's names",
    "datastore": "etcd's data cannot be moved back into SQLite",
}


def find_problems(inventory: model.Inventory, fact: facts.Facts) -> Iterator[str]:
    """Yield an error for each immutable setting that differs from what a machine runs with.

    Flags set through `component_flags` are not checked.
    """
    settings = inventory.settings
    desired_values = {
        "pod_cidr": str(settings.pod_cidr),
        "service_cidr": str(settings.service_cidr),
        "cluster_domain": settings.cluster_domain,
        "datastore": settings.datastore,
    }
    plugin_error = network_plugins.plugin_change_error(settings, fact.network_plugin, fact.network)
    if plugin_error and not changes_plugin(inventory):
        yield plugin_error
    overridden_flags = {name for flags in settings.component_flags.values() for name in flags}
    if inventory.derived.migration and inventory.derived.migration.kind == "service_cidr":
        overridden_flags |= {"service-cluster-ip-range", "cluster-dns"}
    if "cluster-dns" not in overridden_flags and _moves_dns_service(
        inventory, address := fact.flags.get("cluster-dns", "")
    ):
        yield (
            f"cluster DNS has the address {address}, not {inventory.dns_service_ip}, and cannot change it "
            f"because existing pods use it; set dns.address: {address}, or create a new cluster"
        )
    for name, running_value in _running_settings(fact, overridden_flags).items():
        if inventory.derived.migration and inventory.derived.migration.kind == name:
            continue
        if name in _NETWORKS and desired_values[name].startswith(f"{running_value},"):
            continue  # adding a second IP family is allowed
        if name in _NETWORKS and running_value.startswith(f"{desired_values[name]},"):
            yield (
                f"the cluster runs with {name}: {running_value}, and cannot return to one IP family, because "
                f"pods and Services have addresses of both; put {running_value} back into the inventory, or "
                "create a new cluster"
            )
        elif name == "pod_cidr" and running_value != desired_values[name]:
            yield (
                f"the cluster runs with pod_cidr: {running_value}, not {desired_values[name]}. Only "
                "kubeforge up --allow-pod-restarts changes it, and not together with its IP families; run "
                f"that, or put {running_value} back into the inventory"
            )
        elif running_value != desired_values[name] and not (
            name == "datastore" and migrates_to_etcd(inventory, fact)
        ):
            yield (
                f"the cluster runs with {name}: {running_value}, "
                f"not {desired_values[name]}, and cannot change it: "
                f"{_REASONS[name]}; put {running_value} back into the inventory, or create a new cluster"
            )


def adds_ip_family(inventory: model.Inventory, fact: facts.Facts) -> bool:
    """Return whether a control-plane machine is about to become dual-stack."""
    settings = inventory.settings
    running = _running_settings(fact, {name for flags in settings.component_flags.values() for name in flags})
    return any(str(getattr(settings, name)).startswith(f"{running.get(name)},") for name in _NETWORKS)


def changes_plugin(inventory: model.Inventory) -> bool:
    """Return whether this is a step of a change of the CNI plugin, in which nodes may have either one."""
    return (
        inventory.derived.migration is not None
        and inventory.derived.migration.kind == network_plugins.SETTING
    )


def mask_size_warnings(inventory: model.Inventory, facts_by_name: Mapping[str, facts.Facts]) -> Iterator[str]:
    """Yield a warning if existing nodes keep ranges of another size than new nodes get."""
    settings = inventory.settings
    if inventory.derived.migration or not node_cidrs.can_be_resized(settings):
        return
    for name, is_ipv6 in (("node_cidr_mask_size", False), ("node_cidr_mask_size_ipv6", True)):
        size = getattr(settings, name)
        if count := sum(
            (":" in text) == is_ipv6 and not text.endswith(f"/{size}")
            for fact in facts_by_name.values()
            for text in fact.pod_ranges
        ):
            yield (
                f"{name} {size} applies only to new nodes, and {count} of the nodes keep a range of another "
                "size; to replace those and their pods, run kubeforge plan and up with --allow-pod-restarts"
            )


def _moves_dns_service(inventory: model.Inventory, running_address: str) -> bool:
    settings = inventory.settings
    try:
        address = ipaddress.ip_address(running_address)
    except ValueError:
        return False
    is_managed = settings.dns.provider != "external" and address in settings.service_cidr.first
    return is_managed and address != inventory.dns_service_ip


def migrates_to_etcd(inventory: model.Inventory, fact: facts.Facts) -> bool:
    """Return whether `up` must migrate this machine's data from SQLite to etcd."""
    return inventory.settings.datastore == "etcd" and fact.flags.get("datastore", "").startswith("sqlite:")


def _running_settings(machine_facts: facts.Facts, overridden_flags: set[str]) -> dict[str, str]:
    flags = {name: value for name, value in machine_facts.flags.items() if name not in overridden_flags}
    result = {
        "pod_cidr": flags.get("cluster-cidr"),
        "service_cidr": flags.get("service-cluster-ip-range"),
        "cluster_domain": flags.get("cluster-domain"),
        "datastore": None,
    }
    if "etcd-servers" in flags:
        result["datastore"] = "etcd"
    elif flags.get("datastore", "").startswith("sqlite:"):
        result["datastore"] = "sqlite"
    return {name: value for name, value in result.items() if value is not None}
