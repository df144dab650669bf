"""Applies the patches that mutating admission policies produce.

Source: k8s.io/apiserver/pkg/admission/plugin/policy/mutating/patch/{json_patch,smd}.go.
"""

from typing import Any

from control_plane.api import errors, patch
from control_plane.api.meta import Object
from control_plane.api.structured import types as structured
from control_plane.apiserver import offloading
from control_plane.apiserver.admission import matching
from control_plane.apiserver.admission.interface import AdmissionAttributes
from control_plane.apiserver.admission.policy.selection import Kinds
lazy from control_plane.apiserver.admission.policy import evaluation


class NotApplicable(Exception):
    """The patch cannot be applied to the object."""


async def apply_mutation(
    mutation_patch: evaluation.Patch, inputs: evaluation.Inputs, attributes: AdmissionAttributes, kinds: Kinds
) -> None:
    """Replaces the request's object. Raises: NotApplicable, StatusError."""
    assert inputs.obj is not None
    if mutation_patch.operations is not None:
        patched_obj = await offloading.run(_apply_json_patch, inputs.obj, mutation_patch.operations)
    else:
        patched_obj = await offloading.run(
            _merge_apply_configuration, inputs, mutation_patch.configuration or {}, kinds
        )
    if patched_obj is None:
        return
    matched_resource = inputs.matched
    requested_resource = matching.requested_resource(attributes)
    result = patched_obj
    # Checking prunes, and this version of a custom resource may lack fields of the requested one.
    is_checked_later = matching.is_other_custom_version(matched_resource, requested_resource) and (
        result.get("apiVersion") == inputs.obj.get("apiVersion")
    )
    if not is_checked_later:
        result = await _check(kinds, result, matched_resource)
    await offloading.run(kinds.default, result, matched_resource)
    if matched_resource.kind != requested_resource.kind:
        result = await kinds.convert(result, matched_resource, requested_resource)
    attributes.object = await _check(kinds, result, requested_resource) if is_checked_later else result


async def _check(kinds: Kinds, obj: Object, matched: matching.MatchedResource) -> Object:
    try:
        return await offloading.run(kinds.check, obj, matched)
    except errors.StatusError as error:
        raise errors.internal_error(error.message) from error


def _apply_json_patch(obj: Object, operations: list[Any]) -> Object | None:
    """Applies a JSON patch. Returns None if a ``test`` operation fails, which means no change."""
    try:
        patched_obj = patch.apply_json_patch(obj, operations)
    except errors.StatusError as error:
        if patch.is_failed_test_operation(error):
            return None
        raise NotApplicable(f"JSON Patch: {error.__cause__ or error.message}") from error
    if not isinstance(patched_obj, dict):
        raise NotApplicable("JSON Patch: the patched object is not an object")
    return patched_obj


def _merge_apply_configuration(inputs: evaluation.Inputs, configuration: Object, kinds: Kinds) -> Object:
    assert inputs.obj is not None
    type_ = kinds.field_manager_type(inputs.matched)
    if type_ is None:
        raise errors.service_unavailable(
            f"Resource kind {_format_gvk(inputs)} not found. There can be a delay between when "
            "CustomResourceDefinitions are created and when they are available."
        )
    applied_config = {
        **configuration,
        "apiVersion": inputs.matched.kind.api_version,
        "kind": inputs.matched.kind.kind,
    }
    problems: list[str] = []
    type_.check(applied_config, "", problems)
    if problems:
        raise NotApplicable(
            f"error applying patch: failed to convert patch object to typed object: {'; '.join(problems)}"
        )
    atomic_paths = _atomic_paths(type_, applied_config, "")
    if atomic_paths:
        raise NotApplicable(
            "error applying patch: invalid ApplyConfiguration: may not mutate atomic arrays, maps or "
            f"structs: {', '.join(atomic_paths)}"
        )
    merged_obj: Object = type_.merge(inputs.obj, applied_config)
    return merged_obj


def _atomic_paths(type_: structured.Type, value: Any, path: str) -> list[str]:
    """Returns the paths of atomic values, whose existing content a merge would overwrite."""
    paths: list[str] = []
    if isinstance(type_, structured.AtomicMap):
        if isinstance(value, dict):
            paths.append(path)
        return paths
    if isinstance(type_, structured.AtomicList):
        if isinstance(value, list):
            paths.append(path)
        return paths
    if isinstance(value, dict) and isinstance(type_, structured.GranularMap):
        for name, item in value.items():
            field_type = type_.declared_fields.get(name)
            if field_type is not None:
                paths += _atomic_paths(field_type[1], item, f"{path}.{name}")
    elif isinstance(value, list) and isinstance(type_, structured.AssociativeList):
        for index, item in enumerate(value):
            paths += _atomic_paths(type_.element_type, item, f"{path}[{index}]")
    return paths


def _format_gvk(inputs: evaluation.Inputs) -> str:
    kind = inputs.matched.kind
    return f"{kind.api_version}, Kind={kind.kind}"
