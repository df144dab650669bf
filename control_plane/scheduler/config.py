"""Builds the scheduler's settings from its flags and KubeSchedulerConfiguration (v1).

Unsupported plugins are rejected by name. Settings that have no effect here are accepted with a warning.

Source: k8s.io/kube-scheduler/config/v1, kubernetes/pkg/scheduler/apis/config.
"""

from collections.abc import Iterator, Sequence
from typing import Any

import msgspec
import yaml

from control_plane.api import nulls
from control_plane.component_base import configfile, feature_gates, leader_process
from control_plane.component_base.flag_tables.kube_scheduler import FLAG_SET
from control_plane.component_base.flags import UsageError, Values, read_file
from control_plane.lib.duration import parse_duration
from control_plane.scheduler import custom_plugins
from control_plane.scheduler.config_schema import (
    ClientConnection,
    KubeSchedulerConfiguration,
    LeaderElection,
    Plugins,
    PluginSet,
    Profile,
    validate_configuration,
)
from control_plane.scheduler.extenders import ExtenderConfig
from control_plane.scheduler.plugin_arguments import KINDS, Arguments
from control_plane.scheduler.plugins import (
    FILTERS,
    GANGS,
    OTHER_PLUGINS,
    PREEMPTION,
    SCORES,
    UNSUPPORTED_PLUGINS,
    ProfileSettings,
)

__all__ = ["FLAG_SET", "Settings", "profile_settings", "render_config", "settings_from_flags"]

API_VERSION = "kubescheduler.config.k8s.io/v1"
#: The extension points at which plugins can be enabled and disabled. The others either prepare or finish the
#: work of these, or have only one plugin.
_EXTENSION_POINTS = ("multi_point", "filter", "post_filter", "score", "permit")


class Settings(msgspec.Struct, frozen=True, kw_only=True):
    """The validated settings that the scheduler runs with. Durations are in seconds."""

    kubeconfig: str
    profiles: dict[str, ProfileSettings]
    leader_elect: bool
    lease_duration: float
    renew_deadline: float
    retry_period: float
    lease_name: str
    lease_namespace: str
    first_backoff: float
    max_backoff: float
    max_unschedulable: float
    extenders: tuple[ExtenderConfig, ...] = ()
    profiling: bool = False
    #: Whether the GenericWorkload feature gate is enabled.
    gangs: bool = False
    #: A warning for each specified setting that has no effect, logged at startup.
    warnings: tuple[str, ...] = ()


def profile_settings(
    profile: Profile, ignored: Sequence[str] = (), *, gangs: bool = False
) -> ProfileSettings:
    """Resolves a profile into its enabled plugins, weights and arguments.

    ``ignored`` lists the resources that extenders manage. ``gangs`` says whether PodGroups are enabled.

    Raises: UsageError for an unsupported configuration.
    """
    filters, scores, preemption_enabled = set(FILTERS), dict(SCORES), True
    plugins = profile.plugins
    _check_plugin_names(profile, gangs)
    for extension_point, plugin_set in (
        ("multiPoint", plugins.multi_point),
        ("filter", plugins.filter),
        ("score", plugins.score),
        ("postFilter", plugins.post_filter),
    ):
        for plugin in plugin_set.disabled:
            names = (*FILTERS, *SCORES, PREEMPTION) if plugin.name == "*" else (plugin.name,)
            for name in names:
                if extension_point in ("multiPoint", "filter"):
                    filters.discard(name)
                if extension_point in ("multiPoint", "score"):
                    scores.pop(name, None)
                if extension_point in ("multiPoint", "postFilter") and name == PREEMPTION:
                    preemption_enabled = False
        for plugin in plugin_set.enabled:
            if plugin.name in FILTERS and extension_point in ("multiPoint", "filter"):
                filters.add(plugin.name)
            if plugin.name in SCORES and extension_point in ("multiPoint", "score"):
                scores[plugin.name] = plugin.weight or 1
            preemption_enabled = preemption_enabled or plugin.name == PREEMPTION
    return ProfileSettings(
        tuple(name for name in FILTERS if name in filters),
        scores,
        preemption_enabled,
        _decode_plugin_args(profile, ignored),
        _custom_plugins(profile),
    )


