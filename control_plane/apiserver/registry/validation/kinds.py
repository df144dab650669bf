"""Adds the name, finalizer and ratcheting rules that built-in kinds share.

Custom resources have their own metadata rules.

Source: kubernetes/kubernetes pkg/apis/*/validation/validation.go.
"""

from typing import Final

import msgspec

from control_plane.api import validation_names
from control_plane.api.meta import Object
from control_plane.apiserver.registry.strategy import (
    CheckName,
    Strategy,
    ValidateUpdate,
    validate_path_segment_name,
)
from control_plane.apiserver.registry.validation import (
    autoscaling,
    common,
    declarative,
    ingresses,
    objectmeta,
    policy,
    quotas,
)
from control_plane.apiserver.registry.validation.common import FieldErrors

type Key = tuple[str, str]

_NAME_VALIDATORS: Final[dict[Key, CheckName]] = {
    ("", "events"): lambda name, prefix: [],  # see `events`
    ("", "services"): validation_names.name_is_dns_label,
    ("policy", "poddisruptionbudgets"): validate_path_segment_name,
}
#: Upstream validates these kinds' names only on creation, and the others' on updates too.
_NAME_CHECKED_ON_CREATE: Final = frozenset(
    (
        ("", "events"),
        ("", "podtemplates"),
        ("", "replicationcontrollers"),
        ("", "resourcequotas"),
        ("", "services"),
        ("networking.k8s.io", "networkpolicies"),
        ("networking.k8s.io", "servicecidrs"),
        ("resource.k8s.io", "resourceslices"),
        ("scheduling.k8s.io", "priorityclasses"),
        ("storage.k8s.io", "csidrivers"),
    )
)
_GROUPS_NAME_CHECKED_ON_CREATE: Final = frozenset(
    ("apiextensions.k8s.io", "apps", "autoscaling", "batch", "coordination.k8s.io", "policy")
)
_STATUS_VALIDATORS: Final[dict[Key, ValidateUpdate]] = {
    ("", "resourcequotas"): quotas.validate_resource_quota_status_update,
    ("autoscaling", "horizontalpodautoscalers"): autoscaling.validate_hpa_status_update,
    ("networking.k8s.io", "ingresses"): ingresses.validate_ingress_status_update,
    ("policy", "poddisruptionbudgets"): policy.validate_pdb_status_update,
}
#: Groups in which upstream allows unqualified finalizer names.
_ALLOW_UNQUALIFIED_FINALIZERS: Final = frozenset(
    (
        "admissionregistration.k8s.io",
        "apiextensions.k8s.io",
        "apiregistration.k8s.io",
        "coordination.k8s.io",
        "events.k8s.io",
        "node.k8s.io",
        "policy",
        "storagemigration.k8s.io",
    )
)


def with_shared_validation(key: Key, strategy: Strategy) -> Strategy:
    """Returns the strategy with the shared checks added."""
    validate_create, validate_update = strategy.validate, with_ratcheting(strategy.validate_update)
    validate_status = with_ratcheting(_STATUS_VALIDATORS.get(key, strategy.validate_status))
    if key[0] in _ALLOW_UNQUALIFIED_FINALIZERS or key == ("", "events"):
        create, change, status = validate_create, validate_update, validate_status
    else:

        def create(obj: Object) -> FieldErrors:
            return _validate_finalizers(obj) + validate_create(obj)

        def change(new: Object, old: Object) -> FieldErrors:
            return common.newly_introduced_errors(_validate_finalizers, new, old) + validate_update(new, old)

        def status(new: Object, old: Object) -> FieldErrors:
            return common.newly_introduced_errors(_validate_finalizers, new, old) + validate_status(new, old)

    check_name = _NAME_VALIDATORS.get(key, strategy.check_name)

    def validate_name_on_update(name: str, is_prefix: bool) -> list[str]:
        return validate_path_segment_name(name, is_prefix) + check_name(name, is_prefix)

    fields = declarative.FIELDS.get(key)
    create_only = key in _NAME_CHECKED_ON_CREATE or (
        key[0] in _GROUPS_NAME_CHECKED_ON_CREATE and key[1] != "controllerrevisions"
    )
    return msgspec.structs.replace(
        strategy,
        check_name=check_name,
        check_name_again=validate_path_segment_name if create_only else validate_name_on_update,
        validate=(lambda obj: declarative.reorder_declarative_errors(fields, create(obj)))
        if fields
        else create,
        validate_update=(lambda new, old: declarative.reorder_declarative_errors(fields, change(new, old)))
        if fields
        else change,
        validate_status=status,
    )


def with_ratcheting(check: ValidateUpdate) -> ValidateUpdate:
    """Wraps an update check to tolerate errors that the stored object already has."""

    def validate_update(new: Object, old: Object) -> FieldErrors:
        return common.drop_preexisting_errors(check(new, old), lambda: check(old, old))

    return validate_update


def _validate_finalizers(obj: Object) -> FieldErrors:
    return objectmeta.validate_finalizers_are_qualified(obj.get("metadata") or {})
