"""Converts the flags of kube-controller-manager into controller options."""

import msgspec

from control_plane.client.config import ClientConfig
from control_plane.component_base import feature_gates, leader_process
from control_plane.component_base.flag_tables.kube_controller_manager import FLAG_SET, SIGNERS
from control_plane.component_base.flags import UsageError, Values, read_file
from control_plane.controller_manager.context import Options
from control_plane.controller_manager.controllers import ALIASES, CONTROLLERS, UNSUPPORTED_CONTROLLERS

__all__ = ["FLAG_SET", "options_from_flags", "selected_controllers", "with_kubeconfig_ca"]

_MAX_ENDPOINTS_PER_SLICE = 1000


def options_from_flags(values: Values) -> Options:
    """Builds the controller options from the parsed flags.

    Raises: UsageError for an invalid value.
    """
    selected_controllers(values)
    leader_process.check(values)
    if "," in values.get_string("cluster-cidr") and values.get_int("node-cidr-mask-size"):
        raise UsageError(
            "--node-cidr-mask-size is for single-stack clusters; for dual-stack use "
            "--node-cidr-mask-size-ipv4 and -ipv6"
        )
    leader_process.check_lease_timing(values)
    clean_up_period = values.get_duration_seconds("legacy-service-account-token-clean-up-period")
    return Options(
        use_service_account_credentials=values.get_bool("use-service-account-credentials"),
        service_account_private_key_file=values.get_string("service-account-private-key-file"),
        cluster_name=values.get_string("cluster-name"),
        cluster_cidr=values.get_string("cluster-cidr"),
        service_cluster_ip_range=values.get_string("service-cluster-ip-range"),
        allocate_node_cidrs=values.get_bool("allocate-node-cidrs"),
        node_cidr_mask_size=values.get_int("node-cidr-mask-size-ipv4")
        or values.get_int("node-cidr-mask-size")
        or 24,
        node_cidr_mask_size_ipv6=values.get_int("node-cidr-mask-size-ipv6")
        or values.get_int("node-cidr-mask-size")
        or 64,
        cluster_signing_cert_file=values.get_string("cluster-signing-cert-file"),
        cluster_signing_key_file=values.get_string("cluster-signing-key-file"),
        cluster_signing_duration=values.get_duration_seconds("cluster-signing-duration"),
        signers=_per_signer_ca_files(values),
        root_ca_file=values.get_string("root-ca-file"),
        node_monitor_period=values.get_duration_seconds("node-monitor-period"),
        node_monitor_grace_period=values.get_duration_seconds("node-monitor-grace-period"),
        node_startup_grace_period=values.get_duration_seconds("node-startup-grace-period"),
        node_eviction_rate=values.get_float("node-eviction-rate"),
        secondary_node_eviction_rate=values.get_float("secondary-node-eviction-rate"),
        large_cluster_size_threshold=values.get_int("large-cluster-size-threshold"),
        unhealthy_zone_threshold=values.get_float("unhealthy-zone-threshold"),
        terminated_pod_gc_threshold=values.get_int("terminated-pod-gc-threshold"),
        horizontal_pod_autoscaler_sync_period=values.get_duration_seconds(
            "horizontal-pod-autoscaler-sync-period"
        ),
        horizontal_pod_autoscaler_downscale_stabilization=values.get_duration_seconds(
            "horizontal-pod-autoscaler-downscale-stabilization"
        ),
        horizontal_pod_autoscaler_tolerance=values.get_float("horizontal-pod-autoscaler-tolerance"),
        horizontal_pod_autoscaler_cpu_initialization_period=values.get_duration_seconds(
            "horizontal-pod-autoscaler-cpu-initialization-period"
        ),
        horizontal_pod_autoscaler_initial_readiness_delay=values.get_duration_seconds(
            "horizontal-pod-autoscaler-initial-readiness-delay"
        ),
        concurrent=_explicit_worker_counts(values),
        controller_start_interval=values.get_duration_seconds("controller-start-interval"),
        endpoint_updates_batch_period=values.get_duration_seconds("endpoint-updates-batch-period"),
        endpointslice_updates_batch_period=values.get_duration_seconds("endpointslice-updates-batch-period"),
        mirroring_endpointslice_updates_batch_period=values.get_duration_seconds(
            "mirroring-endpointslice-updates-batch-period"
        ),
        max_endpoints_per_slice=_integer_flag_in_range(
            values, "max-endpoints-per-slice", 1, _MAX_ENDPOINTS_PER_SLICE
        ),
        mirroring_max_endpoints_per_subset=_integer_flag_in_range(
            values, "mirroring-max-endpoints-per-subset", 1, _MAX_ENDPOINTS_PER_SLICE
        ),
        legacy_token_clean_up_period=clean_up_period,
        gateway=values.get_string("gateway"),
        generic_workload=feature_gates.is_opt_in_gate_enabled(
            values.get_string_map("feature-gates"), "GenericWorkload"
        ),
        disable_force_detach_on_timeout=values.get_bool("disable-force-detach-on-timeout"),
    )


def with_kubeconfig_ca(options: Options, config: ClientConfig) -> Options:
    """Adds the CA with which this process verifies the API server.

    Raises: UsageError.
    """
    ca = read_file(config.ca_file, "kubeconfig") if config.ca_file else config.ca
    return msgspec.structs.replace(options, kubeconfig_ca=ca)


def _integer_flag_in_range(values: Values, flag: str, minimum: int, maximum: int) -> int:
    value = values.get_int(flag)
    if not minimum <= value <= maximum:
        raise UsageError(f"--{flag}={value} must be between {minimum} and {maximum}")
    return value


def _explicit_worker_counts(values: Values) -> dict[str, int]:
    """Returns the worker counts that were set explicitly.

    Raises: UsageError for a count that is out of range.
    """
    flag_names = {name for name in values.explicitly_set if "concurrent-" in name and name.endswith("-syncs")}
    return {name: _integer_flag_in_range(values, name, 1, 1_000_000) for name in sorted(flag_names)}


def _per_signer_ca_files(values: Values) -> dict[str, tuple[str, str]]:
    """Returns the certificate and key files of the signers that have their own CA.

    Raises: UsageError for a certificate without its key.
    """
    files: dict[str, tuple[str, str]] = {}
    for flag, signer in SIGNERS.items():
        names = f"cluster-signing-{flag}-cert-file", f"cluster-signing-{flag}-key-file"
        certificate, key = map(values.get_string, names)
        if bool(certificate) != bool(key):
            raise UsageError(f"--{names[0]} and --{names[1]} must be specified together")
        if certificate:
            files[signer] = certificate, key
    return files


def selected_controllers(values: Values) -> tuple[str, ...]:
    """Returns ``--controllers`` with aliases replaced by the current names.

    Raises: UsageError for an unknown controller.
    """
    selection: list[str] = []
    for text in values.get_string_list("controllers"):
        sign, name = ("-", text[1:]) if text.startswith("-") else ("", text)
        name = ALIASES.get(name, name)
        if name in UNSUPPORTED_CONTROLLERS and sign:
            continue
        if name not in CONTROLLERS and name != "*":
            raise UsageError(f"--controllers: {text.removeprefix('-')!r} is not a controller of this version")
        selection.append(sign + name)
    return tuple(selection)
