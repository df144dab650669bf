"""The branches of RBAC, escalation prevention, ABAC and the chain of authorizers."""

import json

import pytest

from control_plane.api.errors import StatusError
from control_plane.apiserver.authorization import abac, escalation, interface, metrics, rbac, rules, union
from control_plane.apiserver.authorization.bootstrap_policy.tables import non_resource_rule, policy_rule
from control_plane.apiserver.request import UserInfo
from tests.unit.control_plane.apiserver.fake_store import FakeStore

JANE = UserInfo("jane", groups=("dev", "system:authenticated"))
GET_PODS = {"verbs": ["get"], "apiGroups": [""], "resources": ["pods"]}
GET_URL = {"verbs": ["get"], "nonResourceURLs": ["/a/b"]}
ADMIN = (policy_rule("*", "*", "*"), non_resource_rule("*", "*"))
AGGREGATED = {"aggregationRule": {"clusterRoleSelectors": []}}


def request(text, user=JANE):
    """`get pods ns p`, or `get /path`."""
    verb, target, namespace, name = (*text.split(), "", "")[:4]
    fields = (
        {"path": target} if target[0] == "/" else {"resource": target, "namespace": namespace, "name": name}
    )
    return interface.AuthorizationAttributes(
        user=user, verb=verb, is_resource_request=target[0] != "/", **fields
    )


def bind(store, name, role_rules, namespace="", subjects=({"kind": "User", "name": "jane"},), role=""):
    kind, prefix = ("Role", "") if namespace else ("ClusterRole", "cluster")
    metadata = {"name": name, "namespace": namespace}
    if role_rules is not None:
        store.put(f"{prefix}roles", {"metadata": metadata, "rules": role_rules})
    reference = {"kind": kind, "name": role or name}
    store.put(f"{prefix}rolebindings", {"metadata": metadata, "roleRef": reference, "subjects": subjects})


@pytest.mark.parametrize("namespace", ["", "ns"])
@pytest.mark.parametrize("kind", ["roles", "rolebindings"])
def test_access_ends_with_the_last_role_or_binding(namespace, kind):
    store = FakeStore()
    authorizer = rbac.RBACAuthorizer(store)
    for name in "ab":
        bind(store, name, [GET_PODS], namespace)
    for name, is_allowed in (("a", True), ("b", False)):
        store.remove(kind if namespace else f"cluster{kind}", namespace, name)
        assert authorizer.authorize_sync(request("get pods ns")).allowed == is_allowed


@pytest.mark.parametrize("many_rules", [0, 1000])
def test_missing_and_repeated_roles_do_not_hide_later_ones(monkeypatch, many_rules):
    monkeypatch.setattr(rbac, "_MANY_RULES", many_rules)
    store = FakeStore()
    bind(store, "missing", None)
    bind(
        store,
        "pods",
        [GET_PODS],
        subjects=[{"kind": "User", "name": "jane"}, {"kind": "Group", "name": "dev"}],
    )
    bind(store, "repeated", None, role="pods")
    bind(store, "url", [GET_URL])
    assert rbac.RBACAuthorizer(store).rules_for(JANE, "") == interface.Rules(
        [GET_PODS] * (2 if many_rules else 1),
        [GET_URL],
        False,
        'clusterrole.rbac.authorization.k8s.io "missing" not found',
    )


def test_reason_names_the_first_binding_that_allows_the_object():
    store = FakeStore()
    bind(store, "named", [GET_PODS | {"resourceNames": ["p"]}])
    bind(store, "wide", [GET_PODS])
    for name, binding in (("p", "named"), ("q", "wide")):
        assert binding in rbac.RBACAuthorizer(store).authorize_sync(request(f"get pods ns {name}")).reason


@pytest.mark.parametrize(
    ("namespace", "subject", "users"),
    [
        ("ns", {"kind": "ServiceAccount"}, ["system:serviceaccount:ns:a"]),
        ("ns", {"kind": "ServiceAccount", "namespace": "x"}, ["system:serviceaccount:x:a"]),
        ("", {"kind": "ServiceAccount"}, []),
        ("", {"kind": "Robot"}, []),
    ],
)
def test_service_account_subject_defaults_to_the_bindings_namespace(namespace, subject, users):
    binding = {"metadata": {"name": "b", "namespace": namespace}, "subjects": [subject | {"name": "a"}]}
    assert [name for _, name in rbac.parse_binding(binding).subjects] == users


