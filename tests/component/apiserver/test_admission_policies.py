"""Admission policies on a running server: denials, warnings, audit annotations and mutations."""

import copy
import itertools
import json
from collections.abc import Iterator
from typing import Any

import pytest

from tests.component.apiserver.apiextensions import crds
from tests.component.apiserver.running_server import Answer, Launcher, RunningServer

_GROUP = "/apis/admissionregistration.k8s.io/v1"
_numbers = itertools.count()
CONFIG_MAPS = {
    "operations": ["CREATE", "UPDATE"],
    "apiGroups": [""],
    "apiVersions": ["v1"],
    "resources": ["configmaps"],
}


class Policies:
    """Creates policies that apply to one namespace, and deletes them afterwards."""

    def __init__(self, server: RunningServer, namespace: str) -> None:
        self.server = server
        self.admin = server.admin
        self.namespace = namespace
        self.created_paths: list[str] = []

    def post(self, kind: str, name: str, spec: dict[str, Any]) -> Answer:
        response = self.admin.post(f"{_GROUP}/{kind}", {"metadata": {"name": name}, "spec": spec})
        if response.status == 201:
            self.created_paths.append(f"{_GROUP}/{kind}/{name}")
        return response

    def add(
        self,
        kind: str,
        spec: dict[str, Any],
        binding: dict[str, Any] | None = None,
        rule: dict[str, Any] | None = None,
    ) -> str:
        """Creates a policy for ConfigMaps and its binding, and returns the policy's name."""
        name = f"policy-{next(_numbers)}.example.com"
        constraints = {
            "resourceRules": [rule or CONFIG_MAPS],
            "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": self.namespace}},
        }
        reinvocation = {"reinvocationPolicy": "Never"} if kind == "mutating" else {}
        created = self.post(
            f"{kind}admissionpolicies", name, {"matchConstraints": constraints, **reinvocation, **spec}
        )
        assert created.status == 201, created.body
        actions = {"validationActions": ["Deny"]} if kind == "validating" else {}
        bound = {"policyName": name, **actions, **(binding or {})}
        if "paramRef" in bound:
            bound["paramRef"] = {"parameterNotFoundAction": "Deny", **bound["paramRef"]}
        created = self.post(f"{kind}admissionpolicybindings", name, bound)
        assert created.status == 201, created.body
        return name

    def add_validating(self, *validations: dict[str, Any], **spec: Any) -> str:
        binding = spec.pop("binding", None)
        return self.add("validating", {"validations": list(validations), **spec}, binding)

    def add_mutating(self, *mutations: dict[str, Any], **spec: Any) -> str:
        return self.add("mutating", {"mutations": list(mutations), **spec})

    def create(self, data: dict[str, str], **metadata: Any) -> Answer:
        name = metadata.pop("name", f"map-{next(_numbers)}")
        path = f"/api/v1/namespaces/{self.namespace}/configmaps"
        return self.admin.post(path, {"metadata": {"name": name, **metadata}, "data": data})

    def close(self) -> None:
        for path in reversed(self.created_paths):
            self.admin.request("DELETE", path)


@pytest.fixture
def policies(apiserver: RunningServer, namespace: str) -> Iterator[Policies]:
    helper = Policies(apiserver, namespace)
    yield helper
    helper.close()


def status_message(response: Answer) -> str:
    return str(response.json.get("message"))


def test_validating_admission_policy_denies_with_upstream_message(policies: Policies) -> None:
    name = policies.add_validating({"expression": "object.data.size() <= 1"})
    assert policies.create({"a": "1"}).status == 201
    rejected = policies.create({"a": "1", "b": "2"}, name="big")
    assert rejected.status == 422
    expected = (
        f"ValidatingAdmissionPolicy '{name}' with binding '{name}' denied request: "
        "failed expression: object.data.size() <= 1"
    )
    assert status_message(rejected) == f'configmaps "big" is forbidden: {expected}'
    assert rejected.json["reason"] == "Invalid"
    assert rejected.json["details"]["causes"] == [{"message": expected}]


