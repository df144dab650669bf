"""Plug-ins of the cluster's own: Python packages with entry points of the group ``kubeforge.scheduler``.

What they get is in ``plugin_view.py``, which loads NumPy; this module finds and names them without it. A
fault of theirs costs a pod its try, or a node its points, never the others their scheduler.

Source: docs/scheduler-plugins.md.
"""

from __future__ import annotations

import importlib.metadata
import os
import sys
from collections.abc import Collection, Mapping
from typing import Any, Final, Literal

import msgspec

from control_plane.component_base.flags import UsageError

GROUP: Final = "kubeforge.scheduler"

Point = Literal["filter", "score", "permit"]
POINTS: Final[tuple[Point, ...]] = ("filter", "score", "permit")


class OwnPlugin(msgspec.Struct, frozen=True):
    """One that a profile enables. ``points``: where, as far as it has them."""

    name: str
    points: frozenset[Point]
    weight: int = 1
    args: dict[str, Any] = {}


class PluginFault(Exception):
    """A plug-in failed, or answered something that cannot be used."""

    def __init__(self, name: str, point: str, problem: object) -> None:
        kind = f"{type(problem).__name__}: " if isinstance(problem, BaseException) else ""
        super().__init__(f'running "{name}" {point} plugin: {kind}{problem}')


def use(path: str) -> None:
    """Has Python look for packages in an archive or a folder too. Raises: UsageError."""
    if not path:
        return
    if not os.access(path, os.R_OK):
        raise UsageError(f"cannot read {path} (--plugins)")
    if path not in sys.path:
        # Last, so that nothing in it takes the place of a package of ours.
        sys.path.append(path)


def found() -> dict[str, importlib.metadata.EntryPoint]:
    """All that are installed, by their names in KubeSchedulerConfiguration."""
    return {entry.name: entry for entry in importlib.metadata.entry_points(group=GROUP)}


def load(plugin: OwnPlugin) -> Any:
    """The plug-in's object. Raises: PluginFault."""
    try:
        return found()[plugin.name].load()(plugin.args)
    except (Exception, SystemExit) as error:
        raise PluginFault(plugin.name, "loading", error) from error


def selected(
    enabled: Mapping[str, Mapping[str, int | None]],
    disabled: Mapping[str, Collection[str]],
    args: Mapping[str, dict[str, Any]],
) -> tuple[OwnPlugin, ...]:
    """``enabled``: weights by point, ``multiPoint`` among them, and name; ``disabled``: names by point."""
    everywhere = enabled.get("multiPoint", {})
    chosen = []
    for name in dict.fromkeys(name for at in enabled.values() for name in at):
        points = frozenset(
            point
            for point in POINTS
            if name in enabled.get(point, {})
            or (name in everywhere and not {name, "*"}.intersection(disabled.get(point, ())))
        )
        weight = enabled.get("score", {}).get(name) or everywhere.get(name) or 1
        chosen.append(OwnPlugin(name, points, weight, args.get(name, {})))
    return tuple(chosen)
