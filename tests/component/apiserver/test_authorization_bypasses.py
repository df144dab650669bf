"""Requests that must not get around authorization or admission."""

import json

import pytest

from tests.component.apiserver.running_server import RunningServer, pod

RBAC = "/apis/rbac.authorization.k8s.io/v1"


@pytest.mark.parametrize("selector", ["type=Opaque", "metadata.name=other", "metadata.name!=mine"])
def test_watch_authorized_for_one_name_rejects_selector_for_another(
    apiserver: RunningServer, namespace: str, selector: str
) -> None:
    admin = apiserver.admin
    for name in ("mine", "other"):
        admin.post(f"/api/v1/namespaces/{namespace}/secrets", {"metadata": {"name": name}})
    rule = {"verbs": ["watch"], "apiGroups": [""], "resources": ["secrets"], "resourceNames": ["mine"]}
    admin.post(f"{RBAC}/namespaces/{namespace}/roles", {"metadata": {"name": "r"}, "rules": [rule]})
    binding = {"roleRef": {"kind": "Role", "name": "r"}, "subjects": [{"kind": "User", "name": "ana"}]}
    admin.post(f"{RBAC}/namespaces/{namespace}/rolebindings", {"metadata": {"name": "r"}, **binding})
    ana, path = apiserver.user("ana"), f"/api/v1/watch/namespaces/{namespace}/secrets/mine"
    with ana.open("GET", f"{path}?fieldSelector=metadata.name=mine,type=Opaque") as watch:
        assert json.loads(watch.readline())["object"]["metadata"]["name"] == "mine"
    response = ana.get(f"{path}?timeoutSeconds=1&fieldSelector={selector}")
    assert response.status == 400, response.body
    assert response.json["message"] == "fieldSelector metadata.name doesn't match requested name"


def test_pod_resize_is_checked_against_limit_range(apiserver: RunningServer, namespace: str) -> None:
    admin, base = apiserver.admin, f"/api/v1/namespaces/{namespace}"
    limits = [{"type": "Container", "max": {"cpu": "500m"}, "defaultRequest": {"cpu": "1m"}}]
    assert (
        admin.post(f"{base}/limitranges", {"metadata": {"name": "small"}, "spec": {"limits": limits}}).status
        == 201
    )
    assert admin.post(f"{base}/pods", pod("p")).status == 201
    headers = {"Content-Type": "application/strategic-merge-patch+json"}
    for cpu, status in (("400m", 200), ("2", 403)):
        patch = {"spec": {"containers": [{"name": "c", "resources": {"limits": {"cpu": cpu}}}]}}
        response = admin.request("PATCH", f"{base}/pods/p/resize", patch, headers)
        assert response.status == status, response.body
    assert "maximum cpu usage per Container is 500m, but limit is 2" in response.json["message"]


@pytest.mark.parametrize(
    ("path", "status"), [("/api/v1/nodes/{}%2Fproxy/a/b", 400), ("/api/v1//nodes/{}/proxy/a", 404)]
)
def test_proxy_path_cannot_bypass_admission(
    apiserver: RunningServer, namespace: str, scheduled: str, path: str, status: int
) -> None:
    assert apiserver.admin.get(path.format(f"node-{namespace}")).status == status


def test_token_request_for_recreated_service_account_returns_409(
    apiserver: RunningServer, namespace: str
) -> None:
    admin, path = apiserver.admin, f"/api/v1/namespaces/{namespace}/serviceaccounts/default"
    uid = admin.get(path).json["metadata"]["uid"]
    assert admin.post(f"{path}/token", {"metadata": {"uid": uid}}).status == 201
    response = admin.post(f"{path}/token", {"metadata": {"uid": "earlier"}})
    assert response.status == 409
    assert "does not match the UID of the service account" in response.json["message"]
