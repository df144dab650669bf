"""Validates CRDs with upstream's messages.

Upstream validates its internal representation, which moves fields that all versions share (schema,
subresources, columns, selectable fields) to the top of ``spec``. Error paths follow that layout.

Source: kubernetes/apiextensions-apiserver pkg/apis/apiextensions/validation/validation.go,
pkg/apis/apiextensions/v1/conversion.go.
"""

from collections.abc import Iterable
from typing import Any

from control_plane.api import errors, validation_names
from control_plane.api.errors import FieldError
from control_plane.api.meta import Object
from control_plane.apiserver.apiextensions import (
    api_approval,
    conversion_validation,
    crd_info,
    fieldpaths,
    internal_form,
    schema_validation,
    schemas,
)
from control_plane.apiserver.registry.validation import common

_COLUMN_TYPES = ("boolean", "date", "integer", "number", "string")
_COLUMN_FORMATS = (
    "byte", "date", "date-time", "double", "float", "int32", "int64", "password",
)  # fmt: skip
_MAX_WARNING_LENGTH = 256


def validate(obj: Object) -> list[FieldError]:
    field_errors = _validate_spec(obj.get("spec") or {}, schema_validation.Options(), established=False)
    field_errors += validate_status(obj)
    field_errors += _validate_stored_versions(obj)
    field_errors += _validate_api_approval(obj, None)
    field_errors += _validate_preserve_unknown_fields(obj, None)
    return field_errors


def validate_update(new: Object, old: Object) -> list[FieldError]:
    spec, old_spec = new.get("spec") or {}, old.get("spec") or {}
    is_established = crd_info.is_condition_true(old, "Established")
    field_errors = _validate_spec(spec, schema_validation.Options(), established=is_established, old=old_spec)
    if field_errors:
        # Finding the tolerated errors scans all old schemas, which few updates need.
        options = schema_validation.Options.for_update(old_spec, spec)
        field_errors = _validate_spec(spec, options, established=is_established, old=old_spec)
    names, old_names = spec.get("names") or {}, old_spec.get("names") or {}
    if is_established:
        _validate_immutable(spec.get("scope"), old_spec.get("scope"), "spec.scope", field_errors)
        _validate_immutable(names.get("kind"), old_names.get("kind"), "spec.names.kind", field_errors)
    _validate_immutable(spec.get("group"), old_spec.get("group"), "spec.group", field_errors)
    _validate_immutable(names.get("plural"), old_names.get("plural"), "spec.names.plural", field_errors)
    field_errors += validate_status(new)
    field_errors += _validate_stored_versions(new)
    field_errors += _validate_api_approval(new, old)
    field_errors += _validate_preserve_unknown_fields(new, old)
    return field_errors


def validate_status_update(new: Object, old: Object) -> list[FieldError]:
    return validate_status(new)


def _validate_immutable(value: Any, old: Any, path: str, field_errors: list[FieldError]) -> None:
    if value != old:
        field_errors.append(errors.field_invalid(path, value, common.IMMUTABLE))


def validate_status(obj: Object) -> list[FieldError]:
    names = (obj.get("status") or {}).get("acceptedNames") or {}
    return list(_validate_names(names, "status.acceptedNames"))


def _validate_stored_versions(obj: Object) -> list[FieldError]:
    path = "status.storedVersions"
    stored_versions = (obj.get("status") or {}).get("storedVersions") or []
    if not stored_versions:
        return [errors.field_invalid(path, None, "must have at least one stored version")]
    field_errors: list[FieldError] = []
    unmatched_versions = {name: index for index, name in enumerate(stored_versions)}
    for version in (obj.get("spec") or {}).get("versions") or ():
        name = version.get("name") or ""
        if unmatched_versions.pop(name, None) is None and version.get("storage"):
            field_errors.append(
                errors.field_invalid(path, stored_versions, f"must have the storage version {name}")
            )
    for name, index in unmatched_versions.items():
        text = (
            f"missing from spec.versions; {name} was previously a storage version, and must remain in "
            "spec.versions until a storage migration ensures no data remains persisted in "
            f"{name} and removes {name} from status.storedVersions"
        )
        field_errors.append(errors.field_invalid(f"{path}[{index}]", name, text))
    return field_errors


