"""Validation of jobs and cron jobs.

Source: kubernetes/kubernetes pkg/apis/batch/validation/validation.go.
"""

from control_plane.api import errors, internal_types, selectors
from control_plane.api.errors import FieldError
from control_plane.api.meta import Object
from control_plane.apiserver.registry.validation import common, cron, job_policies, job_status, pods
from control_plane.apiserver.registry.validation.common import FieldErrors


def _validate_job_spec(spec: Object, path: str, field_errors: FieldErrors) -> None:
    names = (
        "parallelism",
        "completions",
        "activeDeadlineSeconds",
        "backoffLimit",
        "ttlSecondsAfterFinished",
        "backoffLimitPerIndex",
        "maxFailedIndexes",
    )
    common.validate_non_negative_fields(spec, names, path, field_errors)
    if spec.get("maxFailedIndexes") is not None and spec.get("backoffLimitPerIndex") is None:
        text = "when maxFailedIndexes is specified"
        field_errors.append(errors.field_required(f"{path}.backoffLimitPerIndex", text))
    job_policies.validate_managed_by(spec, path, field_errors)
    mode = spec.get("completionMode")
    common.validate_optional_enum(mode, ("NonIndexed", "Indexed"), f"{path}.completionMode", field_errors)
    job_policies.validate_per_index_limits(spec, path, field_errors)
    job_policies.validate_pod_failure_policy(spec, path, field_errors)
    job_policies.validate_success_policy(spec, path, field_errors)
    job_policies.validate_pod_replacement_policy(spec, path, field_errors)
    template = spec.get("template") or {}
    pods.validate_pod_template_spec(template, f"{path}.template", field_errors)
    _validate_restart_policy(
        spec, (template.get("spec") or {}).get("restartPolicy") or "", path, field_errors
    )


def _validate_restart_policy(spec: Object, policy: str, path: str, field_errors: FieldErrors) -> None:
    field_path = f"{path}.template.spec.restartPolicy"
    if policy in ("", "Always"):
        field_errors.append(errors.field_required(field_path, 'valid values: "OnFailure", "Never"'))
    elif policy not in ("OnFailure", "Never"):
        field_errors.append(errors.field_not_supported(field_path, policy, ("OnFailure", "Never")))
    elif policy != "Never" and spec.get("podFailurePolicy") is not None:
        text = 'only "Never" is supported when podFailurePolicy is specified'
        field_errors.append(errors.field_invalid(field_path, policy, text))


_CONTROLLER_UID_LABELS = ("controller-uid", "batch.kubernetes.io/controller-uid")
_JOB_NAME_LABELS = ("job-name", "batch.kubernetes.io/job-name")


def _validate_generated_selector(obj: Object, field_errors: FieldErrors) -> None:
    """Checks that the selector matches only the Job's UID, unless ``manualSelector`` is set.

    Source: validateGeneratedSelector.
    """
    spec, metadata = obj.get("spec") or {}, obj.get("metadata") or {}
    if spec.get("manualSelector") or spec.get("selector") is None:
        return
    labels = ((spec.get("template") or {}).get("metadata") or {}).get("labels") or {}
    uid, name = metadata.get("uid") or "", metadata.get("name") or ""
    path = "spec.template.metadata.labels"
    expected_labels: dict[str, str] = {}
    for uid_label, name_label in zip(_CONTROLLER_UID_LABELS, _JOB_NAME_LABELS, strict=True):
        expected_labels |= {uid_label: uid, name_label: name}
    for key, expected_value in expected_labels.items():
        if key not in labels:
            field_errors.append(errors.field_required(f"{path}[{key}]", f"must be '{expected_value}'"))
        elif labels[key] != expected_value:
            field_errors.append(errors.field_invalid(f"{path}[{key}]", labels, f"must be '{expected_value}'"))
    if not _selector_matches(spec["selector"], expected_labels):
        field_errors.append(
            errors.field_invalid("spec.selector", spec["selector"], "`selector` not auto-generated")
        )


def _selector_matches(selector: Object | None, labels: dict[str, str]) -> bool:
    try:
        return selectors.from_label_selector(selector).matches(labels)
    except selectors.SelectorError:
        return True  # An invalid selector is reported elsewhere.