@pytest.mark.parametrize(
    ("held", "granted", "is_covered"),
    [
        (GET_PODS, GET_PODS, True),
        (GET_PODS, GET_PODS | {"resourceNames": ["p"]}, True),
        (GET_PODS | {"resourceNames": ["p"]}, GET_PODS, False),
        (GET_PODS | {"resourceNames": ["p"]}, GET_PODS | {"resourceNames": ["p"]}, True),
        (GET_PODS | {"resourceNames": ["*"]}, GET_PODS | {"resourceNames": ["p"]}, False),
        (GET_PODS, GET_PODS | {"verbs": ["get", "list"]}, False),
        (GET_PODS, GET_PODS | {"apiGroups": ["*"]}, False),
        (GET_PODS, GET_PODS | {"resources": ["pods/log"]}, False),
        (GET_PODS | {"resources": ["*/log"]}, GET_PODS | {"resources": ["pods/log"]}, True),
        (GET_PODS | {"resources": ["*/"]}, GET_PODS, False),
        (GET_URL | {"nonResourceURLs": ["/a/*"]}, GET_URL, True),
        (GET_URL | {"nonResourceURLs": ["/b/*", "/a"]}, GET_URL, False),
        (GET_URL, GET_URL | {"verbs": ["post"]}, False),
    ],
)
def test_rule_covers_only_what_it_allows(held, granted, is_covered):
    owner, servant = rules.compile_rule(held), rules.compile_rule(granted)
    uncovered = rules.uncovered_rules([owner], [servant])
    assert (not uncovered) == is_covered
    assert uncovered == [
        part for part in rules.breakdown_rule(servant) if rules.uncovered_rules([owner], [part])
    ]


def test_message_joins_the_verbs_of_a_rule():
    rule = rules.compile_rule(GET_PODS | {"verbs": ["get", "list"]})
    (joined,) = rules.compact_rules(rules.breakdown_rule(rule))
    assert rules.format_rule(joined) == '{APIGroups:[""], Resources:["pods"], Verbs:["get" "list"]}'


def role(**fields):
    return {"metadata": {"name": "r"}, "rules": [GET_PODS], **fields}


ESCALATE_R = [policy_rule("escalate", rbac.GROUP, "clusterroles") | {"resourceNames": ["r"]}]


@pytest.mark.parametrize(
    ("held", "new", "old", "name_in_path", "problem"),
    [
        ([], role(), None, None, "not currently held"),
        ([], role(metadata={"name": "r", "finalizers": ["a"]}, empty=[]), role(), None, ""),
        ([], role(metadata={"name": "r", "labels": {"a": "b"}}), role(), None, "not currently held"),
        (None, role(), None, None, "resolution errors"),
        (ESCALATE_R, role(), role(rules=[]), None, ""),
        (ESCALATE_R, role(), None, "r", ""),
        (ESCALATE_R, role(), None, "", "not currently held"),
        ([GET_PODS], role(**AGGREGATED), None, None, "cluster-admin"),
        ([GET_PODS], role(), role(**AGGREGATED), None, "cluster-admin"),
        (ADMIN, role(**AGGREGATED), None, None, ""),
    ],
)
async def test_role_needs_its_permissions_or_the_escalate_verb(held, new, old, name_in_path, problem):
    store = FakeStore()
    bind(store, "held", held)
    authorizer, message = rbac.RBACAuthorizer(store), ""
    check = escalation.EscalationCheck(authorizer, authorizer)
    try:
        await check.check(JANE, "clusterroles", "", new, old, name_in_path=name_in_path)
    except StatusError as error:
        message = error.message
    assert problem in message and bool(problem) == bool(message)


def versioned(**spec):
    return {"apiVersion": "abac.authorization.kubernetes.io/v1beta1", "kind": "Policy", "spec": spec}


