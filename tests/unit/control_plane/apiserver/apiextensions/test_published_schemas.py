"""The OpenAPI published for a CRD. published.json has a CRD and upstream's output for it in both OpenAPI
versions (without descriptions).
"""

import json
from pathlib import Path
from typing import Any

import pytest

from control_plane.apiserver.apiextensions import crd_info, openapi
from control_plane.apiserver.endpoints import openapi_v2

_CASE: dict[str, Any] = json.loads((Path(__file__).parent / "published.json").read_text())


def _without_descriptions(value: Any) -> Any:
    if isinstance(value, dict):
        return {
            key: _without_descriptions(child)
            for key, child in value.items()
            if key != "description" or not isinstance(child, str)
        }
    return [_without_descriptions(child) for child in value] if isinstance(value, list) else value


@pytest.mark.parametrize("form", ["v3", "v2"])
def test_published_openapi_schema_matches_upstream(form: str) -> None:
    obj = {**_CASE["definition"], "status": {"acceptedNames": _CASE["definition"]["spec"]["names"]}}
    obj["metadata"] = {**obj["metadata"], "uid": "1"}
    parsed = crd_info.parse(obj, json.dumps(obj).encode())
    definitions = openapi.build_definitions(parsed, parsed.versions[0], crd_info.schema_of(obj, "v1"))
    if form == "v2":
        definitions = {name: openapi_v2.convert_v3_schema(schema) for name, schema in definitions.items()}
    assert _without_descriptions(definitions) == _CASE[form]
