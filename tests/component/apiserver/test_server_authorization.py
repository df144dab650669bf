"""Authorizers of a running server: ABAC, webhooks, the structured configuration, access reviews."""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml

from tests.component.apiserver.access_webhook import AccessWebhook
from tests.component.apiserver.running_server import Launcher, RunningServer
from tests.support.service_logs import only_line
from tests.support.waiting import eventually

SAR = "/apis/authorization.k8s.io/v1/subjectaccessreviews"


@pytest.fixture
def webhook(launcher: Launcher, tmp_path: Path) -> Iterator[AccessWebhook]:
    def respond(review: dict[str, Any]) -> dict[str, Any] | int:
        match review["spec"].get("user"):
            case "jane":
                return {"allowed": True, "reason": "jane is known"}
            case "mallory":
                return {"allowed": False, "denied": True, "reason": "never"}
            case "broken":
                return 400
            case _:
                return {"allowed": False}

    webhook = AccessWebhook(launcher.authority, tmp_path, respond)
    yield webhook
    webhook.close()


def test_abac_policies_are_read_from_a_file(launch: Launcher, tmp_path: Path) -> None:
    policies = tmp_path / "policies.jsonl"

    def policy(**spec: Any) -> str:
        return json.dumps(
            {"apiVersion": "abac.authorization.kubernetes.io/v1beta1", "kind": "Policy", "spec": spec}
        )

    lines = [
        "# who may do what",
        policy(user="jane", namespace="default", resource="pods", apiGroup="", readonly=True),
        policy(group="ops", namespace="*", resource="*", apiGroup="*"),
        policy(user="*", nonResourcePath="/version"),
        '{"user": "legacy", "readonly": true}',
    ]
    policies.write_text("\n".join(lines))
    server = launch(authorization_mode="ABAC", authorization_policy_file=str(policies))
    jane, ops = server.user("jane"), server.user("joe", "ops")
    assert jane.get("/api/v1/namespaces/default/pods").status == 200
    rejected = jane.get("/api/v1/namespaces/default/secrets")
    assert rejected.status == 403
    assert rejected.json["message"].endswith("No policy matched.")
    created = ops.post("/api/v1/namespaces/default/configmaps", {"metadata": {"name": "a"}})
    assert created.status == 201
    assert jane.get("/version").status == 200
    assert server.anonymous.get("/version").status == 403, "* is for those who authenticated"
    legacy = server.user("legacy")
    assert legacy.get("/apis/apps/v1/deployments").status == 200
    assert legacy.post("/api/v1/namespaces/default/configmaps", {"metadata": {"name": "b"}}).status == 403

    invalid_file = tmp_path / "bad.jsonl"
    invalid_file.write_text(
        '{"apiVersion": "abac.authorization.kubernetes.io/v1beta1", "kind": "Policy", "spec": 1}'
    )
    stopped = launch(wait=False, authorization_mode="ABAC", authorization_policy_file=str(invalid_file))
    assert stopped.process.wait(60) == 1
    assert f"error reading policy file {invalid_file}, line 1" in stopped.log


