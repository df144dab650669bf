"""Strategies for admission registration, CRDs, APIServices and flow control.

Source: kubernetes/kubernetes pkg/registry/{admissionregistration,flowcontrol}/*,
k8s.io/apiextensions-apiserver, k8s.io/kube-aggregator pkg/registry.
"""

from __future__ import annotations

from collections.abc import Callable
from datetime import UTC, datetime

from control_plane.api import errors, meta
from control_plane.api.errors import FieldError
from control_plane.api.meta import Object
from control_plane.apiserver.registry.defaults import others as defaults
from control_plane.apiserver.registry.strategy import ALL_METADATA, Default, Strategy, any_path_segment
from control_plane.apiserver.registry.validation import admission_policy, flow_control, webhooks
from control_plane.apiserver.registry.validation import extension as validation
from control_plane.apiserver.request import RequestContext

_ADMISSION = "admissionregistration.k8s.io"
_OF_FILES = ".static.k8s.io"
_FLOW = "flowcontrol.apiserver.k8s.io"


# ---- extensions


def create_definition(context: RequestContext, obj: Object) -> None:
    obj["status"] = {
        "storedVersions": defaults.storage_version(obj),
        "acceptedNames": {"kind": "", "plural": ""},
        "conditions": [],  # Upstream's null makes an immediate `kubectl wait` fail.
    }


def update_definition(context: RequestContext, new: Object, old: Object) -> None:
    """Adds a new storage version to ``status.storedVersions``."""
    status = new.get("status") or {}
    known = list(status.get("storedVersions") or ())
    added = [name for name in defaults.storage_version(new) if name not in known]
    if added:
        new["status"] = {**status, "storedVersions": known + added}


def create_api_service(context: RequestContext, obj: Object) -> None:
    """Marks a local APIService as available immediately."""
    obj["status"] = {}
    if (obj.get("spec") or {}).get("service") is None:
        now = meta.format_time(datetime.now(UTC))
        obj["status"]["conditions"] = [
            {
                "type": "Available",
                "status": "True",
                "lastTransitionTime": now,
                "reason": "Local",
                "message": "Local APIServices are always available",
            }
        ]


def _reject_static_name(context: RequestContext, new: Object, old: Object | None) -> list[FieldError]:
    """Rejects the names that are reserved for static manifests."""
    name = new["metadata"].get("name") or ""
    if old is not None or not name.endswith(_OF_FILES):
        return []
    text = (
        f'names ending with "{_OF_FILES}" are reserved for static manifest-based configurations and cannot '
        "be managed via the API"
    )
    return [errors.field_invalid("metadata.name", name, text)]


def _webhooks(default: Default) -> Strategy:
    return Strategy(
        default=default,
        validate_request=_reject_static_name,
        validate=webhooks.webhook_configuration,
        validate_update=webhooks.webhook_configuration_update,
        generation=True,
        generation_of=lambda obj: obj.get("webhooks"),
        unconditional_update=False,
    )


def _policy(default: Default, validate: Callable[[Object, Object | None], list[FieldError]]) -> Strategy:
    return Strategy(
        default=default,
        validate_request=_reject_static_name,
        validate=lambda obj: validate(obj, None),
        validate_update=validate,
        validate_status=admission_policy.status_update,
        status_keeps=ALL_METADATA,
        generation=True,
        unconditional_update=False,
    )


def _binding(validate: Callable[[Object], list[FieldError]]) -> Strategy:
    return Strategy(
        default=defaults.admission_policy_binding,
        validate_request=_reject_static_name,
        validate=validate,
        validate_update=lambda new, old: validate(new),
        generation=True,
        unconditional_update=False,
    )


def _flow(default: Default, validate: Callable[[Object], list[FieldError]]) -> Strategy:
    return Strategy(
        default=default,
        validate=validate,
        validate_update=lambda new, old: validate(new),
        validate_status=flow_control.status_update,
        status_keeps=(*ALL_METADATA, "generateName"),
        generation=True,
    )


STRATEGIES: dict[tuple[str, str], Strategy] = {
    (_ADMISSION, "mutatingwebhookconfigurations"): _webhooks(defaults.mutating_webhooks),
    (_ADMISSION, "validatingwebhookconfigurations"): _webhooks(defaults.validating_webhooks),
    (_ADMISSION, "validatingadmissionpolicies"): _policy(
        defaults.admission_policy, admission_policy.validating_policy
    ),
    (_ADMISSION, "validatingadmissionpolicybindings"): _binding(admission_policy.validating_binding),
    (_ADMISSION, "mutatingadmissionpolicies"): _policy(
        defaults.admission_policy, admission_policy.mutating_policy
    ),
    (_ADMISSION, "mutatingadmissionpolicybindings"): _binding(admission_policy.mutating_binding),
    ("apiextensions.k8s.io", "customresourcedefinitions"): Strategy(
        default=defaults.custom_resource_definition,
        prepare_create=(create_definition,),
        prepare_update=(update_definition,),
        validate=validation.custom_resource_definition,
        validate_update=validation.custom_resource_definition_update,
        generation=True,
        unconditional_update=False,
    ),
    ("apiregistration.k8s.io", "apiservices"): Strategy(
        default=defaults.api_service,
        check_name=any_path_segment,
        check_name_of=validation.api_service_name,
        prepare_create=(create_api_service,),
        validate=validation.api_service,
        validate_update=validation.api_service_update,
        validate_status=validation.api_service_status,
        status_keeps=("labels", "annotations", "finalizers", "ownerReferences"),
        unconditional_update=False,
    ),
    (_FLOW, "flowschemas"): _flow(defaults.flow_schema, flow_control.flow_schema),
    (_FLOW, "prioritylevelconfigurations"): _flow(defaults.priority_level, flow_control.priority_level),
}