def test_admission_policy_denial_uses_validation_message_and_reason(policies: Policies) -> None:
    policies.add_validating(
        {
            "expression": "!has(object.data.secret)",
            "messageExpression": "'no secrets in ' + object.metadata.name",
            "message": "unused",
            "reason": "Forbidden",
        },
        {"expression": "object.data.all(k, k != 'x')", "message": " x is not liked "},
    )
    rejected = policies.create({"secret": "1"}, name="one")
    assert (rejected.status, rejected.json["reason"]) == (403, "Forbidden")
    assert status_message(rejected).endswith("denied request: no secrets in one")
    rejected = policies.create({"x": "1"})
    assert rejected.status == 422
    assert status_message(rejected).endswith("denied request: x is not liked")


def test_warn_action_admits_request_with_warning(policies: Policies) -> None:
    name = policies.add_validating(
        {"expression": "false", "message": "beware"}, binding={"validationActions": ["Warn", "Audit"]}
    )
    response = policies.create({})
    assert response.status == 201
    expected = f"Validation failed for ValidatingAdmissionPolicy '{name}' with binding '{name}': beware"
    assert response.headers.get("Warning") == f'299 - "{expected}"'


def test_policy_variables_are_typed_and_can_use_earlier_variables(policies: Policies) -> None:
    policies.add_validating(
        {"expression": "variables.long.size() == 0", "messageExpression": "variables.long.join(', ')"},
        variables=[
            {"name": "keys", "expression": "object.data.map(k, k)"},
            {"name": "long", "expression": "variables.keys.filter(k, size(k) > 3)"},
        ],
    )
    assert policies.create({"abc": ""}).status == 201
    assert status_message(policies.create({"abcd": ""})).endswith("denied request: abcd")


def test_cel_has_old_object_request_namespace_and_authorizer(policies: Policies) -> None:
    policies.add_validating(
        {"expression": "request.operation == 'CREATE' || oldObject.data == object.data", "message": "frozen"},
        {"expression": "namespaceObject.metadata.labels.size() > 0 && request.userInfo.username != ''"},
        {"expression": "authorizer.requestResource.check('create').allowed()", "message": "not allowed"},
        {
            "expression": "!authorizer.serviceAccount('default', 'nobody').group('').resource('secrets')"
            ".namespace('default').check('get').allowed()"
        },
    )
    assert policies.create({"a": "1"}, name="kept").status == 201
    path = f"/api/v1/namespaces/{policies.namespace}/configmaps/kept"
    assert status_message(policies.admin.merge_patch(path, {"data": {"a": "2"}})).endswith("request: frozen")
    assert policies.admin.merge_patch(path, {"metadata": {"labels": {"x": "y"}}}).status == 200


def test_match_conditions_exclude_requests(policies: Policies) -> None:
    policies.add_validating(
        {"expression": "false"},
        matchConditions=[{"name": "named", "expression": "object.metadata.name.startsWith('checked')"}],
    )
    assert policies.create({}, name="free").status == 201
    rejected = policies.create({}, name="checked-1")
    assert rejected.status == 422
    lines = policies.admin.get("/metrics").body.decode().splitlines()
    name = status_message(rejected).split("'")[1]
    (line,) = (line for line in lines if name in line and "match_condition_exclusions_total" in line)
    assert 'kind="policy"' in line and line.endswith(" 1.0")


@pytest.mark.parametrize(("policy", "status"), [("Fail", 422), ("Ignore", 201)])
def test_expression_errors_follow_failure_policy(policies: Policies, policy: str, status: int) -> None:
    policies.add_validating({"expression": "object.data.nothing == 'x'"}, failurePolicy=policy)
    response = policies.create({"something": "y"})
    assert response.status == status
    if status == 422:
        assert status_message(response).endswith(
            "denied request: expression 'object.data.nothing == 'x'' resulted in error: no such key: nothing"
        )


