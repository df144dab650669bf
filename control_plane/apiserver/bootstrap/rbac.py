"""Reconciles the default roles and bindings by adding missing rules and subjects.

Source: kubernetes/pkg/registry/rbac/rest/storage_rbac.go, k8s.io/component-helpers/auth/rbac/reconciliation.
"""

import asyncio
from typing import Final

from control_plane.api import gated_fields, meta
from control_plane.api.meta import Object
from control_plane.apiserver.authorization import rules
from control_plane.apiserver.authorization.bootstrap_policy import (
    cluster_roles,
    controller_roles,
    namespace_roles,
    workload_roles,
)
from control_plane.apiserver.bootstrap import writer

_AUTOUPDATE: Final = "rbac.authorization.kubernetes.io/autoupdate"
#: Roles before the bindings that need them.
PHASES: Final = (
    (*cluster_roles.CLUSTER_ROLES, *controller_roles.CONTROLLER_ROLES, *namespace_roles.ROLES),
    (
        *cluster_roles.CLUSTER_ROLE_BINDINGS,
        *controller_roles.CONTROLLER_ROLE_BINDINGS,
        *namespace_roles.ROLE_BINDINGS,
    ),
)
#: The number of concurrent writes. A new cluster needs about 150 objects.
CONCURRENCY: Final = 16


async def reconcile(write: writer.Writer) -> None:
    limit = asyncio.Semaphore(CONCURRENCY)

    async def reconcile_with_limit(desired_obj: Object) -> None:
        async with limit:
            await _reconcile_object(write, desired_obj)

    workload_phases = (workload_roles.ROLES, workload_roles.ROLE_BINDINGS)
    for phase in (*PHASES, *(workload_phases if gated_fields.is_gate_enabled("GenericWorkload") else ())):
        async with asyncio.TaskGroup() as group:
            for desired_obj in phase:
                group.create_task(reconcile_with_limit(desired_obj), name=f"rbac/{meta.name_of(desired_obj)}")


async def _reconcile_object(object_writer: writer.Writer, desired_obj: Object) -> None:
    resource = writer.RBAC[desired_obj["kind"]]
    if "roleRef" not in desired_obj:
        await object_writer.create_or_update(
            resource, desired_obj, lambda existing_role: reconcile_role(existing_role, desired_obj)
        )
        return
    namespace, name = meta.namespace_of(desired_obj), meta.name_of(desired_obj)
    existing_obj = await object_writer.get(resource, namespace, name)
    is_protected = existing_obj is not None and meta.annotations_of(existing_obj).get(_AUTOUPDATE) == "false"
    if existing_obj is not None and not is_protected and not _has_same_role_ref(existing_obj, desired_obj):
        # A binding's role cannot be changed.
        await object_writer.delete(resource, namespace, name)
    await object_writer.create_or_update(
        resource, desired_obj, lambda current_binding: reconcile_binding(current_binding, desired_obj)
    )


def reconcile_role(existing: Object, desired: Object) -> Object | None:
    """Adds what ``existing`` lacks, or returns None if it is complete or has opted out of updates."""
    if meta.annotations_of(existing).get(_AUTOUPDATE) == "false":
        return None
    updated_role = _merge_labels_and_annotations(existing, desired)
    selectors = (desired.get("aggregationRule") or {}).get("clusterRoleSelectors")
    if selectors is not None:
        current_selectors = (existing.get("aggregationRule") or {}).get("clusterRoleSelectors") or []
        missing_selectors = [selector for selector in selectors if selector not in current_selectors]
        if missing_selectors:
            updated_role = {
                **updated_role,
                "aggregationRule": {"clusterRoleSelectors": [*current_selectors, *missing_selectors]},
            }
    else:
        current_rules = rules.compile_rules(existing)
        uncovered_rules = rules.uncovered_rules(current_rules, rules.compile_rules(desired))
        if uncovered_rules:
            added_rules = [rules.rule_to_object(rule) for rule in rules.compact_rules(uncovered_rules)]
            updated_role = {**updated_role, "rules": [*(existing.get("rules") or ()), *added_rules]}
    return None if updated_role == existing else updated_role


def reconcile_binding(existing: Object, desired: Object) -> Object | None:
    if meta.annotations_of(existing).get(_AUTOUPDATE) == "false":
        return None
    updated_binding = _merge_labels_and_annotations(existing, desired)
    current_subjects = existing.get("subjects") or []
    missing_subjects = [
        subject
        for subject in desired.get("subjects") or ()
        if not any(_is_same_subject(subject, current_subject) for current_subject in current_subjects)
    ]
    if missing_subjects:
        updated_binding = {**updated_binding, "subjects": [*current_subjects, *missing_subjects]}
    return None if updated_binding == existing else updated_binding


def _merge_labels_and_annotations(existing_obj: Object, desired_obj: Object) -> Object:
    metadata = dict(existing_obj["metadata"])
    for field in ("labels", "annotations"):
        merged_values = {**(desired_obj["metadata"].get(field) or {}), **(metadata.get(field) or {})}
        if merged_values:
            metadata[field] = merged_values
    return {**existing_obj, "metadata": metadata}


def _has_same_role_ref(existing_binding: Object, desired_binding: Object) -> bool:
    return all(
        (existing_binding.get("roleRef") or {}).get(k) == v for k, v in desired_binding["roleRef"].items()
    )


def _is_same_subject(left: Object, right: Object) -> bool:
    return all((left.get(field) or "") == (right.get(field) or "") for field in ("kind", "name", "namespace"))
