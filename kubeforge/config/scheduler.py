"""The `scheduler` setting: Python plugins and the scheduler's configuration."""

import difflib
from collections.abc import Iterator
from typing import Any

import msgspec

_KEYS = (
    "profiles",
    "extenders",
    "podInitialBackoffSeconds",
    "podMaxBackoffSeconds",
    "parallelism",
    "percentageOfNodesToScore",
    "enableProfiling",
    "enableContentionProfiling",
    "delayCacheUntilActive",
)
"""The KubeSchedulerConfiguration keys that users may set. KubeForge sets the others."""


class SchedulerSettings(msgspec.Struct, frozen=True, kw_only=True):
    """Scheduler settings. `plugins` lists project directories or wheels, relative to the inventory."""

    plugins: tuple[str, ...] = ()
    """[Scheduler plugins](scheduler-plugins.md), as wheels or directories with a `pyproject.toml`."""
    config: dict[str, Any] = {}
    """Fields of the KubeSchedulerConfiguration, such as `profiles` and `extenders`."""


def validate_settings(settings: SchedulerSettings) -> Iterator[tuple[tuple[str, ...], str]]:
    """Yield unknown keys. The scheduler validates the values before any machine changes."""
    for key in settings.config:
        if key not in _KEYS:
            suggestions = difflib.get_close_matches(key, _KEYS, n=1)
            hint = f"did you mean {suggestions[0]}?" if suggestions else f"valid keys: {', '.join(_KEYS)}"
            yield ("config", key), f"not a key of the scheduler's configuration that can be set here; {hint}"
