"""Details of a webhook call that depend on the API request."""

from tests.component.apiserver.webhook.conftest import Hooks, config_map


def test_webhook_timeout_parameter_is_capped_by_request_deadline(hooks: Hooks) -> None:
    hooks.register("validating", hooks.webhook_entry("/deadline", timeoutSeconds=30))
    collection = f"/api/v1/namespaces/{hooks.namespace}/configmaps"
    assert hooks.admin.post(f"{collection}?timeout=25s", config_map("a")).status == 201
    (call,) = hooks.server.received_requests("/deadline")
    assert 0 < int(call["query"].removeprefix("timeout=").removesuffix("s")) <= 25


def test_webhook_gets_no_name_in_a_deletecollection_request(hooks: Hooks) -> None:
    rule = {"operations": ["DELETE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["configmaps"]}
    hooks.register("validating", hooks.webhook_entry("/collection", rules=[rule]))
    collection = f"/api/v1/namespaces/{hooks.namespace}/configmaps"
    assert hooks.admin.post(collection, config_map("a")).status == 201
    assert hooks.admin.request("DELETE", f"{collection}?fieldSelector=metadata.name%3Da").status == 200
    (call,) = hooks.server.received_requests("/collection")
    request = call["body"]["request"]
    assert (request.get("name"), request["oldObject"]["metadata"]["name"]) == (None, "a")
