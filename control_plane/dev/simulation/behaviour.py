"""Rules for the behaviour of simulated pods, which a pod annotation can override.

``run=5s,exit=1`` applies to all pods, and ``app=web:ready=2s`` only to pods with those labels.
"""

from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final

import msgspec

from control_plane.api import meta, quantity, selectors, v1
from control_plane.lib.duration import parse_duration

ANNOTATION: Final = "simulation.kubeforge.io/behaviour"
#: The default run time of a Job's pod.
_JOB_SECONDS: Final = 0.2


class Behaviour(msgspec.Struct, frozen=True, kw_only=True):
    """The timing and resource usage of a simulated pod. Times are in seconds.

    Main containers exit with the code ``exit`` after ``run``, or never if that is None. If ``image`` is
    ``missing``, the pull fails. ``cpu`` (cores) and ``memory`` (bytes) are the usage per container; None
    means half of its request.
    """

    pull: float = 0.0
    ready: float = 0.0
    run: float | None = None
    exit: int = 0
    stop: float = 0.0
    image: str = "present"
    cpu: float | None = None
    memory: float | None = None


type Settings = Mapping[str, Any]


class Rule(msgspec.Struct, frozen=True):
    """Settings for the pods whose labels satisfy ``matches``."""

    matches: Callable[[Mapping[str, str]], bool]
    settings: Settings


def _parse_image_state(text: str) -> str:
    if text not in ("present", "missing"):
        raise ValueError("expected present or missing")
    return text


def _parse_exit_code(text: str) -> int:
    code = int(text)
    if not 0 <= code <= 255:
        raise ValueError("expected 0 to 255")
    return code


def _parse_seconds(text: str) -> float:
    seconds = parse_duration(text)
    if seconds < 0:
        raise ValueError("a duration must not be negative")
    return seconds


def _parse_quantity(text: str) -> float:
    return float(quantity.parse(text))


_SETTING_PARSERS: Final[Mapping[str, Callable[[str], Any]]] = {
    "pull": _parse_seconds,
    "ready": _parse_seconds,
    "run": _parse_seconds,
    "exit": _parse_exit_code,
    "stop": _parse_seconds,
    "image": _parse_image_state,
    "cpu": _parse_quantity,
    "memory": _parse_quantity,
}


def parse_settings(text: str) -> Settings:
    """Parses comma-separated ``name=value`` settings. Raises: ValueError."""
    settings: dict[str, Any] = {}
    for assignment in text.split(","):
        name, equals, value = assignment.strip().partition("=")
        if name not in _SETTING_PARSERS or not equals:
            raise ValueError(
                f"{assignment.strip()!r} is not one of "
                f"{', '.join(f'{setting}=' for setting in _SETTING_PARSERS)}"
            )
        try:
            settings[name] = _SETTING_PARSERS[name](value)
        except (ValueError, ArithmeticError) as error:
            raise ValueError(f"{name}={value}: {error}") from error
    return settings


def parse_rule(text: str) -> Rule:
    """Parses ``SETTINGS`` or ``LABELS:SETTINGS``.

    Raises: ValueError.
    """
    labels, colon, settings = text.rpartition(":")
    selector = selectors.parse_labels(labels) if colon else None
    return Rule(selector.matches if selector is not None else lambda _: True, parse_settings(settings))


def behaviour_for_pod(pod: v1.Pod, rules: Iterable[Rule]) -> Behaviour:
    """Returns a pod's behaviour. Later rules override earlier ones, and the annotation overrides all.

    Raises: ValueError for an annotation that cannot be read.
    """
    settings: dict[str, Any] = {}
    if any(owner.get("kind") == "Job" for owner in meta.owner_references(pod)):
        settings["run"] = _JOB_SECONDS
    labels = meta.labels_of(pod)
    for rule in rules:
        if rule.matches(labels):
            settings.update(rule.settings)
    annotation = meta.annotations_of(pod).get(ANNOTATION)
    if annotation:
        settings.update(parse_settings(annotation))
    return Behaviour(**settings)