def test_authorization_webhook_decides_and_responses_are_cached(
    launch: Launcher, webhook: AccessWebhook
) -> None:
    server = launch(
        authorization_mode="RBAC,Webhook",
        authorization_webhook_config_file=str(webhook.kubeconfig),
        authorization_webhook_version="v1",
    )
    jane = server.user("jane", "staff")
    selected = "/api/v1/namespaces/default/pods?labelSelector=app%20in%20(a)&fieldSelector=spec.nodeName%3Dn"
    assert jane.get(selected).status == 200
    review = webhook.reviews[-1]
    assert (review["kind"], review["apiVersion"]) == ("SubjectAccessReview", "authorization.k8s.io/v1")
    assert review["spec"]["user"] == "jane"
    assert review["spec"]["groups"] == ["staff", "system:authenticated"]
    assert review["spec"]["resourceAttributes"] == {
        "namespace": "default",
        "verb": "list",
        "version": "v1",
        "resource": "pods",
        "labelSelector": {"requirements": [{"key": "app", "operator": "In", "values": ["a"]}]},
        "fieldSelector": {"requirements": [{"key": "spec.nodeName", "operator": "In", "values": ["n"]}]},
    }
    before = len(webhook.reviews)
    assert jane.get(selected).status == 200
    assert len(webhook.reviews) == before, "the answer was kept"

    rejected = server.user("mallory").get("/api/v1/nodes")
    assert rejected.status == 403
    assert rejected.json["message"].endswith(": never")
    broken = server.user("broken").get("/api/v1/nodes")
    assert broken.status == 500
    assert broken.json["message"].startswith('Internal Server Error: "/api/v1/nodes": ')
    metrics = server.admin.get("/metrics").body.decode()
    assert (
        'apiserver_authorization_decisions_total{decision="allowed",name="default",type="Webhook"}' in metrics
    )
    assert 'apiserver_authorization_webhook_evaluations_total{name="default",result="success"}' in metrics
    assert 'authorization_attempts_total{result="denied"}' in metrics


def write_authorization_config(path: Path, *authorizers: dict[str, Any]) -> str:
    config = {
        "apiVersion": "apiserver.config.k8s.io/v1",
        "kind": "AuthorizationConfiguration",
        "authorizers": list(authorizers),
    }
    temporary = path.with_suffix(".new")
    temporary.write_text(yaml.safe_dump(config))
    temporary.replace(path)
    return str(path)


def webhook_authorizer(webhook: AccessWebhook, name: str, **settings: Any) -> dict[str, Any]:
    defaults = {
        "timeout": "3s",
        "subjectAccessReviewVersion": "v1",
        "failurePolicy": "Deny",
        "cacheAuthorizedRequests": False,
        "connectionInfo": {"type": "KubeConfigFile", "kubeConfigFile": str(webhook.kubeconfig)},
    }
    return {"type": "Webhook", "name": name, "webhook": {**defaults, **settings}}


def test_authorization_config_orders_authorizers_and_is_reloaded(
    launch: Launcher, webhook: AccessWebhook, tmp_path: Path
) -> None:
    rbac = {"type": "RBAC", "name": "rbac"}
    only_pods = webhook_authorizer(
        webhook,
        "only-pods",
        matchConditionSubjectAccessReviewVersion="v1",
        matchConditions=[
            {"expression": "has(request.resourceAttributes)"},
            {"expression": "request.resourceAttributes.resource == 'pods'"},
            {"expression": "!('system:masters' in request.groups)"},
        ],
    )
    path = tmp_path / "authorization.yaml"
    config = write_authorization_config(path, only_pods, rbac)
    server = launch(authorization_mode=None, authorization_config=config)
    jane = server.user("jane")
    assert jane.get("/api/v1/pods").status == 200
    assert webhook.reviews
    before = len(webhook.reviews)
    assert jane.get("/api/v1/secrets").status == 403
    assert len(webhook.reviews) == before, "the match conditions leave the webhook out"
    assert server.user("broken").get("/api/v1/pods").status == 500

    path.write_text("apiVersion: apiserver.config.k8s.io/v1\nkind: AuthorizationConfiguration\n")
    metric = "apiserver_authorization_config_controller_automatic_reloads_total"

    def has_reload_metric(status: str) -> bool:
        lines = server.admin.get("/metrics").body.decode().splitlines()
        return any(line.startswith(metric) and f'status="{status}"' in line for line in lines)

    eventually(lambda: has_reload_metric("failure"), "the bad file was not noticed")
    assert jane.get("/api/v1/pods").status == 200
    write_authorization_config(path, webhook_authorizer(webhook, "everything"), rbac)
    eventually(lambda: jane.get("/api/v1/secrets").status == 200, "the file was not read again")
    assert has_reload_metric("success")


