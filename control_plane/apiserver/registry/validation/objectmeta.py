"""Validation of ``metadata``, the same for every kind.

Source: k8s.io/apimachinery/pkg/api/validation/objectmeta.go.
"""

from collections.abc import Callable, Mapping
from typing import Any

from control_plane.api import errors, memo, validation_names
from control_plane.api.errors import FieldError
from control_plane.api.meta import Object
from control_plane.apiserver.registry import managed_entries

TOTAL_ANNOTATION_SIZE_LIMIT = 256 * 1024
_EXCLUSIVE_FINALIZERS = ("orphan", "foregroundDeletion")
_MAX_SHOWN_REFERENCES = 100


@memo.bounded_cache(65_536)
def label_problems(key: str, value: str) -> tuple[tuple[str, str], ...]:
    """Returns a label's errors as (value, message) pairs. Results are cached because labels repeat."""
    return tuple(
        [(key, message) for message in validation_names.is_qualified_name(key)]
        + [(value, message) for message in validation_names.is_label_value(value)]
    )


@memo.bounded_cache(16_384)
def annotation_key_problems(key: str) -> tuple[str, ...]:
    return tuple(validation_names.is_qualified_name(key.lower()))


@memo.bounded_cache(4096)
def finalizer_problems(name: str) -> tuple[str, ...]:
    return tuple(validation_names.is_qualified_name(name))


def validate_labels(labels: Mapping[str, str] | None, path: str, found: list[FieldError]) -> None:
    if not labels:
        return
    for key, value in labels.items():
        for text, message in label_problems(key, value):
            found.append(errors.field_invalid(path, text, message))


def validate_annotations(annotations: Mapping[str, str] | None, path: str, found: list[FieldError]) -> None:
    if not annotations:
        return
    size = 0
    for key, value in annotations.items():
        size += len(key) + len(value)
        for message in annotation_key_problems(key):
            found.append(errors.field_invalid(path, key, message))
    # Characters are at least one byte: only sizes near the limit need the exact count.
    if size > TOTAL_ANNOTATION_SIZE_LIMIT // 4:
        size = sum(len(key.encode()) + len(value.encode()) for key, value in annotations.items())
        if size > TOTAL_ANNOTATION_SIZE_LIMIT:
            found.append(errors.field_too_long(path, TOTAL_ANNOTATION_SIZE_LIMIT))


def _validate_owner_reference(reference: Object, path: str, field_errors: list[FieldError]) -> None:
    api_version = reference.get("apiVersion") or ""
    if not api_version:
        field_errors.append(errors.field_required(f"{path}.apiVersion", "must not be empty"))
    elif api_version.count("/") > 1 or api_version.endswith("/"):
        field_errors.append(
            errors.field_invalid(f"{path}.apiVersion", api_version, "must be <group>/<version> or <version>")
        )
    for field in ("kind", "name", "uid"):
        if not reference.get(field):
            field_errors.append(errors.field_required(f"{path}.{field}", "must not be empty"))
    if api_version in ("v1", "/v1") and reference.get("kind") == "Event":
        field_errors.append(
            errors.field_invalid(path, reference, "/v1, Kind=Event is disallowed from being an owner")
        )


def _validate_owner_references(references: list[Object], path: str, field_errors: list[FieldError]) -> None:
    controllers = []
    for index, reference in enumerate(references):
        _validate_owner_reference(reference, f"{path}[{index}]", field_errors)
        if reference.get("controller"):
            controllers.append(f"{reference.get('kind') or ''}/{reference.get('name') or ''}")
    # Each error repeats all references, so a long list gets only one error.
    extra_controllers = controllers[1:] if len(references) <= _MAX_SHOWN_REFERENCES else controllers[1:2]
    for name in extra_controllers:
        field_errors.append(
            errors.field_invalid(
                path,
                references,
                'Only one reference can have Controller set to true. Found "true" in references for '
                f"{controllers[0]} and {name}",
            )
        )


def _validate_finalizers(finalizers: list[str], path: str, field_errors: list[FieldError]) -> None:
    for name in finalizers:
        for message in finalizer_problems(name):
            field_errors.append(errors.field_invalid(path, name, message))
    if all(name in finalizers for name in _EXCLUSIVE_FINALIZERS):
        field_errors.append(
            errors.field_invalid(
                path, finalizers, "finalizer orphan and foregroundDeletion cannot be both set"
            )
        )


_STANDARD_FINALIZERS = frozenset(("kubernetes", "orphan", "foregroundDeletion"))


def validate_finalizers_are_qualified(meta: Mapping[str, Any]) -> list[FieldError]:
    """Reports finalizers without a domain prefix, which most built-in kinds reject."""
    text = "name is neither a standard finalizer name nor is it fully qualified"
    return [
        errors.field_invalid(f"metadata.finalizers[{index}]", name, text)
        for index, name in enumerate(meta.get("finalizers") or ())
        if "/" not in name and name not in _STANDARD_FINALIZERS
    ]


