"""Parses and evaluates kwok's ``Stage`` rules, without I/O.

They decide which stage an object enters next, when, and what is written. As in kwok, Stages for a kind
replace its default behaviour.

Source: https://kwok.sigs.k8s.io/docs/user/stages-configuration, kwok pkg/apis/v1alpha1/stage_types.go,
pkg/utils/lifecycle.
"""

import random
from collections.abc import Callable, Iterable, Sequence
from datetime import datetime
from typing import Any, Literal

import msgspec

from control_plane.api import meta, yamltext
from control_plane.component_base import configfile
from control_plane.component_base.flags import UsageError
from control_plane.dev.simulation import jq as simulation_jq
from control_plane.dev.simulation import template
from control_plane.lib.duration import parse_duration
lazy from control_plane.lib.cel import environment, errors, types

API_VERSION = "kwok.x-k8s.io/v1alpha1"


class _StageSection(msgspec.Struct, frozen=True, kw_only=True, rename="camel", forbid_unknown_fields=True):
    """Base class for the sections of a Stage manifest."""


class ResourceRef(_StageSection, frozen=True, kw_only=True, rename={"api_group": "apiGroup"}):
    """The kind to which a Stage applies."""

    kind: str
    api_group: str = "v1"


class CEL(_StageSection, frozen=True, kw_only=True):
    """A CEL expression in which ``self`` is the object."""

    expression: str = ""


class JQ(_StageSection, frozen=True, kw_only=True):
    """A condition on the values at a jq path."""

    key: str = ""
    operator: Literal["In", "NotIn", "Exists", "DoesNotExist"] = "Exists"
    values: tuple[str, ...] = ()


class Requirement(JQ, frozen=True, kw_only=True):
    """A match expression: ``cel``, ``jq``, or the legacy form with inline jq fields."""

    cel: CEL | None = None
    jq: JQ | None = None


class Selector(_StageSection, frozen=True, kw_only=True):
    """Selects the objects that enter a Stage."""

    match_labels: dict[str, str] = {}
    match_annotations: dict[str, str] = {}
    match_expressions: tuple[Requirement, ...] = ()


class JQFrom(_StageSection, frozen=True, kw_only=True):
    """A jq path from which to read a value."""

    expression: str = ""


class ValueFrom(_StageSection, frozen=True, kw_only=True):
    """An expression that reads a weight or duration from the object."""

    expression_from: str = ""
    cel: CEL | None = None
    jq: JQFrom | None = None


class Delay(_StageSection, frozen=True, kw_only=True):
    """How long to wait before applying a Stage, with optional jitter."""

    duration_milliseconds: int = 0
    duration_from: ValueFrom | None = None
    jitter_duration_milliseconds: int | None = None
    jitter_duration_from: ValueFrom | None = None


class Event(_StageSection, frozen=True, kw_only=True):
    """An Event to record on the object."""

    type: str = "Normal"
    reason: str = ""
    message: str = ""


class Finalizer(_StageSection, frozen=True, kw_only=True):
    """The name of a finalizer to add or remove."""

    value: str = ""


class Finalizers(_StageSection, frozen=True, kw_only=True):
    """Changes to the object's finalizers. ``empty`` removes all existing ones."""

    add: tuple[Finalizer, ...] = ()
    remove: tuple[Finalizer, ...] = ()
    empty: bool = False


class Patch(_StageSection, frozen=True, kw_only=True):
    """A templated patch for the object or one of its subresources."""

    template: str
    subresource: str = ""
    root: str = ""
    type: Literal["json", "merge", "strategic", ""] = ""


class Apply(_StageSection, frozen=True, kw_only=True):
    """A templated server-side apply or patch of another object."""

    template: str
    subresource: str = ""
    type: Literal["apply", "json", "merge", "strategic", ""] = ""


class Step(_StageSection, frozen=True, kw_only=True):
    """One action of a Stage. Only one field should be set."""

    patch: Patch | None = None
    event: Event | None = None
    finalizers: Finalizers | None = None
    delete: bool = False
    apply: Apply | None = None


class Next(_StageSection, frozen=True, kw_only=True):
    """The legacy form of a Stage's actions."""

    event: Event | None = None
    finalizers: Finalizers | None = None
    delete: bool = False
    status_template: str = ""
    status_subresource: str = "status"
    patches: tuple[Patch, ...] = ()

    @property
    def steps(self) -> tuple[Step, ...]:
        """The equivalent steps, in the order in which kwok runs them."""
        patches = [Step(patch=patch) for patch in self.patches]
        if self.status_template:
            status = Patch(template=self.status_template, subresource=self.status_subresource, root="status")
            patches.append(Step(patch=status))
        if self.delete:
            patches = [Step(delete=True)]
        return (
            *([Step(event=self.event)] if self.event is not None else ()),
            *([Step(finalizers=self.finalizers)] if self.finalizers is not None else ()),
            *patches,
        )


class Spec(_StageSection, frozen=True, kw_only=True):
    """The ``spec`` of a Stage: which objects it matches and what it does to them."""

    resource_ref: ResourceRef
    next: Next = Next()
    steps: tuple[Step, ...] = ()
    selector: Selector | None = None
    weight: int = 0
    weight_from: ValueFrom | None = None
    delay: Delay | None = None
    immediate_next_stage: bool = False


type Finder = Callable[[Any], Sequence[Any]]


