"""Validates the OpenAPI schema of a CRD version.

Source: kubernetes/apiextensions-apiserver pkg/apis/apiextensions/validation (validation.go,
cel_validation.go).
"""

import re
from collections.abc import Iterable
from typing import Any

import msgspec

from control_plane.api import errors
from control_plane.api.errors import FieldError
from control_plane.api.meta import Object
from control_plane.apiserver.apiextensions import (
    default_validation,
    fieldpaths,
    internal_form,
    schemas,
    structural,
)
lazy from control_plane.apiserver.apiextensions import rule_costs

_TYPES = ("array", "boolean", "integer", "number", "object", "string")
_REASONS = ("FieldValueDuplicate", "FieldValueForbidden", "FieldValueInvalid", "FieldValueRequired")
_LIST_TYPES = ("atomic", "set", "map")
_MAP_TYPES = ("atomic", "granular")
_ROOT_FIELDS = (
    "description", "type", "format", "title", "maximum", "exclusiveMaximum", "minimum", "exclusiveMinimum",
    "maxLength", "minLength", "pattern", "maxItems", "minItems", "uniqueItems", "multipleOf", "required",
    "items", "properties", "externalDocs", "example", schemas.PRESERVE, schemas.VALIDATIONS,
)  # fmt: skip
_ROOT_NAMES = (
    "[Description Type Format Title Maximum ExclusiveMaximum Minimum ExclusiveMinimum MaxLength MinLength "
    "Pattern MaxItems MinItems UniqueItems MultipleOf Required Items Properties ExternalDocs Example "
    "XPreserveUnknownFields XValidations]"
)
_POINTER_FIELDS = (
    "$ref",
    "additionalItems",
    "additionalProperties",
    "default",
    schemas.LIST_TYPE,
    schemas.MAP_TYPE,
)
_UNSUPPORTED = ("id", "additionalItems", "patternProperties", "definitions", "dependencies", "$ref")
_NEWLINES = re.compile(r"[\n\r]")
_MAX_DEPTH = 200
MAX_SELECTABLE = 8


class Options(msgspec.Struct, frozen=True, kw_only=True):
    """Selects the checks to enforce. An update tolerates errors that the stored CRD already has."""

    require_schema: bool = True
    require_known_types: bool = True
    require_pruned_defaults: bool = True
    require_atomic_sets: bool = True
    require_map_keys: bool = True
    #: Versions with an unchanged schema, which are exempt from the per-rule cost limit.
    unchanged: frozenset[str] = frozenset()
    #: Names of versions that had too many selectable fields before, and keep them.
    many_selectable: frozenset[str] = frozenset()
    ignore_cost: bool = False
    #: Earlier releases accepted the keyword `$schema`.
    allow_dialect: bool = False
    #: The errors in the stored defaults, which earlier releases did not find, by path within the schema.
    default_errors: frozenset[tuple[str, str]] = frozenset()

    def for_version(self, name: str) -> Options:
        return msgspec.structs.replace(self, ignore_cost=name in self.unchanged)

    @classmethod
    def for_update(cls, old: Object, new: Object) -> Options:
        versions = {version.get("name"): version for version in old.get("versions") or ()}
        schemas_by_version = {name: _schema_of(version) for name, version in versions.items()}
        old_schemas = [schema for schema in schemas_by_version.values() if schema is not None]
        unchanged_versions = {
            version.get("name") or ""
            for version in new.get("versions") or ()
            if schemas_by_version.get(version.get("name")) is not None
            and schemas_by_version[version.get("name")] == _schema_of(version)
        }
        return cls(
            require_schema=all(schema is not None for schema in schemas_by_version.values()),
            require_known_types=not any(
                schemas.has_matching_subschema(schema, _has_unknown_type) for schema in old_schemas
            ),
            require_pruned_defaults=not any(_has_unpruned_defaults(schema) for schema in old_schemas),
            require_atomic_sets=not any(
                list(_validate_all_subschemas(schema, _validate_set_list_items)) for schema in old_schemas
            ),
            require_map_keys=not any(
                list(_validate_all_subschemas(schema, _validate_list_map_keys)) for schema in old_schemas
            ),
            default_errors=frozenset(
                (error.field, error.message)
                for schema in old_schemas
                for error in default_validation.validate({**schema, schemas.EMBEDDED: True}, "")
            ),
            allow_dialect=any("$schema" in node for schema in old_schemas for node in schemas.walk(schema)),
            unchanged=frozenset(unchanged_versions),
            many_selectable=frozenset(
                version["name"]
                for version in new.get("versions") or ()
                if len(version.get("selectableFields") or ()) > MAX_SELECTABLE
                and versions.get(version.get("name"), {}).get("selectableFields")
                == version["selectableFields"]
            ),
        )


