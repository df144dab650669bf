"""Generates the tables for `field_tags`. Run it when the Kubernetes version changes.

    python -m control_plane.api.generate_protobuf .cache/bin/kubectl-1.37

`go_types` reads the field numbers from the struct tags in kubectl. Unlike .proto files, these types also show
which fields are pointers, whose zero values matter. `EXTRA_FIELD_NUMBERS` covers the groups that kubectl
lacks. Fields without a number are reported, never guessed.

Source: k8s.io/api and k8s.io/apimachinery as linked into kubectl; apiextensions-apiserver and
kube-aggregator, types.go (facts of the wire only).
"""

import gzip
import json
import re
import sys
from pathlib import Path

from control_plane.api import field_tags, go_types, schema

DATA = Path(__file__).parent / "data" / "protobuf.json.gz"
NAMES = Path(__file__).parent / "data" / "go_names.json.gz"

_EXTENSIONS = "io.k8s.apiextensions-apiserver.pkg.apis.apiextensions.v1."
_AGGREGATOR = "io.k8s.kube-aggregator.pkg.apis.apiregistration.v1."
_VERSION = "io.k8s.apimachinery.pkg.version.Info"  # /version is served only as JSON.
#: `name=number`, followed by `*` for a pointer and `?` for omitempty.
EXTRA_FIELD_NUMBERS = {
    _EXTENSIONS + "CustomResourceColumnDefinition": (
        "name=1 type=2 format=3? description=4? priority=5? jsonPath=6"
    ),
    _EXTENSIONS + "CustomResourceConversion": "strategy=1 webhook=2*?",
    _EXTENSIONS + "CustomResourceDefinition": "metadata=1? spec=2 status=3?",
    _EXTENSIONS + "CustomResourceDefinitionCondition": (
        "type=1 status=2 lastTransitionTime=3? reason=4? message=5? observedGeneration=6?"
    ),
    _EXTENSIONS + "CustomResourceDefinitionList": "metadata=1? items=2",
    _EXTENSIONS + "CustomResourceDefinitionNames": (
        "plural=1 singular=2? shortNames=3? kind=4 listKind=5? categories=6?"
    ),
    _EXTENSIONS + "CustomResourceDefinitionSpec": (
        "group=1 names=3 scope=4 versions=7 conversion=9*? preserveUnknownFields=10?"
    ),
    _EXTENSIONS + "CustomResourceDefinitionStatus": (
        "conditions=1 acceptedNames=2 storedVersions=3 observedGeneration=4?"
    ),
    _EXTENSIONS + "CustomResourceDefinitionVersion": (
        "name=1 served=2 storage=3 schema=4*? subresources=5*? additionalPrinterColumns=6? deprecated=7? "
        "deprecationWarning=8*? selectableFields=9?"
    ),
    _EXTENSIONS + "CustomResourceSubresourceScale": (
        "specReplicasPath=1 statusReplicasPath=2 labelSelectorPath=3*?"
    ),
    _EXTENSIONS + "CustomResourceSubresourceStatus": "",
    _EXTENSIONS + "CustomResourceSubresources": "status=1*? scale=2*?",
    _EXTENSIONS + "CustomResourceValidation": "openAPIV3Schema=1*?",
    _EXTENSIONS + "ExternalDocumentation": "description=1? url=2?",
    _EXTENSIONS + "JSONSchemaProps": (
        "id=1? $schema=2? $ref=3*? description=4? type=5? format=6? title=7? default=8*? maximum=9*? "
        "exclusiveMaximum=10? minimum=11*? exclusiveMinimum=12? maxLength=13*? minLength=14*? pattern=15? "
        "maxItems=16*? minItems=17*? uniqueItems=18? multipleOf=19*? enum=20? maxProperties=21*? "
        "minProperties=22*? required=23? items=24*? allOf=25? oneOf=26? anyOf=27? not=28*? properties=29? "
        "additionalProperties=30*? patternProperties=31? dependencies=32? additionalItems=33*? "
        "definitions=34? externalDocs=35*? example=36*? nullable=37? "
        "x-kubernetes-preserve-unknown-fields=38*? x-kubernetes-embedded-resource=39? "
        "x-kubernetes-int-or-string=40? x-kubernetes-list-map-keys=41? x-kubernetes-list-type=42*? "
        "x-kubernetes-map-type=43*? x-kubernetes-validations=44?"
    ),
    # Unions, which are one value in JSON and separate fields in protobuf.
    _EXTENSIONS + "JSONSchemaPropsOrArray": "schema=1*? schemas=2?",
    _EXTENSIONS + "JSONSchemaPropsOrBool": "allows=1 schema=2*?",
    _EXTENSIONS + "JSONSchemaPropsOrStringArray": "schema=1*? property=2?",
    _EXTENSIONS + "SelectableField": "jsonPath=1",
    _EXTENSIONS + "ServiceReference": "namespace=1 name=2 path=3*? port=4*?",
    _EXTENSIONS + "ValidationRule": (
        "rule=1 message=2? messageExpression=3? reason=4*? fieldPath=5? optionalOldSelf=6*?"
    ),
    _EXTENSIONS + "WebhookClientConfig": "service=1*? caBundle=2? url=3*?",
    _EXTENSIONS + "WebhookConversion": "clientConfig=2*? conversionReviewVersions=3",
    _AGGREGATOR + "APIService": "metadata=1? spec=2? status=3?",
    _AGGREGATOR + "APIServiceCondition": "type=1 status=2 lastTransitionTime=3? reason=4? message=5?",
    _AGGREGATOR + "APIServiceList": "metadata=1? items=2",
    _AGGREGATOR + "APIServiceSpec": (
        "service=1*? group=2? version=3? insecureSkipTLSVerify=4? caBundle=5? groupPriorityMinimum=7 "
        "versionPriority=8"
    ),
    _AGGREGATOR + "APIServiceStatus": "conditions=1?",
    _AGGREGATOR + "ServiceReference": "namespace=1? name=2? port=3*?",
}  # fmt: skip