def test_admission_policy_without_binding_has_no_effect(policies: Policies) -> None:
    constraints = {"resourceRules": [CONFIG_MAPS]}
    spec = {"matchConstraints": constraints, "validations": [{"expression": "false"}]}
    assert policies.post("validatingadmissionpolicies", "unbound.example.com", spec).status == 201
    assert policies.create({}).status == 201


def test_deleted_policy_no_longer_denies_requests(policies: Policies) -> None:
    policies.add_validating({"expression": "false"})
    assert policies.create({}).status == 422
    policies.close()
    assert policies.create({}).status == 201


PARAM_KIND = {"apiVersion": "v1", "kind": "ConfigMap"}


def test_param_ref_by_name_and_parameter_not_found_action(policies: Policies) -> None:
    assert policies.create({"most": "1"}, name="limits").status == 201
    limits = {"paramRef": {"name": "limits", "namespace": policies.namespace}}
    policies.add_validating(
        {
            "expression": "object.data.size() <= int(params.data.most)",
            "messageExpression": "string(params.data.most)",
        },
        paramKind=PARAM_KIND,
        binding=limits,
    )
    assert policies.create({"a": "1"}).status == 201
    assert status_message(policies.create({"a": "1", "b": "2"})).endswith("denied request: 1")
    path = f"/api/v1/namespaces/{policies.namespace}/configmaps/limits"
    assert policies.admin.merge_patch(path, {"data": {"most": "2"}}).status == 200
    assert policies.create({"a": "1", "b": "2"}).status == 201
    assert policies.admin.request("DELETE", path).status == 200
    assert status_message(policies.create({"a": "1"})).endswith(
        "denied request: failed to configure binding: "
        "no params found for policy binding with `Deny` parameterNotFoundAction"
    )


def test_param_ref_selector_evaluates_all_matching_params(policies: Policies) -> None:
    for name, word in (("p1", "red"), ("p2", "blue")):
        assert policies.create({"word": word}, name=name, labels={"params": "yes"}).status == 201
    selector = {"selector": {"matchLabels": {"params": "yes"}}, "parameterNotFoundAction": "Allow"}
    policies.add_validating(
        {"expression": "!object.data.exists(k, k == params.data.word)"},
        paramKind=PARAM_KIND,
        binding={"paramRef": selector},
    )
    assert policies.create({"green": ""}).status == 201
    assert policies.create({"blue": ""}).status == 422
    assert policies.create({"red": ""}).status == 422


def test_unknown_param_kind_is_configuration_error(policies: Policies) -> None:
    policies.add_validating(
        {"expression": "true"},
        paramKind={"apiVersion": "example.com/v1", "kind": "Limits"},
        binding={"paramRef": {"name": "x"}},
    )
    assert status_message(policies.create({})).endswith(
        "denied request: failed to configure policy: failed to find resource referenced by paramKind: "
        "'example.com/v1, Kind=Limits'"
    )


def create_crd(
    policies: Policies, plural: str, kind: str, properties: dict[str, Any], *versions: str
) -> None:
    """Creates a CRD that is deleted together with the policies."""
    schema = {"type": "object", "properties": {"spec": {"type": "object", "properties": properties}}}
    body = {
        "metadata": {"name": f"{plural}.example.com"},
        "spec": {
            "group": "example.com",
            "scope": "Namespaced",
            "names": {"plural": plural, "kind": kind},
            "versions": [
                {
                    "name": version,
                    "served": True,
                    "storage": version == versions[0],
                    "schema": {"openAPIV3Schema": schema},
                }
                for version in versions
            ],
        },
    }
    path = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"
    assert policies.admin.post(path, body).status == 201
    policies.created_paths.append(f"{path}/{plural}.example.com")
    for version in versions:
        while policies.admin.get(f"/apis/example.com/{version}/{plural}").status != 200:
            pass


