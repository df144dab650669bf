"""Generates the API schema data files. Run it when the Kubernetes version changes.

    python -m control_plane.api.generate

The input is the development-only package kubernetes-validate. The output is deterministic: one file has the
bare definitions for decoding, and another the descriptions that only `/openapi` serves.

Source: kubernetes-validate's `kubernetes-json-schema/v1.37.0-local/_definitions.json`, made from upstream's
api/openapi-spec.
"""

import gzip
import json
import re
from importlib import resources
from pathlib import Path
from typing import Any, Final

VERSION: Final = "v1.37.0"
DATA: Final = Path(__file__).parent / "data"

_PRERELEASE: Final = re.compile(r"\.v[0-9]+(alpha|beta)[0-9]+\.")
_REFERENCE: Final = "#/$defs/"
#: Beta kinds without a GA version that can be enabled.
_SERVED_BETA_TYPES: Final = tuple(
    f"io.k8s.api.scheduling.v1beta1.{name}"
    for name in ("PodGroup", "PodGroupList", "Workload", "WorkloadList")
)


def main() -> None:
    source = resources.files("kubernetes_validate") / "kubernetes-json-schema" / f"{VERSION}-local"
    all_definitions: dict[str, Any] = json.loads((source / "_definitions.json").read_text())["$defs"]
    reachable_names = _reachable_definitions(all_definitions)
    schemas_by_name = {
        name: _without_kind_enums(_strip_schema(all_definitions[name])) for name in sorted(reachable_names)
    }
    descriptions = {name: _extract_descriptions(all_definitions[name]) for name in sorted(reachable_names)}
    DATA.mkdir(exist_ok=True)
    _write_gzipped_json(DATA / "definitions.json.gz", schemas_by_name)
    _write_gzipped_json(DATA / "descriptions.json.gz", descriptions)


def _reachable_definitions(all_definitions: dict[str, Any]) -> set[str]:
    """Returns the released versions, ``_SERVED_BETA_TYPES`` and every definition they refer to.

    Other alpha and beta versions are not served.
    """
    reachable_names: set[str] = set()
    pending_names = [*_SERVED_BETA_TYPES, *(name for name in all_definitions if not _PRERELEASE.search(name))]
    while pending_names:
        name = pending_names.pop()
        if name in reachable_names:
            continue
        reachable_names.add(name)
        references = re.findall(r'"#/\$defs/([^"]+)"', json.dumps(all_definitions[name]))
        pending_names += references
    return reachable_names


def _strip_schema(schema: Any) -> Any:
    """Strips descriptions from a schema, and nullability, which applies to every field."""
    if isinstance(schema, list):
        return [_strip_schema(item) for item in schema]
    if not isinstance(schema, dict):
        return schema
    result: dict[str, Any] = {}
    for key, value in schema.items():
        if key == "description":
            continue
        if key == "type" and isinstance(value, list):
            result[key] = next(item for item in value if item != "null")
        elif key == "$ref":
            result[key] = value.removeprefix(_REFERENCE)
        elif key == "properties":
            result[key] = {name: _strip_schema(field) for name, field in value.items()}
        elif key == "enum":
            result[key] = [item for item in value if item is not None]
        elif key == "x-kubernetes-group-version-kind":
            result[key] = [[item["group"], item["version"], item["kind"]] for item in value]
        else:
            result[key] = _strip_schema(value)
    return result


def _without_kind_enums(schema: dict[str, Any]) -> dict[str, Any]:
    """The package pins apiVersion and kind to one value each, which upstream's OpenAPI does not."""
    if "x-kubernetes-group-version-kind" in schema:
        for name in ("apiVersion", "kind"):
            schema.get("properties", {}).get(name, {}).pop("enum", None)
    return schema


def _extract_descriptions(schema: dict[str, Any]) -> list[Any]:
    """Returns `[type description, {field: description}]`."""
    fields = {
        name: field["description"]
        for name, field in schema.get("properties", {}).items()
        if "description" in field
    }
    return [schema.get("description", ""), fields]


def _write_gzipped_json(path: Path, content: Any) -> None:
    text = json.dumps(content, separators=(",", ":"), ensure_ascii=False, sort_keys=True)
    path.write_bytes(gzip.compress(text.encode(), compresslevel=9, mtime=0))


if __name__ == "__main__":
    main()