#: The named Go types of scalar fields in these groups.
EXTRA_TYPE_NAMES = {
    _EXTENSIONS + "CustomResourceConversion": {"strategy": "v1.ConversionStrategyType"},
    _EXTENSIONS + "CustomResourceDefinitionCondition": {
        "type": "v1.CustomResourceDefinitionConditionType",
        "status": "v1.ConditionStatus",
    },
    _EXTENSIONS + "CustomResourceDefinitionSpec": {"scope": "v1.ResourceScope"},
    _EXTENSIONS + "JSONSchemaProps": {
        "$schema": "v1.JSONSchemaURL",
        "definitions": "v1.JSONSchemaDefinitions",
        "dependencies": "v1.JSONSchemaDependencies",
        "x-kubernetes-validations": "v1.ValidationRules",
    },
    _EXTENSIONS + "ValidationRule": {"reason": "v1.FieldValueErrorReason"},
    _AGGREGATOR + "APIServiceCondition": {
        "type": "v1.APIServiceConditionType",
        "status": "v1.ConditionStatus",
    },
}

#: (JSON name, flags), or (definition, -1) for an inlined struct.
type Row = tuple[str, int]


def extract_field_numbers(kubectl: Path) -> dict[str, dict[int, Row]]:
    """The rows of every definition that has a protobuf form."""
    table: dict[str, dict[int, Row]] = {
        name: _parse_extra_rows(text) for name, text in EXTRA_FIELD_NUMBERS.items()
    }
    for go_struct in go_types.GoProgram(kubectl).iter_struct_types():
        is_api_type = go_struct.package.startswith(("k8s.io/api/", "k8s.io/apimachinery/"))
        if is_api_type and (rows := _struct_rows(go_struct)):
            table[_definition_name(go_struct.package, go_struct.name)] = rows
    inlined_names = {
        name for rows in table.values() for name, flags in rows.values() if flags == field_tags.INLINE
    }
    return {
        name: table[name] for name in sorted(table) if name in schema.definitions() or name in inlined_names
    }


