"""Merges the kubelet's configuration files and flags. Flags take precedence.

Source: kubernetes cmd/kubelet/app/options/options.go.
"""

import logging
import os
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final, cast

import msgspec

from control_plane.api import quantity, v1, validation_names
from control_plane.component_base import configfile, flags
from control_plane.component_base.flag_tables import kubelet as command_line
from control_plane.node.kubelet import config, cpuset
from control_plane.node.kubelet.config import KubeletConfiguration
from control_plane.node.kubelet.runtime import cgroups, provider_config

log = logging.getLogger(__name__)

FLAGS: Final = command_line.FLAG_SET


class Options(msgspec.Struct, frozen=True, kw_only=True):
    """Everything a kubelet is started with."""

    config: KubeletConfiguration
    node_name: str
    kubeconfig: str = ""
    bootstrap_kubeconfig: str = ""
    cert_dir: str = "/var/lib/kubelet/pki"
    root_dir: str = "/var/lib/kubelet"
    node_ips: tuple[str, ...] = ()
    runtime_cgroups: str = ""
    node_labels: dict[str, str] = {}
    taints: tuple[v1.Taint, ...] = ()
    external_cloud: bool = False
    flags: dict[str, str] = {}
    credential_providers: tuple[provider_config.Provider, ...] = ()
    credential_provider_dir: str = ""


def parse_taint(text: str) -> dict[str, str]:
    """Parses ``key=value:effect`` or ``key:effect``.

    Raises: UsageError.
    """
    key_value, _, effect = text.rpartition(":")
    if effect not in ("NoSchedule", "PreferNoSchedule", "NoExecute") or not key_value:
        raise flags.UsageError(f"kubelet: invalid taint {text!r}: expected key=value:effect")
    key, separator, value = key_value.partition("=")
    taint = {"key": key, "effect": effect}
    if separator and value:
        taint["value"] = value
    return taint


def _parse_node_ips(entries: Sequence[str]) -> tuple[str, ...]:
    """Returns the addresses of --node-ip in canonical form. As upstream, it skips what is not an address.

    Raises: UsageError.
    """
    addresses = []
    for entry in entries:
        if (address := validation_names.parse_ip(entry.strip())) is None:
            log.warning("--node-ip: ignoring %r, which is not an IP address", entry)
        else:
            addresses.append(getattr(address, "ipv4_mapped", None) or address)
    if len({address.version for address in addresses}) < len(addresses):
        problem = "must contain either a single IP or a dual-stack pair of IPs"
    elif len(addresses) == 2 and any(address.is_unspecified for address in addresses):
        problem = "dual-stack node IP cannot include '0.0.0.0' or '::'"
    else:
        return tuple(map(str, addresses))
    raise flags.UsageError(f'kubelet: bad --node-ip "{",".join(entries)}": {problem}')


def _read_drop_in_files(directory: str) -> Iterator[tuple[str, dict[str, Any]]]:
    """The files of ``--config-dir`` in the order of their names, each with its path. Raises UsageError."""
    try:
        names = sorted(name for name in os.listdir(directory) if name.endswith(".conf"))
    except OSError as error:
        raise flags.UsageError(f"cannot read {directory} (--config-dir): {error.strerror}") from error
    for name in names:
        path = os.path.join(directory, name)
        yield path, configfile.parse_mapping(flags.read_file(path, "config-dir"), path)


def _deep_merge(base: Mapping[str, Any], overrides: Mapping[str, Any]) -> dict[str, Any]:
    """Merges mappings recursively, and replaces all other values.

    Source: cmd/kubelet/app/server.go (mergeKubeletConfigurations).
    """
    result = dict(base)
    for key, value in overrides.items():
        base_value = result.get(key)
        should_merge = isinstance(value, Mapping) and isinstance(base_value, Mapping)
        result[key] = _deep_merge(base_value, value) if should_merge else value  # type: ignore[arg-type]
    return result


def _apply_flags(document: Mapping[str, Any], flag_values: Mapping[str, Any]) -> dict[str, Any]:
    """Applies flags. A flag replaces a whole value, even a mapping; only sections are merged."""
    sections = {path.partition(".")[0] for path, _ in command_line.CONFIG_FIELD_FLAGS if "." in path}
    merged_sections = {
        name: _deep_merge(document.get(name) or {}, flag_values[name])
        for name in sections & flag_values.keys()
    }
    return {**document, **flag_values, **merged_sections}