def _validate_api_approval(new: Object, old: Object | None) -> list[FieldError]:
    if not api_approval.is_protected_group((new.get("spec") or {}).get("group") or ""):
        return []
    annotations = (new.get("metadata") or {}).get("annotations")
    state, reason = api_approval.approval_state(annotations)
    if (
        old is not None
        and api_approval.approval_state((old.get("metadata") or {}).get("annotations"))[0] == state
    ):
        return []
    path = f"metadata.annotations[{api_approval.APPROVED_ANNOTATION}]"
    if state == "Invalid":
        return [errors.field_invalid(path, (annotations or {})[api_approval.APPROVED_ANNOTATION], reason)]
    if state == "Missing":
        return [errors.field_required(path, reason)]
    return []


def _validate_preserve_unknown_fields(new: Object, old: Object | None) -> list[FieldError]:
    if old is not None and (old.get("spec") or {}).get("preserveUnknownFields"):
        return []
    spec = new.get("spec") or {}
    if spec.get("preserveUnknownFields"):
        path, field_errors = "spec.preserveUnknownFields", list[FieldError]()
        if any(_has_defaults(_version_schema(version)) for version in spec.get("versions") or ()):
            text = "must be false in order to use defaults in the schema"
            field_errors.append(errors.field_invalid(path, True, text))
        text = (
            "cannot set to true, set x-kubernetes-preserve-unknown-fields to true in spec.versions[*].schema "
            "instead"
        )
        return [*field_errors, errors.field_invalid(path, True, text)]
    return []


def _has_defaults(schema: Object | None) -> bool:
    return schema is not None and schemas.has_matching_subschema(
        schema, lambda node: node.get("default") is not None
    )


def _validate_spec(
    spec: Object, options: schema_validation.Options, *, established: bool, old: Object | None = None
) -> list[FieldError]:
    field_errors: list[FieldError] = []
    group = spec.get("group") or ""
    if not group:
        field_errors.append(errors.field_required("spec.group"))
    elif problems := validation_names.is_dns1123_subdomain(group):
        field_errors.append(errors.field_invalid("spec.group", group, ",".join(problems)))
    elif "." not in group:
        field_errors.append(
            errors.field_invalid("spec.group", group, "should be a domain with at least one dot")
        )
    _validate_enum(spec.get("scope"), ("Cluster", "Namespaced"), "spec.scope", field_errors)
    versions: list[Object] = spec.get("versions") or []
    for index, version in enumerate(versions):
        if _version_schema(version) is None and (options.require_schema or version.get("served")):
            path = f"spec.versions[{index}].schema.openAPIV3Schema"
            reason = "" if options.require_schema else "because otherwise all fields are pruned"
            field_errors.append(errors.field_required(path, reason))
    common_fields = _fields_shared_by_versions(versions)
    names: set[str] = set()
    for index, version in enumerate(versions):
        name = version.get("name") or ""
        path = f"spec.versions[{index}]"
        if problems := validation_names.is_dns1035_label(name):
            field_errors.append(errors.field_invalid(f"{path}.name", name, ",".join(problems)))
        field_errors += _validate_version(version, path, common_fields, options)
        names.add(name)
    if len(names) != len(versions):
        internal_versions = internal_form.format_versions(versions, common_fields)
        field_errors.append(
            internal_form.invalid_error(
                "spec.versions", internal_versions, "must contain unique version names"
            )
        )
    if sum(1 for version in versions if version.get("storage")) != 1:
        text = "must have exactly one version marked as storage version"
        reported_versions = None
        if spec.get("versions") is not None:
            reported_versions = internal_form.format_versions(versions, common_fields)
        field_errors.append(internal_form.invalid_error("spec.versions", reported_versions, text))
    # Upstream's internal form names the first version once more.
    first_name = versions[0].get("name") if versions else ""
    if first_name and (problems := validation_names.is_dns1035_label(first_name)):
        field_errors.append(errors.field_invalid("spec.version", first_name, ",".join(problems)))
    spec_names = spec.get("names") or {}
    for field in ("plural", "singular", "kind", "listKind"):
        if not spec_names.get(field):
            field_errors.append(errors.field_required(f"spec.names.{field}"))
    field_errors += _validate_names(spec_names, "spec.names")
    field_errors += _validate_top_level_fields(versions, common_fields, options)
    field_errors += conversion_validation.validate(spec, established, old)
    return field_errors