def validate_object_meta(
    meta: Mapping[str, Any],
    namespaced: bool,
    check_name: Callable[[str, bool], list[str]],
    path: str = "metadata",
) -> list[FieldError]:
    """Applies the metadata rules for both creation and updates."""
    field_errors: list[FieldError] = []
    generate_name = meta.get("generateName")
    if generate_name:
        field_errors += [
            errors.field_invalid(f"{path}.generateName", generate_name, message)
            for message in check_name(generate_name, True)
        ]
    name = meta.get("name")
    if not name:
        field_errors.append(errors.field_required(f"{path}.name", "name or generateName is required"))
    else:
        for message in check_name(name, False):
            field_errors.append(errors.field_invalid(f"{path}.name", name, message))
    namespace = meta.get("namespace")
    if namespaced:
        if not namespace:
            field_errors.append(errors.field_required(f"{path}.namespace"))
        else:
            for message in _namespace_problems(namespace):
                field_errors.append(errors.field_invalid(f"{path}.namespace", namespace, message))
    elif namespace:
        field_errors.append(errors.field_forbidden(f"{path}.namespace", "not allowed on this type"))
    if (meta.get("generation") or 0) < 0:
        field_errors.append(
            errors.field_invalid(
                f"{path}.generation", meta["generation"], "must be greater than or equal to 0"
            )
        )
    validate_labels(meta.get("labels"), f"{path}.labels", field_errors)
    validate_annotations(meta.get("annotations"), f"{path}.annotations", field_errors)
    references = meta.get("ownerReferences")
    if references:
        _validate_owner_references(references, f"{path}.ownerReferences", field_errors)
    finalizers = meta.get("finalizers")
    if finalizers:
        _validate_finalizers(finalizers, f"{path}.finalizers", field_errors)
    entries = meta.get("managedFields")
    if entries:
        field_errors += managed_entries.validate(entries, f"{path}.managedFields")
    return field_errors


@memo.bounded_cache(8192)
def _namespace_problems(namespace: str) -> tuple[str, ...]:
    return tuple(validation_names.is_dns1123_label(namespace))


#: In upstream's field order, each with its name in error messages.
_NOT_IN_TEMPLATES = (
    ("name", "name"),
    ("generateName", "generateName"),
    ("namespace", "namespace"),
    ("selfLink", "selfLink"),
    ("uid", "uID"),
    ("resourceVersion", "resourceVersion"),
    ("generation", "generation"),
    ("creationTimestamp", "creationTimestamp"),
    ("deletionTimestamp", "deletionTimestamp"),
    ("deletionGracePeriodSeconds", "deletionGracePeriodSeconds"),
    ("ownerReferences", "ownerReferences"),
    ("finalizers", "finalizers"),
    ("managedFields", "managedFields"),
)


def validate_template_metadata(meta: Mapping[str, Any], path: str, field_errors: list[FieldError]) -> None:
    """Validates a claim template's metadata, which may only have labels and annotations."""
    validate_annotations(meta.get("annotations"), f"{path}.annotations", field_errors)
    validate_labels(meta.get("labels"), f"{path}.labels", field_errors)
    for field, field_name in _NOT_IN_TEMPLATES:
        value = meta.get(field)
        if value or (value == 0 and field == "deletionGracePeriodSeconds"):
            field_errors.append(errors.field_forbidden(f"{path}.{field_name}", "cannot be set"))


_IMMUTABLE = (
    "name",
    "namespace",
    "uid",
    "creationTimestamp",
    "deletionTimestamp",
    "deletionGracePeriodSeconds",
)


def validate_object_meta_update(
    new: Mapping[str, Any], old: Mapping[str, Any], path: str = "metadata"
) -> list[FieldError]:
    """Checks the immutable metadata. Omitted system fields must already be copied from the old object."""
    field_errors: list[FieldError] = []
    if old.get("deletionTimestamp"):
        added_finalizers = sorted(set(new.get("finalizers") or ()) - set(old.get("finalizers") or ()))
        if added_finalizers:
            added_text = "[]string{" + ", ".join(f'"{name}"' for name in added_finalizers) + "}"
            field_errors.append(
                errors.field_forbidden(
                    f"{path}.finalizers",
                    "no new finalizers can be added if the object is being deleted, found new finalizers "
                    + added_text,
                )
            )
    if (new.get("generation") or 0) < (old.get("generation") or 0):
        field_errors.append(
            errors.field_invalid(f"{path}.generation", new.get("generation") or 0, "must not be decremented")
        )
    for field in _IMMUTABLE:
        if new.get(field) != old.get(field):
            field_errors.append(errors.field_invalid(f"{path}.{field}", new.get(field), "field is immutable"))
    return field_errors
