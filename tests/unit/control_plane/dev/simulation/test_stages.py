"""kwok's stages: templates, paths, and which stage comes next."""

import random
from datetime import UTC, datetime
from typing import Any

import pytest

from control_plane.api import yamltext
from control_plane.component_base.flags import UsageError
from control_plane.dev.simulation import jq, stages, template, template_functions
from control_plane.lib.clock import FakeClock

_FUNCTIONS = template_functions.build_function_map(
    FakeClock(),
    random.Random(1),
    lambda node: f"ip-of-{node}",
    lambda *pod: "-".join(map(str, pod)),
    10250,
    "v1",
)
_NOW = datetime(2026, 1, 1, tzinfo=UTC)


@pytest.mark.parametrize(
    ("text", "shown"),
    [
        ("{{ .a.b }}-{{ .missing }}", "1-<no value>"),
        ('{{ if eq .kind "x" }}yes{{ else if .a }}else{{ end }}', "else"),
        ("{{ range $i, $one := .list }}{{ $i }}{{ $one.name }} {{ end }}", "0p 1q "),
        ("{{ range .none }}x{{ else }}nothing{{ end }}", "nothing"),
        ('{{ $x := 1 }}{{ range .list }}{{ if eq .name "q" }}{{ $x = 2 }}{{ end }}{{ end }}{{ $x }}', "2"),
        ("a {{- /* said */ -}} b{{ with .a }}{{ .b | Quote }}{{ end }}", 'ab"1"'),
        ('{{ or (index .map "k") "usual" | Quote }}', '"v"'),
        ('{{ printf "%s-%d" .map.k 3 }}{{ len .list }}', "v-32"),
        ('{{ NodeIPWith "n" }}', "ip-of-n"),
    ],
)
def test_templates_render_like_go_templates(text: str, shown: str) -> None:
    data = {"a": {"b": 1}, "list": [{"name": "p"}, {"name": "q"}], "map": {"k": "v"}}
    assert template.render(template.parse(text, _FUNCTIONS), data) == shown


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("\n{{ nosuch . }}", "line 2: function 'nosuch' is not supported"),
        ("{{ if .a }}", "{{end}} is missing"),
        ('{{ define "x" }}{{ end }}', "is not supported here"),
    ],
)
def test_unsupported_templates_are_rejected(text: str, problem: str) -> None:
    with pytest.raises(template.TemplateError) as caught:
        template.parse(text, _FUNCTIONS)
    assert problem in str(caught.value)


@pytest.mark.parametrize(
    ("path", "found"),
    [
        (".status.phase", ["Running"]),
        ('.metadata.labels["a.b/c"]', ["x"]),
        (".metadata.ownerReferences.[].kind", ["Job", "Other"]),
        ('.status.conditions.[] | select( .type == "Ready" ) | .status', ["True"]),
        (".metadata.deletionTimestamp", []),
        (".list[1]", [2]),
    ],
)
def test_jq_paths_select_expected_values(path: str, found: list[Any]) -> None:
    obj = {
        "metadata": {"labels": {"a.b/c": "x"}, "ownerReferences": [{"kind": "Job"}, {"kind": "Other"}]},
        "status": {
            "phase": "Running",
            "conditions": [{"type": "Ready", "status": "True"}, {"type": "Other", "status": "False"}],
        },
        "list": [1, 2],
    }
    assert jq.parse(path)(obj) == found


def _stage(**spec: Any) -> stages.Stage:
    document = {
        "apiVersion": stages.API_VERSION,
        "kind": "Stage",
        "metadata": {"name": "s"},
        "spec": {"resourceRef": {"kind": "Pod"}, "selector": {}, **spec},
    }
    return stages.load("f.yaml", repr(document).encode(), _FUNCTIONS)[0]


def test_matching_kwok_stage_patches_status() -> None:
    expression = {"key": ".status.phase", "operator": "DoesNotExist"}
    stage = _stage(
        selector={"matchLabels": {"a": "b"}, "matchExpressions": [expression]},
        next={"statusTemplate": "phase: {{ .spec.wanted }}"},
    )
    pod = {"metadata": {"labels": {"a": "b"}}, "spec": {"wanted": "Running"}}
    assert stage.matches(pod)
    assert not stage.matches({**pod, "status": {"phase": "Running"}})
    ((step, nodes),) = stage.steps
    assert step.patch is not None and (step.patch.root, step.patch.subresource) == ("status", "status")
    assert yamltext.load(template.render(nodes, pod).encode()) == {"phase": "Running"}


def test_stages_are_chosen_by_weight_and_delay_can_come_from_object() -> None:
    weighted, zero_weight = _stage(weight=5), _stage(weight=0)
    assert {stages.choose_stage([zero_weight, weighted], {}, random.Random(n)) for n in range(20)} == {
        weighted
    }
    source = {"expressionFrom": '.metadata.annotations["wait"]'}
    stage = _stage(delay={"durationMilliseconds": 1000, "durationFrom": source})
    assert stage.choose_delay_seconds({}, _NOW, random.Random()) == 1
    assert (
        stage.choose_delay_seconds({"metadata": {"annotations": {"wait": "5s"}}}, _NOW, random.Random()) == 5
    )
    annotated = {"metadata": {"annotations": {"wait": "2026-01-01T00:01:00Z"}}}
    assert stage.choose_delay_seconds(annotated, _NOW, random.Random()) == 60


def test_stage_selector_supports_cel_expressions() -> None:
    selector = {"matchExpressions": [{"cel": {"expression": "has(self.spec.a) && self.spec.a > 2"}}]}
    stage = _stage(selector=selector)
    assert [stage.matches({"spec": spec}) for spec in ({}, {"a": 2}, {"a": 3})] == [False, False, True]


def test_unknown_stage_field_is_rejected_with_file_and_name() -> None:
    with pytest.raises(UsageError, match=r"f\.yaml: Stage s: unknown field 'selctor'"):
        _stage(selctor={})