def _custom_plugins(profile: Profile) -> tuple[custom_plugins.CustomPlugin, ...]:
    """Returns the custom plugins that a profile enables.

    Raises: UsageError.
    """
    builtin_names = {*FILTERS, *SCORES, *OTHER_PLUGINS, *UNSUPPORTED_PLUGINS}
    enabled_by_point: dict[str, dict[str, int | None]] = {}
    disabled_by_point: dict[str, set[str]] = {}
    for extension_point in msgspec.structs.fields(Plugins):
        plugin_set: PluginSet = getattr(profile.plugins, extension_point.name)
        disabled_by_point[extension_point.encode_name] = {plugin.name for plugin in plugin_set.disabled}
        for plugin in plugin_set.enabled:
            if plugin.name in builtin_names:
                continue
            if extension_point.encode_name not in ("multiPoint", *custom_plugins.POINTS):
                extension_points = ", ".join(custom_plugins.POINTS)
                text = (
                    f"plugins.{extension_point.encode_name}: {plugin.name} "
                    f"can only be a plugin of {extension_points}"
                )
                raise UsageError(f"profile {profile.name}: {text}")
            enabled_by_point.setdefault(extension_point.encode_name, {})[plugin.name] = plugin.weight
    args = {item.name: item.args for item in profile.plugin_config if item.name not in builtin_names}
    return custom_plugins.resolve_enabled_plugins(enabled_by_point, disabled_by_point, args)


def _check_plugin_names(profile: Profile, gangs: bool) -> None:
    """Rejects unknown plugins, and GangScheduling settings that contradict the feature gate.

    Raises: UsageError.
    """
    if profile.plugins == Plugins():
        return  # Finding the custom plugins reads the metadata of every installed package.
    valid_names = {*FILTERS, *SCORES, *OTHER_PLUGINS, *custom_plugins.found()}
    context = f"profile {profile.name}"
    for extension_point in msgspec.structs.fields(Plugins):
        plugin_set: PluginSet = getattr(profile.plugins, extension_point.name)
        for plugin in plugin_set.enabled:
            if plugin.name == GANGS and not gangs:
                raise UsageError(f"{context}: {GANGS} needs --feature-gates=GenericWorkload=true")
            if plugin.name not in valid_names and plugin.name != GANGS:
                raise UsageError(f"{context}: unknown plugin {plugin.name!r}")
        for plugin in plugin_set.disabled:
            if plugin.name == GANGS and gangs:
                raise UsageError(
                    f"{context}: {GANGS} is always enabled with --feature-gates=GenericWorkload=true"
                )
            if plugin.name not in (*valid_names, *UNSUPPORTED_PLUGINS, "*"):
                raise UsageError(f"{context}: unknown plugin {plugin.name!r}")


def _decode_plugin_args(profile: Profile, ignored_resources: Sequence[str]) -> Arguments:
    by_plugin: dict[str, Any] = {}
    installed_names = set(custom_plugins.found()) if profile.plugin_config else set()
    custom_names = installed_names - {*FILTERS, *SCORES, *OTHER_PLUGINS}
    for item in profile.plugin_config:
        context = f"profile {profile.name}: pluginConfig {item.name}"
        if item.name in custom_names:
            continue
        if item.name not in KINDS:
            is_builtin = item.name in (*FILTERS, *SCORES, *OTHER_PLUGINS)
            raise UsageError(f"{context}: {'it takes no arguments' if is_builtin else 'unknown plugin'}")
        field, kind = KINDS[item.name]
        if field in by_plugin:
            raise UsageError(f"{context}: given twice")
        args = {key: value for key, value in item.args.items() if key not in ("apiVersion", "kind")}
        if item.args.get("kind") not in (None, kind.__name__):
            raise UsageError(f"{context}: the arguments are of kind {item.args['kind']}, not {kind.__name__}")
        by_plugin[field] = configfile.decode(args, kind, context)
        problem = by_plugin[field].problem()
        if problem:
            raise UsageError(f"{context}: {problem}")
    arguments = Arguments(**by_plugin)
    if not ignored_resources:
        return arguments
    fit_args = arguments.node_resources_fit
    fit_args = msgspec.structs.replace(
        fit_args, ignored_resources=(*fit_args.ignored_resources, *ignored_resources)
    )
    return msgspec.structs.replace(arguments, node_resources_fit=fit_args)


def _no_effect_warnings(config: KubeSchedulerConfiguration) -> Iterator[str]:
    """Yields a warning for each upstream tuning option that does not apply to this scheduler."""
    yield from configfile.ignored_connection_settings(config.client_connection, ClientConnection())
    if config.parallelism != KubeSchedulerConfiguration().parallelism:
        yield "parallelism has no effect: all nodes are evaluated in one vectorized pass"
    percentages = [config.percentage_of_nodes_to_score]
    percentages += [profile.percentage_of_nodes_to_score for profile in config.profiles]
    if any(percent not in (None, 0, 100) for percent in percentages):
        yield "percentageOfNodesToScore has no effect: all feasible nodes are scored"
    if not config.delay_cache_until_active:
        yield "delayCacheUntilActive has no effect: only the leader fills its caches"
    if config.enable_contention_profiling:
        yield "enableContentionProfiling has no effect: a single thread does the work"
    for profile in config.profiles:
        for point_field in msgspec.structs.fields(Plugins):
            if (
                point_field.name not in _EXTENSION_POINTS
                and getattr(profile.plugins, point_field.name) != PluginSet()
            ):
                yield (
                    f"plugins.{point_field.encode_name} has no effect: the plugins at this extension point "
                    "are always enabled"
                )