@pytest.mark.parametrize(
    ("authorizers", "said"),
    [
        pytest.param([], "authorizers: Required value: at least one authorization mode", id="none"),
        pytest.param(
            [{"type": "RBAC", "name": "a"}, {"type": "RBAC", "name": "b"}],
            'authorizers[1].type: Duplicate value: "RBAC"',
            id="twice",
        ),
        pytest.param(
            [{"type": "Webhook", "name": "a", "webhook": {"timeout": "31s"}}],
            'authorizers[0].timeout: Invalid value: "31s": must be > 0s and <= 30s',
            id="timeout",
        ),
        pytest.param([{"type": "RBAC", "nam": "a"}], "unknown field", id="unknown"),
    ],
)
def test_invalid_authorization_config_gives_one_line_error_and_exit_1(
    launch: Launcher, tmp_path: Path, authorizers: list[dict[str, Any]], said: str
) -> None:
    config = write_authorization_config(tmp_path / "bad.yaml", *authorizers)
    server = launch(wait=False, authorization_mode=None, authorization_config=config)
    assert server.process.wait(60) == 1
    assert said in only_line(server.log)


def node_access_review(**resource: Any) -> dict[str, Any]:
    return {"spec": {"user": "system:node:n1", "groups": ["system:nodes"], "resourceAttributes": resource}}


def test_subject_access_review_uses_selectors_and_reports_ignored_ones(apiserver: RunningServer) -> None:
    def allowed(**resource: Any) -> Any:
        response = apiserver.admin.post(
            SAR, node_access_review(verb="list", resource="pods", version="v1", **resource)
        )
        assert response.status == 201, response.body
        return response.json["status"]

    own_node = {"key": "spec.nodeName", "operator": "In", "values": ["n1"]}
    assert not allowed()["allowed"]
    assert allowed(fieldSelector={"rawSelector": "spec.nodeName=n1"})["allowed"]
    assert allowed(fieldSelector={"requirements": [own_node]})["allowed"]
    other_node = {"key": "spec.nodeName", "operator": "In", "values": ["n2"]}
    assert not allowed(fieldSelector={"requirements": [other_node]})["allowed"]
    strange = {"key": "a", "operator": "Near", "values": ["b"]}
    partly = allowed(fieldSelector={"requirements": [own_node, strange]})
    assert partly["allowed"]
    ignored = "spec.resourceAttributes.fieldSelector partially ignored due to parse error"
    assert partly["evaluationError"] == ignored
    unclear = allowed(fieldSelector={"rawSelector": "a b"})
    assert unclear["evaluationError"].endswith("fieldSelector ignored due to parse error")


@pytest.mark.parametrize(
    ("selector", "field", "message"),
    [
        pytest.param(
            {"rawSelector": "a=b", "requirements": [{"key": "a", "operator": "Exists"}]},
            "rawSelector",
            'Invalid value: "a=b": may not specified at the same time as requirements',
            id="both",
        ),
        pytest.param(
            {},
            "requirements",
            "Required value: when spec.resourceAttributes.fieldSelector is specified, requirements or "
            "rawSelector is required",
            id="neither",
        ),
        pytest.param(
            {"requirements": [{"key": "a", "operator": "In"}]},
            "requirements[0].values",
            "Required value: must be specified when `operator` is 'In' or 'NotIn'",
            id="no values",
        ),
    ],
)
def test_subject_access_review_rejects_invalid_selectors(
    apiserver: RunningServer, selector: dict[str, Any], field: str, message: str
) -> None:
    response = apiserver.admin.post(
        SAR, node_access_review(verb="list", resource="pods", fieldSelector=selector)
    )
    assert response.status == 422
    causes = response.json["details"]["causes"]
    path = f"spec.resourceAttributes.fieldSelector.{field}"
    assert {"reason", "message", "field"} <= causes[0].keys()
    assert (causes[0]["field"], causes[0]["message"]) == (path, message)
