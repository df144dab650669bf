"""Renders the scheduler's configuration for /configz in upstream's format, with all defaults.

Source: k8s.io/kube-scheduler/config/v1, k8s.io/kubernetes/pkg/scheduler/apis/config/v1 (defaults.go,
default_plugins.go).
"""

from typing import Any, Final

import msgspec

from control_plane.api.meta import Object
from control_plane.component_base.flags import Values
from control_plane.lib.duration import format_duration, parse_duration
from control_plane.scheduler import config
from control_plane.scheduler.config_schema import Plugin, PluginSet, Profile
from control_plane.scheduler.plugin_arguments import KINDS, Arguments
from control_plane.scheduler.plugins import GANGS, SCORES

#: The default plugins, in upstream's order.
_DEFAULT_PLUGINS: Final = (
    Plugin("SchedulingGates"),
    Plugin("PrioritySort"),
    Plugin("NodeName"),
    Plugin("NodeUnschedulable"),
    Plugin("TaintToleration", SCORES["TaintToleration"]),
    Plugin("NodeAffinity", SCORES["NodeAffinity"]),
    Plugin("NodePorts"),
    Plugin("NodeResourcesFit", SCORES["NodeResourcesFit"]),
    Plugin("VolumeRestrictions"),
    Plugin("NodeVolumeLimits"),
    Plugin("VolumeBinding"),
    Plugin("VolumeZone"),
    Plugin("PodTopologySpread", SCORES["PodTopologySpread"]),
    Plugin("InterPodAffinity", SCORES["InterPodAffinity"]),
    Plugin("DynamicResources", SCORES["DynamicResources"]),
    Plugin("DefaultPreemption"),
    Plugin("NodeResourcesBalancedAllocation", SCORES["NodeResourcesBalancedAllocation"]),
    Plugin("ImageLocality", SCORES["ImageLocality"]),
    Plugin("DefaultBinder"),
    Plugin("NodeDeclaredFeatures"),
)
_DURATIONS: Final = frozenset(
    ("leaseDuration", "renewDeadline", "retryPeriod", "httpTimeout", "filterTimeout", "bindingTimeout")
)


def render(values: Values, settings: config.Settings) -> Object:
    """Returns the body of /configz. ``settings`` must have been built from ``values``.

    Raises: UsageError.
    """
    configuration = config.load_configuration(values)
    rendered_config: Object = msgspec.to_builtins(configuration)
    defaults = (*_DEFAULT_PLUGINS, Plugin(GANGS)) if settings.gangs else _DEFAULT_PLUGINS
    rendered_config["profiles"] = [
        _render_profile(profile, defaults, settings.profiles[profile.name].arguments)
        for profile in configuration.profiles
    ]
    rendered_config["percentageOfNodesToScore"] = rendered_config["percentageOfNodesToScore"] or 0
    rendered_config["extenders"] = [_render_extender(extender) for extender in rendered_config["extenders"]]
    if not rendered_config["extenders"]:
        del rendered_config["extenders"]
    type_meta = {"kind": "KubeSchedulerConfiguration", "apiVersion": config.API_VERSION}
    return {"componentconfig": {**type_meta, **_format_durations(rendered_config)}}


def _render_profile(profile: Profile, defaults: tuple[Plugin, ...], arguments: Arguments) -> Object:
    plugins = msgspec.structs.replace(
        profile.plugins, multi_point=_merge_plugin_set(defaults, profile.plugins.multi_point)
    )
    extension_points = msgspec.to_builtins(plugins)
    configured_args = {item.name: item.args for item in profile.plugin_config}
    enabled_names = {
        plugin["name"]
        for extension_point in extension_points.values()
        for plugin in extension_point["enabled"]
    }
    configs = []
    for name in (*configured_args, *sorted(enabled_names & KINDS.keys() - configured_args.keys())):
        args = configured_args.get(name, {})
        if name in KINDS:
            field, kind = KINDS[name]
            args = {
                "kind": kind.__name__,
                "apiVersion": config.API_VERSION,
                **_without_empty_fields(msgspec.to_builtins(getattr(arguments, field))),
            }
        configs.append({"name": name, "args": args})
    rendered_profile: Object = {
        "schedulerName": profile.name,
        "plugins": {
            extension_point: _without_empty_fields(plugin_set)
            for extension_point, plugin_set in extension_points.items()
        },
        "pluginConfig": configs,
    }
    if profile.percentage_of_nodes_to_score is not None:
        rendered_profile["percentageOfNodesToScore"] = profile.percentage_of_nodes_to_score
    return rendered_profile


def _merge_plugin_set(defaults: tuple[Plugin, ...], overrides: PluginSet) -> PluginSet:
    """Applies a plugin set to the defaults. A repeated default keeps its position, with the new weight."""
    disabled_names = {plugin.name for plugin in overrides.disabled}
    by_name = {plugin.name: plugin for plugin in overrides.enabled}
    retained_plugins = [
        by_name.pop(default.name, default) for default in defaults if not disabled_names & {default.name, "*"}
    ]
    return PluginSet([*retained_plugins, *by_name.values()], overrides.disabled)


def _render_extender(extender: Object) -> Object:
    """Returns an extender's settings without the private key, which /configz must not reveal."""
    rendered_extender: Object = {
        name: value for name, value in extender.items() if value or name == "httpTimeout"
    }
    if "tlsConfig" in rendered_extender:
        rendered_extender["tlsConfig"] = {
            name: value
            for name, value in rendered_extender["tlsConfig"].items()
            if value and name != "keyData"
        }
    return rendered_extender


def _without_empty_fields(value: Any) -> Any:
    """Omits empty optional fields as Go does, but keeps false and zero."""
    if isinstance(value, dict):
        cleaned_fields = {name: _without_empty_fields(item) for name, item in value.items()}
        return {name: item for name, item in cleaned_fields.items() if item not in (None, [], {}, "")}
    return [_without_empty_fields(item) for item in value] if isinstance(value, list | tuple) else value


def _format_durations(value: Any, name: str = "") -> Any:
    if isinstance(value, dict):
        return {key: _format_durations(item, key) for key, item in value.items()}
    if isinstance(value, list):
        return [_format_durations(item) for item in value]
    return format_duration(parse_duration(value)) if name in _DURATIONS else value
