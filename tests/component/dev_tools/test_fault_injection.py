"""Injected faults, as clients of a real server see them."""

import http.client
import itertools
import json
from collections.abc import Callable, Iterator
from typing import Any

import pytest

_names = (f"faults-{number}" for number in itertools.count())
type Order = Callable[..., Any]


@pytest.fixture
def namespace(apiserver: Any) -> str:
    name = next(_names)
    assert apiserver.admin.post("/api/v1/namespaces", {"metadata": {"name": name}}).status == 201
    return name


@pytest.fixture
def maps(namespace: str) -> str:
    return f"/api/v1/namespaces/{namespace}/configmaps"


@pytest.fixture
def order(apiserver: Any, namespace: str) -> Iterator[Order]:
    """Sets fault injection rules for the test's namespace, and returns the server's report of them."""
    fault_path = f"/debug/faults/{namespace}"

    def order(*rules: dict[str, Any], **extra: Any) -> Any:
        scoped_rules = [{"namespaces": [namespace], **rule} for rule in rules]
        response = apiserver.admin.request("PUT", fault_path, {"rules": scoped_rules, **extra})
        assert response.status == 200, response.body
        return response.json

    yield order
    assert apiserver.admin.request("DELETE", fault_path).status in (200, 404)


def _config_map(name: str) -> dict[str, Any]:
    return {"metadata": {"name": name}}


def test_injected_errors_match_upstream_responses(apiserver: Any, maps: str, order: Order) -> None:
    admin = apiserver.admin
    admin.post(maps, _config_map("a"))
    order({"refuse": 429, "retryAfter": 7, "count": 1})
    busy = admin.get(maps)
    assert (busy.status, busy.headers["Retry-After"]) == (429, "7")
    assert busy.body == b"Too many requests, please try again later.\n"
    assert busy.headers["X-Kubernetes-PF-FlowSchema-UID"]
    assert admin.get(maps).status == 200

    order({"refuse": 409})
    assert admin.get(f"{maps}/a").status == 200, "a read has no conflict"
    conflict = admin.merge_patch(f"{maps}/a", {"data": {"a": "b"}})
    assert conflict.status == 409
    assert conflict.json["reason"] == "Conflict"
    assert conflict.json["message"] == (
        'Operation cannot be fulfilled on configmaps "a": the object has been modified; please apply your '
        "changes to the latest version and try again"
    )

    order({"refuse": 500})
    broken = admin.get(maps)
    assert (broken.status, broken.json["message"]) == (500, "etcdserver: request timed out")
    assert "reason" not in broken.json


def test_lost_response_fault_does_not_undo_write(apiserver: Any, maps: str, order: Order) -> None:
    order({"loseAnswer": True, "verbs": ["create"], "count": 1})
    with pytest.raises((ConnectionError, http.client.HTTPException)):
        apiserver.admin.post(maps, _config_map("a"))
    assert apiserver.admin.post(maps, _config_map("a")).json["reason"] == "AlreadyExists"


def test_fault_breaks_running_watch_connections(apiserver: Any, maps: str, order: Order) -> None:
    with apiserver.admin.open("GET", f"{maps}?watch=true&resourceVersion=0") as watch:
        apiserver.admin.post(maps, _config_map("a"))
        assert json.loads(watch.readline())["object"]["metadata"]["name"] == "a"
        order({"cutWatches": "0s", "resources": ["configmaps"]})
        with pytest.raises((ConnectionError, http.client.IncompleteRead)):
            watch.read()


def test_end_watches_fault_closes_watch_cleanly(apiserver: Any, maps: str, order: Order) -> None:
    order({"endWatches": "10ms"})
    with apiserver.admin.open("GET", f"{maps}?watch=true") as watch:
        assert watch.read() == b""


def test_fault_expires_resource_versions_and_continue_tokens(apiserver: Any, maps: str, order: Order) -> None:
    admin = apiserver.admin
    for name in "ab":
        admin.post(maps, _config_map(name))
    page = admin.get(f"{maps}?limit=1").json["metadata"]
    order({"expireVersions": True, "count": 2})
    with admin.open("GET", f"{maps}?watch=true&resourceVersion={page['resourceVersion']}") as watch:
        event = json.loads(watch.read())
    assert event["type"] == "ERROR"
    assert (event["object"]["code"], event["object"]["reason"]) == (410, "Expired")
    assert event["object"]["message"].startswith(f"too old resource version: {page['resourceVersion']} (")

    expired = admin.get(f"{maps}?limit=1&continue={page['continue']}")
    assert (expired.status, expired.json["reason"]) == (410, "Expired")
    next_page = admin.get(f"{maps}?continue={expired.json['metadata']['continue']}")
    assert [item["metadata"]["name"] for item in next_page.json["items"]] == ["b"]
    assert admin.get(maps).status == 200


