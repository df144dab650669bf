"""Validation of Job status: terminal states are final, and the counts must be consistent.

Source: kubernetes/kubernetes pkg/apis/batch/validation/validation.go (validateJobStatus,
ValidateJobStatusUpdate).
"""

from typing import Final

from control_plane.api import errors, internal_types
from control_plane.api.errors import FieldError
from control_plane.api.meta import Object
from control_plane.apiserver.registry.validation import common, job_policies
from control_plane.apiserver.registry.validation.common import FieldErrors

_CONDITIONS: Final = "status.conditions"


def _true_condition_types(obj: Object) -> set[str]:
    return {
        item.get("type") or ""
        for item in (obj.get("status") or {}).get("conditions") or ()
        if item.get("status") == "True"
    }


def _add_conditions_error(text: str, field_errors: FieldErrors) -> None:
    """Adds an error for ``status.conditions``. As upstream, it omits the value."""
    field_errors.append(errors.field_invalid_hidden(_CONDITIONS, text))


def _validate_status_invariants(obj: Object) -> list[FieldError]:
    field_errors: FieldErrors = []
    status = obj.get("status") or {}
    common.validate_non_negative_fields(
        status, ("active", "succeeded", "failed", "ready", "terminating"), "status", field_errors
    )
    uncounted_pods = status.get("uncountedTerminatedPods") or {}
    seen: set[str] = set()
    for field in ("succeeded", "failed"):
        for index, uid in enumerate(uncounted_pods.get(field) or ()):
            path = f"status.uncountedTerminatedPods.{field}[{index}]"
            if not uid:
                field_errors.append(errors.field_invalid(path, uid, "must not be empty"))
            elif uid in seen:
                field_errors.append(errors.field_duplicate(path, uid))
            seen.add(uid)
    true_types = _true_condition_types(obj)
    _validate_terminal_conditions(status, true_types, field_errors)
    if true_types & {"Complete", "Failed"}:
        _validate_finished_status(obj.get("spec") or {}, status, uncounted_pods, field_errors)
    _validate_index_lists(obj.get("spec") or {}, status, field_errors)
    ready_count = status.get("ready")
    if ready_count is not None and ready_count > (status.get("active") or 0):
        field_errors.append(
            errors.field_invalid("status.ready", ready_count, "cannot set more ready pods than active")
        )
    return field_errors


def _validate_terminal_conditions(status: Object, true_types: set[str], field_errors: FieldErrors) -> None:
    is_complete, completion_time = "Complete" in true_types, status.get("completionTime")
    if is_complete and "Failed" in true_types:
        _add_conditions_error("cannot set Complete=True and Failed=true conditions", field_errors)
    if is_complete and "FailureTarget" in true_types:
        _add_conditions_error("cannot set Complete=True and FailureTarget=true conditions", field_errors)
    field_path = "status.completionTime"
    if completion_time and not is_complete:
        text = "cannot set completionTime when there is no Complete=True condition"
        field_errors.append(errors.field_invalid(field_path, completion_time, text))
    if is_complete and not completion_time:
        field_errors.append(errors.field_required(field_path, "completionTime is required for Complete jobs"))
    if completion_time and status.get("startTime") and completion_time < status["startTime"]:
        field_errors.append(
            errors.field_invalid(field_path, completion_time, "must be equal to or after `startTime`")
        )
    if "Failed" in true_types and "FailureTarget" not in true_types:
        _add_conditions_error(
            "cannot set Failed=True condition without the FailureTarget=true condition", field_errors
        )
    if is_complete and "SuccessCriteriaMet" not in true_types:
        text = "cannot set Complete=True condition without the SuccessCriteriaMet=true condition"
        _add_conditions_error(text, field_errors)
    for condition_type, condition_name in (("Failed", "Failed"), ("FailureTarget", "FailureTarget")):
        if "SuccessCriteriaMet" in true_types and condition_type in true_types:
            _add_conditions_error(
                f"cannot set SuccessCriteriaMet=True and {condition_name}=true conditions", field_errors
            )


def _validate_finished_status(
    spec: Object, status: Object, uncounted_pods: Object, field_errors: FieldErrors
) -> None:
    for field in ("active", "terminating"):
        if status.get(field):
            text = f"{field}>0 is invalid for finished job"
            field_errors.append(errors.field_invalid(f"status.{field}", status[field], text))
    never_started = spec.get("suspend") and spec.get("completions") == 0
    if not status.get("startTime") and not never_started:
        field_errors.append(
            errors.field_required("status.startTime", "startTime is required for finished job")
        )
    if uncounted_pods.get("succeeded") or uncounted_pods.get("failed"):
        text = "must be empty for finished job"
        path, type_name = "status.uncountedTerminatedPods", "batch.UncountedTerminatedPods"
        field_errors.append(internal_types.field_invalid(path, type_name, uncounted_pods, text))


