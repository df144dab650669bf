"""Reconciles the default roles and bindings by adding missing rules and subjects.

Source: kubernetes/pkg/registry/rbac/rest/storage_rbac.go, k8s.io/component-helpers/auth/rbac/reconciliation.
"""

from __future__ import annotations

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
PARALLEL: Final = 16


async def reconcile(write: writer.Writer) -> None:
    limit = asyncio.Semaphore(PARALLEL)

    async def one(wanted: Object) -> None:
        async with limit:
            await _reconcile(write, wanted)

    further = (workload_roles.ROLES, workload_roles.ROLE_BINDINGS)
    for phase in (*PHASES, *(further if gated_fields.is_on("GenericWorkload") else ())):
        async with asyncio.TaskGroup() as group:
            for wanted in phase:
                group.create_task(one(wanted), name=f"rbac/{meta.name_of(wanted)}")


async def _reconcile(write: writer.Writer, wanted: Object) -> None:
    resource = writer.RBAC[wanted["kind"]]
    if "roleRef" not in wanted:
        await write.ensure(resource, wanted, lambda found: with_role(found, wanted))
        return
    namespace, name = meta.namespace_of(wanted), meta.name_of(wanted)
    found = await write.get(resource, namespace, name)
    protected = found is not None and meta.annotations_of(found).get(_AUTOUPDATE) == "false"
    if found is not None and not protected and not _same_role(found, wanted):
        # A binding's role cannot be changed.
        await write.delete(resource, namespace, name)
    await write.ensure(resource, wanted, lambda current: with_binding(current, wanted))


def with_role(found: Object, wanted: Object) -> Object | None:
    """Adds what ``found`` lacks, or returns None if it is complete or has opted out of updates."""
    if meta.annotations_of(found).get(_AUTOUPDATE) == "false":
        return None
    changed = _with_metadata(found, wanted)
    selectors = (wanted.get("aggregationRule") or {}).get("clusterRoleSelectors")
    if selectors is not None:
        present = (found.get("aggregationRule") or {}).get("clusterRoleSelectors") or []
        missing = [selector for selector in selectors if selector not in present]
        if missing:
            changed = {**changed, "aggregationRule": {"clusterRoleSelectors": [*present, *missing]}}
    else:
        owned = rules.compile_rules(found)
        uncovered = rules.covers(owned, rules.compile_rules(wanted))
        if uncovered:
            added = [rules.to_object(rule) for rule in rules.compact(uncovered)]
            changed = {**changed, "rules": [*(found.get("rules") or ()), *added]}
    return None if changed == found else changed


def with_binding(found: Object, wanted: Object) -> Object | None:
    if meta.annotations_of(found).get(_AUTOUPDATE) == "false":
        return None
    changed = _with_metadata(found, wanted)
    present = found.get("subjects") or []
    missing = [s for s in wanted.get("subjects") or () if not any(_same_subject(s, p) for p in present)]
    if missing:
        changed = {**changed, "subjects": [*present, *missing]}
    return None if changed == found else changed


def _with_metadata(found: Object, wanted: Object) -> Object:
    metadata = dict(found["metadata"])
    for field in ("labels", "annotations"):
        merged = {**(wanted["metadata"].get(field) or {}), **(metadata.get(field) or {})}
        if merged:
            metadata[field] = merged
    return {**found, "metadata": metadata}


def _same_role(found: Object, wanted: Object) -> bool:
    return all((found.get("roleRef") or {}).get(k) == v for k, v in wanted["roleRef"].items())


def _same_subject(left: Object, right: Object) -> bool:
    return all((left.get(field) or "") == (right.get(field) or "") for field in ("kind", "name", "namespace"))