def _has_unknown_type(schema: Object) -> bool:
    return bool(schema.get("type")) and schema["type"] not in _TYPES


def _schema_of(version: Object) -> Object | None:
    result: Object | None = (version.get("schema") or {}).get("openAPIV3Schema")
    return result


def _validate_all_subschemas(schema: Object, check: Any) -> Iterable[FieldError]:
    for subschema in schemas.walk(schema):
        yield from check(subschema, "")


def _has_unpruned_defaults(schema: Object) -> bool:
    tolerated_errors = set(default_validation.validate(schema, "", pruned=False))
    return any(error not in tolerated_errors for error in default_validation.validate(schema, ""))


def _is_set(field: str, value: object) -> bool:
    """Whether upstream treats a field as set. False and empty strings count only for Go pointers."""
    return value is not None and (field in _POINTER_FIELDS or (value is not False and value != ""))


def validate(schema: Object, path: str, has_status: bool, options: Options) -> list[FieldError]:
    """Validates a schema. ``path`` is that of the parent of ``openAPIV3Schema``."""
    schema_path = f"{path}.openAPIV3Schema"
    if _estimate_depth(schema) > _MAX_DEPTH:
        return [errors.field_invalid(schema_path, "", f"must not be nested deeper than {_MAX_DEPTH} levels")]
    field_errors: list[FieldError] = []
    if has_status:
        schema_type = schema.get("type")
        if schema_type and schema_type != "object":
            text = (
                'only "object" is allowed as the type at the root of the schema if the status subresource is '
                "enabled"
            )
            field_errors.append(errors.field_invalid(f"{schema_path}.type", schema_type, text))
        elif any(_is_set(field, value) and field not in _ROOT_FIELDS for field, value in schema.items()):
            text = (
                f"only {_ROOT_NAMES} fields are allowed at the root of the schema if the status subresource "
                "is enabled"
            )
            field_errors.append(
                internal_form.invalid_error(schema_path, internal_form.format_schema(schema), text)
            )
    if schema.get("nullable"):
        field_errors.append(
            errors.field_forbidden(f"{schema_path}.nullable", "nullable cannot be true at the root")
        )
    walker = _Walker(options)
    # A schema without a structural form is rejected below, field by field.
    is_convertible = not schemas.has_matching_subschema(schema, _is_unsupported)
    problems = structural.validate(schema, schema_path) if is_convertible else []
    if is_convertible and not problems:
        resource = {**schema, schemas.EMBEDDED: True}
        problems = [
            error
            for error in default_validation.validate(
                resource, schema_path, pruned=options.require_pruned_defaults
            )
            if (error.field.removeprefix(schema_path), error.message) not in options.default_errors
        ]
    field_errors += problems
    walker.should_check_rules = is_convertible and not problems
    walker.walk(schema, schema_path, _SchemaContext(is_root=True, cardinality=1))
    field_errors += walker.field_errors + walker.rule_errors
    if not field_errors and not is_convertible:
        has_dialect = schemas.has_matching_subschema(schema, lambda node: bool(node.get("$schema")))
        if has_dialect and not options.allow_dialect:
            field_errors.append(
                errors.field_invalid(schema_path, "", "OpenAPIV3Schema 'schema' is not supported")
            )
    if walker.rule_cost_validator is not None:
        field_errors += walker.rule_cost_validator.validate_total_cost(schema_path)
    return field_errors


def _is_unsupported(schema: Object) -> bool:
    return (
        any(schema.get(name) for name in ("$schema", *_UNSUPPORTED))
        or schema.get("additionalItems") is not None
        or isinstance(schema.get("items"), list)
        or schema.get(schemas.PRESERVE) is False
    )


def _estimate_depth(schema: Any) -> int:
    """Estimates a schema's nesting depth as half the depth of its JSON."""
    level, depth = [schema], 0
    while level and depth <= _MAX_DEPTH * 3:
        depth += 1
        children: list[Any] = []
        for value in level:
            if isinstance(value, dict):
                children += value.values()
            elif isinstance(value, list):
                children += value
        level = [value for value in children if isinstance(value, (dict, list))]
    return depth // 2


