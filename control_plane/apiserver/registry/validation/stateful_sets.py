"""Validation of stateful sets.

Source: kubernetes/kubernetes pkg/apis/apps/validation/validation.go (ValidateStatefulSetSpec).
"""

from functools import partial

from control_plane.api import errors, internal_types, selectors
from control_plane.api.errors import FieldError
from control_plane.api.meta import Object
from control_plane.apiserver.registry.validation import common, pods, pvc_specs
from control_plane.apiserver.registry.validation.common import FieldErrors


def validate_stateful_set(obj: Object, *, updated: bool = False) -> list[FieldError]:
    """Validates a StatefulSet. Updates skip the immutable claim templates and service name."""
    field_errors: FieldErrors = []
    spec = obj.get("spec") or {}
    _validate_policies_and_strategy(spec, field_errors)
    claims = () if updated else spec.get("volumeClaimTemplates") or ()
    for index, claim in enumerate(claims):
        pvc_specs.validate(claim.get("spec") or {}, f"spec.volumeClaimTemplates[{index}].spec", field_errors)
    common.validate_non_negative_fields(spec, ("replicas", "minReadySeconds"), "spec", field_errors)
    common.validate_non_negative_fields(spec.get("ordinals") or {}, ("start",), "spec.ordinals", field_errors)
    if spec.get("serviceName") and not updated:
        common.validate_dns_label(spec["serviceName"], "spec.serviceName", field_errors)
    if _validate_selector(spec, field_errors):
        pods.validate_pod_template_spec(_template_with_identity(spec), "spec.template", field_errors)
    pod = (spec.get("template") or {}).get("spec") or {}
    if pod.get("restartPolicy") != "Always":
        path = "spec.template.spec.restartPolicy"
        field_errors.append(errors.field_not_supported(path, pod.get("restartPolicy") or "", ("Always",)))
    if pod.get("activeDeadlineSeconds") is not None:
        path = "spec.template.spec.activeDeadlineSeconds"
        text = "activeDeadlineSeconds in StatefulSet is not Supported"
        field_errors.append(errors.field_forbidden(path, text))
    return field_errors


def _validate_policies_and_strategy(spec: Object, field_errors: FieldErrors) -> None:
    policy, path = spec.get("podManagementPolicy") or "", "spec.podManagementPolicy"
    if not policy:
        field_errors.append(errors.field_required(path))
    elif policy not in ("OrderedReady", "Parallel"):
        field_errors.append(errors.field_invalid(path, policy, "must be 'OrderedReady' or 'Parallel'"))
    strategy, path = spec.get("updateStrategy") or {}, "spec.updateStrategy"
    strategy_type, rolling_update = strategy.get("type") or "", strategy.get("rollingUpdate")
    if not strategy_type:
        field_errors.append(errors.field_required(path))
    elif strategy_type == "OnDelete":
        if rolling_update is not None:
            text = "only allowed for updateStrategy 'RollingUpdate'"
            internal_value = internal_types.to_internal_type(
                "apps.RollingUpdateStatefulSetStrategy", rolling_update
            )
            field_errors.append(errors.field_invalid(f"{path}.rollingUpdate", internal_value, text))
    elif strategy_type != "RollingUpdate":
        text = "must be 'RollingUpdate' or 'OnDelete'"
        field_errors.append(
            internal_types.field_invalid(path, "apps.StatefulSetUpdateStrategy", strategy, text)
        )
    elif rolling_update is not None:
        _validate_rolling_update(rolling_update, f"{path}.rollingUpdate", field_errors)
    retention = spec.get("persistentVolumeClaimRetentionPolicy")
    for field in ("whenDeleted", "whenScaled") if retention is not None else ():
        value, path = (retention or {}).get(field) or "", f"spec.persistentVolumeClaimRetentionPolicy.{field}"
        common.validate_optional_enum(value, ("Retain", "Delete"), path, field_errors)


def _validate_rolling_update(rolling_update: Object, path: str, field_errors: FieldErrors) -> None:
    common.validate_non_negative_fields(rolling_update, ("partition",), path, field_errors)
    max_unavailable = rolling_update.get("maxUnavailable")
    if max_unavailable is not None:
        common.validate_int_or_percent(max_unavailable, f"{path}.maxUnavailable", field_errors)
        if common.is_zero(max_unavailable):
            field_errors.append(
                errors.field_invalid(f"{path}.maxUnavailable", max_unavailable, "cannot be 0")
            )
        common.validate_at_most_100_percent(max_unavailable, f"{path}.maxUnavailable", field_errors)


def _validate_selector(spec: Object, field_errors: FieldErrors) -> bool:
    """Validates the selector, and returns whether the template can be checked against it."""
    selector, selector_errors = spec.get("selector"), list[FieldError]()
    if selector is None:
        field_errors.append(errors.field_required("spec.selector"))
    else:
        common.validate_label_selector(selector, "spec.selector", selector_errors)
        field_errors += selector_errors
        if not selector.get("matchLabels") and not selector.get("matchExpressions"):
            text = "empty selector is invalid for statefulset"
            field_errors.append(errors.field_invalid("spec.selector", selector, text))
    if selector_errors:
        field_errors.append(internal_types.field_invalid("spec.selector", common.SELECTOR, selector, ""))
        return False
    labels = ((spec.get("template") or {}).get("metadata") or {}).get("labels")
    if not selectors.from_label_selector(selector).matches(labels or {}):
        text = "`selector` does not match template `labels`"
        field_errors.append(errors.field_invalid("spec.template.metadata.labels", labels, text))
    return True


def _template_with_identity(spec: Object) -> Object:
    """Returns the template adjusted for the PVC volumes and hostnames that the controller sets."""
    template: Object = spec.get("template") or {}
    pod = template.get("spec") or {}
    claims = [
        (item.get("metadata") or {}).get("name") or "" for item in spec.get("volumeClaimTemplates") or ()
    ]
    if not claims and not pod.get("hostname") and not pod.get("subdomain"):
        return template
    pod = {key: value for key, value in pod.items() if key not in ("hostname", "subdomain")}
    other_volumes = [volume for volume in pod.get("volumes") or () if volume.get("name") not in claims]
    if claims:
        pvc_volumes = [
            {"name": name, "persistentVolumeClaim": {"claimName": name}} for name in dict.fromkeys(claims)
        ]
        pod["volumes"] = [*pvc_volumes, *other_volumes]
    return {**template, "spec": pod}


def validate_stateful_set_update(new: Object, old: Object) -> list[FieldError]:
    spec, old_spec = new.get("spec") or {}, old.get("spec") or {}
    if spec == old_spec:
        return []
    field_errors = common.newly_introduced_errors(partial(validate_stateful_set, updated=True), new, old)
    common.validate_immutable(
        spec.get("selector"), old_spec.get("selector"), "spec.selector", field_errors, common.SELECTOR
    )
    claims = "[]core.PersistentVolumeClaim"
    common.validate_immutable_field(spec, old_spec, "volumeClaimTemplates", "spec", field_errors, claims)
    for field in ("serviceName", "podManagementPolicy"):
        common.validate_immutable(
            spec.get(field) or "", old_spec.get(field) or "", f"spec.{field}", field_errors
        )
    return field_errors