def _validate_index_lists(spec: Object, status: Object, field_errors: FieldErrors) -> None:
    completions = spec.get("completions")
    completed_indexes, failed_indexes = status.get("completedIndexes") or "", status.get("failedIndexes")
    completed_spans: list[tuple[int, int]] = []
    if completed_indexes and completions is not None:
        completed_spans, problem = job_policies.parse_index_ranges(completed_indexes, completions)
        if problem:
            text = f"error parsing completedIndexes: {problem}"
            field_errors.append(errors.field_invalid("status.completedIndexes", completed_indexes, text))
    if completed_indexes and spec.get("completionMode") != "Indexed":
        text = "cannot set non-empty completedIndexes when non-indexed completion mode"
        field_errors.append(errors.field_invalid("status.completedIndexes", completed_indexes, text))
    if failed_indexes is None:
        return
    path = "status.failedIndexes"
    if spec.get("backoffLimitPerIndex") is None:
        text = "cannot set non-null failedIndexes when backoffLimitPerIndex is null"
        field_errors.append(errors.field_invalid(path, failed_indexes, text))
    elif completions is not None:
        spans, problem = job_policies.parse_index_ranges(failed_indexes, completions)
        if problem:
            field_errors.append(
                errors.field_invalid(path, failed_indexes, f"error parsing failedIndexes: {problem}")
            )
        shared_index = _first_overlapping_index(completed_spans, spans)
        if shared_index is not None:
            text = f"failedIndexes and completedIndexes overlap at index: {shared_index}"
            field_errors.append(errors.field_invalid(path, failed_indexes, text))


def _first_overlapping_index(
    left_spans: list[tuple[int, int]], right_spans: list[tuple[int, int]]
) -> int | None:
    """Returns the first index that two sorted lists of ranges share."""
    left = right = 0
    while left < len(left_spans) and right < len(right_spans):
        low, high = (
            max(left_spans[left][0], right_spans[right][0]),
            min(left_spans[left][1], right_spans[right][1]),
        )
        if low <= high:
            return low
        if left_spans[left][0] <= right_spans[right][0]:
            left += 1
        else:
            right += 1
    return None


def validate_job_status_update(new: Object, old: Object) -> list[FieldError]:
    field_errors = common.newly_introduced_errors(_validate_status_invariants, new, old)
    status, old_status = new.get("status") or {}, old.get("status") or {}
    spec, true_types, old_true_types = (
        new.get("spec") or {},
        _true_condition_types(new),
        _true_condition_types(old),
    )
    for condition_type in ("Failed", "Complete", "FailureTarget"):
        if condition_type in old_true_types and condition_type not in true_types:
            _add_conditions_error(
                f"cannot disable the terminal {condition_type}=True condition", field_errors
            )
    is_elastic = spec.get("completionMode") == "Indexed" and spec.get("completions") == spec.get(
        "parallelism"
    )
    for field in ("failed",) if is_elastic else ("failed", "succeeded"):
        count = status.get(field) or 0
        if count < (old_status.get(field) or 0):
            text = f"cannot decrease the {field} counter"
            field_errors.append(errors.field_invalid(f"status.{field}", count, text))
    completion_time, old_time = status.get("completionTime"), old_status.get("completionTime")
    if completion_time and old_time and completion_time != old_time:
        field_errors.append(errors.field_invalid("status.completionTime", completion_time, common.IMMUTABLE))
    start = old_status.get("startTime")
    is_resuming = "Suspended" in old_true_types and "Suspended" not in true_types
    if start and status.get("startTime") != start and not spec.get("suspend") and not is_resuming:
        text = "field is immutable for unsuspended job once set"
        field_errors.append(errors.field_invalid("status.startTime", status.get("startTime"), text))
    if "SuccessCriteriaMet" in old_true_types and "SuccessCriteriaMet" not in true_types:
        _add_conditions_error("cannot disable the SuccessCriteriaMet=True condition", field_errors)
    if (
        "Complete" in old_true_types
        and "SuccessCriteriaMet" not in old_true_types
        and "SuccessCriteriaMet" in true_types
    ):
        text = "cannot set SuccessCriteriaMet=True for Job already has Complete=true conditions"
        _add_conditions_error(text, field_errors)
    return field_errors
