"""Which webhook configurations a running server accepts, and how it evaluates match conditions."""

from typing import Any

import pytest

from tests.component.apiserver.running_server import RunningServer
from tests.component.apiserver.webhook.conftest import Hooks, config_map

_PATH = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations"
RULE = {
    "operations": ["CREATE"],
    "apiGroups": [""],
    "apiVersions": ["v1"],
    "resources": ["configmaps"],
}


def webhook(**changes: Any) -> dict[str, Any]:
    return {
        "name": "a.example.com",
        "clientConfig": {"url": "https://127.0.0.1:1/x"},
        "rules": [RULE],
        "admissionReviewVersions": ["v1"],
        "sideEffects": "None",
    } | changes


@pytest.mark.parametrize(
    ("entries", "message"),
    [
        pytest.param(
            [webhook(name="short.name")],
            'webhooks[0].name: Invalid value: "short.name": should be a domain with at least three segments '
            "separated by dots",
            id="name",
        ),
        pytest.param(
            [webhook(), webhook()], 'webhooks[1].name: Duplicate value: "a.example.com"', id="twice"
        ),
        pytest.param(
            [webhook(sideEffects="Some")],
            'webhooks[0].sideEffects: Unsupported value: "Some": supported values: "None", "NoneOnDryRun"',
            id="side-effects",
        ),
        pytest.param(
            [webhook(timeoutSeconds=31)],
            "webhooks[0].timeoutSeconds: Invalid value: 31: the timeout value must be between 1 and 30 "
            "seconds",
            id="timeout",
        ),
        pytest.param(
            [webhook(clientConfig={"url": "http://user@h/x?y=1"})],
            "[webhooks[0].clientConfig.url: Invalid value: \"http\": 'https' is the only allowed URL scheme; "
            "desired format: https://host[/path], webhooks[0].clientConfig.url: Invalid value: "
            '"user": user information is not permitted in the URL, webhooks[0].clientConfig.url: Invalid '
            'value: "y=1": query parameters are not permitted in the URL]',
            id="url",
        ),
        pytest.param(
            [webhook(clientConfig={})],
            "webhooks[0].clientConfig: Required value: exactly one of url or service is required",
            id="nowhere",
        ),
        pytest.param(
            [webhook(clientConfig={"service": {"name": "s", "namespace": "n", "path": "/a//b", "port": 0}})],
            "segment[1] may not be empty",
            id="service",
        ),
        pytest.param(
            [webhook(rules=[RULE | {"resources": ["*", "pods"]}])],
            'webhooks[0].rules[0].resources: Invalid value: ["*","pods"]: if \'*\' is present, must not '
            "specify other resources without subresources",
            id="resources",
        ),
        pytest.param(
            [webhook(admissionReviewVersions=["v2", "v2"])],
            'webhooks[0].admissionReviewVersions[1]: Invalid value: "v2": duplicate version',
            id="versions",
        ),
        pytest.param(
            [webhook(matchConditions=[{"name": "x", "expression": "object.metadata.name"}, {"name": "x"}])],
            'webhooks[0].matchConditions[1].name: Duplicate value: "x"',
            id="conditions",
        ),
        pytest.param(
            [webhook(matchConditions=[{"name": "x", "expression": "request.nothing == 1"}])],
            'webhooks[0].matchConditions[0].expression: Invalid value: "request.nothing == 1": compilation '
            "failed: ERROR: <input>:1:8: undefined field 'nothing'",
            id="expression",
        ),
        pytest.param(
            [webhook(matchConditions=[{"name": "x", "expression": "1 + 1"}])],
            'webhooks[0].matchConditions[0].expression: Invalid value: "1 + 1": must evaluate to bool '
            "but got int",
            id="no-bool",
        ),
    ],
)
def test_invalid_webhook_configuration_is_rejected(
    apiserver: RunningServer, entries: list[dict[str, Any]], message: str
) -> None:
    response = apiserver.admin.post(_PATH, {"metadata": {"name": "never"}, "webhooks": entries})
    assert response.status == 422, response.body
    assert message in response.json["message"]


def test_webhook_configuration_gets_defaults(apiserver: RunningServer) -> None:
    response = apiserver.admin.post(
        _PATH + "?dryRun=All", {"metadata": {"name": "d"}, "webhooks": [webhook()]}
    )
    entry = response.json["webhooks"][0]
    assert entry["failurePolicy"] == "Fail"
    assert entry["matchPolicy"] == "Equivalent"
    assert (entry["namespaceSelector"], entry["objectSelector"]) == ({}, {})
    assert entry["timeoutSeconds"] == 10
    assert entry["rules"][0]["scope"] == "*"


CONDITIONS = [
    pytest.param("object.data.look == 'yes'", {"look": "yes"}, True, id="true"),
    pytest.param("object.data.look == 'yes'", {"look": "no"}, False, id="false"),
    pytest.param("request.userInfo.username.startsWith('kube')", {}, True, id="request"),
    pytest.param("oldObject == null && request.operation == 'CREATE'", {}, True, id="old-object"),
    pytest.param(
        "authorizer.group('').resource('secrets').namespace('kube-system').check('get').allowed()",
        {},
        True,
        id="authorizer",
    ),
    pytest.param(
        "authorizer.requestResource.check('create').allowed()",
        {},
        True,
        id="request-resource",
    ),
    pytest.param(
        "!authorizer.serviceAccount('default', 'nobody').group('').resource('pods').check('get').allowed()",
        {},
        True,
        id="service-account",
    ),
]


@pytest.mark.parametrize(("expression", "data", "asked"), CONDITIONS)
def test_match_conditions_decide_whether_webhook_is_called(
    hooks: Hooks, expression: str, data: dict[str, str], asked: bool
) -> None:
    hooks.register(
        "validating", hooks.webhook_entry("/if", matchConditions=[{"name": "if", "expression": expression}])
    )
    path = f"/api/v1/namespaces/{hooks.namespace}/configmaps"
    assert hooks.admin.post(path, config_map("c", data=data)).status == 201
    assert len(hooks.server.received_requests("/if")) == int(asked)


def test_match_condition_error_follows_failure_policy(hooks: Hooks) -> None:
    conditions = [{"name": "broken", "expression": "object.data.missing == 'x'"}]
    name = hooks.register("validating", hooks.webhook_entry("/broken", matchConditions=conditions))
    path = f"/api/v1/namespaces/{hooks.namespace}/configmaps"
    response = hooks.admin.post(path, config_map("c", data={"a": "b"}))
    assert response.status == 403
    assert response.json["message"] == (
        "configmaps \"c\" is forbidden: expression 'object.data.missing == 'x'' resulted in error: "
        "no such key: missing"
    )
    entry = hooks.webhook_entry("/broken", matchConditions=conditions, failurePolicy="Ignore")
    assert hooks.admin.merge_patch(f"{_PATH}/{name}", {"webhooks": [entry]}).status == 200
    assert hooks.admin.post(path, config_map("c", data={"a": "b"})).status == 201
    # One that says no decides, whatever is wrong with others.
    with_false = [*conditions, {"name": "no", "expression": "false"}]
    entry = hooks.webhook_entry("/broken", matchConditions=with_false)
    assert hooks.admin.merge_patch(f"{_PATH}/{name}", {"webhooks": [entry]}).status == 200
    assert hooks.admin.post(path, config_map("d", data={"a": "b"})).status == 201
    assert not hooks.server.received_requests("/broken")
