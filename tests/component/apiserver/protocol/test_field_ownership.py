"""Field ownership of review requests, dropped fields and fields that the server writes itself."""

from typing import Any

from tests.component.apiserver.running_server import RunningServer
from tests.support.waiting import eventually


def managed_field_sets(obj: Any) -> list[Any]:
    return [entry["fieldsV1"] for entry in obj["metadata"].get("managedFields") or ()]


def test_subject_access_review_response_has_managed_fields(apiserver: RunningServer) -> None:
    spec = {"user": "u", "resourceAttributes": {"verb": "get", "resource": "pods"}}
    response = apiserver.admin.post("/apis/authorization.k8s.io/v1/subjectaccessreviews", {"spec": spec})
    fields = {"f:resourceAttributes": {".": {}, "f:resource": {}, "f:verb": {}}, "f:user": {}}
    assert managed_field_sets(response.json) == [{"f:spec": fields}]


def test_token_request_response_has_managed_fields(apiserver: RunningServer, namespace: str) -> None:
    path = f"/api/v1/namespaces/{namespace}/serviceaccounts/default/token"
    metadata = apiserver.admin.post(path, {"spec": {}}).json["metadata"]
    assert metadata["uid"]
    assert [entry["subresource"] for entry in metadata["managedFields"]] == ["token"]


def test_disabled_feature_field_is_dropped_but_in_managed_fields(
    apiserver: RunningServer, namespace: str
) -> None:
    path = f"/apis/coordination.k8s.io/v1/namespaces/{namespace}/leases"
    spec = {"holderIdentity": "h", "strategy": "OldestEmulationVersion"}
    created = apiserver.admin.post(path, {"metadata": {"name": "a"}, "spec": spec}).json
    assert created["spec"] == {"holderIdentity": "h"}
    assert managed_field_sets(created) == [{"f:spec": {"f:holderIdentity": {}, "f:strategy": {}}}]
    patch = {"spec": {"preferredHolder": "i"}}
    changed = apiserver.admin.merge_patch(f"{path}/a", patch).json
    assert changed["spec"] == {"holderIdentity": "h"}
    rejected = apiserver.admin.post(path, {"metadata": {"name": "b"}, "spec": {"strategy": 5}})
    assert rejected.json["message"].endswith(
        "json: cannot unmarshal number into Go struct field LeaseSpec.spec.strategy of type "
        "v1.CoordinatedLeaseStrategy"
    )


def test_crd_status_is_managed_by_kube_apiserver(apiserver: RunningServer) -> None:
    schema = {"openAPIV3Schema": {"type": "object"}}
    spec = {
        "group": "owned.example.org",
        "scope": "Cluster",
        "names": {"plural": "deeds", "kind": "Deed"},
        "versions": [{"name": "v1", "served": True, "storage": True, "schema": schema}],
    }
    path = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"
    created = apiserver.admin.post(path, {"metadata": {"name": "deeds.owned.example.org"}, "spec": spec}).json
    assert created["status"]["conditions"] == []

    def established_crd() -> Any:
        fetched = apiserver.admin.get(f"{path}/deeds.owned.example.org").json
        statuses = {entry["type"]: entry["status"] for entry in fetched["status"]["conditions"]}
        return fetched if statuses.get("Established") == "True" else None

    entries = {entry["manager"]: entry for entry in eventually(established_crd)["metadata"]["managedFields"]}
    assert entries["kube-apiserver"]["subresource"] == "status"
    conditions = entries["kube-apiserver"]["fieldsV1"]["f:status"]["f:conditions"]
    assert set(conditions) == {'k:{"type":"Established"}', 'k:{"type":"NamesAccepted"}'}
    deleted = apiserver.admin.request("DELETE", f"{path}/deeds.owned.example.org").json
    assert "deletionGracePeriodSeconds" not in deleted["metadata"]