#: Maps whose keys have a named type.
_NAMED_KEY_MAP = re.compile(r"map\[\w+\.")
#: Scalars, and lists and maps of them, by their shape in Go.
_SCALAR_SHAPE = re.compile(r"\*?(\[\]|\{\}(\[\])?)?(string|int|bool)")


def extract_type_names(kubectl: Path) -> dict[str, dict[str, str]]:
    """Returns the named Go types of scalar fields, their lists and maps, and map keys."""
    table = {definition_name: dict(type_names) for definition_name, type_names in EXTRA_TYPE_NAMES.items()}
    field_numbers = extract_field_numbers(kubectl)
    for go_struct in go_types.GoProgram(kubectl).iter_struct_types():
        definition_name = _definition_name(go_struct.package, go_struct.name)
        for field in go_struct.fields if definition_name in field_numbers else ():
            tag = re.search(r'json:"([^",]+)', field.tag)
            has_named_type = _NAMED_KEY_MAP.match(field.type) or (
                "." in field.type and _SCALAR_SHAPE.fullmatch(field.shape)
            )
            if tag is not None and has_named_type:
                table.setdefault(definition_name, {})[tag[1]] = field.type.removeprefix("*")
    return dict(sorted(table.items()))


def _write_gzipped_json(path: Path, content: object) -> None:
    text = json.dumps(content, separators=(",", ":"), sort_keys=True).encode()
    path.write_bytes(gzip.compress(text, 9, mtime=0))


def main() -> None:
    field_numbers = extract_field_numbers(Path(sys.argv[1]))
    missing_fields = [
        f"{name}.{field}"
        for name in sorted(schema.definitions())
        if name != _VERSION
        for field in schema.fields_of_definition(name)
        if field not in _json_field_names(name, field_numbers) and field not in ("apiVersion", "kind")
    ]
    _write_gzipped_json(DATA, field_numbers)
    _write_gzipped_json(NAMES, extract_type_names(Path(sys.argv[1])))
    print(f"{len(field_numbers)} definitions; fields without a number: {', '.join(missing_fields) or 'none'}")


def _parse_extra_rows(text: str) -> dict[int, Row]:
    rows: dict[int, Row] = {}
    for item in text.split():
        name, _, field_number = item.rstrip("*?").rpartition("=")
        rows[int(field_number)] = (
            name,
            ("*" in item and field_tags.POINTER) | ("?" in item and field_tags.OMITEMPTY),
        )
    return rows


def _definition_name(package: str, name: str) -> str:
    """Converts a Go package and type to an OpenAPI name such as `io.k8s.api.core.v1.Pod`."""
    return "io.k8s." + package.removeprefix("k8s.io/").replace("/", ".") + "." + name


def _struct_rows(go_struct: go_types.GoStruct) -> dict[int, Row]:
    rows: dict[int, Row] = {}
    for field in go_struct.fields:
        json_tag = re.search(r'json:"([^"]*)"', field.tag)
        field_number = re.search(r'protobuf:"\w+,(\d+)', field.tag)
        if json_tag is None or field_number is None:
            continue
        name, _, options = json_tag[1].partition(",")
        if not name:
            rows[int(field_number[1])] = (
                _definition_name(field.package, field.type.rpartition(".")[2]),
                field_tags.INLINE,
            )
        elif name and name != "-":
            flags = field_tags.POINTER if field.type.startswith("*") else 0
            flags |= field_tags.OMITEMPTY if "omitempty" in options or "omitzero" in options else 0
            flags |= field_tags.OMITZERO if "omitzero" in options else 0
            rows[int(field_number[1])] = (name, flags)
    return rows


def _json_field_names(definition_name: str, table: dict[str, dict[int, Row]]) -> set[str]:
    names: set[str] = set()
    for name, flags in table.get(definition_name, {}).values():
        names |= _json_field_names(name, table) if flags == field_tags.INLINE else {name}
    return names


if __name__ == "__main__":
    main()
