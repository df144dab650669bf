"""Which audit policy rule a request matches, and which policies are invalid."""

from pathlib import Path
from typing import Any

import msgspec
import pytest

from control_plane.apiserver.filters.audit import event, policy
from control_plane.apiserver.request import RequestInfo, UserInfo
from control_plane.component_base.flags import UsageError

_ALICE = UserInfo("alice", groups=("dev", "system:authenticated"))


def _request_info(verb: str = "get", resource: str = "pods", **fields: Any) -> RequestInfo:
    return RequestInfo(
        is_resource_request=True, path="", verb=verb, resource=resource, version="v1", **fields
    )


def _non_resource_request_info(path: str, verb: str = "get") -> RequestInfo:
    return RequestInfo(is_resource_request=False, path=path, verb=verb)


def _rule(**fields: Any) -> policy.Rule:
    return msgspec.convert({"level": "Metadata", **fields}, policy.Rule)


@pytest.mark.parametrize(
    ("rule", "info", "expected"),
    [
        pytest.param(_rule(), _request_info(), True, id="everything"),
        pytest.param(_rule(users=["alice"]), _request_info(), True, id="user"),
        pytest.param(_rule(users=["bob"]), _request_info(), False, id="other-user"),
        pytest.param(_rule(userGroups=["ops", "dev"]), _request_info(), True, id="group"),
        pytest.param(_rule(verbs=["list"]), _request_info(), False, id="verb"),
        pytest.param(
            _rule(resources=[{"group": ""}]), _request_info(subresource="log"), True, id="all-of-group"
        ),
        pytest.param(_rule(resources=[{"group": "apps"}]), _request_info(), False, id="other-group"),
        pytest.param(_rule(resources=[{"group": "*"}]), _request_info(group="apps"), True, id="any-group"),
        pytest.param(
            _rule(resources=[{"resources": ["pods"]}]),
            _request_info(subresource="log"),
            False,
            id="main-only",
        ),
        pytest.param(
            _rule(resources=[{"resources": ["pods/log"]}]), _request_info(subresource="log"), True, id="sub"
        ),
        pytest.param(
            _rule(resources=[{"resources": ["pods/*"]}]), _request_info(subresource="log"), True, id="subs"
        ),
        pytest.param(
            _rule(resources=[{"resources": ["*/log"]}]), _request_info(subresource="log"), True, id="any-log"
        ),
        pytest.param(
            _rule(resources=[{"resources": ["*/log"]}]), _request_info(), False, id="any-log-not-main"
        ),
        pytest.param(
            _rule(resources=[{"resources": ["pods"], "resourceNames": ["a"]}]),
            _request_info(name="a"),
            True,
            id="name",
        ),
        pytest.param(
            _rule(resources=[{"resources": ["pods"], "resourceNames": ["a"]}]),
            _request_info(),
            False,
            id="no-name",
        ),
        pytest.param(
            _rule(namespaces=["kube-system"]), _request_info(namespace="kube-system"), True, id="namespace"
        ),
        pytest.param(
            _rule(namespaces=["kube-system"]), _request_info(namespace="x"), False, id="other-namespace"
        ),
        pytest.param(_rule(namespaces=[""]), _request_info(resource="nodes"), True, id="cluster-scope"),
        pytest.param(
            _rule(namespaces=["x"]), _non_resource_request_info("/version"), False, id="resource-rule-for-url"
        ),
        pytest.param(_rule(nonResourceURLs=["/version"]), _request_info(), False, id="url-rule-for-resource"),
        pytest.param(
            _rule(nonResourceURLs=["/healthz*"]),
            _non_resource_request_info("/healthz/etcd"),
            True,
            id="url-prefix",
        ),
        pytest.param(
            _rule(nonResourceURLs=["*"]), _non_resource_request_info("/anything"), True, id="any-url"
        ),
        pytest.param(
            _rule(nonResourceURLs=["/version"]),
            _non_resource_request_info("/versions"),
            False,
            id="url-exact",
        ),
    ],
)
def test_audit_rules_match_as_in_upstream(rule: policy.Rule, info: RequestInfo, expected: bool) -> None:
    assert rule.matches(_ALICE, info) is expected


