"""RBAC: who may do what, why and until when, and privilege escalation prevention."""

from typing import Any

import pytest

from control_plane.api import aggregated_roles
from control_plane.api.errors import StatusError
from control_plane.apiserver.authorization import escalation, factory, interface, rbac, rules
from control_plane.apiserver.authorization.bootstrap_policy import (
    cluster_roles,
    controller_roles,
    namespace_roles,
)
from control_plane.apiserver.authorization.bootstrap_policy.tables import (
    cluster_role,
    cluster_role_binding,
    group_subject,
    non_resource_rule,
    policy_rule,
    role,
    role_binding,
    service_account_subject,
    user_subject,
)
from control_plane.apiserver.request import UserInfo
from tests.unit.control_plane.apiserver.fake_store import FakeStore

JANE = UserInfo("jane", groups=("dev", "system:authenticated"))
MASTER = UserInfo("root", groups=("system:masters",))
WEB = UserInfo("system:serviceaccount:shop:web", groups=("system:serviceaccounts",))


def resource_attributes(
    subject: UserInfo, verb: str, resource: str, **fields: Any
) -> interface.AuthorizationAttributes:
    name, _, subresource = resource.partition("/")
    return interface.AuthorizationAttributes(
        user=subject, verb=verb, is_resource_request=True, resource=name, subresource=subresource, **fields
    )


@pytest.fixture
def store() -> FakeStore:
    store = FakeStore()
    store.put("clusterroles", cluster_role("reader", (policy_rule("get list watch", "core", "pods"),)))
    store.put("clusterroles", cluster_role("scaler", (policy_rule("update", "*", "*/scale"),)))
    store.put("clusterroles", cluster_role("health", (non_resource_rule("get", "/healthz /readyz/*"),)))
    store.put("roles", role("shop", "one-secret", (policy_rule("get", "core", "secrets", "tls"),)))
    store.put("clusterrolebindings", cluster_role_binding("reader", group_subject("dev")))
    store.put("clusterrolebindings", cluster_role_binding("health", user_subject("jane")))
    store.put("rolebindings", role_binding("shop", "one-secret", service_account_subject("web", "shop")))
    shop_scaler = role_binding("shop", "scaler", user_subject("jane"))
    shop_scaler["roleRef"]["kind"] = "ClusterRole"
    store.put("rolebindings", shop_scaler)
    return store


@pytest.mark.parametrize(
    ("attributes", "reason"),
    [
        pytest.param(
            resource_attributes(JANE, "list", "pods", namespace="any"),
            'RBAC: allowed by ClusterRoleBinding "reader" of ClusterRole "reader" to Group "dev"',
            id="by group, everywhere",
        ),
        pytest.param(
            resource_attributes(JANE, "delete", "pods", namespace="any"), None, id="verb not granted"
        ),
        pytest.param(
            resource_attributes(JANE, "get", "pods/log", namespace="any"),
            None,
            id="a subresource is another resource",
        ),
        pytest.param(resource_attributes(JANE, "get", "pods", group="apps"), None, id="other group"),
        pytest.param(
            resource_attributes(JANE, "update", "deployments/scale", group="apps", namespace="shop"),
            'RBAC: allowed by RoleBinding "scaler/shop" of ClusterRole "scaler" to User "jane"',
            id="any resource's subresource in one namespace",
        ),
        pytest.param(
            resource_attributes(JANE, "update", "deployments/scale", group="apps", namespace="other"),
            None,
            id="other namespace",
        ),
        pytest.param(
            resource_attributes(WEB, "get", "secrets", namespace="shop", name="tls"),
            'RBAC: allowed by RoleBinding "one-secret/shop" of Role "one-secret" to ServiceAccount '
            '"web/shop"',
            id="by name",
        ),
        pytest.param(
            resource_attributes(WEB, "get", "secrets", namespace="shop", name="db"), None, id="other name"
        ),
        pytest.param(
            resource_attributes(WEB, "list", "secrets", namespace="shop"), None, id="list without a name"
        ),
    ],
)
async def test_rbac_decides_resource_requests_with_reason(
    store: FakeStore, attributes: interface.AuthorizationAttributes, reason: str | None
) -> None:
    authorizer = rbac.RBACAuthorizer(store)
    for _ in range(2):
        decision = await authorizer.authorize(attributes)
        assert decision.allowed == (reason is not None)
        assert decision.reason == (reason or "")


@pytest.mark.parametrize(
    ("path", "allowed"), [("/healthz", True), ("/readyz/etcd", True), ("/metrics", False)]
)
def test_rbac_matches_non_resource_urls(store: FakeStore, path: str, allowed: bool) -> None:
    authorizer = rbac.RBACAuthorizer(store)
    attributes = interface.AuthorizationAttributes(
        user=JANE, verb="get", is_resource_request=False, path=path
    )
    assert authorizer.authorize_sync(attributes).allowed == allowed


def test_cached_rbac_decision_is_invalidated_by_binding_or_role_change(store: FakeStore) -> None:
    authorizer = rbac.RBACAuthorizer(store)
    attributes = resource_attributes(JANE, "list", "pods")
    assert authorizer.authorize_sync(attributes).allowed
    store.remove("clusterrolebindings", "", "reader")
    assert not authorizer.authorize_sync(attributes).allowed
    store.put("clusterrolebindings", cluster_role_binding("reader", group_subject("dev")))
    assert authorizer.authorize_sync(attributes).allowed
    store.put("clusterroles", cluster_role("reader", ()))
    assert not authorizer.authorize_sync(attributes).allowed
    store.remove("clusterroles", "", "reader")
    decision = authorizer.authorize_sync(attributes)
    assert decision.reason == 'RBAC: clusterrole.rbac.authorization.k8s.io "reader" not found'


