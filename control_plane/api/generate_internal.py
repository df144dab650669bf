"""Generates the table for `internal_types`. Run it when the Kubernetes version changes.

    python -m control_plane.api.generate_internal <upstream's kube-apiserver>

Error messages print upstream's internal types, whose field order, names and pointers are undocumented. They
are read from the binary with `go_types`. The tags of the versioned types provide the JSON names.

Source: kubernetes/kubernetes pkg/apis/*/types.go as linked into kube-apiserver.
"""

import gzip
import json
import re
import sys
from collections.abc import Collection
from pathlib import Path
from typing import Final

from control_plane.api import go_types
from control_plane.api.internal_types import DATA

_INTERNAL: Final = "k8s.io/kubernetes/pkg/apis/"
_API: Final = "k8s.io/api/"
_MACHINERY: Final = "k8s.io/apimachinery/pkg/"
_META: Final = _MACHINERY + "apis/meta/v1."
_VERSIONS: Final = ("v2", "v1", "v1beta1", "v1alpha3")
#: Types with custom JSON encoding.
_CUSTOM_JSON_TYPES: Final = {
    _MACHINERY + "api/resource.Quantity": "quantity",
    _MACHINERY + "util/intstr.IntOrString": "int",
    _MACHINERY + "runtime.RawExtension": "any",
    _MACHINERY + "runtime.Unknown": "any",
    _META + "Time": "any",
    _META + "MicroTime": "any",
    _META + "FieldsV1": "any",
}

#: The printed name, the JSON name ("" if inlined, "-" if absent), the shape and omitempty.
type Row = tuple[str, str, str, bool]


def build_type_table(program: Path) -> dict[str, list[Row]]:
    fields_by_type = {
        f"{go_struct.package}.{go_struct.name}": go_struct.fields
        for go_struct in go_types.GoProgram(program).iter_struct_types()
    }
    rows: dict[str, list[Row]] = {}
    pending_names = [
        name
        for name in fields_by_type
        if _versioned_type_name(name, fields_by_type) != name and not name.endswith("List")
    ]
    while pending_names:
        name = pending_names.pop()
        if _short_type_name(name) in rows:
            continue
        wire_tags = {
            field.name: _parse_json_tag(field)
            for field in fields_by_type[_versioned_type_name(name, fields_by_type)]
        }
        rows[_short_type_name(name)] = [
            _field_row(field, *wire_tags.get(field.name, ("-", False)), tagged=not name.startswith(_INTERNAL))
            for field in fields_by_type[name]
            if field.name != "TypeMeta"
        ]
        shapes = (field.shape.lstrip("*[]{}") for field in fields_by_type[name])
        pending_names += (
            type_shape
            for type_shape in shapes
            if type_shape in fields_by_type and type_shape not in _CUSTOM_JSON_TYPES
        )
    return dict(sorted(rows.items()))


def _field_row(field: go_types.GoField, wire_name: str, omit_empty: bool, *, tagged: bool) -> Row:
    element = field.shape.lstrip("*[]{}")
    shape_prefix = field.shape.removesuffix(element)
    printed_name = "" if field.embedded else wire_name if tagged else field.name
    return (
        printed_name,
        wire_name,
        shape_prefix + _CUSTOM_JSON_TYPES.get(element, _short_type_name(element)),
        tagged and omit_empty,
    )


def _parse_json_tag(field: go_types.GoField) -> tuple[str, bool]:
    tag = re.search(r'json:"([^"]*)"', field.tag)
    name, _, options = tag[1].partition(",") if tag is not None else (field.name, "", "")
    return name, "omit" in options


def _versioned_type_name(name: str, known_types: Collection[str]) -> str:
    """Returns the newest versioned type for an internal type, and other types unchanged."""
    if not name.startswith(_INTERNAL):
        return name
    group, _, kind = name.removeprefix(_INTERNAL).partition(".")
    candidates = (f"{_API}{group}/{version}.{kind}" for version in _VERSIONS)
    return next((candidate for candidate in candidates if candidate in known_types), name)


def _short_type_name(name: str) -> str:
    """Returns a short Go name such as `core.Pod` or `v1.ObjectMeta`."""
    return name.rpartition("/")[2]


def main() -> None:
    text = json.dumps(build_type_table(Path(sys.argv[1])), separators=(",", ":"))
    DATA.write_bytes(gzip.compress(text.encode(), 9, mtime=0))


if __name__ == "__main__":
    main()
