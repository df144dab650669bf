"""Validation of stateful sets.

Source: kubernetes/kubernetes pkg/apis/apps/validation/validation.go (ValidateStatefulSetSpec).
"""

from __future__ import annotations

from functools import partial

from control_plane.api import errors, internal_types, selectors
from control_plane.api.errors import FieldError
from control_plane.api.meta import Object
from control_plane.apiserver.registry.validation import common, pods, pvc_specs
from control_plane.apiserver.registry.validation.common import Found


def stateful_set(obj: Object, *, updated: bool = False) -> list[FieldError]:
    """Validates a StatefulSet. Updates skip the immutable claim templates and service name."""
    found: Found = []
    spec = obj.get("spec") or {}
    _policies(spec, found)
    claims = () if updated else spec.get("volumeClaimTemplates") or ()
    for index, claim in enumerate(claims):
        pvc_specs.validate(claim.get("spec") or {}, f"spec.volumeClaimTemplates[{index}].spec", found)
    common.not_negative_fields(spec, ("replicas", "minReadySeconds"), "spec", found)
    common.not_negative_fields(spec.get("ordinals") or {}, ("start",), "spec.ordinals", found)
    if spec.get("serviceName") and not updated:
        common.label(spec["serviceName"], "spec.serviceName", found)
    if _selector(spec, found):
        pods.validate_template(_with_identity(spec), "spec.template", found)
    pod = (spec.get("template") or {}).get("spec") or {}
    if pod.get("restartPolicy") != "Always":
        path = "spec.template.spec.restartPolicy"
        found.append(errors.field_not_supported(path, pod.get("restartPolicy") or "", ("Always",)))
    if pod.get("activeDeadlineSeconds") is not None:
        path = "spec.template.spec.activeDeadlineSeconds"
        text = "activeDeadlineSeconds in StatefulSet is not Supported"
        found.append(errors.field_forbidden(path, text))
    return found


def _policies(spec: Object, found: Found) -> None:
    policy, path = spec.get("podManagementPolicy") or "", "spec.podManagementPolicy"
    if not policy:
        found.append(errors.field_required(path))
    elif policy not in ("OrderedReady", "Parallel"):
        found.append(errors.field_invalid(path, policy, "must be 'OrderedReady' or 'Parallel'"))
    strategy, path = spec.get("updateStrategy") or {}, "spec.updateStrategy"
    kind, rolling = strategy.get("type") or "", strategy.get("rollingUpdate")
    if not kind:
        found.append(errors.field_required(path))
    elif kind == "OnDelete":
        if rolling is not None:
            text = "only allowed for updateStrategy 'RollingUpdate'"
            shown = internal_types.to_internal("apps.RollingUpdateStatefulSetStrategy", rolling)
            found.append(errors.field_invalid(f"{path}.rollingUpdate", shown, text))
    elif kind != "RollingUpdate":
        text = "must be 'RollingUpdate' or 'OnDelete'"
        found.append(internal_types.invalid(path, "apps.StatefulSetUpdateStrategy", strategy, text))
    elif rolling is not None:
        _rolling(rolling, f"{path}.rollingUpdate", found)
    retention = spec.get("persistentVolumeClaimRetentionPolicy")
    for field in ("whenDeleted", "whenScaled") if retention is not None else ():
        value, path = (retention or {}).get(field) or "", f"spec.persistentVolumeClaimRetentionPolicy.{field}"
        common.optional_one_of(value, ("Retain", "Delete"), path, found)


def _rolling(rolling: Object, path: str, found: Found) -> None:
    common.not_negative_fields(rolling, ("partition",), path, found)
    most = rolling.get("maxUnavailable")
    if most is not None:
        common.count_or_percent(most, f"{path}.maxUnavailable", found)
        if common.is_zero(most):
            found.append(errors.field_invalid(f"{path}.maxUnavailable", most, "cannot be 0"))
        common.at_most_all(most, f"{path}.maxUnavailable", found)


def _selector(spec: Object, found: Found) -> bool:
    """Validates the selector, and returns whether the template can be checked against it."""
    selector, faults = spec.get("selector"), list[FieldError]()
    if selector is None:
        found.append(errors.field_required("spec.selector"))
    else:
        common.label_selector(selector, "spec.selector", faults)
        found += faults
        if not selector.get("matchLabels") and not selector.get("matchExpressions"):
            text = "empty selector is invalid for statefulset"
            found.append(errors.field_invalid("spec.selector", selector, text))
    if faults:
        found.append(internal_types.invalid("spec.selector", common.SELECTOR, selector, ""))
        return False
    labels = ((spec.get("template") or {}).get("metadata") or {}).get("labels")
    if not selectors.from_object(selector).matches(labels or {}):
        text = "`selector` does not match template `labels`"
        found.append(errors.field_invalid("spec.template.metadata.labels", labels, text))
    return True


def _with_identity(spec: Object) -> Object:
    """Returns the template adjusted for the PVC volumes and hostnames that the controller sets."""
    template: Object = spec.get("template") or {}
    pod = template.get("spec") or {}
    claims = [
        (item.get("metadata") or {}).get("name") or "" for item in spec.get("volumeClaimTemplates") or ()
    ]
    if not claims and not pod.get("hostname") and not pod.get("subdomain"):
        return template
    pod = {key: value for key, value in pod.items() if key not in ("hostname", "subdomain")}
    own = [volume for volume in pod.get("volumes") or () if volume.get("name") not in claims]
    if claims:
        made = [
            {"name": name, "persistentVolumeClaim": {"claimName": name}} for name in dict.fromkeys(claims)
        ]
        pod["volumes"] = [*made, *own]
    return {**template, "spec": pod}


def stateful_set_update(new: Object, old: Object) -> list[FieldError]:
    spec, old_spec = new.get("spec") or {}, old.get("spec") or {}
    if spec == old_spec:
        return []
    found = common.only_new(partial(stateful_set, updated=True), new, old)
    common.immutable(spec.get("selector"), old_spec.get("selector"), "spec.selector", found, common.SELECTOR)
    claims = "[]core.PersistentVolumeClaim"
    common.immutable_field(spec, old_spec, "volumeClaimTemplates", "spec", found, claims)
    for field in ("serviceName", "podManagementPolicy"):
        common.immutable(spec.get(field) or "", old_spec.get(field) or "", f"spec.{field}", found)
    return found
