"""Validates the `kubelet` settings, alone and against the cluster-wide kubelet flags."""

from collections.abc import Iterator

from control_plane.component_base import kubelet_configuration
from control_plane.component_base.flag_tables import kubelet as command_line
from kubeforge.config import component_flags, kubelets, local_machines
from kubeforge.inventory import model, pool_sizes, source_locations

_FLAGS = {
    "max-pods": "max_pods",
    "pod-max-pids": "pod_pids_limit",
    "reserved-cpus": "reserved_system_cpus",
    "cpu-manager-policy": "cpu_manager_policy",
    "cpu-manager-policy-options": "cpu_manager_policy_options",
    "memory-manager-policy": "memory_manager_policy",
    "topology-manager-policy": "topology_manager_policy",
    "topology-manager-policy-options": "topology_manager_policy_options",
    "topology-manager-scope": "topology_manager_scope",
}
"""Kubelet flags that override its configuration file."""
_FIELDS = {flag.name: key.partition(".")[0] for key, flag in command_line.CONFIG_FIELD_FLAGS}


def validate_kubelet_settings(inventory: model.Inventory) -> Iterator[tuple[source_locations.Keys, str]]:
    """Yield each error in the `kubelet` settings of machines and pools."""
    flags = inventory.settings.component_flags.get("kubelet", {})
    for key_path, size, settings in _iter_kubelet_settings(inventory):
        if settings == kubelets.KubeletSettings():
            continue
        reserved_resources = (
            local_machines.system_reserved_for_size(size) if inventory.settings.provider == "local" else {}
        )
        for keys, text in kubelets.validate_settings(settings, reserved_resources):
            yield (*key_path, "kubelet", *keys), text
        for flag, value in settings.flags.items():
            if problem := _flag_problem(flag, value):
                yield (*key_path, "kubelet", "flags", flag), problem
        for flag, name in _FLAGS.items():
            if flag in flags and getattr(settings, name):
                text = f"component_flags.kubelet sets {flag} for all machines, which would override this"
                yield (*key_path, "kubelet", name), f"{text}; remove it there"


def _flag_problem(flag: str, value: str) -> str:
    if flag.startswith("-"):
        return f"write the flag without dashes: {flag.lstrip('-')}"
    if flag == "cert-dir":
        return "this must be the same on all machines; set it in component_flags.kubelet"
    if field := _FIELDS.get(flag):
        setting_name = kubelet_configuration.FIELDS.get(field, "")
        is_setting = setting_name in kubelets.KubeletSettings.__struct_fields__
        if field in kubelets.MANAGED_FIELDS:
            return "this must be the same on all machines; set it in component_flags.kubelet"
        return f"use the setting {setting_name if is_setting else f'config.{field}'} instead, next to flags"
    return component_flags.flag_error("kubelet", flag, value)


def _iter_kubelet_settings(
    inventory: model.Inventory,
) -> Iterator[tuple[source_locations.Keys, str, kubelets.KubeletSettings]]:
    """Yield all kubelet settings. Pools come first, because their machines repeat them."""
    provider = inventory.settings.provider if inventory.settings.is_hosted else "cloud"
    seen = []
    for number, pool in enumerate(pool_sizes.provider_pools(inventory.settings), start=1):
        seen.append(pool.kubelet)
        size = pool.size if isinstance(pool, local_machines.LocalPool) else ""
        yield (*source_locations.SETTINGS, provider, "pools", str(number)), size, pool.kubelet
    for machine in inventory.machines:
        if machine.kubelet not in seen:
            parent_keys = ("all", "children", machine.groups[0]) if machine.groups else ("all",)
            yield (*parent_keys, "hosts", machine.name), machine.size, machine.kubelet
