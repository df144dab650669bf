"""ResourceClaims and device taints."""

import copy

from tests.parity.controller_cases.case import field, owner_reference
from tests.parity.controller_cases.suite import Suite
from tests.parity.controllers.steps import SHARED_NODE

SUITE = Suite("resourceclaim-controller,device-taint-eviction-controller")
_DRIVER = "gpu.example.com"
_SPEC = {"devices": {"requests": [{"name": "gpu", "exactly": {"deviceClassName": "gpu"}}]}}
_PROTECTED = {"finalizers": ["resource.kubernetes.io/delete-protection"]}
_FROM_TEMPLATE = [{"name": "gpu", "resourceClaimTemplateName": "template"}]
_NAMED = [{"name": "gpu", "resourceClaimName": "claim"}]
_TAINT = {"key": "broken", "value": "fan", "effect": "NoExecute"}


def _allocation(case, tolerations=()):
    result = {"request": "gpu", "driver": _DRIVER, "pool": case.namespace, "device": "first"}
    return {"devices": {"results": [{**result, "tolerations": tolerations}]}}


async def _create_template(case):
    metadata = {"labels": {"a": "b"}, "annotations": {"c": "d"}}
    await case.create("ResourceClaimTemplate", "template", spec={"metadata": metadata, "spec": _SPEC})


async def _note_claims(case, name="claims"):
    await case.settle()
    paths = ("metadata.generateName", "metadata.labels", "metadata.annotations", "metadata.finalizers")
    paths += ("metadata.ownerReferences", "status.reservedFor", "status.allocation.devices.results.0.device")
    claims = [{path: field(claim, path) for path in paths} for claim in await case.list("ResourceClaim")]
    case.note(name, sorted(claims, key=str))


@SUITE.table({"short": "pod", "long": "p" * 100})
async def claim_is_generated_once_its_template_exists(case, name):
    await case.create_pod(name, resourceClaims=_FROM_TEMPLATE)
    await case.settle()
    case.note("events", await case.events())
    await _create_template(case)
    pod = await case.wait_for("Pod", name, "status.resourceClaimStatuses")
    await _note_claims(case)
    await case.delete("ResourceClaim", field(pod, "status.resourceClaimStatuses.0.resourceClaimName"))
    await case.settle()
    count = len(await case.list("ResourceClaim"))
    case.note("recreated", count, accepted="deleted-generated-claim")
    assert case.is_upstream or count == 1


@SUITE.table({"claim": "CREATE-resourceclaims", "status": "UPDATE-pods.status"})
async def rejected_write_leaves_one_claim(case, write):
    await _create_template(case)
    await case.reject(write)
    await case.create_pod("pod", resourceClaims=_FROM_TEMPLATE)
    await case.settle()
    case.note("events", [event["message"].partition('"')[0] for event in case.history("Event")[:1]])
    await case.reject(None)
    await case.wait_for("Pod", "pod", "status.resourceClaimStatuses")
    await _note_claims(case)


@SUITE.table({"foreign": {"resourceClaimName": "claim"}, "not-needed": {}})
async def recorded_claim_is_replaced_only_if_it_is_foreign(case, recorded):
    await case.create("ResourceClaim", "claim", spec=_SPEC)
    status = {"resourceClaimStatuses": [{"name": "gpu", **recorded}]}
    await case.create_pod("pod", None, status, resourceClaims=_FROM_TEMPLATE)
    await case.settle()
    await _create_template(case)
    await case.settle()
    case.note("keeps its claim", "claim" in await case.names("ResourceClaim"))
    if not recorded:
        await _note_claims(case)


@SUITE.table({"protected": _PROTECTED, "allocated-by-others": {}})
async def claim_is_reserved_for_bound_pods_and_released_after_the_last(case, metadata):
    await case.create(
        "ResourceClaim", "claim", metadata, spec=_SPEC, status={"allocation": _allocation(case)}
    )
    await case.create_pod("unscheduled", resourceClaims=_NAMED)
    for index, name in enumerate(("first", "second")):
        await case.create_pod(name, resourceClaims=_NAMED, nodeName=SHARED_NODE)
        await case.wait_for("ResourceClaim", "claim", f"status.reservedFor.{index}")
    # Upstream would reserve and release a claim that stays allocated for a finished pod without end.
    for name in ("first", "second"):
        await case.delete("Pod", name, grace=0)
        await _note_claims(case, f"without {name}")