EVERYTHING = {"namespace": "*", "resource": "*", "nonResourcePath": "*"}
REQUESTS = ("get pods ns", "delete pods ns", "get secrets ns", "get pods other", "get /a/b", "get /b")


@pytest.mark.parametrize(
    ("policy", "allowed"),
    [
        ({}, "111111"),
        ({"user": "*", "group": "other"}, "111111"),
        ({"user": "jane", "readonly": True}, "101111"),
        ({"user": "other"}, "000000"),
        ({"group": "other"}, "000000"),
        ({"group": "dev", "namespace": "ns"}, "111000"),
        ({"resource": "pods"}, "110100"),
        (versioned(**EVERYTHING), "000000"),
        (versioned(user="*", group="other", **EVERYTHING), "111111"),
        (versioned(user="jane", group="other", **EVERYTHING), "000000"),
        (versioned(user="jane", apiGroup="apps", **EVERYTHING), "000011"),
        (versioned(user="jane", nonResourcePath="/a/*"), "000010"),
        (versioned(user="jane", nonResourcePath="/a"), "000000"),
    ],
)
async def test_abac_policy_formats(tmp_path, policy, allowed):
    """`allowed` has a digit for each of `REQUESTS`."""
    (tmp_path / "policy").write_text(f"\n# A comment\n{json.dumps(policy)}\n")
    authorizer = abac.load(str(tmp_path / "policy"))
    assert (
        "".join([str(int((await authorizer.authorize(request(text))).allowed)) for text in REQUESTS])
        == allowed
    )
    assert not (await authorizer.authorize(request("get /b", UserInfo("system:anonymous")))).allowed


@pytest.mark.parametrize("line", ['{"kind": "Policy"}', '{"apiVersion": "v1"}'])
def test_abac_policy_of_an_unknown_version_is_rejected(tmp_path, line):
    (tmp_path / "policy").write_text(line)
    with pytest.raises(ValueError, match=r"line 1.*is registered for version"):
        abac.load(str(tmp_path / "policy"))


def test_abac_lists_the_users_rules_in_the_namespace():
    policies = (
        abac.Policy(user="other", namespace="*", resource="secrets"),
        abac.Policy(user="jane", namespace="other", resource="secrets"),
        abac.Policy(user="jane", namespace="ns", resource="pods", readonly=True),
        abac.Policy(user="jane", namespace="*", non_resource_path="/a/b"),
    )
    assert abac.ABACAuthorizer(policies).rules_for(JANE, "ns") == interface.Rules(
        [GET_PODS | {"verbs": ["get", "list", "watch"]}], [GET_URL | {"verbs": ["*"]}], False
    )


class Fixed:
    """An authorizer that always has the same verdict, and an error unless that is an opinion."""

    def __init__(self, word):
        self.verdict, self.error = (
            (word, "") if word in ("allow", "deny") else ("no-opinion", word.strip("-"))
        )

    async def authorize(self, attributes):
        return interface.Decision(self.verdict, "", self.error)

    def rules_for(self, user, namespace):
        return interface.Rules([GET_PODS], [GET_URL], bool(self.error), self.error)


@pytest.mark.parametrize(
    ("chain", "verdict", "counted", "error"),
    [
        ("- allow deny", "allow", ["allowed"], ""),
        ("deny allow", "deny", ["denied"], ""),
        ("x - x", "no-opinion", [], "x"),
        ("x y -", "no-opinion", [], "[x, y]"),
    ],
)
async def test_first_authorizer_with_an_opinion_decides(monkeypatch, chain, verdict, counted, error):
    outcomes, count = [], len(chain.split())
    monkeypatch.setattr(
        type(metrics.DECISIONS), "record_decision", lambda *labels: outcomes.append(labels[-1])
    )
    authorizer = union.UnionAuthorizer([union.NamedAuthorizer(Fixed(word), "Test") for word in chain.split()])
    assert (await authorizer.authorize(request("get /")), outcomes) == (
        interface.Decision(verdict, "", error),
        counted,
    )
    assert authorizer.rules_for(JANE, "") == interface.Rules(
        [GET_PODS] * count, [GET_URL] * count, bool(error), error
    )