def test_custom_resources_are_validated_with_custom_parameters(policies: Policies) -> None:
    create_crd(policies, "boxes", "Box", {"size": {"type": "integer"}}, "v1", "v1beta1")
    create_crd(policies, "limits", "Limit", {"most": {"type": "integer"}}, "v1", "v1alpha1")
    rule = {**CONFIG_MAPS, "apiGroups": ["example.com"], "apiVersions": ["v1"], "resources": ["boxes"]}
    policies.add(
        "validating",
        {
            "validations": [
                {
                    "expression": "object.spec.size <= params.spec.most",
                    "messageExpression": "object.apiVersion + ' ' + params.apiVersion",
                }
            ],
            "paramKind": {"apiVersion": "example.com/v1alpha1", "kind": "Limit"},
        },
        {"paramRef": {"name": "now"}},
        rule,
    )
    root = f"namespaces/{policies.namespace}"
    limit = {
        "apiVersion": "example.com/v1",
        "kind": "Limit",
        "metadata": {"name": "now"},
        "spec": {"most": 3},
    }
    assert policies.admin.post(f"/apis/example.com/v1/{root}/limits", limit).status == 201
    box: dict[str, Any] = {"apiVersion": "example.com/v1", "kind": "Box", "metadata": {"name": "a"}}
    box["spec"] = {"size": 3}
    assert policies.admin.post(f"/apis/example.com/v1/{root}/boxes", box).status == 201
    box["metadata"], box["spec"] = {"name": "b"}, {"size": 4}
    rejected = policies.admin.post(f"/apis/example.com/v1/{root}/boxes", box)
    assert status_message(rejected).endswith("denied request: example.com/v1 example.com/v1alpha1")
    # Another version of the same resource is matched as well, and seen as the policy names it.
    box["apiVersion"] = "example.com/v1beta1"
    rejected = policies.admin.post(f"/apis/example.com/v1beta1/{root}/boxes", box)
    assert status_message(rejected).endswith("denied request: example.com/v1 example.com/v1alpha1")
    mutation = apply_configuration("Object{spec: Object.spec{size: 1}}")
    policies.add("mutating", {"mutations": [mutation]}, rule=rule)
    created = policies.admin.post(f"/apis/example.com/v1beta1/{root}/boxes", box)
    assert created.status == 201, created.body
    assert (created.json["apiVersion"], created.json["spec"]) == ("example.com/v1beta1", {"size": 1})


def test_policy_can_deny_delete_and_connect_requests(policies: Policies) -> None:
    rule = {**CONFIG_MAPS, "operations": ["DELETE"]}
    expression = "object == null && oldObject.metadata.name != 'kept' && request.operation == 'DELETE'"
    policies.add("validating", {"validations": [{"expression": expression}]}, rule=rule)
    path = f"/api/v1/namespaces/{policies.namespace}/configmaps"
    for name, status in (("kept", 422), ("other", 200)):
        assert policies.create({}, name=name).status == 201
        assert policies.admin.request("DELETE", f"{path}/{name}").status == status
    assert policies.admin.request("DELETE", path).status == 422


def test_cel_sees_object_kind_and_dry_run_flag(policies: Policies) -> None:
    policies.add_validating(
        {
            "expression": "object.kind == 'ConfigMap' && object.apiVersion == 'v1' && "
            "request.kind.kind == 'ConfigMap' && request.resource.resource == 'configmaps' && "
            "request.namespace == object.metadata.namespace && request.dryRun"
        }
    )
    assert policies.create({}).status == 422
    path = f"/api/v1/namespaces/{policies.namespace}/configmaps?dryRun=All"
    assert policies.admin.post(path, {"metadata": {"name": "x"}}).status == 201