@SUITE.table(
    {
        "missing": {"resource": "pods", "name": "missing"},
        "replaced": {"resource": "pods", "name": "pod"},
        "not-a-pod": {"resource": "things", "apiGroup": "example.com", "name": "thing"},
    }
)
async def stale_reservation_is_removed(case, consumer):
    await case.create_pod("pod")
    status = {"allocation": _allocation(case), "reservedFor": [{**consumer, "uid": "earlier"}]}
    await case.create("ResourceClaim", "claim", _PROTECTED, spec=_SPEC, status=status)
    await _note_claims(case)


@SUITE.case
async def deleted_claim_without_consumers_is_deallocated(case):
    metadata = {"finalizers": [*_PROTECTED["finalizers"], "example.com/hold"]}
    await case.create(
        "ResourceClaim", "claim", metadata, spec=_SPEC, status={"allocation": _allocation(case)}
    )
    await case.delete("ResourceClaim", "claim")
    await _note_claims(case)


@SUITE.case
async def claim_of_finished_pod_is_deleted(case):
    pod = await case.create_pod("pod", resourceClaims=_NAMED)
    await case.create("ResourceClaim", "claim", {"ownerReferences": [owner_reference(pod)]}, spec=_SPEC)
    await _note_claims(case, "running")
    await case.set_status("Pod", "pod", phase="Succeeded")
    await _note_claims(case, "finished")


async def _create_pod_with_device(case, tolerations=(), name="pod"):
    if not await case.get("ResourceClaim", "claim"):
        status = {"allocation": _allocation(case, tolerations)}
        await case.create("ResourceClaim", "claim", _PROTECTED, spec=_SPEC, status=status)
    await case.create_pod(name, resourceClaims=_NAMED, nodeName=SHARED_NODE)
    await case.settle()


async def _create_slice(case, name, generation=1, **taints):
    pool = {"name": case.namespace, "generation": generation, "resourceSliceCount": 1}
    devices = [{"name": device, "taints": taints.get(device)} for device in ("first", "second")]
    spec = {"driver": _DRIVER, "pool": pool, "nodeName": SHARED_NODE, "devices": devices}
    await case.create("ResourceSlice", case.scoped(name), spec=spec)


async def _note_eviction(case):
    await case.settle()
    pod = await case.get("Pod", "pod")
    case.note("pod", ["deletionTimestamp" in pod["metadata"], field(pod, "status.conditions")])
    case.note("events", await case.events())


_TOLERATION = {"key": "broken", "operator": "Exists", "effect": "NoExecute"}
_LONG_TOLERATION = {**_TOLERATION, "tolerationSeconds": 9000}


@SUITE.table(
    {
        "not-tolerated": (_TAINT, []),
        "no-schedule": ({**_TAINT, "effect": "NoSchedule"}, []),
        "tolerated": (_TAINT, [_TOLERATION]),
        "toleration-without-effect": (_TAINT, [{"operator": "Exists"}]),
        "other-value": (_TAINT, [{**_TOLERATION, "operator": "Equal", "value": "cable"}]),
        "negative-period": (_TAINT, [{**_TOLERATION, "tolerationSeconds": -1}]),
        "running-period": (_TAINT, [_LONG_TOLERATION]),
        "expired": (
            {**_TAINT, "timeAdded": "2020-01-01T00:00:00Z"},
            [{**_TOLERATION, "tolerationSeconds": 9}],
        ),
        "forever-wins": (_TAINT, [{**_TOLERATION, "tolerationSeconds": 0}, _TOLERATION]),
    }
)
async def device_taint_evicts(case, row):
    taint, tolerations = row
    await _create_pod_with_device(case, tolerations)
    await _create_slice(case, "slice", first=[taint])
    await _note_eviction(case)


@SUITE.case
async def taints_of_other_devices_and_old_generations_are_ignored(case):
    await _create_pod_with_device(case)
    await _create_slice(case, "new", 2, second=[_TAINT])
    await _create_slice(case, "old", 1, first=[_TAINT])
    await _note_eviction(case)


@SUITE.table({"slice": "ResourceSlice", "rule": "DeviceTaintRule"})
async def removed_taint_cancels_the_eviction(case, kind):
    await _create_pod_with_device(case, [_LONG_TOLERATION])
    if kind == "ResourceSlice":
        await _create_slice(case, "taint", first=[_TAINT])
    else:
        await _create_rule(case, "NoExecute")
    await case.settle()
    await case.delete(kind, case.scoped("taint"))
    await _note_eviction(case)