def test_injected_token_expiry_rejects_existing_token_but_not_new_one(
    apiserver: Any, namespace: str, maps: str, order: Order
) -> None:
    admin = apiserver.admin
    accounts = f"/api/v1/namespaces/{namespace}/serviceaccounts"
    admin.post(accounts, _config_map("operator"))
    binding = {
        "metadata": {"name": "view"},
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "view"},
        "subjects": [{"kind": "ServiceAccount", "name": "operator", "namespace": namespace}],
    }
    admin.post(f"/apis/rbac.authorization.k8s.io/v1/namespaces/{namespace}/rolebindings", binding)

    def client() -> Any:
        response = admin.post(f"{accounts}/operator/token", {"spec": {}})
        return apiserver.token(response.json["status"]["token"])

    first = client()
    assert first.get(maps).status == 200
    order({"expireTokens": True})
    assert [first.get(maps).status for _ in range(3)] == [401, 401, 401]
    assert client().get(maps).status == 200
    assert admin.get(maps).status == 200, "a certificate is no token"


def test_fault_makes_webhooks_unreachable(apiserver: Any, namespace: str, maps: str, order: Order) -> None:
    admin = apiserver.admin
    configurations = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations"
    port = apiserver.port  # where something listens, which must not be asked
    webhook = {
        "name": f"{namespace}.example.com",
        "admissionReviewVersions": ["v1"],
        "sideEffects": "None",
        "clientConfig": {"url": f"https://127.0.0.1:{port}/check"},
        "rules": [
            {"apiGroups": [""], "apiVersions": ["v1"], "resources": ["configmaps"], "operations": ["CREATE"]}
        ],
        "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": namespace}},
    }
    order({"failWebhooks": [webhook["name"]], "count": 1})
    assert admin.post(configurations, {"metadata": {"name": namespace}, "webhooks": [webhook]}).status == 201
    try:
        rejected = admin.post(maps, _config_map("a"))
        assert (rejected.status, rejected.json["reason"]) == (500, "InternalError")
        assert rejected.json["message"] == (
            f'Internal error occurred: failed calling webhook "{webhook["name"]}": failed to call webhook: '
            f'Post "https://127.0.0.1:{port}/check?timeout=10s": dial tcp 127.0.0.1:{port}: connect: '
            "connection refused"
        )
        assert "certificate" in admin.post(maps, _config_map("a")).json["message"], "now it is really asked"
    finally:
        admin.request("DELETE", f"{configurations}/{namespace}")


def test_same_seed_injects_same_faults(apiserver: Any, maps: str, order: Order) -> None:
    def outcome(seed: int) -> list[int]:
        order({"refuse": 503, "probability": 0.5}, seed=seed)
        return [apiserver.admin.get(maps).status for _ in range(20)]

    first = outcome(7)
    assert set(first) == {200, 503}
    assert outcome(7) == first
    assert outcome(8) != first


def test_only_administrators_can_inject_faults(apiserver: Any, namespace: str) -> None:
    fault_path = f"/debug/faults/{namespace}"
    somebody = apiserver.user("somebody")
    assert somebody.request("PUT", fault_path, {"rules": [{"refuse": 500}]}).status == 403
    assert somebody.get("/debug/faults").status == 403
    assert namespace not in apiserver.admin.get("/debug/faults").json


def test_invalid_fault_rule_is_rejected_with_field_name(apiserver: Any, namespace: str) -> None:
    response = apiserver.admin.request(
        "PUT", f"/debug/faults/{namespace}", {"rules": [{"refuse": 429, "resource": "pods"}]}
    )
    assert response.status == 400
    assert response.json["message"] == f"{namespace}: unknown field 'rules[0].resource'"


def test_fault_injection_endpoint_returns_404_without_flag(launch: Any) -> None:
    server = launch()
    assert server.admin.get("/debug/faults").status == 404


def test_rules_of_the_faults_flag_apply_and_are_listed(launch: Any) -> None:
    admin = launch(faults="{rules: [{refuse: 429, resources: [configmaps], count: 1}]}").admin
    assert [admin.get("/api/v1/configmaps").status for _ in range(2)] == [429, 200]
    assert admin.get("/debug/faults").json["flag"]["rules"][0]["happened"] == 1
