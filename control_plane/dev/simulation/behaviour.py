"""What simulated pods do: rules for all or for some, and an annotation of a pod that comes last.

``run=5s,exit=1`` is one text of settings; ``app=web:ready=2s`` has them for pods with these labels only.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final

import msgspec

from control_plane.api import meta, quantity, selectors
from control_plane.lib.duration import parse_duration

ANNOTATION: Final = "simulation.kubeforge.io/behaviour"
#: How long a Job's pod works that nobody has said anything about.
_JOB_SECONDS: Final = 0.2


class Behaviour(msgspec.Struct, frozen=True, kw_only=True):
    """Times in seconds. ``run``: how long main containers work before they end with ``exit``; None: for ever.
    ``image``: ``missing`` cannot be pulled. ``cpu`` in cores and ``memory`` in bytes are what one container
    uses; None: half of what it requests."""

    pull: float = 0.0
    ready: float = 0.0
    run: float | None = None
    exit: int = 0
    stop: float = 0.0
    image: str = "present"
    cpu: float | None = None
    memory: float | None = None


Settings = Mapping[str, Any]


class Rule(msgspec.Struct, frozen=True):
    """``matches`` is given a pod's labels."""

    matches: Callable[[Mapping[str, str]], bool]
    settings: Settings


def _image(text: str) -> str:
    if text not in ("present", "missing"):
        raise ValueError("expected present or missing")
    return text


def _exit_code(text: str) -> int:
    code = int(text)
    if not 0 <= code <= 255:
        raise ValueError("expected 0 to 255")
    return code


def _seconds(text: str) -> float:
    seconds = parse_duration(text)
    if seconds < 0:
        raise ValueError("a duration must not be negative")
    return seconds


def _amount(text: str) -> float:
    return float(quantity.parse(text))


_READERS: Final[Mapping[str, Callable[[str], Any]]] = {
    "pull": _seconds,
    "ready": _seconds,
    "run": _seconds,
    "exit": _exit_code,
    "stop": _seconds,
    "image": _image,
    "cpu": _amount,
    "memory": _amount,
}


def parse_settings(text: str) -> Settings:
    """Raises: ValueError, which names what is wrong."""
    found: dict[str, Any] = {}
    for part in text.split(","):
        name, equals, value = part.strip().partition("=")
        if name not in _READERS or not equals:
            raise ValueError(f"{part.strip()!r} is not one of {', '.join(f'{known}=' for known in _READERS)}")
        try:
            found[name] = _READERS[name](value)
        except (ValueError, ArithmeticError) as error:
            raise ValueError(f"{name}={value}: {error}") from error
    return found


def parse_rule(text: str) -> Rule:
    """``SETTINGS`` or ``LABELS:SETTINGS``. Raises: ValueError."""
    labels, colon, settings = text.rpartition(":")
    selector = selectors.parse_labels(labels) if colon else None
    return Rule(selector.matches if selector is not None else lambda _: True, parse_settings(settings))


def of_pod(pod: meta.Object, rules: Iterable[Rule]) -> Behaviour:
    """Later rules win over earlier ones, and the pod's own annotation over all.

    Raises: ValueError for an annotation that cannot be read.
    """
    settings: dict[str, Any] = {}
    if any(owner.get("kind") == "Job" for owner in meta.owner_references(pod)):
        settings["run"] = _JOB_SECONDS
    labels = meta.labels_of(pod)
    for rule in rules:
        if rule.matches(labels):
            settings.update(rule.settings)
    told = meta.annotations_of(pod).get(ANNOTATION)
    if told:
        settings.update(parse_settings(told))
    return Behaviour(**settings)
