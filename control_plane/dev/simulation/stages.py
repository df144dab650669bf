"""kwok's ``Stage`` rules: which stage an object enters next, when, and what is written then. Pure.

As there, stages for a kind take the place of what is done with it otherwise.

Source: https://kwok.sigs.k8s.io/docs/user/stages-configuration, kwok pkg/apis/v1alpha1/stage_types.go,
pkg/utils/lifecycle.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Iterable, Sequence
from datetime import datetime
from typing import Any, Literal

import msgspec

from control_plane.api import meta, yamltext
from control_plane.component_base import configfile
from control_plane.component_base.flags import UsageError
from control_plane.dev.simulation import paths, template
from control_plane.lib.duration import parse_duration

API_VERSION = "kwok.x-k8s.io/v1alpha1"


class _Part(msgspec.Struct, frozen=True, kw_only=True, rename="camel", forbid_unknown_fields=True):
    """Of a Stage, as its file has it."""


class ResourceRef(_Part, frozen=True, kw_only=True, rename={"api_group": "apiGroup"}):
    kind: str
    api_group: str = "v1"


class CEL(_Part, frozen=True, kw_only=True):
    expression: str = ""


class JQ(_Part, frozen=True, kw_only=True):
    key: str = ""
    operator: Literal["In", "NotIn", "Exists", "DoesNotExist"] = "Exists"
    values: tuple[str, ...] = ()


class Requirement(JQ, frozen=True, kw_only=True):
    """One of three forms; the fields of JQ itself are the oldest."""

    cel: CEL | None = None
    jq: JQ | None = None


class Selector(_Part, frozen=True, kw_only=True):
    match_labels: dict[str, str] = {}
    match_annotations: dict[str, str] = {}
    match_expressions: tuple[Requirement, ...] = ()


class JQFrom(_Part, frozen=True, kw_only=True):
    expression: str = ""


class From(_Part, frozen=True, kw_only=True):
    expression_from: str = ""
    cel: CEL | None = None
    jq: JQFrom | None = None


class Delay(_Part, frozen=True, kw_only=True):
    duration_milliseconds: int = 0
    duration_from: From | None = None
    jitter_duration_milliseconds: int | None = None
    jitter_duration_from: From | None = None


class Event(_Part, frozen=True, kw_only=True):
    type: str = "Normal"
    reason: str = ""
    message: str = ""


class Finalizer(_Part, frozen=True, kw_only=True):
    value: str = ""


class Finalizers(_Part, frozen=True, kw_only=True):
    add: tuple[Finalizer, ...] = ()
    remove: tuple[Finalizer, ...] = ()
    empty: bool = False


class Patch(_Part, frozen=True, kw_only=True):
    template: str
    subresource: str = ""
    root: str = ""
    type: Literal["json", "merge", "strategic", ""] = ""


class Apply(_Part, frozen=True, kw_only=True):
    """Another object: made or changed by server-side apply, or patched."""

    template: str
    subresource: str = ""
    type: Literal["apply", "json", "merge", "strategic", ""] = ""


class Step(_Part, frozen=True, kw_only=True):
    """One of these."""

    patch: Patch | None = None
    event: Event | None = None
    finalizers: Finalizers | None = None
    delete: bool = False
    apply: Apply | None = None


class Next(_Part, frozen=True, kw_only=True):
    event: Event | None = None
    finalizers: Finalizers | None = None
    delete: bool = False
    status_template: str = ""
    status_subresource: str = "status"
    patches: tuple[Patch, ...] = ()

    @property
    def steps(self) -> tuple[Step, ...]:
        """The same in the newer form, in kwok's order."""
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


class Spec(_Part, frozen=True, kw_only=True):
    resource_ref: ResourceRef
    next: Next = Next()
    steps: tuple[Step, ...] = ()
    selector: Selector | None = None
    weight: int = 0
    weight_from: From | None = None
    delay: Delay | None = None
    immediate_next_stage: bool = False


Finder = Callable[[Any], Sequence[Any]]


