"""The generic registry over a real store: upstream's REST semantics."""

import asyncio
import threading
from typing import Any

import msgspec
import pytest

from control_plane.api import errors
from control_plane.api.errors import StatusError
from control_plane.api.meta import Object
from control_plane.apiserver.registry.interface import DeleteOptions, ListOptions, WatchOptions
from control_plane.apiserver.storage.interface import BackendUnavailable, Entry
from tests.component.apiserver.registry.registry_api import Api, admit


def config_map(name: str, **metadata: Any) -> Object:
    return {"metadata": {"name": name, **metadata}, "data": {"a": "b"}}


def pod(name: str, **spec: Any) -> Object:
    return {"metadata": {"name": name}, "spec": {"containers": [{"name": "c", "image": "a:1"}], **spec}}


async def expect_status_error(awaitable: Any) -> StatusError:
    with pytest.raises(StatusError) as caught:
        await awaitable
    return caught.value


async def test_create_sets_system_metadata(api: Api) -> None:
    created = await api.create(
        "configmaps", config_map("c", uid="mine", creationTimestamp="2000-01-01T00:00:00Z")
    )
    metadata = created["metadata"]
    assert metadata["namespace"] == "default"
    assert metadata["creationTimestamp"] == "2026-01-01T00:00:00Z"
    assert metadata["uid"] != "mine"
    assert int(metadata["resourceVersion"]) > 0


async def test_validating_large_object_does_not_block_other_requests(
    api: Api, monkeypatch: pytest.MonkeyPatch
) -> None:
    registry = api.registry("configmaps")
    others_go_on = threading.Event()

    def validate(*objects: Object) -> list[errors.FieldError]:
        assert others_go_on.wait(10), "the event loop waits for the validation"
        return []

    slow = msgspec.structs.replace(registry.strategy, validate=validate, validate_update=validate)
    monkeypatch.setattr(registry, "strategy", slow)
    context = api.context()
    context.body_size = 200_000
    large = {**config_map("c"), "data": {"a": "b" * 200_000}}
    asyncio.get_running_loop().call_later(0.01, others_go_on.set)
    await registry.create(context, "default", "", large, admit)

    others_go_on.clear()
    asyncio.get_running_loop().call_later(0.01, others_go_on.set)
    # A small patch of a large object has as much to validate.
    changed = await api.patch("configmaps", "c", {"immutable": True})
    assert changed["immutable"]


async def test_generated_names_are_unique(api: Api) -> None:
    created = [await api.create("configmaps", {"metadata": {"generateName": "c-"}}) for _ in range(5)]
    names = {item["metadata"]["name"] for item in created}
    assert len(names) == 5
    assert all(name.startswith("c-") and len(name) == 7 for name in names)


async def test_create_rejects_existing_name_and_resource_version(api: Api) -> None:
    await api.create("configmaps", config_map("c"))
    error = await expect_status_error(api.create("configmaps", config_map("c")))
    assert (error.code, error.message) == (409, 'configmaps "c" already exists')
    error = await expect_status_error(api.create("configmaps", config_map("d", resourceVersion="5")))
    assert (error.code, error.message) == (500, "resourceVersion should not be set on objects to be created")

    created = await api.create("configmaps", config_map("d", resourceVersion="9" * 5000))
    assert len(created["metadata"]["resourceVersion"]) < 20, "what is no number of 64 bits is none"


async def test_create_reports_that_existing_object_is_being_deleted(api: Api) -> None:
    await api.create("configmaps", config_map("c", finalizers=["example.com/hold"]))
    _, is_deleted = await api.delete("configmaps", "c")
    assert not is_deleted
    error = await expect_status_error(api.create("configmaps", config_map("c")))
    assert error.message == 'object is being deleted: configmaps "c" already exists'


async def test_updates_use_optimistic_concurrency(api: Api) -> None:
    created = await api.create("configmaps", config_map("c"))
    await api.patch("configmaps", "c", {"data": {"a": "new"}})
    error = await expect_status_error(api.put("configmaps", {**created, "data": {"a": "old"}}))
    assert error.message == (
        'Operation cannot be fulfilled on configmaps "c": the object has been modified; please apply your '
        "changes "
        "to the latest version and try again"
    )
    error = await expect_status_error(api.put("configmaps", config_map("c", resourceVersion="x")))
    assert (error.code, error.message) == (500, 'strconv.ParseUint: parsing "x": invalid syntax')
    unconditional = await api.put("configmaps", config_map("c"))
    assert unconditional["metadata"]["uid"] == created["metadata"]["uid"]


async def test_update_with_different_uid_is_conflict(api: Api) -> None:
    await api.create("configmaps", config_map("c"))
    error = await expect_status_error(api.put("configmaps", config_map("c", uid="other")))
    assert error.code == 409
    assert "Precondition failed: UID in precondition: other, UID in object meta: " in error.message