class _SchemaContext(msgspec.Struct, frozen=True, kw_only=True):
    """The context of a schema node.

    ``cardinality`` is the maximum number of its values, or None if unbounded. ``uncorrelated`` is the first
    enclosing list whose old values cannot be matched.
    """

    is_root: bool = False
    in_meta: bool = False
    no_defaults: str | None = None
    uncorrelated: str = ""
    cardinality: int | None = None
    #: Rules inside allOf, anyOf, oneOf and not are skipped.
    with_rules: bool = True
    name: str = ""


class _Walker:
    def __init__(self, options: Options) -> None:
        self._options = options
        self.field_errors: list[FieldError] = []
        self.rule_errors: list[FieldError] = []
        self.should_check_rules = False
        self.rule_cost_validator: Any = None

    def walk(self, schema: Any, path: str, context: _SchemaContext) -> None:
        if not isinstance(schema, dict):
            return
        start = len(self.field_errors)
        if self._options.require_known_types and _has_unknown_type(schema):
            self.field_errors.append(errors.field_not_supported(f"{path}.type", schema["type"], _TYPES))
        self.field_errors += _validate_schema_node(schema, path, context)
        self._walk_additional_properties(schema, path, context)
        self._walk_properties(schema, path, context)
        for name in ("not",):
            self.walk(schema.get(name), f"{path}.{name}", _nested_context(context))
        for name in ("allOf", "anyOf", "oneOf"):
            for index, subschema in enumerate(schema.get(name) or ()):
                self.walk(subschema, f"{path}.{name}[{index}]", _nested_context(context))
        self._walk_items(schema, path, context)
        self.field_errors += _validate_list_and_map_types(schema, path)
        if self._options.require_atomic_sets:
            self.field_errors += _validate_set_list_items(schema, path)
        if self._options.require_map_keys:
            self.field_errors += _validate_list_map_keys(schema, path)
        validations = schema.get(schemas.VALIDATIONS) or ()
        if not validations:
            return
        self.field_errors += _validate_cel_rule_fields(schema, path)
        if len(self.field_errors) == start and self.should_check_rules and context.with_rules:
            if self.rule_cost_validator is None:
                self.rule_cost_validator = rule_costs.RuleCostValidator(ignore=self._options.ignore_cost)
            is_root = context.is_root or bool(schema.get(schemas.EMBEDDED))
            self.rule_errors += self.rule_cost_validator.check(
                schema, f"{path}.{schemas.VALIDATIONS}", is_root, context.cardinality, context.uncorrelated
            )

    def _walk_additional_properties(self, schema: Object, path: str, context: _SchemaContext) -> None:
        additional_schema = schema.get("additionalProperties")
        if additional_schema is None:
            return
        if schemas.properties(schema) and additional_schema is not True:
            text = "additionalProperties and properties are mutual exclusive"
            self.field_errors.append(errors.field_forbidden(f"{path}.additionalProperties", text))
        child_context = _nested_context(context, with_rules=context.with_rules)
        if context.in_meta:
            child_context = msgspec.structs.replace(
                child_context, no_defaults="inside additionalProperties applying to object metadata"
            )
        child_context = msgspec.structs.replace(
            child_context, cardinality=_multiply_cardinality(context.cardinality, schema.get("maxProperties"))
        )
        self.walk(additional_schema, f"{path}.additionalProperties", child_context)

    def _walk_properties(self, schema: Object, path: str, context: _SchemaContext) -> None:
        is_resource = context.is_root or bool(schema.get(schemas.EMBEDDED))
        for name, field in schemas.properties(schema).items():
            child_context = _nested_context(context, with_rules=context.with_rules)
            # Earlier releases did not multiply here, and a stored schema must stay within the total limit.
            if schema.get("additionalProperties") is not None and not self._options.ignore_cost:
                cardinality = _multiply_cardinality(context.cardinality, schema.get("maxProperties"))
                child_context = msgspec.structs.replace(child_context, cardinality=cardinality)
            if schema.get(schemas.MAP_TYPE) not in (None, *_MAP_TYPES) and not child_context.uncorrelated:
                child_context = msgspec.structs.replace(child_context, uncorrelated=path)
            if is_resource and name in schemas.META_FIELDS:
                reason = f"in top-level {name}" if context.is_root else child_context.no_defaults
                child_context = msgspec.structs.replace(child_context, in_meta=True, no_defaults=reason)
            self.walk(field, f"{path}.properties[{name}]", child_context)

    def _walk_items(self, schema: Object, path: str, context: _SchemaContext) -> None:
        item_schema = schema.get("items")
        child_context = _nested_context(context, with_rules=context.with_rules)
        if schema.get(schemas.LIST_TYPE) != "map" and not child_context.uncorrelated:
            child_context = msgspec.structs.replace(child_context, uncorrelated=path)
        child_context = msgspec.structs.replace(
            child_context, cardinality=_multiply_cardinality(context.cardinality, schema.get("maxItems"))
        )
        if isinstance(item_schema, list):
            text = "items must be a schema object and not an array"
            self.field_errors.append(errors.field_forbidden(f"{path}.items", text))
        else:
            self.walk(item_schema, f"{path}.items", child_context)