def test_policy_audit_annotations_appear_in_audit_log(launch: Launcher) -> None:
    policy, path = launch.folder / "policy-audit.yaml", launch.folder / "policy-audit.log"
    policy.write_text(
        "apiVersion: audit.k8s.io/v1\nkind: Policy\nomitStages: [RequestReceived]\n"
        "rules: [{level: Metadata, resources: [{group: '', resources: [configmaps]}]}, {level: None}]\n"
    )
    server = launch(audit_policy_file=str(policy), audit_log_path=str(path))
    assert server.admin.post("/api/v1/namespaces", {"metadata": {"name": "noted"}}).status == 201
    policies = Policies(server, "noted")
    name = policies.add_validating(
        {"expression": "object.data.size() == 0", "message": "not empty"},
        {"expression": "false", "message": "never"},
        auditAnnotations=[
            {"key": "keys", "valueExpression": "object.data.map(k, k).join(' ')"},
            {"key": "nothing", "valueExpression": "null"},
        ],
        binding={"validationActions": ["Audit"]},
    )
    assert policies.create({"a": ""}, name="one").status == 201
    assert server.stop() == 0
    (event,) = (json.loads(line) for line in path.read_bytes().splitlines())
    annotations = event["annotations"]
    assert annotations[f"{name}/keys"] == "a"
    assert f"{name}/nothing" not in annotations
    assert json.loads(annotations["validation.policy.admission.k8s.io/validation_failure"]) == [
        {
            "message": message,
            "policy": name,
            "binding": name,
            "expressionIndex": index,
            "validationActions": ["Audit"],
        }
        for index, message in enumerate(("not empty", "never"))
    ]


def test_policy_exceeding_cel_cost_limit_denies_request(policies: Policies) -> None:
    loop = (
        "object.data.all(a, object.data.all(b, object.data.all(c, object.data.all(d, a + b + c + d != 'x'))))"
    )
    policies.add_validating({"expression": loop})
    rejected = policies.create({f"k{number}": "" for number in range(60)})
    assert rejected.status == 422
    assert status_message(rejected).endswith(
        "resulted in error: operation cancelled: actual cost limit exceeded"
    )


def json_patch(expression: str) -> dict[str, Any]:
    return {"patchType": "JSONPatch", "jsonPatch": {"expression": expression}}


def apply_configuration(expression: str) -> dict[str, Any]:
    return {"patchType": "ApplyConfiguration", "applyConfiguration": {"expression": expression}}


def test_json_patch_mutation_changes_object(policies: Policies) -> None:
    policies.add_mutating(
        json_patch(
            "[JSONPatch{op: 'add', path: '/metadata/labels', value: {}}, JSONPatch{op: 'add', value: "
            "object.metadata.name, path: '/metadata/labels/' + jsonpatch.escapeKey('a.b/c')}]"
        ),
        json_patch(
            "[JSONPatch{op: 'test', path: '/data/a', value: '0'}, JSONPatch{op: 'remove', path: '/data'}]"
        ),
    )
    created = policies.create({"a": "1"}, name="patched")
    assert created.status == 201, created.body
    assert created.json["metadata"]["labels"] == {"a.b/c": "patched"}
    assert created.json["data"] == {"a": "1"}


def test_apply_configuration_mutation_merges_like_server_side_apply(policies: Policies) -> None:
    policies.add_mutating(
        apply_configuration(
            "Object{metadata: Object.metadata{labels: Object.metadata.labels{team: variables.team}}}"
        ),
        variables=[{"name": "team", "expression": "object.?data.?team.orValue('nobody')"}],
    )
    created = policies.create({"team": "blue"}, labels={"x": "y"})
    assert created.status == 201, created.body
    assert created.json["metadata"]["labels"] == {"x": "y", "team": "blue"}
    assert policies.create({}).json["metadata"]["labels"] == {"team": "nobody"}