def _load_configuration(values: flags.Values) -> config.KubeletConfiguration:
    """Merges the configuration file, the drop-in files and the flags, in that order.

    Raises: UsageError, which names the source of the invalid value.
    """
    document: dict[str, Any] = {"apiVersion": config.API_VERSION, "kind": "KubeletConfiguration"}
    decoded_config = config.decode(document, "kubelet")
    path = values.get_string("config")
    if path:
        parsed_document = configfile.parse(flags.read_file(path, "config"), path)
        decoded_config = config.decode(parsed_document, path)
        document = parsed_document
    for source, drop_in in (
        _read_drop_in_files(values.get_string("config-dir")) if values.get_string("config-dir") else ()
    ):
        document = _deep_merge(document, drop_in)
        decoded_config = config.decode(document, source)
    flag_values = command_line.to_configuration_fields(values)
    return (
        config.decode(_apply_flags(document, flag_values), "kubelet: flags")
        if flag_values
        else decoded_config
    )


def _apply_reserved_system_cpus(merged_config: config.KubeletConfiguration) -> config.KubeletConfiguration:
    """Lets reservedSystemCPUs override the reserved CPU amounts.

    Raises: UsageError.
    """
    if not merged_config.reserved_system_cpus:
        return merged_config
    try:
        cpus = cpuset.parse(merged_config.reserved_system_cpus)
        online_cpus = cpuset.online_cpus()
    except ValueError as error:
        text = f"unable to parse reservedSystemCPUs (--reserved-cpus) {merged_config.reserved_system_cpus}"
        raise flags.UsageError(f"kubelet: {text}: {error}") from error
    if not cpus <= online_cpus:
        text = (
            f"{cpuset.format_cpu_list(cpus)} is not a subset of "
            f"online-cpus: {cpuset.format_cpu_list(online_cpus)}"
        )
        raise flags.UsageError(f"kubelet: reserved-cpus: {text}")
    kube_reserved = {name: amount for name, amount in merged_config.kube_reserved.items() if name != "cpu"}
    system = {**merged_config.system_reserved, "cpu": str(len(cpus))}
    return msgspec.structs.replace(merged_config, kube_reserved=kube_reserved, system_reserved=system)


def _with_whole_millicores(reservation: dict[str, str]) -> dict[str, str]:
    """Rounds a reservation's CPU to the nearest millicore, which is what the scheduler counts.

    Raises: UsageError.
    """
    try:
        millicores = quantity.parse(reservation.get("cpu", "0")) * 1000
    except ValueError as error:
        raise flags.UsageError(f"kubelet: invalid reserved CPU {reservation['cpu']!r}: {error}") from error
    if millicores.is_integer():
        return reservation
    return {**reservation, "cpu": f"{(2 * millicores + 1) // 2}m"}


def _masked_flags(values: flags.Values) -> dict[str, str]:
    """Flags whose values may be secrets."""
    return {name: config.MASKED for name in ("manifest-url-header",) if values[name]}


def build_options(values: flags.Values) -> Options:
    """Builds and validates the options.

    Raises: UsageError for an unreadable file or an invalid value.
    """
    merged_config = _load_configuration(values)
    if merged_config.cgroup_driver not in ("cgroupfs", "systemd"):
        raise flags.UsageError(
            f"kubelet: invalid cgroupDriver {merged_config.cgroup_driver!r}: cgroupfs or systemd"
        )
    if merged_config.system_cgroups and not (
        merged_config.cgroup_root and cgroups.cgroup_name_from_path(merged_config.system_cgroups)
    ):
        text = "systemCgroups (--system-cgroups) cannot be / and needs cgroupRoot (--cgroup-root)"
        raise flags.UsageError(f"kubelet: {text}")
    merged_config = msgspec.structs.replace(
        merged_config,
        kube_reserved=_with_whole_millicores(merged_config.kube_reserved),
        system_reserved=_with_whole_millicores(merged_config.system_reserved),
    )
    merged_config = _apply_reserved_system_cpus(merged_config)
    providers, bin_dir = (
        values.get_string(f"image-credential-provider-{name}") for name in ("config", "bin-dir")
    )
    taints = [
        *merged_config.register_with_taints,
        *map(parse_taint, values.get_string_list("register-with-taints")),
    ]
    return Options(
        config=merged_config,
        flags=values.formatted_values() | _masked_flags(values),
        node_name=values.node_name(),
        kubeconfig=values.get_string("kubeconfig"),
        bootstrap_kubeconfig=values.get_string("bootstrap-kubeconfig"),
        cert_dir=values.get_string("cert-dir"),
        # Do not resolve symlinks: CSI drivers get paths below this one, and mount it under this name.
        root_dir=os.path.abspath(values.get_string("root-dir")),
        node_ips=_parse_node_ips(values.get_string_list("node-ip")),
        runtime_cgroups=values.get_string("runtime-cgroups"),
        node_labels=values.get_string_map("node-labels"),
        taints=cast("tuple[v1.Taint, ...]", tuple(taints)),
        external_cloud=values.get_string("cloud-provider") == "external",
        credential_providers=provider_config.load(providers, bin_dir) if providers or bin_dir else (),
        credential_provider_dir=bin_dir,
    )