def _nested_context(context: _SchemaContext, *, with_rules: bool = False) -> _SchemaContext:
    return msgspec.structs.replace(context, is_root=False, with_rules=with_rules)


def _multiply_cardinality(cardinality: int | None, max_count: int | None) -> int | None:
    if cardinality is None or max_count is None:
        return None
    return cardinality * max(max_count, 0)


def _validate_schema_node(schema: Object, path: str, context: _SchemaContext) -> Iterable[FieldError]:
    schema_type = schema.get("type") or ""
    if schema.get("default") is not None and context.no_defaults is not None:
        yield errors.field_forbidden(f"{path}.default", f"must not be set {context.no_defaults}")
    for name in _UNSUPPORTED:
        if schema.get(name) or (
            schema.get(name) is not None and name in ("additionalItems", "dependencies", "$ref")
        ):
            yield errors.field_forbidden(f"{path}.{name}", f"{name} is not supported")
    if schema_type == "null":
        text = "type cannot be set to null, use nullable as an alternative"
        yield errors.field_forbidden(f"{path}.type", text)
    if context.in_meta and schema.get(schemas.EMBEDDED):
        text = "must not be used inside of resource meta"
        yield errors.field_forbidden(f"{path}.{schemas.EMBEDDED}", text)
    if schema.get("uniqueItems"):
        text = "uniqueItems cannot be set to true since the runtime complexity becomes quadratic"
        yield errors.field_forbidden(f"{path}.uniqueItems", text)
    if schema.get(schemas.PRESERVE) is False:
        yield errors.field_invalid(f"{path}.{schemas.PRESERVE}", False, "must be true or undefined")


def _validate_list_and_map_types(schema: Object, path: str) -> Iterable[FieldError]:
    schema_type = schema.get("type") or ""
    map_type, list_type = schema.get(schemas.MAP_TYPE), schema.get(schemas.LIST_TYPE)
    for value, expected_type, name in (
        (map_type, "object", schemas.MAP_TYPE),
        (list_type, "array", schemas.LIST_TYPE),
    ):
        if value is not None and schema_type != expected_type:
            text = f"must be {expected_type} if {name} is specified"
            if not schema_type:
                yield errors.field_required(f"{path}.type", text)
            else:
                yield errors.field_invalid(f"{path}.type", schema_type, text)
    if map_type is not None and map_type not in _MAP_TYPES:
        yield errors.field_not_supported(f"{path}.{schemas.MAP_TYPE}", map_type, _MAP_TYPES)
    if list_type is not None and list_type not in _LIST_TYPES:
        yield errors.field_not_supported(f"{path}.{schemas.LIST_TYPE}", list_type, _LIST_TYPES)
    keys = schema.get(schemas.LIST_MAP_KEYS) or []
    if keys and list_type != "map":
        text = "must be map if x-kubernetes-list-map-keys is non-empty"
        list_type_path = f"{path}.{schemas.LIST_TYPE}"
        if list_type is None:
            yield errors.field_required(list_type_path, text)
        else:
            yield errors.field_invalid(list_type_path, list_type, text)
    if list_type == "map":
        yield from _validate_map_list(schema, keys, path)


