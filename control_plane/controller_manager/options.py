"""Converts the flags of kube-controller-manager into controller options."""

from __future__ import annotations

from control_plane.component_base import feature_gates, leader_process
from control_plane.component_base.flag_tables.kube_controller_manager import FLAG_SET, SIGNERS
from control_plane.component_base.flags import UsageError, Values
from control_plane.controller_manager.context import Options
from control_plane.controller_manager.controllers import ALIASES, CONTROLLERS, UNSUPPORTED_CONTROLLERS

__all__ = ["FLAG_SET", "options_of", "selection_of"]

_MAX_IN_SLICE = 1000


def options_of(values: Values) -> Options:
    """Builds the controller options from the parsed flags.

    Raises: UsageError for an invalid value.
    """
    selection_of(values)
    leader_process.check(values)
    if "," in values.string("cluster-cidr") and values.integer("node-cidr-mask-size"):
        raise UsageError(
            "--node-cidr-mask-size is for single-stack clusters; for dual-stack use "
            "--node-cidr-mask-size-ipv4 and -ipv6"
        )
    leader_process.check_timing(values)
    return Options(
        use_service_account_credentials=values.boolean("use-service-account-credentials"),
        service_account_private_key_file=values.string("service-account-private-key-file"),
        cluster_name=values.string("cluster-name"),
        cluster_cidr=values.string("cluster-cidr"),
        service_cluster_ip_range=values.string("service-cluster-ip-range"),
        allocate_node_cidrs=values.boolean("allocate-node-cidrs"),
        node_cidr_mask_size=values.integer("node-cidr-mask-size-ipv4")
        or values.integer("node-cidr-mask-size")
        or 24,
        node_cidr_mask_size_ipv6=values.integer("node-cidr-mask-size-ipv6")
        or values.integer("node-cidr-mask-size")
        or 64,
        cluster_signing_cert_file=values.string("cluster-signing-cert-file"),
        cluster_signing_key_file=values.string("cluster-signing-key-file"),
        cluster_signing_duration=values.seconds("cluster-signing-duration"),
        signers=_signers(values),
        root_ca_file=values.string("root-ca-file"),
        node_monitor_period=values.seconds("node-monitor-period"),
        node_monitor_grace_period=values.seconds("node-monitor-grace-period"),
        node_startup_grace_period=values.seconds("node-startup-grace-period"),
        node_eviction_rate=values.number("node-eviction-rate"),
        secondary_node_eviction_rate=values.number("secondary-node-eviction-rate"),
        large_cluster_size_threshold=values.integer("large-cluster-size-threshold"),
        unhealthy_zone_threshold=values.number("unhealthy-zone-threshold"),
        terminated_pod_gc_threshold=values.integer("terminated-pod-gc-threshold"),
        horizontal_pod_autoscaler_sync_period=values.seconds("horizontal-pod-autoscaler-sync-period"),
        horizontal_pod_autoscaler_downscale_stabilization=values.seconds(
            "horizontal-pod-autoscaler-downscale-stabilization"
        ),
        horizontal_pod_autoscaler_tolerance=values.number("horizontal-pod-autoscaler-tolerance"),
        horizontal_pod_autoscaler_cpu_initialization_period=values.seconds(
            "horizontal-pod-autoscaler-cpu-initialization-period"
        ),
        horizontal_pod_autoscaler_initial_readiness_delay=values.seconds(
            "horizontal-pod-autoscaler-initial-readiness-delay"
        ),
        concurrent=_concurrent(values),
        controller_start_interval=values.seconds("controller-start-interval"),
        endpoint_updates_batch_period=values.seconds("endpoint-updates-batch-period"),
        endpointslice_updates_batch_period=values.seconds("endpointslice-updates-batch-period"),
        mirroring_endpointslice_updates_batch_period=values.seconds(
            "mirroring-endpointslice-updates-batch-period"
        ),
        max_endpoints_per_slice=_between(values, "max-endpoints-per-slice", 1, _MAX_IN_SLICE),
        mirroring_max_endpoints_per_subset=_between(
            values, "mirroring-max-endpoints-per-subset", 1, _MAX_IN_SLICE
        ),
        gateway=values.string("gateway"),
        generic_workload=feature_gates.is_on(values.mapping("feature-gates"), "GenericWorkload"),
        disable_force_detach_on_timeout=values.boolean("disable-force-detach-on-timeout"),
    )


def _between(values: Values, flag: str, least: int, most: int) -> int:
    found = values.integer(flag)
    if not least <= found <= most:
        raise UsageError(f"--{flag}={found} must be between {least} and {most}")
    return found


def _concurrent(values: Values) -> dict[str, int]:
    """Returns the worker counts that were set explicitly.

    Raises: UsageError for a count that is out of range.
    """
    found = {name for name in values.given if "concurrent-" in name and name.endswith("-syncs")}
    return {name: _between(values, name, 1, 1_000_000) for name in sorted(found)}


def _signers(values: Values) -> dict[str, tuple[str, str]]:
    """Returns the certificate and key files of the signers that have their own CA.

    Raises: UsageError for a certificate without its key.
    """
    found: dict[str, tuple[str, str]] = {}
    for flag, signer in SIGNERS.items():
        names = f"cluster-signing-{flag}-cert-file", f"cluster-signing-{flag}-key-file"
        certificate, key = map(values.string, names)
        if bool(certificate) != bool(key):
            raise UsageError(f"--{names[0]} and --{names[1]} must be specified together")
        if certificate:
            found[signer] = certificate, key
    return found


def selection_of(values: Values) -> tuple[str, ...]:
    """Returns ``--controllers`` with aliases replaced by the current names.

    Raises: UsageError for an unknown controller.
    """
    selection: list[str] = []
    for text in values.strings("controllers"):
        sign, name = ("-", text[1:]) if text.startswith("-") else ("", text)
        name = ALIASES.get(name, name)
        if name in UNSUPPORTED_CONTROLLERS and sign:
            continue
        if name not in CONTROLLERS and name != "*":
            raise UsageError(f"--controllers: {text.removeprefix('-')!r} is not a controller of this version")
        selection.append(sign + name)
    return tuple(selection)
