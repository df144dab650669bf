"""Garbage collection with unusual owner references, and the deletion of namespaces."""

from control_plane.api.resources import GroupVersionResource
from tests.parity.controller_cases.case import owner_reference
from tests.parity.controller_cases.suite import Suite

_GADGETS = GroupVersionResource("example.com", "v1", "gadgets", "Gadget")


async def _create_crd(case, resource):
    names = {"plural": resource.resource, "kind": resource.kind}
    version = {
        "name": "v1",
        "served": True,
        "storage": True,
        "schema": {"openAPIV3Schema": {"type": "object"}},
    }
    spec = {"group": resource.group, "scope": "Namespaced", "names": names, "versions": [version]}
    await case.create("CustomResourceDefinition", f"{resource.resource}.{resource.group}", spec=spec)

    async def is_served():
        return not await case.error_of(case.client.raw("GET", f"/apis/{resource.group}/v1"))

    await case.wait_until(is_served, "discovery")


# Upstream would take 30 seconds to discover a CRD that is created later.
SUITE = Suite("namespace", setup=lambda case: _create_crd(case, _GADGETS))
_HOLD = {"finalizers": ["example.com/hold"]}


def _owned_by(*owners, **fields):
    fields = {"controller": False, "blockOwnerDeletion": True, **fields}
    return {"ownerReferences": [owner_reference(owner, **fields) for owner in owners]}


async def _note_owners(case, name, kind="ConfigMap"):
    await case.settle()
    metadata = [item["metadata"] for item in await case.list(kind)]
    case.note(
        name, {item["name"]: [ref["name"] for ref in item.get("ownerReferences", ())] for item in metadata}
    )


@SUITE.table(
    {
        "lowercase-kind": {"kind": "secret"},
        "plural-kind": {"kind": "secrets"},
        "other-kind": {"kind": "Service"},
        "other-name": {"name": "other"},
        "unknown-version": {"apiVersion": "v2"},
        "unknown-group": {"apiVersion": "core/v1"},
    }
)
async def inexact_reference(case, fields):
    owner = await case.create("Secret", "owner")
    await case.create("ConfigMap", "dependent", _owned_by(owner, **fields))
    await _note_owners(case, "with owner")
    await case.delete("Secret", "owner")
    await _note_owners(case, "without owner")


@SUITE.case
async def lowercase_kind_is_deleted_in_the_foreground(case):
    owner = await case.create("Secret", "owner")
    await case.create("ConfigMap", "dependent", _owned_by(owner, kind="secret"))
    await case.settle()
    await case.delete("Secret", "owner", "Foreground")
    await _note_owners(case, "dependents")
    case.note("owners", await case.names("Secret"))


@SUITE.table({"namespaced": "ConfigMap", "cluster-scoped": "ClusterRole"})
async def owner_in_another_namespace(case, kind):
    await case.create("Namespace", case.scoped("other"))
    secrets = case.cluster.resources["Secret"]
    owner = await case.client.create(secrets, {"metadata": {"name": "owner"}}, case.scoped("other"))
    await case.settle()
    await case.create(kind, case.scoped("dependent"), _owned_by(owner))
    await _note_owners(case, "dependents", kind)
    case.note("events", await case.events())


@SUITE.table({policy: policy for policy in ("Background", "Foreground", "Orphan")})
async def deleted_owner_is_removed_from_a_shared_dependent(case, policy):
    owners = [await case.create("ConfigMap", name) for name in ("first", "second")]
    await case.create("ConfigMap", "dependent", _owned_by(*owners))
    await case.settle()
    await case.delete("ConfigMap", "first", policy)
    await _note_owners(case, "left")


@SUITE.case
async def cycle_is_deleted_in_the_foreground(case):
    first = await case.create("ConfigMap", "first")
    second = await case.create("ConfigMap", "second", _owned_by(first))
    await case.patch("ConfigMap", "first", metadata=_owned_by(second))
    await case.settle()
    await case.delete("ConfigMap", "first", "Foreground")
    await _note_owners(case, "left")


@SUITE.table(
    {"unblocked": lambda owner: _owned_by(owner, blockOwnerDeletion=False), "removed": lambda _: _owned_by()}
)
async def foreground_deletion_ends_when_nothing_blocks(case, references):
    owner = await case.create("ConfigMap", "owner")
    await case.create("ConfigMap", "dependent", _owned_by(owner) | _HOLD)
    await case.settle()
    await case.delete("ConfigMap", "owner", "Foreground")
    await _note_owners(case, "blocked")
    await case.patch("ConfigMap", "dependent", metadata=references(owner))
    await _note_owners(case, "left")


