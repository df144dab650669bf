"""Admission policies at work. Source: test/e2e/apimachinery/{validating,mutating}admissionpolicy.go."""

from collections.abc import Callable, Iterator
from typing import Any

import pytest

from tests.conformance.api import Object
from tests.conformance.conftest import Namespace
from tests.conformance.workloads import IDLE
from tests.e2e.cluster import eventually, workload

GROUP = "admissionregistration.k8s.io/v1"
type BindPolicy = Callable[..., None]


@pytest.fixture
def bind_policy(namespace: Namespace) -> Iterator[BindPolicy]:
    """Binds a policy for Deployments to the test's namespace. ``kind``: Validating or Mutating."""
    created: list[str] = []

    def bind_policy(kind: str, binding: Object | None = None, **spec: Any) -> None:
        name = f"{namespace.name}.example.com"
        deployments = {
            "apiGroups": ["apps"],
            "apiVersions": ["v1"],
            "operations": ["CREATE", "UPDATE"],
            "resources": ["deployments"],
        }
        namespace_only = {
            "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": namespace.name}}
        }
        for suffix, body in (
            ("", {"failurePolicy": "Fail", "matchConstraints": {"resourceRules": [deployments]}, **spec}),
            ("Binding", {"policyName": name, "matchResources": namespace_only, **(binding or {})}),
        ):
            meta = {"apiVersion": GROUP, "kind": f"{kind}AdmissionPolicy{suffix}", "metadata": {"name": name}}
            namespace.api.make({**meta, "spec": body})
            created.append(namespace.api.path_of(meta))

    yield bind_policy
    for path in reversed(created):
        namespace.api.delete(path)


def _dry_run_deployment(namespace: Namespace, replicas: int) -> tuple[int, Object]:
    """The status code and response body for a dry-run creation of a Deployment."""
    path = namespace.path("apps/v1", "deployments")
    response = namespace.api.request(
        "POST", path, workload("Deployment", "tried", IDLE, replicas=replicas), dryRun="All"
    )
    return response.status, response.json


VALIDATIONS = [
    pytest.param(
        {
            "validations": [
                {"expression": "object.spec.replicas > 1", "messageExpression": "'wants replicas'"}
            ]
        },
        marks=pytest.mark.conformance(
            "[sig-api-machinery] ValidatingAdmissionPolicy should validate against a Deployment"
        ),
        id="object",
    ),
    pytest.param(
        {
            "variables": [
                {"name": "replicas", "expression": "object.spec.replicas"},
                {"name": "enough", "expression": "variables.replicas > 1"},
            ],
            "validations": [{"expression": "variables.enough", "message": "wants replicas"}],
        },
        marks=pytest.mark.conformance(
            "[sig-api-machinery] ValidatingAdmissionPolicy should allow expressions to refer variables."
        ),
        id="variables",
    ),
]


@pytest.mark.parametrize("spec", VALIDATIONS)
def test_validating_admission_policy_rejects_deployments(
    namespace: Namespace, bind_policy: BindPolicy, spec: Object
) -> None:
    bind_policy("Validating", {"validationActions": ["Deny"]}, **spec)
    code, refusal = eventually(
        lambda: _dry_run_deployment(namespace, 1),
        lambda response: response[0] >= 400,
        what="a Deployment refused",
    )
    assert (code, refusal["reason"]) == (422, "Invalid")
    assert "denied request: wants replicas" in refusal["message"]
    assert _dry_run_deployment(namespace, 2)[0] == 201


MUTATIONS = [
    pytest.param(
        "Object{spec: Object.spec{replicas: object.spec.replicas + 1}}",
        lambda obj: obj["spec"]["replicas"] == 2,
        marks=pytest.mark.conformance(
            "[sig-api-machinery] MutatingAdmissionPolicy should mutate a Deployment"
        ),
        id="spec",
    ),
    pytest.param(
        'Object{metadata: Object.metadata{annotations: {"changed": "yes"}}}',
        lambda obj: obj["metadata"].get("annotations") == {"changed": "yes"},
        marks=pytest.mark.conformance(
            "[sig-api-machinery] MutatingAdmissionPolicy should mutate a Deployment with annotations"
        ),
        id="annotations",
    ),
]


@pytest.mark.parametrize(("expression", "changed"), MUTATIONS)
def test_mutating_admission_policy_mutates_deployments(
    namespace: Namespace, bind_policy: BindPolicy, expression: str, changed: Callable[[Object], bool]
) -> None:
    mutation = {"patchType": "ApplyConfiguration", "applyConfiguration": {"expression": expression}}
    bind_policy("Mutating", reinvocationPolicy="Never", mutations=[mutation])
    eventually(lambda: changed(_dry_run_deployment(namespace, 1)[1]), what="a Deployment changed")
