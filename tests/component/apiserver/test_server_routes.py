"""A request is served only through a route, and only as what it was authorized as."""

import pytest

from tests.component.apiserver.fake_kubelet import FakeKubelet
from tests.component.apiserver.running_server import Client, RunningServer

_RBAC = "/apis/rbac.authorization.k8s.io/v1"
_SPDY = {"Connection": "Upgrade", "Upgrade": "SPDY/3.1"}


def _user_with_role(apiserver: RunningServer, namespace: str, verbs: list[str], *names: str) -> Client:
    """Returns a user who has ``verbs`` on all resources of a namespace, or on those with these names."""
    metadata = {"name": "tenant"}
    rule = {"apiGroups": ["*"], "resources": ["*"], "verbs": verbs, "resourceNames": names}
    binding = {
        "metadata": metadata,
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "Role", "name": "tenant"},
        "subjects": [{"kind": "User", "name": namespace}],
    }
    root = f"{_RBAC}/namespaces/{namespace}"
    assert apiserver.admin.post(f"{root}/roles", {"metadata": metadata, "rules": [rule]}).status == 201
    assert apiserver.admin.post(f"{root}/rolebindings", binding).status == 201
    return apiserver.user(namespace)


def test_role_binding_does_not_grant_node_proxy_access(
    apiserver: RunningServer, namespace: str, scheduled: str, kubelet: FakeKubelet
) -> None:
    owner = _user_with_role(apiserver, namespace, ["*"])
    proxy = f"nodes/node-{namespace}/proxy/pods"
    assert owner.get(f"/api/v1/namespaces/{namespace}/{proxy}").status == 404
    assert owner.get(f"/api/v1/{proxy}").status == 403
    assert kubelet.requests == []
    assert apiserver.admin.get(f"/api/v1/{proxy}").body == b"GET /pods"


def test_role_binding_does_not_grant_access_to_other_namespaces(
    apiserver: RunningServer, namespace: str
) -> None:
    owner = _user_with_role(apiserver, namespace, ["*"])
    base_path = f"/api/v1/namespaces/{namespace}"
    assert owner.get(base_path).status == 200
    assert owner.get(f"{base_path}/namespaces").status == 404
    assert owner.get(f"/api/v1/watch/namespaces/{namespace}/namespaces?timeoutSeconds=1").status == 404
    assert owner.post(f"{base_path}/namespaces", {"metadata": {"name": "created"}}).status == 404
    for path in ("default", "default/status"):
        assert owner.merge_patch(f"{base_path}/namespaces/{path}?dryRun=All", {}).status == 404
    assert owner.request("DELETE", f"{base_path}/namespaces/kube-node-lease?dryRun=All").status == 404


@pytest.mark.parametrize("stream", ["exec", "attach", "portforward"])
@pytest.mark.parametrize("headers", [_SPDY, {}], ids=["spdy", "no-upgrade"])
def test_pod_streams_require_create_permission_with_every_protocol(
    apiserver: RunningServer,
    namespace: str,
    scheduled: str,
    kubelet: FakeKubelet,
    stream: str,
    headers: dict[str, str],
) -> None:
    reader = _user_with_role(apiserver, namespace, ["get"])
    response = reader.request("GET", f"{scheduled}/{stream}?stdout=true&command=id", headers=headers)
    assert response.status == 403
    assert f'cannot create resource "pods/{stream}"' in response.json["message"]
    assert kubelet.requests == []


def test_exec_with_dry_run_is_rejected(
    apiserver: RunningServer, scheduled: str, kubelet: FakeKubelet
) -> None:
    target = f"{scheduled}/exec?stdout=true&command=id&dryRun=All"
    response = apiserver.admin.request("POST", target, headers=_SPDY)
    assert (response.status, kubelet.requests) == (400, [])


def test_resource_name_in_field_selector_authorizes_only_list_and_watch(
    apiserver: RunningServer, namespace: str
) -> None:
    user = _user_with_role(apiserver, namespace, ["*"], "mine")
    selected = f"namespaces/{namespace}/secrets?fieldSelector=metadata.name%3Dmine&timeoutSeconds=1"
    assert user.get(f"/api/v1/{selected}").status == 200
    assert user.get(f"/api/v1/watch/{selected}").status == 403
    assert user.request("DELETE", f"/api/v1/{selected}").status == 403


@pytest.mark.parametrize(
    ("method", "path", "status"),
    [
        ("GET", "/api/v1/namespaces//pods", 200),
        ("GET", "/api/v1/namespaces//pods/a", 400),
        ("GET", "/api/v1/namespaces//nodes", 404),
        ("GET", "//api/v1/pods", 404),
        ("GET", "/apis//v1/pods", 404),
        ("GET", "/api/v1/namespaces/default/pods/a/log/surplus", 404),
        ("POST", "/api/v1/watch/pods?timeoutSeconds=1", 405),
        ("POST", "/api/v1/pods", 405),
        ("GET", "/healthz/", 404),
    ],
)
def test_malformed_or_unusual_api_paths_return_upstream_status_codes(
    apiserver: RunningServer, method: str, path: str, status: int
) -> None:
    assert apiserver.admin.request(method, path).status == status