def test_empty_binding_grants_access_once_subjects_are_added(store: FakeStore) -> None:
    authorizer = rbac.RBACAuthorizer(store)
    store.put("rolebindings", role_binding("quiet", "reader"))
    store.put("rolebindings", role_binding("quiet", "other", user_subject("joe")))
    store.remove("rolebindings", "quiet", "other")
    full = role_binding("quiet", "reader", user_subject("jane"))
    full["roleRef"]["kind"] = "ClusterRole"
    store.put("rolebindings", full)
    joined = resource_attributes(UserInfo("jane"), "list", "pods", namespace="quiet")
    assert authorizer.authorize_sync(joined).allowed


async def test_system_masters_bypass_authorization() -> None:
    authorization = factory.build_authorizer(["AlwaysDeny"], FakeStore())
    assert (await authorization.authorize(resource_attributes(MASTER, "delete", "nodes"))).allowed
    denied = await authorization.authorize(resource_attributes(JANE, "get", "nodes"))
    assert not denied.allowed and denied.reason == "alwaysdeny: Everything is forbidden."


@pytest.mark.parametrize("modes", [[], ["Webhook"], ["ABAC"], ["rbac"], ["RBAC", "RBAC"]])
def test_invalid_authorization_mode_is_rejected_by_name(modes: list[str]) -> None:
    with pytest.raises(ValueError, match=modes[0] if modes else "at least one"):
        factory.build_authorizer(modes, FakeStore())


def escalation_checker(store: FakeStore) -> escalation.EscalationCheck:
    authorization = factory.build_authorizer(["RBAC"], store)
    assert authorization.rbac_authorizer is not None
    return escalation.EscalationCheck(authorization, authorization.rbac_authorizer)


async def test_role_cannot_grant_permissions_its_writer_lacks(store: FakeStore) -> None:
    check = escalation_checker(store)
    await check.check(
        JANE, "clusterroles", "", cluster_role("mine", (policy_rule("get", "core", "pods"),)), None
    )
    escalating = cluster_role("more", (policy_rule("get delete", "core", "pods secrets"),))
    with pytest.raises(StatusError) as caught:
        await check.check(JANE, "clusterroles", "", escalating, None)
    assert caught.value.code == 403
    assert caught.value.message == (
        'clusterroles.rbac.authorization.k8s.io "more" is forbidden: user "jane" '
        '(groups=["dev" "system:authenticated"]) is attempting to grant RBAC permissions not currently '
        "held:\n"
        '{APIGroups:[""], Resources:["pods"], Verbs:["delete"]}\n'
        '{APIGroups:[""], Resources:["secrets"], Verbs:["delete" "get"]}'
    )
    await check.check(MASTER, "clusterroles", "", escalating, None)


async def test_binding_requires_role_permissions_or_bind_verb(store: FakeStore) -> None:
    check = escalation_checker(store)
    await check.check(
        JANE, "clusterrolebindings", "", cluster_role_binding("reader", user_subject("joe")), None
    )
    with pytest.raises(StatusError, match="not currently held"):
        await check.check(
            JANE, "clusterrolebindings", "", cluster_role_binding("scaler", user_subject("joe")), None
        )
    with pytest.raises(StatusError, match="not found"):
        await check.check(
            JANE, "clusterrolebindings", "", cluster_role_binding("missing", user_subject("joe")), None
        )
    store.put(
        "clusterroles",
        cluster_role("binder", (policy_rule("bind", "rbac.authorization.k8s.io", "clusterroles", "scaler"),)),
    )
    store.put("clusterrolebindings", cluster_role_binding("binder", user_subject("jane")))
    await check.check(
        JANE, "clusterrolebindings", "", cluster_role_binding("scaler", user_subject("joe")), None
    )


def test_aggregated_cluster_roles_include_rules_of_labeled_roles() -> None:
    roles = list(cluster_roles.CLUSTER_ROLES)
    by_name = {item["metadata"]["name"]: item for item in roles}
    view = aggregated_roles.aggregate_rules(by_name["view"], roles)
    assert view == by_name["system:aggregate-to-view"]["rules"]
    by_name["view"] = {**by_name["view"], "rules": view}
    edit = aggregated_roles.aggregate_rules(by_name["edit"], list(by_name.values()))
    compiled = [rules.compile_rule(item) for item in edit]
    assert any(item.matches_resource("create", "", "pods/exec", "exec") for item in compiled)
    assert any(item.matches_resource("get", "apps", "deployments", "") for item in compiled)


def test_every_bound_bootstrap_role_exists() -> None:
    names = [
        item["metadata"]["name"] for item in cluster_roles.CLUSTER_ROLES + controller_roles.CONTROLLER_ROLES
    ]
    assert len(names) == len(set(names))
    bound = cluster_roles.CLUSTER_ROLE_BINDINGS + controller_roles.CONTROLLER_ROLE_BINDINGS
    assert {item["roleRef"]["name"] for item in bound} <= set(names)


@pytest.mark.parametrize("component", ["kube-controller-manager", "kube-scheduler"])
def test_leader_locking_roles_grant_access_to_leases(component: str) -> None:
    name = f"system::leader-locking-{component}"
    role = next(candidate for candidate in namespace_roles.ROLES if candidate["metadata"]["name"] == name)
    allowed = {(rule["apiGroups"][0], rule["resources"][0]): set(rule["verbs"]) for rule in role["rules"]}
    verbs = {"create", "get", "list", "update", "watch"}
    group = "coordination.k8s.io"
    assert allowed == {(group, "leases"): verbs, (group, "leasecandidates"): verbs}