async def test_noop_update_keeps_resource_version(api: Api) -> None:
    created = await api.create("configmaps", config_map("c"))
    updated = await api.put("configmaps", created)
    assert updated["metadata"]["resourceVersion"] == created["metadata"]["resourceVersion"]


async def test_put_creates_only_resources_that_allow_create_on_update(api: Api) -> None:
    error = await expect_status_error(api.put("configmaps", config_map("c")))
    assert error.code == 404
    lease = {"metadata": {"name": "l"}, "spec": {"holderIdentity": "me"}}
    assert (await api.put("leases", lease))["metadata"]["uid"]


async def test_generation_counts_changes_of_the_spec_only(api: Api) -> None:
    await api.create("pods", pod("p"))
    status = await api.patch("pods", "p", {"status": {"phase": "Running"}}, subresource="status")
    assert status["metadata"]["generation"] == 1
    assert status["status"]["phase"] == "Running"
    changed = await api.patch(
        "pods", "p", {"spec": {"activeDeadlineSeconds": 60}, "status": {"phase": "Failed"}}
    )
    assert changed["metadata"]["generation"] == 2
    assert changed["status"]["phase"] == "Running"


async def test_status_update_does_not_change_spec(api: Api) -> None:
    await api.create("pods", pod("p"))
    changes = {"spec": {"activeDeadlineSeconds": 5}, "status": {"podIP": "10.0.0.1"}}
    changed = await api.patch("pods", "p", changes, subresource="status")
    assert "activeDeadlineSeconds" not in changed["spec"]
    assert changed["status"]["podIP"] == "10.0.0.1"


async def test_finalizers_block_deletion_until_removed(api: Api) -> None:
    await api.create("configmaps", config_map("c", finalizers=["example.com/hold"]))
    terminating, is_deleted = await api.delete("configmaps", "c")
    assert not is_deleted
    assert terminating["metadata"]["deletionTimestamp"] == "2026-01-01T00:00:00Z"
    error = await expect_status_error(
        api.patch("configmaps", "c", {"metadata": {"finalizers": ["example.com/hold", "a.b/c"]}})
    )
    assert "no new finalizers can be added if the object is being deleted" in error.message
    await api.patch("configmaps", "c", {"metadata": {"finalizers": None}})
    assert not await api.exists("configmaps", "c")


async def test_scheduled_pod_is_deleted_gracefully(api: Api) -> None:
    await api.create("pods", pod("p", nodeName="n"))
    terminating, is_deleted = await api.delete("pods", "p")
    assert (is_deleted, terminating["metadata"]["deletionGracePeriodSeconds"]) == (False, 30)
    _, is_deleted = await api.delete("pods", "p", grace_period_seconds=0)
    assert is_deleted
    assert not await api.exists("pods", "p")


async def test_deletion_honours_preconditions(api: Api) -> None:
    await api.create("configmaps", config_map("c"))
    error = await expect_status_error(api.delete("configmaps", "c", precondition_uid="other"))
    assert error.code == 409
    assert "the UID in the precondition (other) does not match the UID in record" in error.message
    assert await api.exists("configmaps", "c")


async def test_unsafe_delete_is_rejected_for_decodable_object(api: Api) -> None:
    await api.create("configmaps", config_map("c"))
    error = await expect_status_error(api.delete("configmaps", "c", ignore_store_read_error=True))
    assert error.code == 409
    assert "unsafe deletion is not allowed because the object is decodable" in error.message
    assert await api.exists("configmaps", "c")


async def test_dry_run_writes_are_not_persisted(api: Api) -> None:
    created = await api.create("configmaps", config_map("c"), dry_run=True)
    assert created["metadata"]["uid"]
    assert not await api.exists("configmaps", "c")
    await api.create("configmaps", config_map("c"))
    error = await expect_status_error(api.create("configmaps", config_map("c"), dry_run=True))
    assert errors.is_already_exists(error)
    patched = await api.patch("configmaps", "c", {"data": {"x": "y"}}, dry_run=True)
    assert patched["data"] == {"a": "b", "x": "y"}
    assert (await api.get("configmaps", "c"))["data"] == {"a": "b"}
    _, is_deleted = await api.delete("configmaps", "c", dry_run=True)
    assert is_deleted
    assert await api.exists("configmaps", "c")


async def test_lists_are_filtered_by_labels_and_fields(api: Api) -> None:
    for name, node in (("a", "n1"), ("b", "n2"), ("c", "n1")):
        await api.create(
            "pods", {**pod(name, nodeName=node), "metadata": {"name": name, "labels": {"n": node}}}
        )
    assert await api.names("pods", field_selector="spec.nodeName=n1") == ["a", "c"]
    assert await api.names("pods", field_selector="metadata.name=b") == ["b"]
    assert await api.names("pods", field_selector="metadata.name=b,spec.nodeName=n1") == []
    assert await api.names("pods", label_selector="n=n1", field_selector="metadata.name!=a") == ["c"]
    assert await api.names("pods", "", field_selector="metadata.namespace=default,status.phase=Pending") == [
        "a",
        "b",
        "c",
    ]


