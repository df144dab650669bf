"""Finds and loads custom plugins from the entry point group ``kubeforge.scheduler``.

The plugin API is in ``plugin_view.py``, which loads NumPy. This module works without it. A plugin error fails
one scheduling attempt or discards the plugin's scores, but never stops the scheduler.

Source: docs/scheduler-plugins.md.
"""

import importlib.metadata
import os
import sys
from collections.abc import Collection, Mapping
from typing import Any, Final, Literal

import msgspec

from control_plane.component_base.flags import UsageError

GROUP: Final = "kubeforge.scheduler"

type Point = Literal["filter", "score", "permit"]
POINTS: Final[tuple[Point, ...]] = ("filter", "score", "permit")


class CustomPlugin(msgspec.Struct, frozen=True):
    """A custom plugin that a profile enables. It runs at those ``points`` that it implements."""

    name: str
    points: frozenset[Point]
    weight: int = 1
    args: dict[str, Any] = {}


class PluginError(Exception):
    """A plugin raised an exception or returned an invalid result."""

    def __init__(self, name: str, point: str, problem: object) -> None:
        error_prefix = f"{type(problem).__name__}: " if isinstance(problem, BaseException) else ""
        super().__init__(f'running "{name}" {point} plugin: {error_prefix}{problem}')


def add_import_path(path: str) -> None:
    """Adds a plugin archive or directory to the import path.

    Raises: UsageError.
    """
    if not path:
        return
    if not os.access(path, os.R_OK):
        raise UsageError(f"cannot read {path} (--plugins)")
    if path not in sys.path:
        # Appended last so that it cannot shadow the scheduler's own packages.
        sys.path.append(path)


def found() -> dict[str, importlib.metadata.EntryPoint]:
    """Returns the installed plugins by their names in KubeSchedulerConfiguration."""
    return {entry.name: entry for entry in importlib.metadata.entry_points(group=GROUP)}


def load(plugin: CustomPlugin) -> Any:
    """Imports a plugin and instantiates it with its arguments.

    Raises: PluginError.
    """
    try:
        return found()[plugin.name].load()(plugin.args)
    except (Exception, SystemExit) as error:
        raise PluginError(plugin.name, "loading", error) from error


def resolve_enabled_plugins(
    enabled: Mapping[str, Mapping[str, int | None]],
    disabled: Mapping[str, Collection[str]],
    args: Mapping[str, dict[str, Any]],
) -> tuple[CustomPlugin, ...]:
    """Resolves the extension points, weight and arguments of each enabled custom plugin.

    ``enabled`` maps each extension point, including ``multiPoint``, to weights by plugin name. ``disabled``
    maps each extension point to plugin names.
    """
    multi_point = enabled.get("multiPoint", {})
    resolved_plugins = []
    for name in dict.fromkeys(name for point_plugins in enabled.values() for name in point_plugins):
        extension_points = frozenset(
            extension_point
            for extension_point in POINTS
            if name in enabled.get(extension_point, {})
            or (name in multi_point and not {name, "*"}.intersection(disabled.get(extension_point, ())))
        )
        weight = enabled.get("score", {}).get(name) or multi_point.get(name) or 1
        resolved_plugins.append(CustomPlugin(name, extension_points, weight, args.get(name, {})))
    return tuple(resolved_plugins)
