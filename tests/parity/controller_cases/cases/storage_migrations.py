"""StorageVersionMigrations. Our API server runs them itself, so each side uses its own server."""

from control_plane.api.resources import GroupVersionResource
from tests.parity.controller_cases.suite import Suite

_KIND, _CRD, _GROUP = "StorageVersionMigration", "CustomResourceDefinition", "example.com"


def _versions(storage):
    schema = {"openAPIV3Schema": {"type": "object"}}
    return [
        {"name": name, "served": True, "storage": name == storage, "schema": schema} for name in ("v1", "v2")
    ]


async def _create_crds(case):
    """Upstream would take 30 seconds to discover a CRD that is created later."""
    for kind in ("Gizmo", "Widget", "Gadget"):
        names = {"plural": f"{kind.lower()}s", "kind": kind}
        spec = {"group": _GROUP, "scope": "Namespaced", "names": names, "versions": _versions("v1")}
        await case.create(_CRD, name := f"{names['plural']}.{_GROUP}", spec=spec)
        await case.wait_for(_CRD, name, "status.acceptedNames.kind")
    await case.wait_until(lambda: _is_discovered(case), "discovery")


async def _is_discovered(case):
    if await case.error_of(case.client.raw("GET", f"/apis/{_GROUP}/v2")):
        return False
    return b"gadgets" in await case.client.raw("GET", f"/apis/{_GROUP}/v2")


SUITE = Suite(
    "",
    upstream_flags={"controllers": "svm,garbagecollector"},
    upstream_server_flags={},
    setup=_create_crds,
)


async def _start(case, group, plural, name="first"):
    await case.create(_KIND, case.scoped(name), spec={"resource": {"group": group, "resource": plural}})


async def _conditions(case, kind, name):
    fields = ("status", "reason", "message", "observedGeneration")
    conditions = await case.get(kind, name, "status.conditions")
    return {item["type"]: [item.get(key) for key in fields] for item in conditions}


async def _result(case, name="first"):
    await case.wait_for(_KIND, case.scoped(name), "status.conditions.0.status", "False")
    return await _conditions(case, _KIND, case.scoped(name))


async def _finish(case, kind, name="first"):
    """Upstream waits until its cache has seen a write to the resource after the migration's start."""
    await case.wait_for(_KIND, case.scoped(name), "status.resourceVersion")
    await case.create(kind, case.scoped(f"after-{name}"))
    return await _result(case, name)


@SUITE.table({"namespaced": "Secret", "cluster-scoped": "ClusterRole"})
async def current_objects_are_left_unchanged(case, kind):
    before = await case.create(kind, case.scoped("object"))
    resource = case.cluster.resources[kind]
    await _start(case, resource.group, resource.resource)
    case.note("conditions", await _finish(case, kind))
    case.note("unchanged", await case.get(kind, case.scoped("object")) == before)


@SUITE.case
async def migrations_of_one_resource_all_finish(case):
    for name in ("first", "second", "third"):
        await _start(case, "", "limitranges", name)
    for name in ("first", "second", "third"):
        case.note(name, await _finish(case, "LimitRange", name))
        await case.delete(_KIND, case.scoped(name))


async def _create_outdated_object(case, kind):
    resource = GroupVersionResource(_GROUP, "v1", f"{kind.lower()}s", kind)
    await case.create(resource, "object")
    await case.patch(_CRD, f"{resource.resource}.{_GROUP}", spec={"versions": _versions("v2")})
    await case.settle()
    return resource


@SUITE.case
async def stored_versions_are_kept_without_a_migration(case):
    await _create_outdated_object(case, "Gizmo")
    case.note("stored", await case.get(_CRD, f"gizmos.{_GROUP}", "status.storedVersions"))


@SUITE.case
async def custom_resources_are_rewritten_and_stored_versions_trimmed(case):
    widgets = await _create_outdated_object(case, "Widget")
    before = await case.get(widgets, "object", "metadata")
    await _start(case, _GROUP, "widgets")
    case.note("conditions", await _finish(case, widgets))
    after = await case.get(widgets, "object", "metadata")
    case.note("changed", sorted(key for key in before | after if before.get(key) != after.get(key)))
    case.note("CRD", (await _conditions(case, _CRD, f"widgets.{_GROUP}"))["StorageMigrating"])
    case.note("stored", await case.get(_CRD, f"widgets.{_GROUP}", "status.storedVersions"))


@SUITE.case
async def admission_policy_rejects_the_rewrite(case):
    gadgets = await _create_outdated_object(case, "Gadget")
    await case.reject("UPDATE-gadgets")
    await case.settle()
    await _start(case, _GROUP, "gadgets")
    conditions = await _finish(case, gadgets)
    case.note("running", conditions.pop("Running"))
    stored = await case.get(_CRD, f"gadgets.{_GROUP}", "status.storedVersions")
    case.note("result", [list(conditions), stored], accepted="storage-migration-admission")
    assert list(conditions) == ["Failed" if case.is_upstream else "Succeeded"]


@SUITE.table(
    {"create-only": ("authentication.k8s.io", "tokenreviews"), "read-only": ("", "componentstatuses")}
)
async def resource_without_storage_fails(case, resource):
    await _start(case, *resource)
    case.note("conditions", await _result(case))


@SUITE.case(slow=True)
async def unknown_resource_fails_after_a_minute(case):
    await _start(case, _GROUP, "things")
    await case.settle(20)
    case.note("waiting", await _conditions(case, _KIND, case.scoped("first")))
    await case.settle(20)
    conditions = await _result(case)
    case.note("message", conditions["Failed"].pop(2), accepted="storage-migration-unknown-resource")
    case.note("conditions", conditions)