@SUITE.table({"orphan": "orphan", "foreground": "foregroundDeletion"})
async def dependent_chooses_the_policy_for_its_own_dependents(case, finalizer):
    owner = await case.create("ConfigMap", "owner")
    middle = await case.create("ConfigMap", "middle", _owned_by(owner) | {"finalizers": [finalizer]})
    await case.create("ConfigMap", "last", _owned_by(middle) | _HOLD)
    await case.settle()
    await case.delete("ConfigMap", "owner")
    await _note_owners(case, "left")


@SUITE.table({"orphan": ("Orphan", "UPDATE-configmaps"), "foreground": ("Foreground", "DELETE-configmaps")})
async def owner_waits_while_a_write_is_rejected(case, row):
    policy, write = row
    owner = await case.create("Secret", "owner")
    await case.create("ConfigMap", "dependent", _owned_by(owner))
    await case.reject(write)
    await case.delete("Secret", "owner", policy)
    await case.settle()
    case.note("while rejected", await case.names("Secret"))
    await case.reject(None)
    await case.wait_for_deletion("Secret", "owner")
    await _note_owners(case, "left")


@SUITE.case(slow=True)
async def custom_resources_are_collected_and_orphaned(case):
    widgets = GroupVersionResource(f"{case.namespace}.example.com", "v1", "widgets", "Widget")
    await _create_crd(case, widgets)
    await case.settle()
    first, second = [await case.create(widgets, name) for name in ("first", "second")]
    await case.create(widgets, "deleted", _owned_by(first, kind="widget"))
    await case.create(widgets, "orphaned", _owned_by(second))
    await case.delete(widgets, "first")
    await case.wait_for_deletion(widgets, "deleted")
    await case.delete(widgets, "second", "Orphan")
    await case.wait_for_deletion(widgets, "second")
    await _note_owners(case, "left", widgets)


@SUITE.table({"finalizer": None, "rejected": "DELETE-secrets"})
async def namespace_reports_what_it_waits_for(case, write):
    await case.create("Secret", "secret", None if write else _HOLD)
    await case.create("ConfigMap", "map")
    await case.reject(write)
    await case.delete("Namespace", case.namespace)
    namespace = await case.wait_for("Namespace", case.namespace, "status.conditions")
    case.note("status", namespace["status"])
    case.note("config maps", await case.names("ConfigMap"))


@SUITE.case
async def namespace_keeps_the_finalizers_of_others(case):
    finalizers = ["example.com/hold", "kubernetes"]
    await case.create("Namespace", name := case.scoped("other"), spec={"finalizers": finalizers})
    await case.delete("Namespace", name)
    case.note("status", (await case.wait_for("Namespace", name, "spec.finalizers", finalizers[:1]))["status"])


@SUITE.case
async def cycle_of_custom_resources_is_deleted_in_the_foreground(case):
    first = await case.create(_GADGETS, "first")
    second = await case.create(_GADGETS, "second", _owned_by(first))
    await case.patch(_GADGETS, "first", metadata=_owned_by(second))
    await case.settle()
    await case.delete(_GADGETS, "first", "Foreground")
    await case.wait_for_deletion(_GADGETS, "first")
    await _note_owners(case, "left", _GADGETS)


@SUITE.table({policy: policy for policy in ("Background", "Foreground", "Orphan")})
async def deleted_owner_is_removed_from_a_shared_custom_resource(case, policy):
    owners = [await case.create(_GADGETS, name) for name in ("first", "second")]
    await case.create(_GADGETS, "dependent", _owned_by(*owners))
    await case.settle()
    await case.delete(_GADGETS, "first", policy)
    await _note_owners(case, "left", _GADGETS)


@SUITE.case
async def dependents_of_an_absent_cluster_scoped_owner_are_deleted(case):
    absent = {"apiVersion": "v1", "kind": "Node", "metadata": {"name": "absent", "uid": case.namespace}}
    await case.create("ConfigMap", "held", _owned_by(absent) | _HOLD)
    await case.wait_for("ConfigMap", "held", "metadata.deletionTimestamp")
    await case.create("ConfigMap", "later", _owned_by(absent))
    await case.wait_for_deletion("ConfigMap", "later")
    await _note_owners(case, "left")
