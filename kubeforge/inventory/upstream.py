"""Resolves and validates the `upstream` setting against the inventory's machines."""

from control_plane import KUBERNETES_VERSION
from kubeforge.config import component_flags, decode, software, upstream
from kubeforge.inventory import model

_SETTINGS = ("all", "vars", "kubeforge")


def components_on_machine(inventory: model.Inventory, machine: model.Machine) -> tuple[str, ...]:
    """Return the Kubernetes components that run on a machine."""
    node = ("kubelet", "kube-proxy") if inventory.settings.kube_proxy else ("kubelet",)
    if "control_plane" in machine.groups:
        return (*upstream.CONTROL_PLANE, *node)
    return node if "workers" in machine.groups else ()


def upstream_components(inventory: model.Inventory, machine: model.Machine) -> tuple[str, ...]:
    """Return the components of a machine that run upstream's binary."""
    settings = inventory.settings.upstream
    selected_components = settings.machines.get(machine.name, settings.components)
    return tuple(
        name
        for name in components_on_machine(inventory, machine)
        if name in selected_components or "all" in selected_components
    )


def uses_upstream(inventory: model.Inventory, component: str) -> bool:
    """Return whether any machine runs upstream's binary of a component."""
    return any(component in upstream_components(inventory, machine) for machine in inventory.cluster)


def api_server_version(inventory: model.Inventory) -> str:
    """Return the cluster's Kubernetes version, which is upstream's if any API server is."""
    settings = inventory.settings
    is_upstream = uses_upstream(inventory, "kube-apiserver")
    return (settings.upstream.version if is_upstream else KUBERNETES_VERSION).removeprefix("v")


def kubeforge_only_flags(component: str) -> list[str]:
    """Return the flags that only our service has, and that upstream's binary would reject."""
    flags = component_flags.TABLES[component].flags
    return sorted(name for name, flag in flags.items() if flag.group == "KubeForge")


def validate_upstream_settings(inventory: model.Inventory) -> software.Problems:
    """Yield each error of the `software` and `upstream` settings, with its keys."""
    for keys, text in software.validate_settings(inventory.settings.software):
        yield (*_SETTINGS, "software", *keys), text
    for text in software.validate_air_gap(inventory.settings.software, inventory.settings.provider):
        yield (*_SETTINGS, "software", "air_gap"), text
    for keys, text in _upstream_setting_problems(inventory):
        yield (*_SETTINGS, "upstream", *keys), text


def _upstream_setting_problems(inventory: model.Inventory) -> software.Problems:
    settings, version = inventory.settings, inventory.settings.upstream.version
    for name, selected_components in settings.upstream.machines.items():
        machine = inventory.find_machine(name)
        if machine is None:
            names = [machine.name for machine in inventory.cluster]
            yield ("machines", name), f"there is no such machine; {decode.did_you_mean(name, names)}"
        elif absent_components := sorted(
            set(selected_components) - {"all", *components_on_machine(inventory, machine)}
        ):
            yield ("machines", name), f"{name} does not run {' or '.join(absent_components)}"
    upstream_names = {
        name for machine in inventory.cluster for name in upstream_components(inventory, machine)
    }
    if upstream_names and not version:
        yield ("version",), "set the Kubernetes version of upstream's binaries, such as 1.37.0"
    if version and software.parse_version(version) < upstream.OLDEST_VERSION:
        yield ("version",), f"{version} is too old; use 1.{upstream.OLDEST_VERSION[1]} or newer"
    if "kube-apiserver" in upstream_names and settings.datastore != "etcd":
        yield (), "upstream's API server needs etcd; set datastore: etcd (a running cluster needs that first)"
    if "kube-scheduler" in upstream_names and settings.scheduler.plugins:
        yield (), "upstream's scheduler cannot load Python plugins; remove scheduler.plugins"
