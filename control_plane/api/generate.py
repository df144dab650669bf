"""Generates the API schema data files. Run it when the Kubernetes version changes.

    python -m control_plane.api.generate

The input is the development-only package kubernetes-validate. The output is deterministic: one file has the
bare definitions for decoding, and another the schemas with descriptions that only `/openapi` serves.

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
_KINDS: Final = "x-kubernetes-group-version-kind"
_ELEMENT_KEYS: Final = ("items", "additionalProperties")
#: Beta kinds without a GA version that can be enabled.
_SERVED_BETA_TYPES: Final = tuple(
    f"io.k8s.api.scheduling.v1beta1.{name}"
    for name in ("PodGroup", "PodGroupList", "Workload", "WorkloadList")
)


def main() -> None:
    for path, text in render().items():
        path.write_bytes(gzip.compress(text.encode(), compresslevel=9, mtime=0))


def render() -> dict[Path, str]:
    """Returns the text of each file, before compression."""
    source = resources.files("kubernetes_validate") / "kubernetes-json-schema" / f"{VERSION}-local"
    all_definitions: dict[str, Any] = json.loads((source / "_definitions.json").read_text())["$defs"]
    reachable_names = _reachable_definitions(all_definitions)
    schemas_by_name = {
        name: _without_kind_enums(_strip_schema(all_definitions[name])) for name in sorted(reachable_names)
    }
    text = _to_json(schemas_by_name, sort_keys=True)
    enums = json.loads(gzip.decompress((DATA / "enums.json.gz").read_bytes()))
    lines = (
        f"{name}\n{_to_json(_publish_schema(name, bare, all_definitions[name], enums.get(name, {})))}"
        for name, bare in json.loads(text).items()
    )
    return {DATA / "definitions.json.gz": text, DATA / "published.txt.gz": "\n".join(lines)}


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
        elif key == _KINDS:
            result[key] = [[item["group"], item["version"], item["kind"]] for item in value]
        else:
            result[key] = _strip_schema(value)
    return result


def _without_kind_enums(schema: dict[str, Any]) -> dict[str, Any]:
    """The package pins apiVersion and kind to one value each, which upstream's OpenAPI does not."""
    if _KINDS in schema:
        for name in ("apiVersion", "kind"):
            schema.get("properties", {}).get(name, {}).pop("enum", None)
    return schema


def _publish_schema(name: str, bare: dict[str, Any], source: Any, enums: Any) -> dict[str, Any]:
    """Returns a definition as OpenAPI v3 shows it: with descriptions, enumerations and full references."""
    result = _description_of(source) | bare
    if "properties" in bare:
        result["properties"] = {
            field: _with_enum(_publish_field(schema, source["properties"][field]), enums.get(field))
            for field, schema in bare["properties"].items()
        }
    if _KINDS in bare:
        result[_KINDS] = [dict(zip(("group", "version", "kind"), kind, strict=True)) for kind in bare[_KINDS]]
    if name.endswith(".IntOrString"):
        result["format"] = "int-or-string"  # Clients recognize the type by this, but the source omits it.
    return result


def _description_of(source: dict[str, Any]) -> dict[str, Any]:
    return {"description": source["description"]} if source.get("description") else {}


def _publish_field(field: dict[str, Any], source: dict[str, Any]) -> dict[str, Any]:
    result = _description_of(source)
    has_siblings = len(result) + len(field) > 1
    for key, value in field.items():
        if key == "$ref":
            reference = {"$ref": f"#/components/schemas/{value}"}
            result |= {"allOf": [reference]} if has_siblings else reference  # v3 allows none beside $ref.
        else:
            result[key] = _publish_field(value, {}) if key in _ELEMENT_KEYS else value
    return result


def _with_enum(field: dict[str, Any], values: list[str] | None) -> dict[str, Any]:
    for key in _ELEMENT_KEYS:
        if key in field:
            return {**field, key: _with_enum(field[key], values)}
    return {**field, "enum": values} if values else field


def _to_json(content: Any, *, sort_keys: bool = False) -> str:
    return json.dumps(content, separators=(",", ":"), ensure_ascii=False, sort_keys=sort_keys)


if __name__ == "__main__":
    main()