async def test_continue_token_lists_at_revision_of_first_page(api: Api) -> None:
    for name in "abcde":
        await api.create("configmaps", config_map(name))
    registry = api.registry("configmaps")
    first = await registry.list(api.context(), "default", ListOptions(limit=2))
    assert [entry.name for entry in first.page.entries] == ["a", "b"]
    assert first.page.remaining == 3
    await api.delete("configmaps", "c")
    next_page = await registry.list(
        api.context(), "default", ListOptions(continue_token=first.continue_token)
    )
    assert [entry.name for entry in next_page.page.entries] == ["c", "d", "e"]
    assert next_page.continue_token == ""
    assert next_page.page.revision == first.page.revision


async def test_watch_resumes_from_list_resource_version(api: Api) -> None:
    await api.create("configmaps", config_map("a"))
    registry = api.registry("configmaps")
    result = await registry.watch(
        api.context(),
        "default",
        WatchOptions(send_initial_events=True, allow_bookmarks=True, resource_version_match="NotOlderThan"),
    )
    assert [entry.name for entry in result.initial] == ["a"]
    assert result.send_initial_bookmark
    await api.create("configmaps", config_map("b"))
    events = await result.watch.next(5)
    assert [(event.type, event.entry.name) for event in events] == [("ADDED", "b")]
    result.watch.close()


async def test_collections_are_deleted_by_selector(api: Api) -> None:
    for number in range(40):
        await api.create("configmaps", config_map(f"c{number:02}", labels={"even": str(number % 2 == 0)}))
    registry = api.registry("configmaps")
    deleted = await registry.delete_collection(
        api.context(), "default", DeleteOptions(), ListOptions(label_selector="even=True"), lambda obj: admit
    )
    assert [entry.name for entry in deleted.page.entries] == [f"c{number:02}" for number in range(0, 40, 2)]
    assert len(await api.names("configmaps")) == 20


async def test_concurrent_patches_are_all_applied(api: Api) -> None:
    await api.create("configmaps", config_map("c"))
    await asyncio.gather(
        *(api.patch("configmaps", "c", {"data": {f"k{number}": "v"}}) for number in range(20))
    )
    assert len((await api.get("configmaps", "c"))["data"]) == 21


async def test_events_are_shared_between_core_and_events_api_groups(api: Api) -> None:
    event: Object = {
        "metadata": {"name": "e"},
        "regarding": {"kind": "Pod", "name": "p", "namespace": "default"},
        "eventTime": "2026-01-01T00:00:00.000000Z",
        "reportingController": "example.com/c",
        "reportingInstance": "i",
        "action": "Act",
        "reason": "Because",
        "type": "Normal",
        "note": "text",
    }
    created = await api.create("events", event, group="events.k8s.io")
    assert created["note"] == "text"
    core = await api.get("events", "e")
    assert (core["apiVersion"], core["message"], core["involvedObject"]["name"]) == ("v1", "text", "p")
    registry = api.registry("events", group="events.k8s.io")
    listed = await registry.list(api.context(), "default", ListOptions(field_selector="regarding.name=p"))
    assert isinstance(listed.page.entries[0], Entry)
    assert listed.page.entries[0].decode()["regarding"]["name"] == "p"


async def test_hpa_converts_between_v1_and_v2(api: Api) -> None:
    scaler: Object = {
        "metadata": {"name": "h"},
        "spec": {
            "maxReplicas": 5,
            "scaleTargetRef": {"kind": "Deployment", "name": "d", "apiVersion": "apps/v1"},
            "targetCPUUtilizationPercentage": 50,
        },
    }
    created = await api.create("horizontalpodautoscalers", scaler, group="autoscaling", version="v1")
    assert created["spec"]["targetCPUUtilizationPercentage"] == 50
    newer = await api.get("horizontalpodautoscalers", "h")
    assert newer["spec"]["metrics"][0]["resource"]["target"]["averageUtilization"] == 50


async def test_delete_collection_reports_datastore_timeout(api: Api) -> None:
    for name in ("a", "b"):
        await api.create("configmaps", config_map(name))

    async def timing_out(new: object, old: object) -> None:
        raise BackendUnavailable("etcd: no answer in time")

    with pytest.raises(BackendUnavailable):
        await api.registry("configmaps").delete_collection(
            api.context(), "default", DeleteOptions(), ListOptions(), lambda obj: timing_out
        )
