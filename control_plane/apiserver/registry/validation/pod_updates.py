"""Validation of pod updates, which can change only a few fields.

Source: kubernetes/kubernetes pkg/apis/core/validation/validation.go (ValidatePodUpdate and its siblings).
"""

from control_plane.api import errors, internal_types, validation_names
from control_plane.api.errors import FieldError
from control_plane.api.meta import Object
from control_plane.apiserver.registry.validation import common, pod_annotations, pod_status, pods, scheduling
from control_plane.apiserver.registry.validation.common import FieldErrors

_UPDATABLE = (
    "`spec.containers[*].image`,`spec.initContainers[*].image`,`spec.activeDeadlineSeconds`,"
    "`spec.tolerations` (only additions to existing tolerations),"
    "`spec.terminationGracePeriodSeconds` (allow it to be set to 1 if it was previously negative)"
)


def _with_old_images(containers: list[Object], images: list[Object]) -> list[Object]:
    """The new containers with the old ones' images, to compare the rest."""
    return [
        {**container, "image": old_container.get("image")}
        for container, old_container in zip(containers, images, strict=True)
    ]


def _validate_metadata_and_spec(obj: Object) -> list[FieldError]:
    field_errors: FieldErrors = []
    pods.validate_metadata_and_spec(obj, field_errors)
    return field_errors


def validate_pod_update(new: Object, old: Object) -> list[FieldError]:
    spec, old_spec = new.get("spec") or {}, old.get("spec") or {}
    spec_changed = spec != old_spec
    if not spec_changed:
        return pod_annotations.validate_update(new, old)
    field_errors = common.newly_introduced_errors(_validate_metadata_and_spec, new, old)
    field_errors += pod_annotations.validate_update(new, old)
    for field in ("containers", "initContainers"):
        if len(spec.get(field) or ()) != len(old_spec.get(field) or ()):
            text = "pod updates may not add or remove containers"
            field_errors.append(errors.field_forbidden(f"spec.{field}", text))
            return field_errors
    if not _validate_deadline_update(spec, old_spec, field_errors):
        return field_errors
    _validate_tolerations_update(spec, old_spec, field_errors)
    _validate_scheduling_gates_update(spec, old_spec, field_errors)
    comparable_spec = _revert_updatable_fields(spec, old_spec, field_errors)
    if comparable_spec != old_spec:
        difference = internal_types.unified_diff("core.PodSpec", old_spec, comparable_spec)
        text = f"pod updates may not change fields other than {_UPDATABLE}\n{difference}"
        field_errors.append(errors.field_forbidden("spec", text))
    return field_errors


def _revert_updatable_fields(spec: Object, old_spec: Object, field_errors: FieldErrors) -> Object:
    """The new spec with the old one's values of everything that may change."""
    comparable_spec = dict(spec)
    for field in ("containers", "initContainers"):
        if spec.get(field):
            comparable_spec[field] = _with_old_images(spec[field], old_spec[field])
    for field in ("activeDeadlineSeconds", "tolerations", "schedulingGates"):
        _copy_field(comparable_spec, old_spec, field)
    grace = old_spec.get("terminationGracePeriodSeconds")
    if grace is not None and grace < 0 and spec.get("terminationGracePeriodSeconds") == 1:
        _copy_field(comparable_spec, old_spec, "terminationGracePeriodSeconds")
    if old_spec.get("schedulingGates"):
        # A pod with scheduling gates can still tighten its node constraints.
        _validate_node_selector_update(spec, old_spec, field_errors)
        _copy_field(comparable_spec, old_spec, "nodeSelector")
        affinity = _validate_and_revert_node_affinity(
            spec.get("affinity"), old_spec.get("affinity"), field_errors
        )
        if affinity:
            comparable_spec["affinity"] = affinity
        else:
            _copy_field(comparable_spec, old_spec if not old_spec.get("affinity") else {}, "affinity")
    return comparable_spec


def _copy_field(target: Object, source: Object, field: str) -> None:
    if field in source:
        target[field] = source[field]
    else:
        target.pop(field, None)


def _validate_deadline_update(spec: Object, old_spec: Object, field_errors: FieldErrors) -> bool:
    """Validates a change of ``activeDeadlineSeconds``, and returns whether validation should continue."""
    path = "spec.activeDeadlineSeconds"
    new, old = spec.get("activeDeadlineSeconds"), old_spec.get("activeDeadlineSeconds")
    if new is None:
        if old is not None:
            text = "must not update from a positive integer to nil value"
            field_errors.append(errors.field_invalid(path, None, text))
        return True
    if not 0 <= new <= 2**31 - 1:
        text = validation_names.inclusive_range_error(0, 2**31 - 1)
        field_errors.append(errors.field_invalid(path, new, text))
        return False
    if old is not None and old < new:
        field_errors.append(errors.field_invalid(path, new, "must be less than or equal to previous value"))
        return False
    return True


