"""Custom resources with one error each are rejected with exactly upstream's messages.

custom_resources.json has schemas, an object for each (and the old object for updates), and the causes and
warnings that upstream's server returns.
"""

import copy
import json
from pathlib import Path
from typing import Any

import pytest

from control_plane.api import codec
from control_plane.api.errors import StatusError
from control_plane.api.meta import GroupVersionKind
from control_plane.apiserver.apiextensions import crd_info, strategy
from control_plane.apiserver.apiextensions.compiled import CompiledSchema

_CASES: list[dict[str, Any]] = json.loads((Path(__file__).parent / "custom_resources.json").read_text())


def _encoded_crd(schema: dict[str, Any]) -> bytes:
    version = {"name": "v1", "served": True, "storage": True, "schema": {"openAPIV3Schema": schema}}
    names = {"plural": "tabs", "singular": "tab", "kind": "Tab", "listKind": "TabList"}
    spec = {"group": "example.com", "scope": "Namespaced", "names": names, "versions": [version]}
    metadata = {"name": "tabs.example.com", "uid": "1"}
    return json.dumps({"metadata": metadata, "spec": spec, "status": {"acceptedNames": names}}).encode()


@pytest.mark.parametrize("case", [pytest.param(case, id=case["id"]) for case in _CASES])
def test_invalid_custom_resource_gives_upstream_field_errors(case: dict[str, Any]) -> None:
    data = _encoded_crd(case["schema"])
    compiled = CompiledSchema(lambda: data, "v1")
    built = strategy.build_strategy(crd_info.read(data).versions[0], compiled)
    new, old = copy.deepcopy(case["object"]), copy.deepcopy(case.get("old"))
    compiled.apply_defaults(new)
    if old is None:
        field_errors = built.validate(new)
    else:
        compiled.apply_defaults(old)
        field_errors = built.validate_update(new, old)
    # Upstream goes through maps of fields in any order.
    assert sorted([error.reason, error.field, error.message] for error in field_errors) == case["causes"]
    assert built.warnings is not None
    assert built.warnings(new, old) == case.get("warnings", [])


@pytest.mark.parametrize(
    ("replicas", "shown"),
    [
        pytest.param(5.5, "5.5 is of the type float64", id="fraction"),
        pytest.param(
            {"a": [True, None]}, "map[a:[true <nil>]] is of the type map[string]interface {}", id="map"
        ),
    ],
)
def test_non_integer_scale_replicas_are_formatted_like_go(replicas: Any, shown: str) -> None:
    paths = crd_info.ScalePaths(replicas="spec.size", status_replicas="status.size", selector="")
    field_errors = strategy.check_scale({"spec": {"size": replicas}}, paths)
    assert [(error.field, error.message) for error in field_errors] == [
        (".spec.size", f"Invalid value: 0: .spec.size accessor error: {shown}, expected int64")
    ]


_TAB = GroupVersionKind("example.com", "v1", "Tab")


@pytest.mark.parametrize("media", [codec.JSON, codec.YAML])
@pytest.mark.parametrize(
    ("body", "code", "message"),
    [
        pytest.param(
            '{"apiVersion": "example.com/v1"}',
            400,
            "the object provided is unrecognized (must be of type Tab): Object 'Kind' is missing in "
            '\'{"apiVersion": "example.com/v1"}\' ({"apiVersion": "example.com/v1 ...)',
            id="no-kind",
        ),
        pytest.param(
            '{"kind": "Tab"}',
            400,
            "the API version in the data () does not match the expected API version (example.com/v1)",
            id="no-version",
        ),
        pytest.param(
            '{"kind": "Bar", "apiVersion": "example.com/v1", "metadata": {"name": "b"}}',
            422,
            'Bar.example.com "b" is invalid: kind: Invalid value: "Bar": must be Tab',
            id="another-kind",
        ),
    ],
)
def test_custom_resource_with_wrong_type_meta_is_rejected(
    media: str, body: str, code: int, message: str
) -> None:
    compiled = CompiledSchema(lambda: _encoded_crd({"type": "object"}), "v1")
    with pytest.raises(StatusError) as raised:
        compiled.decode(body.encode(), media, _TAB, check_duplicates=True)
    assert (raised.value.code, raised.value.message) == (code, message)
