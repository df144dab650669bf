"""Adds the name, finalizer and ratcheting rules that built-in kinds share.

Custom resources have their own metadata rules.

Source: kubernetes/kubernetes pkg/apis/*/validation/validation.go.
"""

from __future__ import annotations

from typing import Final

import msgspec

from control_plane.api import validation_names
from control_plane.api.meta import Object
from control_plane.apiserver.registry.strategy import CheckName, Strategy, ValidateUpdate, any_path_segment
from control_plane.apiserver.registry.validation import (
    autoscaling,
    common,
    declarative,
    ingresses,
    objectmeta,
    policy,
    quotas,
)
from control_plane.apiserver.registry.validation.common import Found

Key = tuple[str, str]

_NAMES: Final[dict[Key, CheckName]] = {
    ("", "events"): lambda name, prefix: [],  # see `events`
    ("", "services"): validation_names.name_is_dns_label,
    ("policy", "poddisruptionbudgets"): any_path_segment,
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
_STATUS: Final[dict[Key, ValidateUpdate]] = {
    ("", "resourcequotas"): quotas.resource_quota_status_update,
    ("autoscaling", "horizontalpodautoscalers"): autoscaling.autoscaler_status_update,
    ("networking.k8s.io", "ingresses"): ingresses.ingress_status_update,
    ("policy", "poddisruptionbudgets"): policy.disruption_budget_status_update,
}
#: Groups in which upstream allows unqualified finalizer names.
_ANY_FINALIZER: Final = frozenset(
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


def with_shared_checks(key: Key, strategy: Strategy) -> Strategy:
    """Returns the strategy with the shared checks added."""
    own, update = strategy.validate, ratcheted(strategy.validate_update)
    told = ratcheted(_STATUS.get(key, strategy.validate_status))
    if key[0] in _ANY_FINALIZER or key == ("", "events"):
        create, change, status = own, update, told
    else:

        def create(obj: Object) -> Found:
            return _finalizers(obj) + own(obj)

        def change(new: Object, old: Object) -> Found:
            return common.only_new(_finalizers, new, old) + update(new, old)

        def status(new: Object, old: Object) -> Found:
            return common.only_new(_finalizers, new, old) + told(new, old)

    check_name = _NAMES.get(key, strategy.check_name)

    def name_again(name: str, prefix: bool) -> list[str]:
        return any_path_segment(name, prefix) + check_name(name, prefix)

    fields = declarative.FIELDS.get(key)
    once = key in _NAME_CHECKED_ON_CREATE or (
        key[0] in _GROUPS_NAME_CHECKED_ON_CREATE and key[1] != "controllerrevisions"
    )
    return msgspec.structs.replace(
        strategy,
        check_name=check_name,
        check_name_again=any_path_segment if once else name_again,
        validate=(lambda obj: declarative.arranged(fields, create(obj))) if fields else create,
        validate_update=(lambda new, old: declarative.arranged(fields, change(new, old)))
        if fields
        else change,
        validate_status=status,
    )


def ratcheted(check: ValidateUpdate) -> ValidateUpdate:
    """Wraps an update check to tolerate errors that the stored object already has."""

    def update(new: Object, old: Object) -> Found:
        return common.without_known(check(new, old), lambda: check(old, old))

    return update


def _finalizers(obj: Object) -> Found:
    return objectmeta.unqualified_finalizers(obj.get("metadata") or {})