def _validate_enum(
    value: Any, accepted_values: Iterable[str], path: str, field_errors: list[FieldError]
) -> None:
    if not value:
        field_errors.append(errors.field_required(path))
    elif value not in accepted_values:
        field_errors.append(errors.field_not_supported(path, value, accepted_values))


def _version_schema(version: Object) -> Object | None:
    schema: Object | None = (version.get("schema") or {}).get("openAPIV3Schema")
    return schema


def _fields_shared_by_versions(versions: list[Object]) -> frozenset[str]:
    """Returns the fields that are identical in all versions, which upstream moves to the top level."""
    if not versions:
        return frozenset()
    first_version = versions[0]
    return frozenset(
        field
        for field in ("schema", "subresources", "additionalPrinterColumns", "selectableFields")
        if first_version.get(field)
        and all(version.get(field) == first_version.get(field) for version in versions)
    )


def _validate_version(
    version: Object, path: str, top_level_fields: frozenset[str], options: schema_validation.Options
) -> Iterable[FieldError]:
    for problem in _deprecation_warning_errors(version):
        field_path = f"{path}.deprecationWarning"
        yield errors.field_invalid(field_path, version.get("deprecationWarning"), problem)
    schema = _version_schema(version)
    if schema is not None and "schema" not in top_level_fields:
        yield from schema_validation.validate(
            schema,
            f"{path}.schema",
            _has_status_subresource(version),
            options.for_version(version.get("name") or ""),
        )
    if "subresources" not in top_level_fields:
        yield from _validate_subresources(version.get("subresources") or {}, f"{path}.subresources")
    if "additionalPrinterColumns" not in top_level_fields:
        yield from _validate_printer_columns(version, f"{path}.additionalPrinterColumns")
    if version.get("selectableFields") and "selectableFields" not in top_level_fields:
        yield from _validate_selectable_fields(version, f"{path}.selectableFields", options)


def _validate_top_level_fields(
    versions: list[Object], top_level_fields: frozenset[str], options: schema_validation.Options
) -> Iterable[FieldError]:
    if not versions:
        return
    first_version = versions[0]
    if "schema" in top_level_fields:
        has_status = any(_has_status_subresource(version) for version in versions)
        schema = _version_schema(first_version)
        if schema is not None:
            yield from schema_validation.validate(
                schema, "spec.validation", has_status, options.for_version(first_version.get("name") or "")
            )
    if "subresources" in top_level_fields:
        yield from _validate_subresources(first_version["subresources"], "spec.subresources")
    if "additionalPrinterColumns" in top_level_fields:
        yield from _validate_printer_columns(first_version, "spec.additionalPrinterColumns")
    if "selectableFields" in top_level_fields:
        yield from _validate_selectable_fields(first_version, "spec.selectableFields", options)


def _has_status_subresource(version: Object) -> bool:
    return (version.get("subresources") or {}).get("status") is not None


def _deprecation_warning_errors(version: Object) -> Iterable[str]:
    warning = version.get("deprecationWarning")
    if warning is None:
        return
    if not version.get("deprecated"):
        yield "can only be set for deprecated versions"
        return
    if len(warning.encode()) > _MAX_WARNING_LENGTH:
        yield f"must be <= {_MAX_WARNING_LENGTH} characters long"
    if not warning:
        yield "must not be an empty string"
    for index, letter in enumerate(warning):
        if not letter.isprintable():
            yield (
                "must only contain printable UTF-8 characters; non-printable character found at index "
                f"{index}"
            )
            break


