"""ABAC policies, webhook caching and failures, and incompatible flags."""

import json
from pathlib import Path
from typing import Any

import pytest

from control_plane.api.meta import Object
from control_plane.apiserver.authorization import abac, conditions, factory, interface, union, webhook
from control_plane.apiserver.request import UserInfo
from control_plane.apiserver.webhook.error_messages import CallFailed

JANE = UserInfo("jane", groups=("dev", "system:authenticated"))
NOBODY = UserInfo("system:anonymous", groups=("system:unauthenticated",))


def resource_attributes(
    user: UserInfo = JANE, verb: str = "get", resource: str = "pods", **fields: Any
) -> Any:
    return interface.AuthorizationAttributes(
        user=user, verb=verb, is_resource_request=True, resource=resource, **fields
    )


def non_resource_attributes(path: str, user: UserInfo = JANE) -> Any:
    return interface.AuthorizationAttributes(user=user, verb="get", is_resource_request=False, path=path)


def v1beta1_policy(**spec: Any) -> str:
    return json.dumps(
        {"apiVersion": "abac.authorization.kubernetes.io/v1beta1", "kind": "Policy", "spec": spec}
    )


@pytest.mark.parametrize(
    ("policy", "attributes", "allowed"),
    [
        pytest.param(v1beta1_policy(user="jane", resource="pods"), resource_attributes(), True, id="by name"),
        pytest.param(
            v1beta1_policy(user="joe", resource="pods"), resource_attributes(), False, id="somebody else"
        ),
        pytest.param(
            v1beta1_policy(group="dev", resource="*"), resource_attributes(verb="create"), True, id="by group"
        ),
        pytest.param(
            v1beta1_policy(user="jane", group="ops", resource="*"),
            resource_attributes(),
            False,
            id="both must fit",
        ),
        pytest.param(v1beta1_policy(user="*", resource="*"), resource_attributes(), True, id="anybody"),
        pytest.param(
            v1beta1_policy(user="*", resource="*"),
            resource_attributes(NOBODY),
            False,
            id="anybody is somebody",
        ),
        pytest.param(
            v1beta1_policy(user="jane", resource="pods", readonly=True),
            resource_attributes(verb="list"),
            True,
            id="read",
        ),
        pytest.param(
            v1beta1_policy(user="jane", resource="pods", readonly=True),
            resource_attributes(verb="update"),
            False,
            id="write",
        ),
        pytest.param(
            v1beta1_policy(user="jane", resource="*", namespace="a"),
            resource_attributes(namespace="b"),
            False,
            id="namespace",
        ),
        pytest.param(
            v1beta1_policy(user="jane", resource="*", apiGroup=""),
            resource_attributes(group="apps"),
            False,
            id="API group",
        ),
        pytest.param(
            v1beta1_policy(user="jane", resource="*"), non_resource_attributes("/healthz"), False, id="no URL"
        ),
        pytest.param(
            v1beta1_policy(user="jane", nonResourcePath="/logs/*"),
            non_resource_attributes("/logs/x"),
            True,
            id="URL",
        ),
        pytest.param(
            '{"user": "jane"}', resource_attributes(group="apps", namespace="x"), True, id="v0: everything"
        ),
        pytest.param('{"user": "jane"}', non_resource_attributes("/x"), True, id="v0: URLs"),
        pytest.param('{"resource": "pods"}', resource_attributes(namespace="x"), True, id="v0: everybody"),
        pytest.param('{"resource": "pods"}', resource_attributes(NOBODY), False, id="v0: not the anonymous"),
    ],
)
async def test_abac_policy_allows_only_matching_requests(
    tmp_path: Path, policy: str, attributes: interface.AuthorizationAttributes, allowed: bool
) -> None:
    path = tmp_path / "policy.jsonl"
    path.write_text(policy)
    decision = await abac.load(str(path)).authorize(attributes)
    assert decision.allowed is allowed
    assert decision.reason == ("" if allowed else "No policy matched.")


class Server:
    def __init__(self, status: Object | CallFailed) -> None:
        self.status = status
        self.reviews: list[Object] = []

    async def post(self, body: Object, timeout: float | None = None) -> Object:
        self.reviews.append(body)
        if isinstance(self.status, CallFailed):
            raise self.status
        return {**body, "status": self.status}


class Clock:
    now = 0.0

    def __call__(self) -> float:
        return self.now


async def test_authorization_webhook_caches_allow_longer_than_deny() -> None:
    clock = Clock()
    for allowed, ttl in ((True, 300), (False, 30)):
        clock.now = 0
        server = Server({"allowed": allowed})
        authorizer = webhook.WebhookAuthorizer(server, clock=clock)
        await authorizer.authorize(resource_attributes())
        clock.now = ttl - 1
        decision = await authorizer.authorize(resource_attributes())
        assert decision.allowed is allowed and len(server.reviews) == 1
        clock.now = ttl + 1
        await authorizer.authorize(resource_attributes())
        assert len(server.reviews) == 2
    server = Server({"allowed": True})
    authorizer = webhook.WebhookAuthorizer(server, clock=clock)
    for _ in range(2):
        await authorizer.authorize(resource_attributes(name="x" * 10_001))
    assert len(server.reviews) == 2, "what the asker makes long is not kept"


