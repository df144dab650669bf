"""Strategies for CertificateSigningRequests, PodCertificateRequests and ClusterTrustBundles.

Source: kubernetes/kubernetes pkg/registry/certificates/*/strategy.go.
"""

from datetime import UTC, datetime

from control_plane.api import meta
from control_plane.api.meta import Object
from control_plane.apiserver.registry.defaults.others import default_pod_certificate_request
from control_plane.apiserver.registry.strategy import ALL_METADATA, Strategy, validate_path_segment_name
from control_plane.apiserver.registry.validation import certificates as validation
from control_plane.apiserver.registry.validation import pod_certificates
from control_plane.apiserver.request import RequestContext

_CERTIFICATES = "certificates.k8s.io"
_DECISIONS = ("Approved", "Denied")

# ---- certificate signing requests


def prepare_csr_create(context: RequestContext, obj: Object) -> None:
    """Overwrites the requester's identity with the authenticated user."""
    spec = obj["spec"] = dict(obj.get("spec") or {})
    user = context.user
    for field in ("username", "uid", "groups", "extra"):
        spec.pop(field, None)
    spec["username"] = user.name
    if user.uid:
        spec["uid"] = user.uid
    if user.groups:
        spec["groups"] = list(user.groups)
    if user.extra:
        spec["extra"] = {key: list(values) for key, values in user.extra.items()}
    obj["status"] = {}


def prepare_csr_update(context: RequestContext, new: Object, old: Object) -> None:
    new["spec"] = old.get("spec") or {}


def prepare_csr_status_update(context: RequestContext, new: Object, old: Object) -> None:
    """Keeps the Approved and Denied conditions as they are. Validation rejects adding or removing one."""
    status, old_status = dict(new.get("status") or {}), old.get("status") or {}
    conditions = list(status.pop("conditions", None) or ())
    for decision in _DECISIONS:
        stored_conditions = [
            item for item in old_status.get("conditions") or () if item.get("type") == decision
        ]
        indexes = [index for index, item in enumerate(conditions) if item.get("type") == decision]
        if len(indexes) == len(stored_conditions):
            for index, item in zip(indexes, stored_conditions, strict=True):
                conditions[index] = item
    if conditions:
        status["conditions"] = conditions
    fill_condition_times(status, old_status)
    new["status"] = status


def fill_condition_times(status: Object, old_status: Object) -> None:
    """New conditions get their times from the server when the writer leaves them out."""
    now = meta.format_time(datetime.now(UTC))
    old_conditions = {item.get("type"): item for item in old_status.get("conditions") or ()}
    conditions = []
    for item in status.get("conditions") or ():
        filled_condition = dict(item)
        if not filled_condition.get("lastUpdateTime"):
            filled_condition["lastUpdateTime"] = now
        if not filled_condition.get("lastTransitionTime"):
            previous_condition = old_conditions.get(filled_condition.get("type"))
            is_unchanged = previous_condition is not None and previous_condition.get(
                "status"
            ) == filled_condition.get("status")
            filled_condition["lastTransitionTime"] = (
                (previous_condition or {}).get("lastTransitionTime") if is_unchanged else now
            )
        conditions.append(filled_condition)
    if conditions:
        status["conditions"] = conditions


def csr_selectable_fields(obj: Object) -> dict[str, str]:
    return {"spec.signerName": (obj.get("spec") or {}).get("signerName") or ""}


# ---- certificates of pods


def prepare_pod_certificate_status_update(context: RequestContext, new: Object, old: Object) -> None:
    """New conditions get their time from the server when the writer leaves it out."""
    now = meta.format_time(datetime.now(UTC))
    old_conditions = {item.get("type"): item for item in (old.get("status") or {}).get("conditions") or ()}
    conditions = []
    for item in (new.get("status") or {}).get("conditions") or ():
        previous_condition = old_conditions.get(item.get("type"))
        is_unchanged = previous_condition is not None and previous_condition.get("status") == item.get(
            "status"
        )
        transition_time = item.get("lastTransitionTime") or (
            (previous_condition or {}).get("lastTransitionTime") if is_unchanged else now
        )
        conditions.append({**item, "lastTransitionTime": transition_time})
    if conditions:
        new["status"] = {**new["status"], "conditions": conditions}


def _pod_certificate_selectable_fields(obj: Object) -> dict[str, str]:
    spec = obj.get("spec") or {}
    return {f"spec.{field}": spec.get(field) or "" for field in ("nodeName", "podName", "signerName")}


STRATEGIES: dict[tuple[str, str], Strategy] = {
    (_CERTIFICATES, "certificatesigningrequests"): Strategy(
        prepare_create=(prepare_csr_create,),
        prepare_update=(prepare_csr_update,),
        validate=validation.validate_csr,
        validate_update=validation.validate_csr_update,
        prepare_status=(prepare_csr_status_update,),
        validate_status=validation.validate_csr_update,
        check_name=validate_path_segment_name,
        fields=csr_selectable_fields,
        field_names=frozenset(("spec.signerName",)),
        field_error="field label not supported: {}",
    ),
    (_CERTIFICATES, "podcertificaterequests"): Strategy(
        default=default_pod_certificate_request,
        validate=pod_certificates.validate_pod_certificate_request,
        validate_update=pod_certificates.validate_request_update,
        unconditional_update=False,
        prepare_status=(prepare_pod_certificate_status_update,),
        status_keeps=ALL_METADATA,
        validate_status=lambda new, old: pod_certificates.validate_status_update(new, old, datetime.now(UTC)),
        fields=_pod_certificate_selectable_fields,
        field_names=frozenset(_pod_certificate_selectable_fields({})),
        field_error="field label not supported: {}",
    ),
    (_CERTIFICATES, "clustertrustbundles"): Strategy(
        validate=validation.validate_trust_bundle,
        validate_update=validation.validate_trust_bundle_update,
        fields=csr_selectable_fields,
        field_names=frozenset(("spec.signerName",)),
        field_error="field label not supported: {}",
        check_name=validate_path_segment_name,
        unconditional_update=False,
    ),
}