def _validate_names(names: Object, path: str) -> Iterable[FieldError]:
    for field in ("plural", "singular"):
        text = names.get(field)
        if text and (problems := validation_names.is_dns1035_label(text)):
            yield errors.field_invalid(f"{path}.{field}", text, ",".join(problems))
    for field in ("kind", "listKind"):
        text = names.get(field)
        if text and (problems := validation_names.is_dns1035_label(text.lower())):
            detail = "may have mixed case, but should otherwise match: " + ",".join(problems)
            yield errors.field_invalid(f"{path}.{field}", text, detail)
    for field in ("shortNames", "categories"):
        for index, text in enumerate(names.get(field) or ()):
            if problems := validation_names.is_dns1035_label(text):
                yield errors.field_invalid(f"{path}.{field}[{index}]", text, ",".join(problems))
    if names.get("kind") and names.get("kind") == names.get("listKind"):
        text = "kind and listKind may not be the same"
        yield errors.field_invalid(f"{path}.listKind", names["listKind"], text)


def _validate_printer_columns(version: Object, path: str) -> Iterable[FieldError]:
    for index, column in enumerate(version.get("additionalPrinterColumns") or ()):
        field_path = f"{path}[{index}]"
        if not column.get("name"):
            yield errors.field_required(f"{field_path}.name")
        column_type, column_format = column.get("type") or "", column.get("format") or ""
        choices = f"must be one of {','.join(_COLUMN_TYPES)}"
        if not column_type:
            yield errors.field_required(f"{field_path}.type", choices)
        elif column_type not in _COLUMN_TYPES:
            yield errors.field_invalid(f"{field_path}.type", column_type, choices)
        if column_format and column_format not in _COLUMN_FORMATS:
            text = f"must be one of {','.join(_COLUMN_FORMATS)}"
            yield errors.field_invalid(f"{field_path}.format", column_format, text)
        if not column.get("jsonPath"):
            yield errors.field_required(f"{field_path}.JSONPath")
        else:
            yield from _validate_simple_json_path(column["jsonPath"], f"{field_path}.JSONPath")


def _validate_simple_json_path(text: str, path: str) -> Iterable[FieldError]:
    if not text.startswith("."):
        yield errors.field_invalid(path, text, "must be a simple json path starting with .")


def _validate_subresources(subresources: Object, path: str) -> Iterable[FieldError]:
    scale = subresources.get("scale")
    if not isinstance(scale, dict):
        return
    for field, prefixes, is_required in (
        ("specReplicasPath", (".spec.",), True),
        ("statusReplicasPath", (".status.",), True),
        ("labelSelectorPath", (".spec.", ".status."), False),
    ):
        text, field_path = scale.get(field) or "", f"{path}.scale.{field}"
        if not text:
            if is_required:
                yield errors.field_required(field_path)
            continue
        problems = list(_validate_simple_json_path(text, field_path))
        if problems:
            yield from problems
        elif not text.startswith(prefixes):
            parent = prefixes[0].rstrip(".") if len(prefixes) == 1 else "either .spec or .status"
            yield errors.field_invalid(field_path, text, f"should be a json path under {parent}")


def _validate_selectable_fields(
    version: Object, path: str, options: schema_validation.Options
) -> Iterable[FieldError]:
    schema = _version_schema(version)
    if schema is None:
        text = "may only be set when `version.schema.openAPIV3Schema` is not included"
        if path == "spec.selectableFields":
            text = "may only be set when validations.schema is included"
        yield errors.field_invalid(path, "", text)
        return
    seen: set[str] = set()
    for index, field in enumerate(version["selectableFields"]):
        field_path, text = f"{path}[{index}].jsonPath", field.get("jsonPath") or ""
        if not text:
            yield errors.field_required(field_path)
            continue
        try:
            names, target = fieldpaths.resolve_field_path(text, schema, arrays=False)
        except fieldpaths.BadFieldPath as error:
            yield errors.field_invalid(field_path, text, f"is an invalid path: {error}")
            continue
        if names.startswith(".metadata"):
            yield errors.field_invalid(field_path, text, "must not point to fields in metadata")
        if target.get("type") not in ("string", "boolean", "integer"):
            detail = (
                "must point to a field of type string, boolean or integer. Enum string fields and strings "
                "with formats are allowed."
            )
            yield errors.field_invalid(field_path, text, detail)
        if names in seen:
            yield errors.field_duplicate(field_path, text)
        seen.add(names)
    limit = schema_validation.MAX_SELECTABLE
    if len(seen) > limit and version.get("name") not in options.many_selectable:
        yield errors.field_too_many(path, len(seen), limit)