class Stage:
    """Made ready for use; ``steps`` come with their templates.

    Raises: ValueError, for a path, an expression or a template that is not understood."""

    def __init__(self, name: str, spec: Spec, functions: template.Functions) -> None:
        self.name = name
        self.spec = spec
        selector = spec.selector or Selector()
        self._requirements = [_requirement(one) for one in selector.match_expressions]
        self._weight = _finder(spec.weight_from)
        delay = spec.delay or Delay()
        self._duration, self._jitter = _finder(delay.duration_from), _finder(delay.jitter_duration_from)
        self.steps = [(step, _template(step, functions)) for step in (*spec.next.steps, *spec.steps)]

    def matches(self, obj: meta.Object) -> bool:
        selector = self.spec.selector
        if selector is None:  # matches nothing, as there
            return False
        labels, annotations = meta.labels_of(obj), meta.annotations_of(obj)
        return (
            selector.match_labels.items() <= labels.items()
            and selector.match_annotations.items() <= annotations.items()
            and all(meets(obj) for meets in self._requirements)
        )

    def weight(self, obj: meta.Object) -> int:
        told = self._weight(obj)
        return int(told[0]) if told else self.spec.weight

    def delay(self, obj: meta.Object, now: datetime, chances: random.Random) -> float:
        """Seconds, drawn between the duration and the jitter's."""
        delay = self.spec.delay
        if delay is None:
            return 0.0
        seconds = _seconds(self._duration(obj), now, delay.duration_milliseconds / 1000)
        if delay.jitter_duration_milliseconds is None and delay.jitter_duration_from is None:
            return seconds
        most = _seconds(self._jitter(obj), now, (delay.jitter_duration_milliseconds or 0) / 1000)
        return most if most <= seconds else chances.uniform(seconds, most)


def _template(step: Step, functions: template.Functions) -> Sequence[template.Node]:
    source = step.patch or step.apply
    return template.parse(source.template.strip(), functions) if source is not None else ()


def _finder(source: From | None) -> Finder:
    if source is None:
        return lambda _: ()
    if source.cel is not None:
        return _expression(source.cel.expression)
    return paths.parse(source.jq.expression if source.jq is not None else source.expression_from)


def _expression(source: str) -> Finder:
    """What a CEL expression over ``self`` gives; nothing where it fails, as for a field that is missing."""
    # Only now: few rules have any.
    from control_plane.lib.cel import environment, errors, types

    try:
        program = environment.Environment.kubernetes().extend({"self": types.DYN}).compile(source)
    except errors.CompileError as error:
        raise ValueError(f"{source}: {error}") from error

    def find(obj: Any) -> Sequence[Any]:
        value, problem, _ = program.run({"self": obj})
        return () if problem is not None else (value,)

    return find


def _requirement(wanted: Requirement) -> Callable[[Any], bool]:
    if wanted.cel is not None:
        find = _expression(wanted.cel.expression)
        return lambda obj: list(find(obj)) == [True]
    asked = wanted.jq or wanted
    values = paths.parse(asked.key)
    return lambda obj: _meets(values(obj), asked)


def _meets(values: Sequence[Any], wanted: JQ) -> bool:
    found = {template.shown(value) for value in values}
    match wanted.operator:
        case "In":
            return bool(found & set(wanted.values))
        case "NotIn":
            return not found & set(wanted.values)
        case "Exists":
            return bool(found)
    return not found


def _seconds(told: Sequence[Any], now: datetime, usual: float) -> float:
    """Of a duration, or until a moment."""
    if not told:
        return usual
    try:
        return max(0.0, parse_duration(str(told[0])))
    except ValueError:
        try:
            return max(0.0, (meta.parse_time(str(told[0])) - now).total_seconds())
        except ValueError:
            return usual


def choose(stages: Iterable[Stage], obj: meta.Object, chances: random.Random) -> Stage | None:
    """One of those that match, by their weights."""
    found = [stage for stage in stages if stage.matches(obj)]
    if len(found) < 2:
        return found[0] if found else None
    weights = [stage.weight(obj) for stage in found]
    return chances.choices(found, weights if any(weights) else None)[0]


def load(path: str, data: bytes, functions: template.Functions) -> list[Stage]:
    """All documents of a file. Raises: UsageError, with what is wrong and where."""
    try:
        documents = [one for one in yamltext.load_all(data) if one]
    except ValueError as error:
        raise UsageError(f"{path}: {error}") from error
    stages = []
    for document in documents:
        configfile.versioned(document, path, (API_VERSION,), "Stage")
        name = meta.name_of(document)
        spec = configfile.decode(document.get("spec") or {}, Spec, f"{path}: Stage {name}")
        try:
            stages.append(Stage(name, spec, functions))
        except ValueError as error:
            raise UsageError(f"{path}: Stage {name}: {error}") from error
    return stages


def changed_finalizers(finalizers: Sequence[str], change: Finalizers) -> list[str]:
    """What they are afterwards."""
    removed = {item.value for item in change.remove}
    kept = [] if change.empty else [name for name in finalizers if name not in removed]
    return list(dict.fromkeys((*kept, *(item.value for item in change.add))))