@pytest.mark.parametrize(
    ("status", "on_error", "verdict", "error"),
    [
        pytest.param(
            {"allowed": True, "denied": True}, "no-opinion", "deny", "both allow and deny", id="both"
        ),
        pytest.param({"denied": True}, "no-opinion", "deny", "", id="denied"),
        pytest.param({}, "no-opinion", "no-opinion", "", id="nothing"),
        pytest.param(CallFailed("down"), "no-opinion", "no-opinion", "down", id="down, open"),
        pytest.param(CallFailed("down"), "deny", "deny", "down", id="down, closed"),
    ],
)
async def test_authorization_webhook_decision_follows_status_and_failure_policy(
    status: Any, on_error: Any, verdict: str, error: str
) -> None:
    decision = await webhook.WebhookAuthorizer(Server(status), on_error=on_error).authorize(
        resource_attributes()
    )
    assert decision.verdict == verdict
    assert error in decision.error


async def test_v1beta1_access_review_uses_group_field() -> None:
    server = Server({"allowed": True})
    await webhook.WebhookAuthorizer(server, version="v1beta1").authorize(resource_attributes())
    assert server.reviews[0]["apiVersion"] == "authorization.k8s.io/v1beta1"
    assert server.reviews[0]["spec"]["group"] == ["dev", "system:authenticated"]
    assert "groups" not in server.reviews[0]["spec"]


@pytest.mark.parametrize(
    ("expressions", "outcome"),
    [
        pytest.param(["request.user == 'jane'", "has(request.resourceAttributes)"], True, id="all true"),
        pytest.param(["request.user == 'jane'", "'ops' in request.groups"], False, id="one false"),
        pytest.param(
            ["request.resourceAttributes.namespace == ''", "size(request.extra) == 0"],
            True,
            id="empty fields",
        ),
        pytest.param(["request.nonResourceAttributes.path == '/x'"], None, id="an error"),
        pytest.param(
            ["request.nonResourceAttributes.path == '/x'", "request.user == 'joe'"],
            False,
            id="false beats error",
        ),
    ],
)
def test_webhook_match_conditions_are_evaluated(expressions: list[str], outcome: bool | None) -> None:
    matching = conditions.MatchConditions(expressions, "w")
    spec = webhook.review_spec(resource_attributes())
    if outcome is None:
        with pytest.raises(conditions.ConditionFailed, match="resulted in error: no such key"):
            matching.match(spec)
    else:
        assert matching.match(spec) is outcome


@pytest.mark.parametrize(
    ("options", "said"),
    [
        pytest.param({"mode": ()}, "at least one authorization-mode must be passed", id="none"),
        pytest.param({"mode": ("ABAC",)}, "authorization policy file not passed", id="ABAC without file"),
        pytest.param(
            {"mode": ("RBAC",), "policy_file": "x"},
            "cannot specify --authorization-policy-file without mode ABAC",
            id="file without ABAC",
        ),
        pytest.param({"mode": ("Webhook",)}, "authorization config file not passed", id="no webhook"),
        pytest.param(
            {"mode": ("RBAC",), "webhook_config_file": "x"},
            "cannot specify --authorization-webhook-config-file without mode Webhook",
            id="webhook without mode",
        ),
        pytest.param(
            {"config": "x", "given": frozenset(("authorization-mode",))},
            "--authorization-config can not be specified when --authorization-mode",
            id="both ways",
        ),
        pytest.param({"mode": ("RBAC", "RBAC")}, "has mode specified more than once", id="twice"),
        pytest.param({"webhook_version": "v2"}, 'unsupported webhook authorizer version "v2"', id="version"),
    ],
)
def test_incompatible_authorization_flags_are_rejected(options: dict[str, Any], said: str) -> None:
    with pytest.raises(ValueError, match=said):
        factory.check(factory.AuthorizationOptions(**options))


async def test_no_opinion_reason_is_prefixed_with_authorizer_name() -> None:
    class Unsure(union.AlwaysAllow):
        async def authorize(self, attributes: interface.AuthorizationAttributes) -> interface.Decision:
            return interface.Decision("no-opinion", "No Object name found")

    modes = [
        union.NamedAuthorizer(Unsure(), "Node", "node"),
        union.NamedAuthorizer(union.PrivilegedGroups("masters")),
    ]
    decision = await union.UnionAuthorizer(modes).authorize(resource_attributes())
    assert decision.reason == "node: No Object name found"