def validate_job(obj: Object) -> list[FieldError]:
    field_errors: FieldErrors = []
    _validate_generated_selector(obj, field_errors)
    field_errors += _validate_job_spec_and_selector(obj)
    spec, name = obj.get("spec") or {}, (obj.get("metadata") or {}).get("name") or ""
    if spec.get("completionMode") == "Indexed" and (spec.get("completions") or 0) > 0:
        # Pod hostnames consist of the Job's name and the index.
        last_pod_name = f"{name}-{spec['completions'] - 1}"
        if common.dns_label_problems(last_pod_name):
            text = f"will not able to create pod with invalid DNS label: {last_pod_name}"
            field_errors.append(errors.field_invalid("metadata.name", name, text))
    return field_errors


def _validate_job_spec_and_selector(obj: Object) -> list[FieldError]:
    field_errors: FieldErrors = []
    spec = obj.get("spec") or {}
    _validate_job_spec(spec, "spec", field_errors)
    selector, selector_errors = spec.get("selector"), list[FieldError]()
    if selector is None:
        field_errors.append(errors.field_required("spec.selector"))
    else:
        common.validate_label_selector(selector, "spec.selector", selector_errors)
        field_errors += selector_errors
    labels = ((spec.get("template") or {}).get("metadata") or {}).get("labels")
    if not selector_errors and not _selector_matches(selector, labels or {}):
        text = "`selector` does not match template `labels`"
        field_errors.append(
            errors.field_invalid(
                "spec.template.metadata.labels", labels and dict(sorted(labels.items())), text
            )
        )
    return field_errors


validate_job_status_update = job_status.validate_job_status_update


_IMMUTABLE_FIELDS = {
    "completionMode": "*string",
    "podFailurePolicy": "*batch.PodFailurePolicy",
    "backoffLimitPerIndex": "*int",
    "managedBy": "*string",
    "successPolicy": "*batch.SuccessPolicy",
}


def validate_job_update(new: Object, old: Object) -> list[FieldError]:
    spec, old_spec = new.get("spec") or {}, old.get("spec") or {}
    if spec == old_spec:
        return []
    field_errors = common.newly_introduced_errors(_validate_job_spec_and_selector, new, old)
    completions = spec.get("completions")
    if completions != old_spec.get("completions"):
        if spec.get("completionMode") != "Indexed":
            field_errors.append(errors.field_invalid("spec.completions", completions, common.IMMUTABLE))
        elif completions is not None and completions != spec.get("parallelism"):
            text = "can only be modified in tandem with spec.parallelism"
            field_errors.append(errors.field_invalid("spec.completions", completions, text))
    common.validate_immutable(
        spec.get("selector"), old_spec.get("selector"), "spec.selector", field_errors, common.SELECTOR
    )
    if spec.get("template") != old_spec.get("template"):
        _validate_suspended_template_update(spec.get("template") or {}, old, field_errors)
    for field, type_name in _IMMUTABLE_FIELDS.items():
        common.validate_immutable(
            spec.get(field), old_spec.get(field), f"spec.{field}", field_errors, type_name
        )
    return field_errors


def _validate_suspended_template_update(template: Object, old: Object, field_errors: FieldErrors) -> None:
    """Labels, annotations, scheduling directives and container resources of a suspended Job may change.

    Source: validatePodTemplateUpdate; pkg/registry/batch/job/strategy.go (shouldAllowMutablePodTemplate).
    """
    old_spec, status = old.get("spec") or {}, old.get("status") or {}
    conditions = {item.get("type"): item.get("status") for item in status.get("conditions") or ()}
    is_stopped = not status.get("startTime") or conditions.get("Suspended") == "True"
    if not (old_spec.get("suspend") and is_stopped and not status.get("active")):
        field_errors.append(
            internal_types.field_invalid("spec.template", "core.PodTemplateSpec", template, common.IMMUTABLE)
        )
        return
    pod = template.get("spec") or {}
    if _immutable_pod_spec_fields(pod) != _immutable_pod_spec_fields(
        (old_spec.get("template") or {}).get("spec") or {}
    ):
        field_errors.append(
            internal_types.field_invalid("spec.template.spec", "core.PodSpec", pod, common.IMMUTABLE)
        )


