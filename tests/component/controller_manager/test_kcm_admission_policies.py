"""The status of admission policies reports likely errors in their expressions."""

from control_plane.api.meta import Object
from control_plane.api.resources import GroupVersionResource
from control_plane.controller_manager.policy.admission_policies import POLICIES
from tests.component.controller_manager.manager import Cluster

_DEFINITIONS = GroupVersionResource(
    "apiextensions.k8s.io", "v1", "customresourcedefinitions", "CustomResourceDefinition", False
)


def policy(name: str, groups: list[str], resources: list[str], *expressions: str) -> Object:
    rule = {"apiGroups": groups, "apiVersions": ["v1"], "resources": resources, "operations": ["*"]}
    return {
        "apiVersion": "admissionregistration.k8s.io/v1",
        "kind": "ValidatingAdmissionPolicy",
        "metadata": {"name": name},
        "spec": {
            "matchConstraints": {"resourceRules": [rule]},
            "variables": [{"name": "meta", "expression": "object.metadata"}],
            "validations": [{"expression": expression} for expression in expressions],
        },
    }


def is_generation_observed(obj: Object) -> bool:
    return bool((obj.get("status") or {}).get("observedGeneration") == obj["metadata"]["generation"])


async def test_policy_expressions_are_type_checked_against_matched_kinds(cluster: Cluster) -> None:
    body = policy(
        "typed.example.com", ["apps"], ["deployments"], "object.spec.replicas > 1", "object.spec.nope == 1",
        "variables.meta.labls.size() > 0",
    )  # fmt: skip
    await cluster.client.create(POLICIES, body)
    checked = await cluster.wait_for_object(POLICIES, "typed.example.com", is_generation_observed)
    assert checked["status"]["typeChecking"]["expressionWarnings"] == [
        {
            "fieldRef": "spec.validations[1].expression",
            "warning": "apps/v1, Kind=Deployment: ERROR: <input>:1:12: undefined field 'nope'\n"
            " | object.spec.nope == 1\n | ...........^\n",
        },
        {
            "fieldRef": "spec.validations[2].expression",
            "warning": "apps/v1, Kind=Deployment: ERROR: <input>:1:15: undefined field 'labls'\n"
            " | variables.meta.labls.size() > 0\n | ..............^\n",
        },
    ]
    checked["spec"]["validations"] = checked["spec"]["validations"][:1]
    await cluster.client.update(POLICIES, checked)
    checked = await cluster.wait_for_object(POLICIES, "typed.example.com", is_generation_observed)
    assert checked["status"]["typeChecking"] == {}


async def test_policy_expressions_are_type_checked_against_crds(cluster: Cluster) -> None:
    schema = {
        "type": "object",
        "properties": {"spec": {"type": "object", "properties": {"size": {"type": "integer"}}}},
    }
    crd: Object = {
        "apiVersion": "apiextensions.k8s.io/v1",
        "kind": "CustomResourceDefinition",
        "metadata": {"name": "boxes.example.com"},
        "spec": {
            "group": "example.com",
            "names": {"plural": "boxes", "singular": "box", "kind": "Box", "listKind": "BoxList"},
            "scope": "Namespaced",
            "versions": [
                {"name": "v1", "served": True, "storage": True, "schema": {"openAPIV3Schema": schema}}
            ],
        },
    }

    def is_established(obj: Object) -> bool:
        conditions = (obj.get("status") or {}).get("conditions") or ()
        return any(c["type"] == "Established" and c["status"] == "True" for c in conditions)

    await cluster.client.create(_DEFINITIONS, crd)
    await cluster.wait_for_object(_DEFINITIONS, "boxes.example.com", is_established)
    body = policy(
        "boxed.example.com", ["example.com"], ["boxes"], "object.spec.size > 1",
        "object.metadata.labels.a == 'b' && object.spec.size == 'large'",
    )  # fmt: skip
    await cluster.client.create(POLICIES, body)
    checked = await cluster.wait_for_object(POLICIES, "boxed.example.com", is_generation_observed)
    warnings = checked["status"]["typeChecking"]["expressionWarnings"]
    assert [item["fieldRef"] for item in warnings] == ["spec.validations[1].expression"]
    assert "found no matching overload for '_==_' applied to '(int, string)'" in warnings[0]["warning"]
    assert warnings[0]["warning"].startswith("example.com/v1, Kind=Box: ERROR: ")