async def _create_rule(case, effect, **selector):
    spec = {"deviceSelector": {"pool": case.namespace, **selector}, "taint": {**_TAINT, "effect": effect}}
    await case.create("DeviceTaintRule", case.scoped("taint"), spec=spec)


@SUITE.table(
    {
        "pending": ("NoExecute", {}),
        "other-driver": ("NoExecute", {"driver": "other.example.com"}),
        "no-schedule": ("NoSchedule", {}),
        "dry-run": ("None", {}),
        "dry-run-of-one-device": ("None", {"device": "second"}),
    }
)
async def rule_reports_its_effect(case, row):
    effect, selector = row
    await _create_slice(case, "slice")
    for name in ("pod", "second"):
        await _create_pod_with_device(case, [_LONG_TOLERATION], name)
    await _create_rule(case, effect, **selector)
    rule = await case.wait_for("DeviceTaintRule", case.scoped("taint"), "status.conditions")
    case.note("status", rule["status"])


@SUITE.case(slow=True)
async def rule_that_gets_the_effect_no_execute_counts_its_evictions(case):
    await _create_pod_with_device(case)
    await _create_rule(case, "None")
    name = case.scoped("taint")
    await case.wait_for("DeviceTaintRule", name, "status.conditions")
    await case.patch("DeviceTaintRule", name, spec={"taint": {"effect": "NoExecute"}})
    rule = await case.wait_for("DeviceTaintRule", name, "status.conditions.0.reason", "Completed")
    case.note("status", rule["status"])
    await _note_eviction(case)


@SUITE.case
async def each_entry_gets_a_claim_from_a_template_without_metadata(case):
    await case.create("ResourceClaimTemplate", "template", spec={"spec": _SPEC})
    await case.patch("ResourceClaimTemplate", "template", metadata={"labels": {"not": "copied"}})
    await case.settle()
    entries = [*_FROM_TEMPLATE, {**_FROM_TEMPLATE[0], "name": "second"}]
    entries.append({"name": "third", "resourceClaimName": "missing"})
    await case.create_pod("pod", resourceClaims=entries, nodeName=SHARED_NODE)
    await case.wait_for("Pod", "pod", "status.resourceClaimStatuses.1")
    await case.delete("ResourceClaimTemplate", "template")
    await _note_claims(case)


@SUITE.case
async def claim_of_a_terminating_unscheduled_pod_is_deleted(case):
    await _create_template(case)
    await case.create_pod("pod", {"finalizers": ["example.com/hold"]}, resourceClaims=_FROM_TEMPLATE)
    await case.wait_for("Pod", "pod", "status.resourceClaimStatuses")
    await case.delete("Pod", "pod")
    await _note_claims(case)


@SUITE.table({"status": "UPDATE-resourceclaims.status", "deletion": "DELETE-resourceclaims"})
async def claim_is_reserved_and_deleted_despite_a_rejected_write(case, write):
    await _create_template(case)
    await case.create_pod("pod", resourceClaims=_FROM_TEMPLATE, nodeName=SHARED_NODE)
    pod = await case.wait_for("Pod", "pod", "status.resourceClaimStatuses")
    name = field(pod, "status.resourceClaimStatuses.0.resourceClaimName")
    await case.reject(write)
    await case.patch("ResourceClaim", name, metadata=_PROTECTED)
    await case.set_status("ResourceClaim", name, allocation=_allocation(case))
    await _note_claims(case, "allocated")
    await case.set_status("Pod", "pod", phase="Succeeded")
    await case.settle()
    await case.reject(None)
    await case.wait_for_deletion("ResourceClaim", name)


async def _create_pod_with_extended_resource(case):
    containers = [{"name": "main", "image": "v1", "resources": {"limits": {"example.com/gpu": "1"}}}]
    pod = await case.create_pod("pod", containers=containers, nodeName=SHARED_NODE)
    metadata = {**_PROTECTED, "ownerReferences": [owner_reference(pod)]}
    metadata["annotations"] = {"resource.kubernetes.io/extended-resource-claim": "true"}
    consumer = {"resource": "pods", "name": "pod", "uid": pod["metadata"]["uid"]}
    status = {"allocation": _allocation(case), "reservedFor": [consumer]}
    await case.create("ResourceClaim", "claim", metadata, spec=_SPEC, status=status)
    mappings = [{"containerName": "main", "resourceName": "example.com/gpu", "requestName": "gpu"}]
    status = {"resourceClaimName": "claim", "requestMappings": mappings}
    await case.set_status("Pod", "pod", extendedResourceClaimStatus=status)


