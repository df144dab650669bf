"""CEL match conditions that decide which requests an authorization webhook receives.

Source: k8s.io/apiserver/pkg/authorization/cel.
"""

import time
from collections.abc import Mapping, Sequence
from functools import cache
from typing import Any

from control_plane.apiserver.authorization import metrics
from control_plane.lib.cel import errors, types
from control_plane.lib.cel.environment import Environment
from control_plane.lib.cel.program import Program


class ConditionFailed(Exception):
    """At least one condition could not be evaluated, and none was false."""


class MatchConditions:
    """The compiled conditions of one webhook. ``name`` labels its metrics.

    Raises: CompileError.
    """

    def __init__(self, expressions: Sequence[str], name: str) -> None:
        self._programs = [(text, compile_condition(text)) for text in expressions]
        self._webhook_name = name

    def match(self, spec: Mapping[str, Any]) -> bool:
        """Whether all are true of the spec of a SubjectAccessReview. Raises ConditionFailed."""
        if not self._programs:
            return True
        start_time = time.perf_counter()
        webhook_metrics = metrics.webhook_metrics()
        try:
            return self._evaluate_conditions(spec)
        except ConditionFailed:
            webhook_metrics.condition_errors.labels("Webhook", self._webhook_name).inc()
            raise
        finally:
            elapsed = time.perf_counter() - start_time
            webhook_metrics.condition_seconds.labels("Webhook", self._webhook_name).observe(elapsed)

    def _evaluate_conditions(self, spec: Mapping[str, Any]) -> bool:
        bindings = {"request": with_empty_fields(spec)}
        problems: list[str] = []
        for text, program in self._programs:
            try:
                if program.evaluate(bindings) is not True:
                    metrics.webhook_metrics().exclusions_counter.labels("Webhook", self._webhook_name).inc()
                    return False
            except (errors.EvaluationError, errors.BudgetExceeded) as error:
                problems.append(f"cel evaluation error: expression '{text}' resulted in error: {error}")
        if problems:
            raise ConditionFailed(problems[0] if len(problems) == 1 else f"[{', '.join(problems)}]")
        return True


def compile_condition(text: str) -> Program:
    """Compiles a boolean match condition.

    Raises: CompileError.
    """
    return _cel_environment().compile(text, result=types.BOOL)


def with_empty_fields(spec: Mapping[str, Any]) -> dict[str, Any]:
    """Fills in the empty fields of a review's spec, so that expressions can read them."""
    result: dict[str, Any] = {
        "user": spec.get("user") or "",
        "groups": spec.get("groups") or [],
        "uid": spec.get("uid") or "",
        "extra": spec.get("extra") or {},
    }
    resource = spec.get("resourceAttributes")
    if resource is not None:
        names = ("namespace", "verb", "group", "version", "resource", "subresource", "name")
        attributes = {name: resource.get(name) or "" for name in names}
        for name in ("fieldSelector", "labelSelector"):
            if resource.get(name):
                attributes[name] = resource[name]
        result["resourceAttributes"] = attributes
    url = spec.get("nonResourceAttributes")
    if url is not None:
        result["nonResourceAttributes"] = {"verb": url.get("verb") or "", "path": url.get("path") or ""}
    return result


def _cel_object_type(name: str, fields: Mapping[str, types.Type]) -> types.Type:
    """Builds a CEL object type with unescaped field names, including the reserved ``namespace``."""
    return types.Type("struct", name, fields=fields, min_size=2)


@cache
def _cel_environment() -> Environment:
    text, string_list = types.STRING, types.list_of(types.STRING)
    requirement = _cel_object_type(
        "kubernetes.SelectorRequirement", {"key": text, "operator": text, "values": string_list}
    )
    selector = {"rawSelector": text, "requirements": types.list_of(requirement)}
    resource = _cel_object_type(
        "kubernetes.ResourceAttributes",
        {
            "namespace": text,
            "verb": text,
            "group": text,
            "version": text,
            "resource": text,
            "subresource": text,
            "name": text,
            "fieldSelector": _cel_object_type("kubernetes.FieldSelectorAttributes", selector),
            "labelSelector": _cel_object_type("kubernetes.LabelSelectorAttributes", selector),
        },
    )
    request = _cel_object_type(
        "kubernetes.SubjectAccessReviewSpec",
        {
            "resourceAttributes": resource,
            "nonResourceAttributes": _cel_object_type(
                "kubernetes.NonResourceAttributes", {"path": text, "verb": text}
            ),
            "user": text,
            "groups": string_list,
            "extra": types.map_of(text, string_list),
            "uid": text,
        },
    )
    return Environment.kubernetes_base_environment().extend({"request": request})
