"""The operations that many upstream tests require of a kind: discovery, create, get, list, watch, patch,
update, delete and deletecollection.
"""

import copy
from typing import Any

from tests.conformance.api import Api, ApiError, Object
from tests.conformance.conftest import unique_name
from tests.e2e.cluster import eventually

#: Resources whose status subresource ignores changes to metadata.
_STATUS_WITHOUT_METADATA = (
    "flowschemas",
    "prioritylevelconfigurations",
    "servicecidrs",
    "validatingadmissionpolicies",
    "volumeattachments",
)


def assert_discoverable(api: Api, api_version: str, *resources: str) -> None:
    """Checks that the group, version and resources are in the discovery documents."""
    group, _, version = api_version.rpartition("/")
    if group:
        groups = {item["name"]: item for item in api.get("/apis")["groups"]}
        assert api_version in [item["groupVersion"] for item in groups[group]["versions"]]
        assert api_version in [item["groupVersion"] for item in api.get(f"/apis/{group}")["versions"]]
    resource_list = api.get(f"/apis/{api_version}" if group else f"/api/{version}")["resources"]
    assert set(resources) <= {item["name"] for item in resource_list}


def check_api_operations(
    api: Api, collection: str, body: Object, *, status: Object | None = None, everywhere: str = ""
) -> None:
    """Runs every operation on objects like ``body``. ``status`` is what a patch of that subresource sets, and
    ``everywhere`` is the collection across all namespaces.
    """
    label = unique_name("lifecycle")
    selector = f"test={label}"

    def copy_named(name: str) -> Object:
        clone = copy.deepcopy(body)
        clone["metadata"] = {**clone.get("metadata", {}), "name": name, "labels": {"test": label}}
        return clone

    def list_names(path: str = collection) -> list[str]:
        return sorted(item["metadata"]["name"] for item in api.get(path, labelSelector=selector)["items"])

    first, second, third = (f"{label}-{number}" for number in (1, 2, 3))
    version = api.get(collection, labelSelector=selector)["metadata"]["resourceVersion"]
    with api.watch(collection, labelSelector=selector, resourceVersion=version) as watch:
        created = api.create(collection, copy_named(first))
        path = f"{collection}/{first}"
        assert api.get(path)["metadata"]["uid"] == created["metadata"]["uid"]
        watch.event("ADDED", first)
        patched = api.patch(path, {"metadata": {"annotations": {"patched": "true"}}})
        assert patched["metadata"]["annotations"]["patched"] == "true"
        # Controllers may write to it too.
        watch.until(lambda event: _has_annotation(event["object"], "patched"), f"the patch of {first}")
        updated = api.update_with_retry(
            path, lambda obj: obj["metadata"]["annotations"].update(updated="true")
        )
        assert _has_annotation(updated, "patched")
        assert _has_annotation(updated, "updated")
        if status is not None:
            _check_status_subresource(api, path, status)
        api.create(collection, copy_named(second))
        api.create(collection, copy_named(third))
        assert list_names() == [first, second, third]
        if everywhere:
            assert list_names(everywhere) == [first, second, third]
        api.delete(path)
        watch.event("DELETED", first)
        _wait_for_deletion(api, path)
        assert list_names() == [second, third]
        api.delete(collection, labelSelector=selector)
        eventually(list_names, lambda names: not names, what=f"{collection} without {label}")


def _has_annotation(obj: Object, key: str) -> bool:
    return key in obj["metadata"].get("annotations", {})


def _contains_fields(actual: Any, expected_value: Any) -> bool:
    """Whether everything that was written is present. Empty values may be omitted."""
    if isinstance(expected_value, dict) and isinstance(actual, dict):
        return all(
            not value or _contains_fields(actual.get(key), value) for key, value in expected_value.items()
        )
    if isinstance(expected_value, list) and isinstance(actual, list):
        return len(actual) == len(expected_value) and all(map(_contains_fields, actual, expected_value))
    return bool(actual == expected_value)


def _check_status_subresource(api: Api, path: str, status: Object) -> None:
    status_path = f"{path}/status"
    assert "metadata" in api.get(status_path)
    patched = api.patch(status_path, {"metadata": {"annotations": {"status": "patched"}}, "status": status})
    assert _contains_fields(patched["status"], status), patched["status"]
    expected_value = None if path.split("/")[-2] in _STATUS_WITHOUT_METADATA else "patched"
    assert patched["metadata"].get("annotations", {}).get("status") == expected_value
    removed_key = next(iter(status))
    updated = api.update_with_retry(status_path, lambda obj: obj["status"].pop(removed_key))
    assert updated.get("status", {}).get(removed_key) != status[removed_key]


def _wait_for_deletion(api: Api, path: str) -> None:
    def absent() -> bool:
        try:
            return bool(api.get(path) is None)
        except ApiError as error:
            return error.status == 404

    eventually(absent, what=f"{path} gone")