def test_first_matching_audit_rule_wins_and_default_level_is_none() -> None:
    audit_policy = policy.Policy(
        rules=(
            _rule(level="None", users=["system:kube-proxy"]),
            _rule(level="Request", verbs=["create"], omitStages=["ResponseStarted"], omitManagedFields=False),
            _rule(level="RequestResponse", verbs=["create"]),
        ),
        omit_stages=("RequestReceived",),
        omit_managed_fields=True,
    )
    evaluator = policy.Evaluator(audit_policy)
    created = evaluator.evaluate(_ALICE, _request_info("create"))
    assert created.level == "Request" and not created.omit_managed_fields
    assert created.omit_stages == {"RequestReceived", "ResponseStarted"}
    assert evaluator.evaluate(_ALICE, _request_info("get")).level == "None"


@pytest.mark.parametrize(
    ("text", "message"),
    [
        pytest.param("", "file was empty", id="empty"),
        pytest.param(
            "apiVersion: audit.k8s.io/v1beta1\nkind: Policy\nrules: [{level: None}]", "v1beta1", id="old"
        ),
        pytest.param("rules: [{level: Metadata, nonResourceURLs: [a]}]", 'must begin with a "/"', id="url"),
        pytest.param("rules: [{level: Metadata, nonResourceURLs: [/*/a]}]", "final character", id="wildcard"),
        pytest.param("rules: [{}]", "rules[0].level: Required value", id="no-level"),
        pytest.param("omitStages: [Never]\nrules: [{level: None}]", "allowed stages are", id="stage"),
        pytest.param(
            "rules: [{level: None, namespaces: [a], nonResourceURLs: [/a]}]",
            "cannot apply to both",
            id="both",
        ),
        pytest.param("rules: [{level: None, resources: [{resourceNames: [a]}]}]", "at least one", id="names"),
    ],
)
def test_invalid_audit_policy_is_rejected_with_path(tmp_path: Path, text: str, message: str) -> None:
    path = tmp_path / "policy.yaml"
    head = "" if "apiVersion" in text or not text else "apiVersion: audit.k8s.io/v1\nkind: Policy\n"
    path.write_text(head + text)
    with pytest.raises(UsageError) as raised:
        policy.load(str(path))
    assert message in str(raised.value)


def test_audit_omits_managed_fields_from_objects_lists_and_tables() -> None:
    obj = {"kind": "Pod", "metadata": {"name": "a", "managedFields": [{}]}}
    stripped = {"kind": "Pod", "metadata": {"name": "a"}}
    assert event.without_managed_fields(obj) == stripped
    assert event.without_managed_fields({"kind": "PodList", "items": [obj]})["items"] == [stripped]
    table = {"kind": "Table", "rows": [{"cells": [], "object": obj}]}
    assert event.without_managed_fields(table)["rows"] == [{"cells": [], "object": stripped}]
    assert obj["metadata"] == {"name": "a", "managedFields": [{}]}


def test_legacy_audit_format_is_one_line() -> None:
    line = event.format_legacy_line(
        {
            "auditID": "1",
            "stage": "ResponseComplete",
            "sourceIPs": ["192.0.2.1"],
            "verb": "get",
            "user": {"username": "alice", "groups": ["a", "b"]},
            "userAgent": "curl",
            "requestURI": "/version",
            "responseStatus": {"code": 200},
            "requestReceivedTimestamp": "2026-01-01T00:00:00.000000Z",
        }
    )
    assert line == (
        '2026-01-01T00:00:00.000000Z AUDIT: id="1" stage="ResponseComplete" ip="192.0.2.1" method="get" '
        'user="alice" groups="\\"a\\",\\"b\\"" as="<self>" asgroups="<lookup>" user-agent="curl" '
        'namespace="<none>" uri="/version" response="200"'
    )


@pytest.mark.parametrize("resource", ["pods/*", "*/status"])
def test_audit_rule_resource_names_restrict_wildcards(resource: str) -> None:
    rule = _rule(resources=[{"resources": [resource], "resourceNames": ["a"]}])
    assert rule.matches(_ALICE, _request_info(name="a", subresource="status"))
    assert not rule.matches(_ALICE, _request_info(name="b", subresource="status"))