@SUITE.case
async def claim_for_extended_resources_is_deleted_when_its_pod_finishes(case):
    await _create_pod_with_extended_resource(case)
    await _note_claims(case)
    await case.set_status("Pod", "pod", phase="Succeeded")
    await case.wait_for_deletion("ResourceClaim", "claim")


@SUITE.case
async def taint_of_a_device_behind_an_extended_resource(case):
    await _create_pod_with_extended_resource(case)
    await _create_slice(case, "slice", first=[_TAINT])
    await case.wait_for("Pod", "pod", "metadata.deletionTimestamp")
    await _note_eviction(case)


_OTHER_TAINT = {**_TAINT, "key": "overheated"}


@SUITE.table(
    {
        "same": [_TAINT],
        "removed": [],
        "replaced": [_OTHER_TAINT],
        "added": [_TAINT, _OTHER_TAINT],
        "older": [{**_TAINT, "timeAdded": "2020-01-01T00:00:00Z"}],
    }
)
async def eviction_follows_the_updated_taints_of_a_slice(case, taints):
    await _create_pod_with_device(case, [_LONG_TOLERATION])
    await _create_slice(case, "slice", first=[_TAINT], second=[_TAINT])
    await case.settle()
    await case.patch(
        "ResourceSlice", case.scoped("slice"), spec={"devices": [{"name": "first", "taints": taints}]}
    )
    await _note_eviction(case)


@SUITE.case
async def older_generation_applies_once_the_newer_is_deleted(case):
    await _create_pod_with_device(case)
    await _create_slice(case, "new", 2)
    await _create_slice(case, "old", 1, first=[_TAINT])
    await case.settle()
    await case.delete("ResourceSlice", case.scoped("new"))
    await _note_eviction(case)


@SUITE.table({"first": 0, "second": 1})
async def earliest_eviction_of_several_claims_and_taints_applies(case, intolerant):
    await _create_slice(case, "slice", first=[_TAINT, _TAINT | {"value": "cable"}], second=[_TAINT])
    await _create_rule(case, "NoExecute")
    entries = [{"name": name, "resourceClaimName": name} for name in ("first", "second")]
    for index, name in enumerate(("first", "second")):
        allocation = _allocation(case, [] if index == intolerant else [_LONG_TOLERATION])
        allocation["devices"]["results"][0]["device"] = name
        await case.create("ResourceClaim", name, _PROTECTED, spec=_SPEC, status={"allocation": allocation})
    await case.create_pod("pod", resourceClaims=entries, nodeName=SHARED_NODE)
    await case.wait_for("Pod", "pod", "metadata.deletionTimestamp")
    await _note_eviction(case)


@SUITE.table({"condition": "UPDATE-pods.status", "deletion": "DELETE-pods"})
async def eviction_is_retried_after_a_rejected_write(case, write):
    await _create_pod_with_device(case)
    await case.reject(write)
    await _create_slice(case, "slice", first=[_TAINT])
    await case.wait_until(case.events, "an Event")
    case.note("while rejected", await case.get("Pod", "pod", "metadata.deletionTimestamp"))
    await case.reject(None)
    await case.wait_for("Pod", "pod", "metadata.deletionTimestamp")
    await _note_eviction(case)


@SUITE.case
async def rule_without_a_selector_selects_no_device(case):
    await _create_pod_with_device(case)
    await case.create("DeviceTaintRule", case.scoped("taint"), spec={"taint": _TAINT})
    rule = await case.wait_for("DeviceTaintRule", case.scoped("taint"), "status.conditions")
    case.note("status", rule["status"])
    await _note_eviction(case)


@SUITE.case
async def rule_counts_the_namespaces_of_pending_pods(case):
    other = copy.copy(case)
    other.namespace = case.scoped("other")
    await other.create("Namespace", other.namespace)
    status = {"allocation": _allocation(case, [_LONG_TOLERATION])}
    await other.create("ResourceClaim", "claim", _PROTECTED, spec=_SPEC, status=status)
    await other.create_pod("pod", resourceClaims=_NAMED, nodeName=SHARED_NODE)
    await _create_pod_with_device(case, [_LONG_TOLERATION])
    await _create_rule(case, "NoExecute")
    rule = await case.wait_for("DeviceTaintRule", case.scoped("taint"), "status.conditions")
    case.note("status", rule["status"])