def _validate_tolerations_update(spec: Object, old_spec: Object, field_errors: FieldErrors) -> None:
    new, old = spec.get("tolerations") or [], old_spec.get("tolerations") or []
    if new == old:
        return

    def without_seconds(toleration: Object) -> Object:
        return {key: value for key, value in toleration.items() if key != "tolerationSeconds"}

    new_set = {frozenset(without_seconds(item).items()) for item in new}
    if any(frozenset(without_seconds(item).items()) not in new_set for item in old):
        text = "existing toleration can not be modified except its tolerationSeconds"
        field_errors.append(errors.field_forbidden("spec.tolerations", text))
    scheduling.validate_tolerations(new, "spec.tolerations", field_errors)


def _validate_scheduling_gates_update(spec: Object, old_spec: Object, field_errors: FieldErrors) -> None:
    old_gates = {gate.get("name") or "" for gate in old_spec.get("schedulingGates") or ()}
    for index, gate in enumerate(spec.get("schedulingGates") or ()):
        name = gate.get("name") or ""
        if name not in old_gates:
            text = f"only deletion is allowed, but found new scheduling gate '{name}'"
            field_errors.append(errors.field_forbidden(f"spec.schedulingGates[{index}].name", text))


def _validate_node_selector_update(spec: Object, old_spec: Object, field_errors: FieldErrors) -> None:
    new, old = spec.get("nodeSelector") or {}, old_spec.get("nodeSelector") or {}
    path = "spec.nodeSelector"
    if any(new.get(key) != value for key, value in old.items()):
        text = "only additions to spec.nodeSelector are allowed (no mutations or deletions)"
        field_errors.append(errors.field_invalid(path, new, text))


_REQUIRED = "requiredDuringSchedulingIgnoredDuringExecution"
_ONLY_ADDITIONS_MESSAGE = "only additions are allowed (no mutations or deletions)"


def _validate_and_revert_node_affinity(
    new: Object | None, old: Object | None, field_errors: FieldErrors
) -> Object:
    """The new affinity with the old one's node affinity, which may be narrowed, not widened.

    Source: validateNodeAffinityMutation.
    """
    new_affinity, old_affinity = (new or {}).get("nodeAffinity"), (old or {}).get("nodeAffinity")
    if new_affinity != old_affinity:
        path = f"spec.affinity.nodeAffinity.{_REQUIRED}"
        terms = ((old_affinity or {}).get(_REQUIRED) or {}).get("nodeSelectorTerms") or []
        new_terms = ((new_affinity or {}).get(_REQUIRED) or {}).get("nodeSelectorTerms") or []
        if terms and len(terms) != len(new_terms):
            text = "no additions/deletions to non-empty NodeSelectorTerms list are allowed"
            field_errors.append(errors.field_invalid(f"{path}.nodeSelectorTerms", new_terms, text))
        elif terms:
            for index, term in enumerate(terms):
                _validate_selector_term_update(
                    new_terms[index], term, f"{path}.nodeSelectorTerms[{index}]", field_errors
                )
    result = {key: value for key, value in (new or {}).items() if key != "nodeAffinity"}
    if old_affinity is not None:
        result["nodeAffinity"] = old_affinity
    return result


def _validate_selector_term_update(new: Object, old: Object, path: str, field_errors: FieldErrors) -> None:
    """Allows only appending requirements to a term. An empty term matches nothing and must stay empty."""
    if not old.get("matchExpressions") and not old.get("matchFields"):
        if new.get("matchExpressions") or new.get("matchFields"):
            field_errors.append(errors.field_invalid(path, new, _ONLY_ADDITIONS_MESSAGE))
        return
    for field in ("matchExpressions", "matchFields"):
        old_items, new_items = old.get(field) or [], new.get(field) or []
        if new_items[: len(old_items)] != old_items:
            field_errors.append(errors.field_invalid(path, new, _ONLY_ADDITIONS_MESSAGE))
            return


# ---- ephemeral containers


def validate_ephemeral_containers_update(new: Object, old: Object) -> list[FieldError]:
    """Ephemeral containers may be added and never changed or removed."""
    if pods.MIRROR in ((old.get("metadata") or {}).get("annotations") or {}):
        return [
            errors.field_forbidden(common.WHOLE_OBJECT, "static pods do not support ephemeral containers")
        ]
    field_errors = common.newly_introduced_errors(_validate_metadata_and_spec, new, old)
    path = "spec.ephemeralContainers"
    new_containers = {item.get("name"): item for item in new["spec"].get("ephemeralContainers") or ()}
    for item in (old.get("spec") or {}).get("ephemeralContainers") or ():
        name = item.get("name")
        if name not in new_containers:
            text = f'existing ephemeral containers "{name}" may not be removed\n'
            field_errors.append(errors.field_forbidden(path, text))
        elif new_containers[name] != item:
            difference = internal_types.unified_diff("core.EphemeralContainer", item, new_containers[name])
            text = f'existing ephemeral containers "{name}" may not be changed\n{difference}'
            field_errors.append(errors.field_forbidden(path, text))
    return field_errors


#: Validates the status that kubelets report.
validate_pod_status_update = pod_status.validate_status_update