def _validate_map_list(schema: Object, keys: list[str], path: str) -> Iterable[FieldError]:
    if not keys:
        text = "must not be empty if x-kubernetes-list-type is map"
        yield errors.field_required(f"{path}.{schemas.LIST_MAP_KEYS}", text)
    if schema.get("items") is None:
        text = "must have a schema if x-kubernetes-list-type is map"
        yield errors.field_required(f"{path}.items", text)
        return
    item = schemas.items(schema)
    if item is None:
        text = "must only have a single schema if x-kubernetes-list-type is map"
        yield errors.field_invalid(f"{path}.items", schema["items"], text)
        return
    if item.get("type") != "object":
        text = "must be object if parent array's x-kubernetes-list-type is map"
        yield errors.field_invalid(f"{path}.items.type", item.get("type") or "", text)
        return
    fields = schemas.properties(item)
    for index, key in enumerate(keys):
        if key not in fields:
            text = "entries must all be names of item properties"
            yield errors.field_invalid(f"{path}.{schemas.LIST_MAP_KEYS}", keys, text)
        elif fields[key].get("type") in ("array", "object"):
            text = "must be a scalar type if parent array's x-kubernetes-list-type is map"
            yield errors.field_invalid(f"{path}.items.properties[{key}].type", item["type"], text)
        if key in keys[:index]:
            text = "must not contain duplicate entries"
            yield errors.field_invalid(f"{path}.{schemas.LIST_MAP_KEYS}", keys, text)


def _validate_set_list_items(schema: Object, path: str) -> Iterable[FieldError]:
    item = schemas.items(schema)
    if schema.get(schemas.LIST_TYPE) != "set" or schema.get("type") != "array" or item is None:
        return
    text = "must be atomic as item of a list with x-kubernetes-list-type=set"
    list_type = item.get(schemas.LIST_TYPE)
    if item.get("type") == "array" and list_type not in (None, "atomic"):
        yield errors.field_invalid(f"{path}.items.{schemas.LIST_TYPE}", list_type, text)
    if item.get("type") == "object" and item.get(schemas.MAP_TYPE) != "atomic":
        yield errors.field_invalid(f"{path}.items.{schemas.MAP_TYPE}", list_type, text)


def _validate_list_map_keys(schema: Object, path: str) -> Iterable[FieldError]:
    item, list_type = schemas.items(schema), schema.get(schemas.LIST_TYPE)
    if item is None or list_type not in ("set", "map"):
        return
    if item.get("nullable"):
        text = f"cannot be nullable when x-kubernetes-list-type is {list_type}"
        yield errors.field_forbidden(f"{path}.items.nullable", text)
    if list_type == "set":
        return
    required_fields, fields = item.get("required") or (), schemas.properties(item)
    for key in schema.get(schemas.LIST_MAP_KEYS) or ():
        if key not in fields:
            continue
        key_path = f"{path}.items.properties[{key}]"
        if key not in required_fields and fields[key].get("default") is None:
            text = (
                "this property is in x-kubernetes-list-map-keys, so it must have a default or be a required "
                "property"
            )
            yield errors.field_required(f"{key_path}.default", text)
        if fields[key].get("nullable"):
            text = "this property is in x-kubernetes-list-map-keys, so it cannot be nullable"
            yield errors.field_forbidden(f"{key_path}.nullable", text)


def _validate_cel_rule_fields(schema: Object, path: str) -> Iterable[FieldError]:
    for index, rule in enumerate(schema[schemas.VALIDATIONS]):
        rule_path = f"{path}.{schemas.VALIDATIONS}[{index}]"
        text, message = rule.get("rule") or "", rule.get("message") or ""
        if not text.strip():
            yield errors.field_required(f"{rule_path}.rule", "rule is not specified")
        elif message and not message.strip():
            yield errors.field_invalid(f"{rule_path}.message", message, "must be non-empty if specified")
        elif _NEWLINES.search(message.strip()):
            yield errors.field_invalid(f"{rule_path}.message", message, "must not contain line breaks")
        elif _NEWLINES.search(text.strip()) and not message.strip():
            detail = "message must be specified if rule contains line breaks"
            yield errors.field_required(f"{rule_path}.message", detail)
        expression = rule.get("messageExpression") or ""
        if expression and not expression.strip():
            detail = "messageExpression must be non-empty if specified"
            yield errors.field_required(f"{rule_path}.messageExpression", detail)
        reason = rule.get("reason")
        if reason is not None and reason not in _REASONS:
            yield errors.field_not_supported(f"{rule_path}.reason", reason, _REASONS)
        field = rule.get("fieldPath") or ""
        if not field:
            continue
        if not field.strip():
            detail = "must be non-empty if specified"
            yield errors.field_invalid(f"{rule_path}.fieldPath", field, detail)
        if _NEWLINES.search(field):
            detail = "must not contain line breaks"
            yield errors.field_invalid(f"{rule_path}.fieldPath", field, detail)
        try:
            fieldpaths.resolve_field_path(field, schema)
        except fieldpaths.BadFieldPath:
            yield errors.field_invalid(f"{rule_path}.fieldPath", field, "must be a valid path")