class Stage:
    """A compiled Stage. ``steps`` pairs each step with its parsed template.

    Raises: ValueError for an invalid path, expression or template.
    """

    def __init__(self, name: str, spec: Spec, functions: template.Functions) -> None:
        self.name = name
        self.spec = spec
        selector = spec.selector or Selector()
        self._requirements = [
            _compile_requirement(match_expression) for match_expression in selector.match_expressions
        ]
        self._weight_source = _compile_value_source(spec.weight_from)
        delay = spec.delay or Delay()
        self._duration_source, self._jitter_source = (
            _compile_value_source(delay.duration_from),
            _compile_value_source(delay.jitter_duration_from),
        )
        self.steps = [
            (step, _parse_step_template(step, functions)) for step in (*spec.next.steps, *spec.steps)
        ]

    def matches(self, obj: meta.Object) -> bool:
        selector = self.spec.selector
        if selector is None:  # This matches nothing, as in kwok.
            return False
        labels, annotations = meta.labels_of(obj), meta.annotations_of(obj)
        return (
            selector.match_labels.items() <= labels.items()
            and selector.match_annotations.items() <= annotations.items()
            and all(predicate(obj) for predicate in self._requirements)
        )

    def weight_for(self, obj: meta.Object) -> int:
        values = self._weight_source(obj)
        return int(values[0]) if values else self.spec.weight

    def choose_delay_seconds(self, obj: meta.Object, now: datetime, chances: random.Random) -> float:
        """Returns a random delay in seconds between the duration and the jitter duration."""
        delay = self.spec.delay
        if delay is None:
            return 0.0
        seconds = _to_delay_seconds(self._duration_source(obj), now, delay.duration_milliseconds / 1000)
        if delay.jitter_duration_milliseconds is None and delay.jitter_duration_from is None:
            return seconds
        maximum = _to_delay_seconds(
            self._jitter_source(obj), now, (delay.jitter_duration_milliseconds or 0) / 1000
        )
        return maximum if maximum <= seconds else chances.uniform(seconds, maximum)


def _parse_step_template(step: Step, functions: template.Functions) -> Sequence[template.Node]:
    source = step.patch or step.apply
    return template.parse(source.template.strip(), functions) if source is not None else ()


def _compile_value_source(source: ValueFrom | None) -> Finder:
    if source is None:
        return lambda _: ()
    if source.cel is not None:
        return _compile_cel_expression(source.cel.expression)
    return simulation_jq.parse(source.jq.expression if source.jq is not None else source.expression_from)


def _compile_cel_expression(source: str) -> Finder:
    """Compiles a CEL expression over ``self``. It yields no values on errors such as a missing field."""
    try:
        program = (
            environment.Environment.kubernetes_base_environment().extend({"self": types.DYN}).compile(source)
        )
    except errors.CompileError as error:
        raise ValueError(f"{source}: {error}") from error

    def evaluate(obj: Any) -> Sequence[Any]:
        value, problem, _ = program.run({"self": obj})
        return () if problem is not None else (value,)

    return evaluate


def _compile_requirement(requirement: Requirement) -> Callable[[Any], bool]:
    if requirement.cel is not None:
        find_values = _compile_cel_expression(requirement.cel.expression)
        return lambda obj: list(find_values(obj)) == [True]
    condition = requirement.jq or requirement
    values = simulation_jq.parse(condition.key)
    return lambda obj: _matches_jq_requirement(values(obj), condition)


def _matches_jq_requirement(values: Sequence[Any], requirement: JQ) -> bool:
    actual_values = {template.format_value(value) for value in values}
    match requirement.operator:
        case "In":
            return bool(actual_values & set(requirement.values))
        case "NotIn":
            return not actual_values & set(requirement.values)
        case "Exists":
            return bool(actual_values)
    return not actual_values


def _to_delay_seconds(values: Sequence[Any], now: datetime, default: float) -> float:
    """Converts a duration or a future timestamp to seconds, or falls back to ``default``."""
    if not values:
        return default
    try:
        return max(0.0, parse_duration(str(values[0])))
    except ValueError:
        try:
            return max(0.0, (meta.parse_time(str(values[0])) - now).total_seconds())
        except ValueError:
            return default


def choose_stage(stages: Iterable[Stage], obj: meta.Object, chances: random.Random) -> Stage | None:
    """Picks one of the matching Stages at random, by weight."""
    matching_stages = [stage for stage in stages if stage.matches(obj)]
    if len(matching_stages) < 2:
        return matching_stages[0] if matching_stages else None
    weights = [stage.weight_for(obj) for stage in matching_stages]
    return chances.choices(matching_stages, weights if any(weights) else None)[0]


def load(path: str, data: bytes, functions: template.Functions) -> list[Stage]:
    """Loads all Stages of a file. Raises: UsageError with the cause and location."""
    try:
        documents = [document for document in yamltext.load_all(data) if document]
    except ValueError as error:
        raise UsageError(f"{path}: {error}") from error
    stages = []
    for document in documents:
        configfile.strip_type_meta(document, path, (API_VERSION,), "Stage")
        name = meta.name_of(document)
        spec = configfile.decode(document.get("spec") or {}, Spec, f"{path}: Stage {name}")
        try:
            stages.append(Stage(name, spec, functions))
        except ValueError as error:
            raise UsageError(f"{path}: Stage {name}: {error}") from error
    return stages


def apply_finalizer_changes(finalizers: Sequence[str], change: Finalizers) -> list[str]:
    """Returns the finalizers after the change."""
    removed_finalizers = {item.value for item in change.remove}
    remaining_finalizers = (
        [] if change.empty else [name for name in finalizers if name not in removed_finalizers]
    )
    return list(dict.fromkeys((*remaining_finalizers, *(item.value for item in change.add))))
