"""Strategies for admission registration, CRDs, APIServices and flow control.

Source: kubernetes/kubernetes pkg/registry/{admissionregistration,flowcontrol}/*,
k8s.io/apiextensions-apiserver, k8s.io/kube-aggregator pkg/registry.
"""

from collections.abc import Callable
from datetime import UTC, datetime

from control_plane.api import errors, meta
from control_plane.api.errors import FieldError
from control_plane.api.meta import Object
from control_plane.apiserver.registry.defaults import others as defaults
from control_plane.apiserver.registry.strategy import (
    ALL_METADATA,
    Default,
    Strategy,
    validate_path_segment_name,
)
from control_plane.apiserver.registry.validation import admission_policy, flow_control, webhooks
from control_plane.apiserver.registry.validation import extension as validation
from control_plane.apiserver.request import RequestContext

_ADMISSION = "admissionregistration.k8s.io"
_STATIC_MANIFEST_SUFFIX = ".static.k8s.io"
_FLOW = "flowcontrol.apiserver.k8s.io"


# ---- extensions


def prepare_crd_create(context: RequestContext, obj: Object) -> None:
    obj["status"] = {
        "storedVersions": defaults.initial_stored_versions(obj),
        "acceptedNames": {"kind": "", "plural": ""},
        "conditions": [],  # Upstream's null makes an immediate `kubectl wait` fail.
    }


def prepare_crd_update(context: RequestContext, new: Object, old: Object) -> None:
    """Adds a new storage version to ``status.storedVersions``."""
    status = new.get("status") or {}
    stored_versions = list(status.get("storedVersions") or ())
    added_versions = [name for name in defaults.initial_stored_versions(new) if name not in stored_versions]
    if added_versions:
        new["status"] = {**status, "storedVersions": stored_versions + added_versions}


def prepare_api_service_create(context: RequestContext, obj: Object) -> None:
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
    if old is not None or not name.endswith(_STATIC_MANIFEST_SUFFIX):
        return []
    text = (
        f'names ending with "{_STATIC_MANIFEST_SUFFIX}" are reserved for static manifest-based '
        "configurations and cannot be managed via the API"
    )
    return [errors.field_invalid("metadata.name", name, text)]


def _webhook_configuration_strategy(default: Default) -> Strategy:
    return Strategy(
        default=default,
        validate_request=_reject_static_name,
        validate=webhooks.validate_webhook_configuration,
        validate_update=webhooks.validate_webhook_configuration_update,
        generation=True,
        generation_of=lambda obj: obj.get("webhooks"),
        unconditional_update=False,
    )


def _admission_policy_strategy(
    default: Default, validate: Callable[[Object, Object | None], list[FieldError]]
) -> Strategy:
    return Strategy(
        default=default,
        validate_request=_reject_static_name,
        validate=lambda obj: validate(obj, None),
        validate_update=validate,
        validate_status=admission_policy.validate_status_update,
        status_keeps=ALL_METADATA,
        generation=True,
        unconditional_update=False,
    )


def _policy_binding_strategy(validate: Callable[[Object], list[FieldError]]) -> Strategy:
    return Strategy(
        default=defaults.default_admission_policy_binding,
        validate_request=_reject_static_name,
        validate=validate,
        validate_update=lambda new, old: validate(new),
        generation=True,
        unconditional_update=False,
    )


def _flow_control_strategy(default: Default, validate: Callable[[Object], list[FieldError]]) -> Strategy:
    return Strategy(
        default=default,
        validate=validate,
        validate_update=lambda new, old: validate(new),
        validate_status=flow_control.validate_status_update,
        status_keeps=(*ALL_METADATA, "generateName"),
        generation=True,
    )


STRATEGIES: dict[tuple[str, str], Strategy] = {
    (_ADMISSION, "mutatingwebhookconfigurations"): _webhook_configuration_strategy(
        defaults.default_mutating_webhooks
    ),
    (_ADMISSION, "validatingwebhookconfigurations"): _webhook_configuration_strategy(
        defaults.default_validating_webhooks
    ),
    (_ADMISSION, "validatingadmissionpolicies"): _admission_policy_strategy(
        defaults.default_admission_policy, admission_policy.validate_validating_policy
    ),
    (_ADMISSION, "validatingadmissionpolicybindings"): _policy_binding_strategy(
        admission_policy.validate_validating_binding
    ),
    (_ADMISSION, "mutatingadmissionpolicies"): _admission_policy_strategy(
        defaults.default_admission_policy, admission_policy.validate_mutating_policy
    ),
    (_ADMISSION, "mutatingadmissionpolicybindings"): _policy_binding_strategy(
        admission_policy.validate_mutating_binding
    ),
    ("apiextensions.k8s.io", "customresourcedefinitions"): Strategy(
        default=defaults.default_crd,
        prepare_create=(prepare_crd_create,),
        prepare_update=(prepare_crd_update,),
        validate=validation.validate_crd,
        validate_update=validation.validate_crd_update,
        generation=True,
        unconditional_update=False,
    ),
    ("apiregistration.k8s.io", "apiservices"): Strategy(
        default=defaults.default_api_service,
        check_name=validate_path_segment_name,
        check_name_of=validation.api_service_name_validator,
        prepare_create=(prepare_api_service_create,),
        validate=validation.validate_api_service,
        validate_update=validation.validate_api_service_update,
        validate_status=validation.validate_api_service_status,
        status_keeps=("labels", "annotations", "finalizers", "ownerReferences"),
        unconditional_update=False,
    ),
    (_FLOW, "flowschemas"): _flow_control_strategy(
        defaults.default_flow_schema, flow_control.validate_flow_schema
    ),
    (_FLOW, "prioritylevelconfigurations"): _flow_control_strategy(
        defaults.default_priority_level, flow_control.validate_priority_level
    ),
}
