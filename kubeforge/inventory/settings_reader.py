"""Finds the `kubeforge` settings of a parsed inventory, and merges them over those of kubespray."""

from collections.abc import Mapping
from typing import Any

from kubeforge.config import decode, schema
from kubeforge.inventory import (
    kubespray,
    scalar_text,
    source_locations,
)
from kubeforge.inventory.importers import kubespray as kubespray_importer
from kubeforge.inventory.importers import result, tracking
from kubeforge.inventory.reader import KUBEFORGE_VARIABLES, Reader
lazy from kubeforge.inventory import ansible_variables


def decode_settings(reader: Reader) -> tuple[schema.ClusterSettings, Mapping[str, Any]]:
    """Return the decoded settings and their raw values."""
    raw = raw_settings(reader)
    decoded_settings = decode.decode(
        raw, schema.ClusterSettings, source_locations.SETTINGS, reader.locate_key, reader.problems
    )
    section = decoded_settings.provider if decoded_settings.is_hosted else "cloud"
    for pool in tracking.TrackedValue(raw)[f"{section}.pools"].items():
        reader.kubelets_by_pool[pool["name"].read_text()] = pool["kubelet"].value
    return decoded_settings, raw if isinstance(raw, dict) else {}


def raw_settings(reader: Reader) -> Any:
    """Return the `kubeforge` variable, merged over the settings imported from kubespray."""
    global_variables = reader.parsed_inventory.variables()
    reader.reject_misspelled_variables(global_variables, ("all", "vars"))
    scope = _settings_scope(reader, global_variables)
    raw = {} if scope is None else reader.evaluate_or_report(scope, "kubeforge", source_locations.SETTINGS)
    default_name = schema.ClusterSettings().name
    if reader.from_kubespray and reader.roles_by_machine and isinstance(raw, dict | None):
        imported_settings = _kubespray_settings(reader)
        if tracking.TrackedValue(raw)["dns.provider"].value == "external" and imported_settings.pop(
            "dns", None
        ):
            reader.unread_variables["the DNS variables"] = "dns.provider is external"
        default_name = imported_settings.get("name", default_name)
        raw = result.deep_merge(imported_settings, raw or {})
    if scope is not None and len(scope.definitions("kubeforge")) > 1 and not reader.problems:
        reader.last_block_name = str(scope.last_definition_entry("kubeforge", "name") or default_name)
    return raw


def _kubespray_settings(reader: Reader) -> result.Settings:
    """Import the variables of the first control-plane machine, and note all that have no effect."""

    def is_read_elsewhere(name: str) -> bool:
        return name.startswith(("ansible_", "kubeforge")) or name in (
            *KUBEFORGE_VARIABLES,
            *kubespray.MACHINE_VARIABLES,
        )

    first_machine = min(
        reader.roles_by_machine, key=lambda name: "control_plane" not in reader.roles_by_machine[name]
    )
    first_host_vars = reader.host_variables(first_machine)
    imported_settings = kubespray_importer.import_kubespray_variables(
        reader.tracked_variables(first_machine, set(filter(is_read_elsewhere, first_host_vars)))
    )
    reader.import_notes = imported_settings.notes
    reader.unread_variables = imported_settings.unsupported | reader.unread_variables
    for host in reader.roles_by_machine:
        variables = reader.host_variables(host)
        for name in variables:
            if name in reader.unread_variables or is_read_elsewhere(name):
                continue
            if name not in first_host_vars:
                reader.unread_variables[name] = ""
            elif variables.raw_value(name) is not first_host_vars.raw_value(name) and variables.raw_value(
                name
            ) != first_host_vars.raw_value(name):
                reader.unread_variables[name] = (
                    f"{host} has another value than {first_machine}, whose value applies to all"
                )
    settings: result.Settings = scalar_text.settle(imported_settings.settings, schema.ClusterSettings)
    return settings


def _settings_scope(
    reader: Reader, shared_variables: ansible_variables.Variables
) -> ansible_variables.Variables | None:
    """Return variables that have the `kubeforge` blocks. Any group may have one, but hosts must agree."""
    for location, owner in reader.parsed_inventory.settings_outside(reader.roles_by_machine):
        reader.problems.append(
            f"{location}: these settings would have no effect, because {owner} is not part of the "
            "cluster's listed machines; move them to the group all, or remove them"
        )
    candidates = [reader.host_variables(name) for name in reader.roles_by_machine] or [shared_variables]
    scopes = {tuple(scope.definitions("kubeforge")): scope for scope in candidates if "kubeforge" in scope}
    if (shared_blocks := tuple(shared_variables.definitions("kubeforge"))) in scopes:
        scopes = {shared_blocks: shared_variables} | {
            blocks: scope for blocks, scope in scopes.items() if blocks != shared_blocks
        }
    if len(scopes) > 1:
        first, *others = (
            reader.evaluate_or_report(scope, "kubeforge", source_locations.SETTINGS)
            for scope in scopes.values()
        )
        if any(other != first for other in others):
            reader.problems += [
                f"{location}: machines have different values, because only some get this block; settings "
                "apply to the whole cluster, so set them for the group all"
                for scope in scopes.values()
                for block, location in scope.definitions("kubeforge").items()
                if not all(block in blocks for blocks in scopes)
            ]
    return next(iter(scopes.values()), None)
