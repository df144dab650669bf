"""Objects that older releases stored with all empty values equal those stored today."""

import copy

import msgspec
import pytest

from control_plane.api.errors import StatusError
from control_plane.api.meta import Object
from tests.component.apiserver.registry.registry_api import Api, merge_patch

_TEMPLATE: Object = {
    "metadata": {"labels": {"a": "b"}},
    "spec": {"containers": [{"name": "c", "image": "app:1", "env": [{"name": "MODE"}]}]},
}


async def store_as_older_release(api: Api, prefix: str, obj: Object) -> None:
    """Writes an object to the backend as an older release would have stored it."""
    metadata = {key: value for key, value in obj["metadata"].items() if key != "resourceVersion"}
    old = {"kind": obj["kind"], "apiVersion": obj["apiVersion"], "metadata": metadata, **obj}
    old["metadata"] = metadata
    key = f"/registry/{prefix}/default/{metadata['name']}"
    store: Object = vars(api.store)
    await store["_backend"].update(key, msgspec.json.encode(old), int(obj["metadata"]["resourceVersion"]))
    await api.store.wait_until_fresh()


async def test_noop_update_of_workload_from_older_release_keeps_resource_version(api: Api) -> None:
    spec = {"selector": {"matchLabels": {"a": "b"}}, "template": copy.deepcopy(_TEMPLATE), "serviceName": "s"}
    created = await api.create("statefulsets", {"metadata": {"name": "shelf"}, "spec": spec})
    old = copy.deepcopy(created)
    old["spec"]["volumeClaimTemplates"] = []
    old["spec"]["template"]["spec"] |= {"hostNetwork": False, "volumes": []}
    old["spec"]["template"]["spec"]["containers"][0] |= {"ports": [], "env": [{"name": "MODE", "value": ""}]}
    await store_as_older_release(api, "statefulsets", old)
    fetched = await api.get("statefulsets", "shelf")
    assert fetched["spec"] == created["spec"]
    same_spec = {"metadata": {"name": "shelf"}, "spec": copy.deepcopy(spec)}
    written = await api.put("statefulsets", same_spec)
    assert written["metadata"]["generation"] == created["metadata"]["generation"]
    assert written["metadata"]["resourceVersion"] == fetched["metadata"]["resourceVersion"]


async def test_objects_with_json_that_is_now_rejected_can_be_updated_and_deleted(api: Api) -> None:
    secret = {"type": "kubernetes.io/dockerconfigjson", "data": {".dockerconfigjson": "e30="}}
    tolerations = {"metadata": {"annotations": {"scheduler.alpha.kubernetes.io/tolerations": "[1]"}}}
    for resource, fields, older_fields in (
        ("secrets", secret, {"data": {".dockerconfigjson": "W10="}}),
        ("pods", {"spec": copy.deepcopy(_TEMPLATE["spec"])}, tolerations),
        ("podtemplates", {"template": copy.deepcopy(_TEMPLATE)}, {"template": tolerations}),
    ):
        created = await api.create(resource, {"metadata": {"name": "old"}, **fields})
        await store_as_older_release(api, resource, merge_patch(created, older_fields))
        patched = await api.patch(resource, "old", {"metadata": {"labels": {"c": "d"}}})
        assert patched["metadata"]["labels"] == {"c": "d"}
        await api.delete(resource, "old")
        assert not await api.exists(resource, "old")


@pytest.mark.parametrize("text", ['[{"key": "a", "value": false}]', "[null]"])
async def test_stored_workload_with_malformed_tolerations_annotation_still_gets_pods(
    api: Api, text: str
) -> None:
    metadata = {"name": "p", "annotations": {"scheduler.alpha.kubernetes.io/tolerations": text}}
    with pytest.raises(StatusError, match="tolerations"):
        await api.create("pods", {"metadata": metadata, "spec": copy.deepcopy(_TEMPLATE["spec"])})
    owner = {"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "r", "uid": "u", "controller": True}
    metadata = {**metadata, "ownerReferences": [owner]}
    await api.create("pods", {"metadata": metadata, "spec": copy.deepcopy(_TEMPLATE["spec"])})
    assert await api.exists("pods", "p")


async def test_pod_stored_by_older_release_can_be_written_back(api: Api) -> None:
    created = await api.create("pods", {"metadata": {"name": "p"}, "spec": copy.deepcopy(_TEMPLATE["spec"])})
    old = copy.deepcopy(created)
    old["spec"] |= {"hostNetwork": False, "volumes": [], "nodeSelector": {}}
    await store_as_older_release(api, "pods", old)
    written = await api.put(
        "pods", {**copy.deepcopy(created), "metadata": {**created["metadata"], "resourceVersion": ""}}
    )
    assert written["spec"] == created["spec"]