def _is_gang_scheduling_enabled(values: Values) -> bool:
    return feature_gates.is_opt_in_gate_enabled(values.get_string_map("feature-gates"), "GenericWorkload")


def render_config(values: Values) -> str:
    """Validates the configuration and returns it as YAML for ``--write-config-to``.

    Raises: UsageError.
    """
    custom_plugins.add_import_path(values.get_string("plugins"))
    config = load_configuration(values)
    for profile in config.profiles:
        profile_settings(profile, gangs=_is_gang_scheduling_enabled(values))
    body = msgspec.to_builtins(config)
    return yaml.safe_dump({"apiVersion": API_VERSION, "kind": "KubeSchedulerConfiguration", **body})


def load_configuration(values: Values) -> KubeSchedulerConfiguration:
    """Loads the configuration file, applies flag overrides and fills in profile names.

    Raises: UsageError.
    """
    config = KubeSchedulerConfiguration()
    if path := values.get_string("config"):
        document = configfile.parse_mapping(read_file(path, "config"), path)
        body = configfile.strip_type_meta(document, path, (API_VERSION,), "KubeSchedulerConfiguration")
        body = nulls.drop_null_fields(body, KubeSchedulerConfiguration)
        config = configfile.decode(body, KubeSchedulerConfiguration, path)
    election: dict[str, Any] = {}
    for field in msgspec.structs.fields(LeaderElection):
        flag = "leader-elect-" + field.name.replace("_", "-")
        flag = flag.replace("leader-elect-leader-elect", "leader-elect")
        if flag in values.explicitly_set:
            value = values[flag]
            election[field.name] = f"{value:g}s" if isinstance(value, float) else value
    connection = config.client_connection
    if not connection.kubeconfig:
        connection = msgspec.structs.replace(connection, kubeconfig=values.get_string("kubeconfig"))
    config = msgspec.structs.replace(
        config,
        client_connection=connection,
        leader_election=msgspec.structs.replace(config.leader_election, **election),
        profiles=config.profiles or [Profile()],
    )
    if "profiling" in values.explicitly_set:
        config = msgspec.structs.replace(config, enable_profiling=values.get_bool("profiling"))
    problem = next(validate_configuration(config), "")
    if problem:
        raise UsageError(problem)
    named_profiles = [
        msgspec.structs.replace(profile, scheduler_name=profile.name) for profile in config.profiles
    ]
    return msgspec.structs.replace(config, profiles=named_profiles)


def settings_from_flags(values: Values) -> Settings:
    """Returns the validated settings for a parsed command line.

    Raises: UsageError.
    """
    leader_process.check(values)
    custom_plugins.add_import_path(values.get_string("plugins"))
    config = load_configuration(values)
    election = config.leader_election
    ignored_resources = [
        resource.name
        for extender in config.extenders
        for resource in extender.managed_resources
        if resource.ignored_by_scheduler
    ]
    if not config.client_connection.kubeconfig:
        raise UsageError("no kubeconfig: set clientConnection.kubeconfig or --kubeconfig")
    gangs_enabled = _is_gang_scheduling_enabled(values)
    return Settings(
        kubeconfig=config.client_connection.kubeconfig,
        profiles={
            profile.name: profile_settings(profile, ignored_resources, gangs=gangs_enabled)
            for profile in config.profiles
        },
        leader_elect=election.leader_elect,
        lease_duration=parse_duration(election.lease_duration),
        renew_deadline=parse_duration(election.renew_deadline),
        retry_period=parse_duration(election.retry_period),
        lease_name=election.resource_name,
        lease_namespace=election.resource_namespace,
        first_backoff=config.pod_initial_backoff_seconds,
        max_backoff=config.pod_max_backoff_seconds,
        max_unschedulable=values.get_duration_seconds("pod-max-in-unschedulable-pods-duration"),
        extenders=tuple(config.extenders),
        gangs=gangs_enabled,
        profiling=config.enable_profiling,
        warnings=tuple(_no_effect_warnings(config)),
    )
