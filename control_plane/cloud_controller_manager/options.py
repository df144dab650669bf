"""The command line of cloud-controller-manager. Source: k8s.io/cloud-provider/options."""

import ipaddress

from control_plane.api import suggestions
from control_plane.cloud_controller_manager.context import Options
from control_plane.cloud_controller_manager.providers import NAMES
from control_plane.component_base import leader_process
from control_plane.component_base.feature_gates import Gates
from control_plane.component_base.flag_tables import common
from control_plane.component_base.flags import (
    Flag,
    FlagSet,
    UsageError,
    Values,
    mark_no_effect,
    restrict_to_default,
    with_help_heading,
)

#: Upstream's controller names and their legacy aliases.
CONTROLLERS = (
    "cloud-node-controller",
    "cloud-node-lifecycle-controller",
    "service-lb-controller",
    "node-route-controller",
)
ALIASES = {
    "cloud-node": "cloud-node-controller",
    "cloud-node-lifecycle": "cloud-node-lifecycle-controller",
    "service": "service-lb-controller",
    "route": "node-route-controller",
}

FLAG_SET = FlagSet(
    "cloud-controller-manager",
    (
        *common.leader_elected_component_flags(10258, "cloud-controller-manager"),
        *with_help_heading(
            "Generic",
            Flag(
                "controllers",
                "strings",
                ("*",),
                "controllers to run: '*' enables all, 'foo' enables foo, '-foo' disables foo",
            ),
            Flag(
                "cloud-provider", "string", "", f"the cloud provider: {', '.join(NAMES[:-1])} or {NAMES[-1]}"
            ),
            Flag("cloud-config", "string", "", "path to the cloud's configuration file"),
            Flag("cluster-name", "string", "kubernetes", "instance prefix of the cluster"),
            Flag("cluster-cidr", "strings", (), "pod CIDRs, one for each IP family"),
            Flag(
                "allocate-node-cidrs",
                "bool",
                False,
                "whether nodes are allocated ranges from the cluster CIDR",
            ),
            Flag("configure-cloud-routes", "bool", True, "create cloud routes to the nodes' pod CIDRs"),
            Flag("node-monitor-period", "duration", 5.0, "how often nodes are checked"),
            Flag(
                "node-status-update-frequency",
                "duration",
                300.0,
                "how often node addresses and labels are updated",
            ),
            Flag("route-reconciliation-period", "duration", 10.0, "how often routes are reconciled"),
            Flag("concurrent-service-syncs", "int", 1, "number of Services to sync concurrently"),
            Flag("concurrent-node-syncs", "int", 1, "number of nodes to sync concurrently"),
            Flag("concurrent-node-lifecycle-syncs", "int", 1, "number of instances to check concurrently"),
            *mark_no_effect(
                "changes are handled immediately", Flag("min-resync-period", "duration", 43200.0)
            ),
            *restrict_to_default(
                "all controllers share one identity", Flag("use-service-account-credentials", "bool")
            ),
        ),
        *with_help_heading(
            "Webhook",
            *restrict_to_default(
                "volumes get their labels from the cloud's CSI driver",
                Flag("webhooks", "strings"),
                Flag("webhook-bind-address", "string", "0.0.0.0"),
                Flag("webhook-secure-port", "int", 10260),
            ),
        ),
    ),
    Gates(needed=frozenset()),
)


def enabled_controllers(values: Values) -> tuple[str, ...]:
    """Returns the controllers to run. Raises: UsageError for an unknown name."""
    enabled_by_name: dict[str, bool] = {}
    has_wildcard = False
    for text in values.get_string_list("controllers"):
        if text == "*":
            has_wildcard = True
            continue
        name = ALIASES.get(text.removeprefix("-"), text.removeprefix("-"))
        if name not in CONTROLLERS:
            suggestion = suggestions.closest_match(name, (*ALIASES, *CONTROLLERS))
            hint = f"; did you mean {suggestion}?" if suggestion else ""
            raise UsageError(f'--controllers: "{name}" is not in the list of known controllers{hint}')
        enabled_by_name[name] = not text.startswith("-")
    return tuple(name for name in CONTROLLERS if enabled_by_name.get(name, has_wildcard))


def options_from_flags(values: Values) -> Options:
    """Validates the flags and builds the controller options. Raises: UsageError."""
    leader_process.check(values)
    leader_process.check_lease_timing(values)
    if not values.get_string("cloud-provider"):
        raise UsageError("--cloud-provider cannot be empty")
    try:
        networks = [str(ipaddress.ip_network(text)) for text in values.get_string_list("cluster-cidr")]
    except ValueError as error:
        raise UsageError(f"--cluster-cidr: {error}") from error
    for flag in ("concurrent-service-syncs", "concurrent-node-syncs", "concurrent-node-lifecycle-syncs"):
        if values.get_int(flag) < 1:
            raise UsageError(f"--{flag} must be at least 1")
    return Options(
        cluster_name=values.get_string("cluster-name"),
        cluster_cidrs=tuple(networks),
        allocate_node_cidrs=values.get_bool("allocate-node-cidrs"),
        configure_cloud_routes=values.get_bool("configure-cloud-routes"),
        node_monitor_period=values.get_duration_seconds("node-monitor-period"),
        node_status_update_frequency=values.get_duration_seconds("node-status-update-frequency"),
        route_reconciliation_period=values.get_duration_seconds("route-reconciliation-period"),
        concurrent_service_syncs=values.get_int("concurrent-service-syncs"),
        concurrent_node_syncs=values.get_int("concurrent-node-syncs"),
        concurrent_node_lifecycle_syncs=values.get_int("concurrent-node-lifecycle-syncs"),
    )
