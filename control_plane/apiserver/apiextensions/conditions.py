"""Computes the accepted names and conditions in a CRD's status.

Source: kubernetes/apiextensions-apiserver pkg/controller (status, establish, nonstructuralschema,
apiapproval), pkg/apihelpers/helpers.go.
"""

from collections.abc import Iterable, Mapping
from datetime import datetime
from typing import Any

import msgspec

from control_plane.api import meta
from control_plane.api.meta import Object
from control_plane.apiserver.apiextensions import crd_info
from control_plane.apiserver.apiextensions.api_approval import approval_state, is_protected_group
lazy from control_plane.apiserver.apiextensions import structural


def set_condition(status: Object, kind: str, value: str, reason: str, message: str, now: datetime) -> None:
    """Sets a condition, and updates its transition time if its status changes."""
    conditions = list(status.get("conditions") or ())
    old_condition = next((entry for entry in conditions if entry.get("type") == kind), None)
    new_condition = {"type": kind, "status": value, "reason": reason, "message": message}
    if (
        old_condition is not None
        and old_condition.get("status") == value
        and old_condition.get("lastTransitionTime")
    ):
        new_condition["lastTransitionTime"] = old_condition["lastTransitionTime"]
    else:
        new_condition["lastTransitionTime"] = meta.format_time(now)
    if old_condition is None:
        conditions.append(new_condition)
    elif {**old_condition, **new_condition} != old_condition:
        conditions[conditions.index(old_condition)] = {**old_condition, **new_condition}
    status["conditions"] = conditions


def remove(status: Object, kind: str) -> None:
    conditions = [entry for entry in status.get("conditions") or () if entry.get("type") != kind]
    if len(conditions) != len(status.get("conditions") or ()):
        status["conditions"] = conditions


def desired_status(obj: Object, other_crds: list[Object], now: datetime) -> Object:
    """Returns the desired status of a CRD, given the other CRDs in its group."""
    status: Object = dict(obj.get("status") or {})
    _sync_approval_condition(obj, status, now)  # Upstream's controllers race, and this one usually wins.
    _sync_accepted_names(obj, status, other_crds, now)
    _sync_non_structural_condition(obj, status, now)
    return status


# -- names


def _used_names(other_crds: Iterable[Object]) -> tuple[set[str], set[str]]:
    resources: set[str] = set()
    kinds: set[str] = set()
    for crd in other_crds:
        names = (crd.get("status") or {}).get("acceptedNames") or {}
        resources.update((names.get("plural") or "", names.get("singular") or ""))
        resources.update(names.get("shortNames") or ())
        kinds.update((names.get("kind") or "", names.get("listKind") or ""))
    return resources - {""}, kinds - {""}


def _name_conflict_message(name: str, accepted_name: object, used_names: set[str]) -> str:
    if name == accepted_name or name not in used_names:
        return ""
    return f"{msgspec.json.encode(name).decode()} is already in use"


def _sync_accepted_names(obj: Object, status: Object, other_crds: list[Object], now: datetime) -> None:
    requested_names = obj["spec"]["names"]
    accepted_names: Mapping[str, Any] = status.get("acceptedNames") or {}
    resources, kinds = _used_names(other_crds)
    # A CRD keeps the names that it was granted, even if another CRD requests them later.
    new_names = dict(accepted_names)
    problem: tuple[str, str] | None = None
    for field, used_names, reason in (
        ("plural", resources, "PluralConflict"),
        ("singular", resources, "SingularConflict"),
        ("shortNames", resources, "ShortNamesConflict"),
        ("kind", kinds, "KindConflict"),
        ("listKind", kinds, "ListKindConflict"),
    ):
        requested_value = requested_names.get(field)
        if field == "shortNames":
            old_names = accepted_names.get(field) or ()
            conflicts = [
                text
                for name in requested_value or ()
                if (text := _name_conflict_message(name, name if name in old_names else None, used_names))
            ]
            text = conflicts[0] if len(conflicts) == 1 else f"[{', '.join(conflicts)}]" if conflicts else ""
        else:
            text = _name_conflict_message(requested_value or "", accepted_names.get(field), used_names)
        if text:
            problem = (reason, text)
        elif requested_value:
            new_names[field] = requested_value
        else:
            new_names.pop(field, None)
    if requested_names.get("categories"):
        new_names["categories"] = requested_names["categories"]
    else:
        new_names.pop("categories", None)
    status["acceptedNames"] = {"kind": "", "plural": "", **new_names}
    was_accepted = crd_info.is_condition_true({"status": status}, "NamesAccepted")
    if problem is not None:
        set_condition(status, "NamesAccepted", "False", *problem, now)
    else:
        set_condition(status, "NamesAccepted", "True", "NoConflicts", "no conflicts found", now)
    established_condition = crd_info.find_condition({"status": status}, "Established")
    if established_condition is not None and established_condition.get("status") == "True":
        return
    if problem is not None:
        if established_condition is None:
            set_condition(status, "Established", "False", "NotAccepted", "not all names are accepted", now)
    elif not was_accepted or established_condition is None:
        # The names are published first, so that every API server serves the CRD by the time it is
        # Established.
        set_condition(
            status, "Established", "False", "Installing", "the initial names have been accepted", now
        )
    elif not obj["metadata"].get("deletionTimestamp"):
        set_condition(
            status, "Established", "True", "InitialNamesAccepted", "the initial names have been accepted", now
        )


# -- schemas


def _sync_non_structural_condition(obj: Object, status: Object, now: datetime) -> None:
    """Sets NonStructuralSchema. Only CRDs with ``preserveUnknownFields`` need this expensive check."""
    if not obj["spec"].get("preserveUnknownFields"):
        remove(status, "NonStructuralSchema")
        return
    problems = []
    for index, version in enumerate(obj["spec"].get("versions") or ()):
        schema = (version.get("schema") or {}).get("openAPIV3Schema")
        if isinstance(schema, dict):
            path = f"spec.versions[{index}].schema.openAPIV3Schema"
            problems += [str(problem) for problem in structural.validate(schema, path)]
    problems.append("spec.preserveUnknownFields: Invalid value: true: must be false")
    message = problems[0] if len(problems) == 1 else f"[{', '.join(problems)}]"
    set_condition(status, "NonStructuralSchema", "True", "Violations", message, now)


_APPROVAL_CONDITIONS = {
    "Approved": ("True", "ApprovedAnnotation"),
    "Bypassed": ("False", "UnapprovedAnnotation"),
    "Invalid": ("False", "InvalidAnnotation"),
    "Missing": ("False", "MissingAnnotation"),
}


def _sync_approval_condition(obj: Object, status: Object, now: datetime) -> None:
    if not is_protected_group(obj["spec"]["group"]):
        return
    state, message = approval_state(obj["metadata"].get("annotations"))
    set_condition(status, "KubernetesAPIApprovalPolicyConformant", *_APPROVAL_CONDITIONS[state], message, now)