def _immutable_pod_spec_fields(pod: Object) -> Object:
    """What stays fixed in the pod spec of a suspended Job."""
    immutable_fields = {
        key: value
        for key, value in pod.items()
        if key not in ("nodeSelector", "tolerations", "schedulingGates")
    }
    affinity = pod.get("affinity") or {}
    immutable_fields["affinity"] = {
        key: value for key, value in affinity.items() if key != "nodeAffinity" and value
    }
    for field in ("containers", "initContainers"):
        immutable_fields[field] = [{**container, "resources": None} for container in pod.get(field) or ()]
    return immutable_fields


def validate_cron_job(obj: Object) -> list[FieldError]:
    field_errors: FieldErrors = []
    _validate_cron_job_spec(obj.get("spec") or {}, field_errors)
    name = (obj.get("metadata") or {}).get("name") or ""
    if len(name) > 52:
        field_errors.append(errors.field_invalid("metadata.name", name, "must be no more than 52 characters"))
    return field_errors


def _time_zone_in_schedule_error(schedule: str) -> FieldError:
    text = "cannot use TZ or CRON_TZ in schedule, use timeZone field instead"
    return errors.field_invalid("spec.schedule", schedule, text)


def _validate_cron_job_spec(spec: Object, field_errors: FieldErrors) -> None:
    schedule = spec.get("schedule") or ""
    if not schedule:
        field_errors.append(errors.field_required("spec.schedule"))
    else:
        problem = cron.schedule_error(schedule)
        if problem:
            field_errors.append(errors.field_invalid("spec.schedule", schedule, problem))
        if "TZ" in schedule:
            field_errors.append(_time_zone_in_schedule_error(schedule))
    common.validate_non_negative_fields(spec, ("startingDeadlineSeconds",), "spec", field_errors)
    zone = spec.get("timeZone")
    if zone is not None:
        problem = cron.time_zone_error(zone)
        if problem:
            field_errors.append(errors.field_invalid("spec.timeZone", zone, problem))
    choices = ("Allow", "Forbid", "Replace")
    common.validate_required_enum(
        spec.get("concurrencyPolicy"), choices, "spec.concurrencyPolicy", field_errors
    )
    template, path = (spec.get("jobTemplate") or {}).get("spec") or {}, "spec.jobTemplate.spec"
    _validate_job_spec(template, path, field_errors)
    if template.get("selector") is not None:
        text = "`selector` will be auto-generated"
        field_errors.append(
            internal_types.field_invalid(f"{path}.selector", common.SELECTOR, template["selector"], text)
        )
    if template.get("manualSelector"):
        field_errors.append(errors.field_not_supported(f"{path}.manualSelector", True, ("nil", "false")))
    names = ("successfulJobsHistoryLimit", "failedJobsHistoryLimit")
    common.validate_non_negative_fields(spec, names, "spec", field_errors)


def validate_cron_job_update(new: Object, old: Object) -> list[FieldError]:
    """Validates a CronJob update. The name is not checked, because longer ones used to be allowed."""
    if new.get("spec") == old.get("spec"):
        return []

    def validate_spec(obj: Object) -> list[FieldError]:
        field_errors: FieldErrors = []
        _validate_cron_job_spec(obj.get("spec") or {}, field_errors)
        return field_errors

    field_errors = common.newly_introduced_errors(validate_spec, new, old)
    schedule = (new.get("spec") or {}).get("schedule") or ""
    if "TZ" in schedule and "TZ" in ((old.get("spec") or {}).get("schedule") or ""):
        # A schedule that already had a time zone may keep or change it.
        field_errors = [error for error in field_errors if error != _time_zone_in_schedule_error(schedule)]
        if (new.get("spec") or {}).get("timeZone") is not None:
            text = "cannot use both timeZone field and TZ or CRON_TZ in schedule"
            field_errors.append(errors.field_invalid("spec.schedule", schedule, text))
    return field_errors
