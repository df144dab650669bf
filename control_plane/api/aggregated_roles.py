"""Computes the rules of aggregated ClusterRoles, for the API server and the controller.

Manually written rules stay until the selectors find some. Upstream's controller uses server-side apply, where
an empty apply removes only that manager's own fields.

Source: k8s.io/kubernetes/pkg/controller/clusterroleaggregation.
"""

from collections.abc import Iterable, Mapping
from typing import Any, Final

from control_plane.api import meta, selectors
from control_plane.api.meta import Object

MANAGER: Final = "clusterrole-aggregation-controller"
_RULES: Final = "f:rules"


def aggregate_rules(role: Mapping[str, Any], roles: Iterable[Mapping[str, Any]]) -> list[Object]:
    """Returns the distinct rules of the selected roles, ordered by selector and then by role name."""
    rules: list[Object] = []
    sorted_roles = sorted(roles, key=meta.name_of)
    for raw_selector in (role.get("aggregationRule") or {}).get("clusterRoleSelectors") or ():
        selector = selectors.from_label_selector(raw_selector)
        for candidate in sorted_roles:
            if meta.name_of(candidate) != meta.name_of(role) and selector.matches(meta.labels_of(candidate)):
                rules.extend(rule for rule in candidate.get("rules") or () if rule not in rules)
    return rules


def with_rules(role: Object, rules: list[Object]) -> Object:
    """Returns the role with the aggregated rules, or the same object if nothing changes.

    Previous managers lose ownership. Otherwise aggregated rules would stay after their roles are deleted.
    """
    entries = role["metadata"].get("managedFields") or ()
    if not any(map(_has_foreign_rules_ownership, entries)):
        return role if rules == (role.get("rules") or []) else {**role, "rules": rules}
    if not rules:
        return role
    updated_entries = [
        _without_rules_ownership(entry) if _has_foreign_rules_ownership(entry) else entry for entry in entries
    ]
    return meta.with_metadata(
        {**role, "rules": rules}, managedFields=[entry for entry in updated_entries if entry.get("fieldsV1")]
    )


def _has_foreign_rules_ownership(entry: Object) -> bool:
    return entry.get("manager") != MANAGER and _RULES in (entry.get("fieldsV1") or ())


def _without_rules_ownership(entry: Object) -> Object:
    return {
        **entry,
        "fieldsV1": {name: subfields for name, subfields in entry["fieldsV1"].items() if name != _RULES},
    }