def test_apply_configuration_mutation_merges_lists_by_key(policies: Policies) -> None:
    rule = {"operations": ["CREATE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["pods"]}
    sidecar = (
        "Object{spec: Object.spec{containers: object.spec.containers.map(c, Object.spec.containers{"
        "name: c.name, imagePullPolicy: 'Always'})}}"
    )
    policies.add("mutating", {"mutations": [apply_configuration(sidecar)]}, rule=rule)
    container = {"name": "a", "image": "i", "imagePullPolicy": "Never"}
    body = {"metadata": {"name": "p"}, "spec": {"containers": [container]}}
    created = policies.admin.post(f"/api/v1/namespaces/{policies.namespace}/pods", body)
    assert created.status == 201, created.body
    assert [c["imagePullPolicy"] for c in created.json["spec"]["containers"]] == ["Always"]
    assert created.json["spec"]["containers"][0]["image"] == "i"


def test_validating_policy_sees_mutated_object(policies: Policies) -> None:
    policies.add_mutating(json_patch("[JSONPatch{op: 'add', path: '/data', value: {'made': 'yes'}}]"))
    policies.add_validating({"expression": "object.data.made == 'yes'"})
    assert policies.create({}).status == 201


def test_reinvocation_if_needed_sees_later_mutations(policies: Policies) -> None:
    expression = "has(object.data.second) ? [JSONPatch{op: 'add', path: '/data/first', value: 'again'}] : []"
    policies.add_mutating(json_patch(expression), reinvocationPolicy="IfNeeded")
    policies.add_mutating(json_patch("[JSONPatch{op: 'add', path: '/data/second', value: '2'}]"))
    assert policies.create({"x": ""}).json["data"] == {"x": "", "second": "2", "first": "again"}


def test_reinvocation_if_needed_follows_the_policys_own_mutation(policies: Policies) -> None:
    expression = "[JSONPatch{op: 'add', path: '/data/x', value: object.data.x + '+'}]"
    policies.add_mutating(json_patch(expression), reinvocationPolicy="IfNeeded")
    assert policies.create({"x": ""}).json["data"] == {"x": "++"}


def test_misconfigured_mutating_policy_is_forbidden(policies: Policies) -> None:
    mutation = json_patch("[JSONPatch{op: 'remove', path: '/data'}]")
    name = policies.add_mutating(mutation, paramKind={"apiVersion": "example.com/v1", "kind": "No"})
    rejected = policies.create({})
    assert (rejected.status, rejected.json["reason"]) == (403, "Forbidden")
    assert status_message(rejected).startswith(f'policy "{name}" denied request: failed to configure policy')


def test_failing_mutation_denies_request(policies: Policies) -> None:
    name = policies.add_mutating(
        apply_configuration("Object{spec: Object.wrong{}}"),
    )
    rejected = policies.create({}, name="x")
    assert (rejected.status, rejected.json["reason"]) == (403, "Invalid")
    assert status_message(rejected).startswith(
        f"policy '{name}' with binding '{name}' denied request: type mismatch: unexpected type name "
    )


def test_mutating_policies_are_skipped_for_delete(policies: Policies) -> None:
    assert policies.create({"a": "1"}, name="gone").status == 201
    conditions = [{"name": "c", "expression": "object.data.a == '1'"}]
    spec = {
        "mutations": [json_patch("[JSONPatch{op: 'remove', path: '/data'}]")],
        "matchConditions": conditions,
    }
    policies.add("mutating", spec, rule={**CONFIG_MAPS, "operations": ["*"]})
    path = f"/api/v1/namespaces/{policies.namespace}/configmaps/gone"
    assert policies.admin.request("DELETE", path).status == 200


@pytest.mark.parametrize(
    ("expression", "code", "told"),
    [
        (
            "[JSONPatch{op: 'remove', path: '/nope'}]",
            403,
            "JSON Patch: error in remove for path: '/nope': Unable to remove nonexistent key: nope",
        ),
        ("[JSONPatch{op: 'add', path: '/data/a', value: 1}]", 500, "cannot unmarshal number into Go struct"),
        ("[JSONPatch{op: 'add', path: '/data', value: {'a': ip('::1')}}]", 403, "could not marshal to JSON"),
        ("[JSONPatch{op: 'test', path: '/data/a', value: 'no'}]", 201, ""),
    ],
)
def test_inapplicable_json_patch_gives_expected_status_and_message(
    policies: Policies, expression: str, code: int, told: str
) -> None:
    policies.add_mutating(json_patch(expression))
    response = policies.create({"a": "1"})
    assert response.status == code
    assert told in (status_message(response) if told else "")


def test_apply_configuration_with_wrong_type_is_rejected(policies: Policies) -> None:
    policies.add_mutating(apply_configuration("Object{data: {'a': 1}}"))
    assert ".data.a: expected string" in status_message(policies.create({}))


def test_admission_policies_do_not_apply_to_admission_policy_objects(policies: Policies) -> None:
    match_all = {"operations": ["*"], "apiGroups": ["*"], "apiVersions": ["*"], "resources": ["*"]}
    name = policies.add("validating", {"validations": [{"expression": "false"}]}, rule=match_all)
    assert policies.create({}).status == 422
    path = f"{_GROUP}/validatingadmissionpolicies/{name}"
    assert policies.admin.merge_patch(path, {"metadata": {"labels": {"a": "b"}}}).status == 200


def test_metrics_count_policy_checks(policies: Policies) -> None:
    name = policies.add_validating({"expression": "false"})
    assert policies.create({}).status == 422
    labels = f'enforcement_action="deny",error_type="no_error",policy="{name}",policy_binding="{name}"'
    text = policies.admin.get("/metrics").body.decode()
    lines = [line for line in text.splitlines() if name in line and "check_total" in line]
    assert len(lines) == 1, lines
    assert lines[0].startswith("apiserver_validating_admission_policy_check_total{")
    assert all(part in lines[0] for part in labels.split(","))


VALID: dict[str, Any] = {
    "matchConstraints": {"resourceRules": [CONFIG_MAPS]},
    "validations": [{"expression": "true"}],
}


@pytest.mark.parametrize(
    ("spec", "told"),
    [
        pytest.param({"matchConstraints": None}, "spec.matchConstraints: Required value", id="constraints"),
        pytest.param(
            {"validations": None},
            "[spec.validations: Required value: validations or auditAnnotations must contain at least one "
            "item, spec.auditAnnotations: Required value: validations or auditAnnotations must contain at "
            "least one item]",
            id="nothing-to-do",
        ),
        pytest.param(
            {"validations": [{"expression": "objct.x"}]},
            'spec.validations[0].expression: Invalid value: "objct.x": compilation failed: ERROR: '
            "<input>:1:1: undeclared reference to 'objct' (in container '')\n | objct.x\n | ^",
            id="undeclared",
        ),
        pytest.param(
            {"validations": [{"expression": "object.x"}]},
            'spec.validations[0].expression: Invalid value: "object.x": must evaluate to bool but got dyn',
            id="result",
        ),
        pytest.param(
            {"variables": [{"name": "a-b", "expression": "1"}]},
            'spec.variables[0].name: Invalid value: "a-b": must be a valid CEL identifier',
            id="variable-name",
        ),
        pytest.param(
            {"validations": [{"expression": "true", "messageExpression": "1"}]},
            'spec.validations[0].messageExpression: Invalid value: "1": must evaluate to string but got int',
            id="message",
        ),
        pytest.param(
            {"validations": [{"expression": "true", "reason": "Because"}]},
            'spec.validations[0].reason: Unsupported value: "Because": supported values: "Forbidden", '
            '"Invalid", "RequestEntityTooLarge"',
            id="reason",
        ),
        pytest.param(
            {"auditAnnotations": [{"key": "k", "valueExpression": "1"}]},
            'spec.auditAnnotations[0].valueExpression: Invalid value: "1": must evaluate to one of '
            "[string null_type] but got int",
            id="annotation",
        ),
        pytest.param(
            {"paramKind": {"apiVersion": "a/b/c", "kind": "X"}},
            'spec.paramKind.apiVersion: Invalid value: "a/b/c": unexpected GroupVersion string: a/b/c',
            id="param-kind",
        ),
        pytest.param(
            {"matchConditions": [{"name": "x", "expression": "params.a"}]},
            'spec.matchConditions[0].expression: Invalid value: "params.a": compilation failed: ERROR: '
            "<input>:1:1: undeclared reference to 'params' (in container '')\n | params.a\n | ^",
            id="condition",
        ),
    ],
)
def test_invalid_validating_admission_policy_is_rejected(
    policies: Policies, spec: dict[str, Any], told: str
) -> None:
    full_spec = {key: value for key, value in {**VALID, **spec}.items() if value is not None}
    rejected = policies.post("validatingadmissionpolicies", "bad.example.com", full_spec)
    assert rejected.status == 422, rejected.body
    assert status_message(rejected) == (
        f'ValidatingAdmissionPolicy.admissionregistration.k8s.io "bad.example.com" is invalid: {told}'
    )


def test_invalid_policy_binding_is_rejected(policies: Policies) -> None:
    spec = {"policyName": "p", "validationActions": ["Deny", "Warn"], "paramRef": {}}
    rejected = policies.post("validatingadmissionpolicybindings", "bad.example.com", spec)
    assert rejected.status == 422
    assert "spec.paramRef: Required value: one of name or selector must be specified" in status_message(
        rejected
    )
    assert "must not contain both Deny and Warn" in status_message(rejected)


def test_mutation_expression_must_match_patch_type(policies: Policies) -> None:
    constraints = {"resourceRules": [CONFIG_MAPS]}
    spec = {"matchConstraints": constraints, "mutations": [json_patch("Object{}")]}
    rejected = policies.post("mutatingadmissionpolicies", "bad.example.com", spec)
    assert rejected.status == 422
    assert (
        'spec.mutations[0].jsonPatch.expression: Invalid value: "Object{}": must evaluate to '
        in status_message(rejected)
    )


def test_creating_policy_requires_read_permission_on_param_kind(policies: Policies) -> None:
    role = {
        "metadata": {"name": f"policies-{next(_numbers)}"},
        "rules": [{"apiGroups": ["admissionregistration.k8s.io"], "resources": ["*"], "verbs": ["*"]}],
    }
    admin = policies.admin
    assert admin.post("/apis/rbac.authorization.k8s.io/v1/clusterroles", role).status == 201
    binding = {
        "metadata": role["metadata"],
        "roleRef": {
            "apiGroup": "rbac.authorization.k8s.io",
            "kind": "ClusterRole",
            "name": role["metadata"]["name"],  # type: ignore[index]
        },
        "subjects": [{"apiGroup": "rbac.authorization.k8s.io", "kind": "User", "name": "policy-writer"}],
    }
    assert admin.post("/apis/rbac.authorization.k8s.io/v1/clusterrolebindings", binding).status == 201
    body = {"metadata": {"name": "readable.example.com"}, "spec": {**VALID, "paramKind": PARAM_KIND}}
    rejected = policies.server.user("policy-writer").post(f"{_GROUP}/validatingadmissionpolicies", body)
    assert rejected.status == 422
    assert "spec.paramKind: Forbidden: user &{policy-writer " in status_message(rejected)
    assert status_message(rejected).endswith(
        ' must have "get" permission on all objects of the referenced paramKind '
        "(kind=ConfigMap, apiVersion=v1)"
    )


@pytest.mark.parametrize("is_served", [True, False], ids=["served", "unserved"])
def test_mutation_for_another_version_keeps_fields_that_it_lacks(policies: Policies, is_served: bool) -> None:
    older = copy.deepcopy(crds.crd_version("v1alpha1", storage=False, served=is_served))
    del older["schema"]["openAPIV3Schema"]["properties"]["spec"]["properties"]["color"]
    crd = crds.crd(crds.crd_version(), older)
    path = f"{crds.create(policies.admin, crd)}/namespaces/{policies.namespace}/crontabs"
    group = crd["spec"]["group"]
    rule = {**CONFIG_MAPS, "apiGroups": [group], "apiVersions": ["v1alpha1"], "resources": ["crontabs"]}
    patch = json_patch(
        "[JSONPatch{op: 'add', path: '/spec/note', value: object.apiVersion},"
        " JSONPatch{op: 'add', path: '/spec/unknown', value: 'x'}]"
    )
    policies.add("mutating", {"mutations": [patch]}, rule=rule)
    created = policies.admin.post(path, crds.crontab("a", f"{group}/v1", color="red"))
    assert created.status == 201, created.body
    spec = created.json["spec"]
    assert (spec.get("color"), spec.get("note"), spec.get("unknown")) == ("red", f"{group}/v1alpha1", None)
