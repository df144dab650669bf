"""Every verb on kinds that are only stored. Upstream repeats one test for each of them.

Source: the tests "should support … API operations" and "CRUD Tests" in test/e2e.
"""

from typing import Any

import pytest

from tests.conformance.api import Object
from tests.conformance.conftest import Namespace
from tests.conformance.hooks import self_signed_certificate
from tests.conformance.lifecycle import assert_discoverable, check_api_operations
from tests.conformance.workloads import job

_ADMISSION = "admissionregistration.k8s.io/v1"
_SUBJECTS = [{"kind": "User", "user": {"name": "nobody-of-this-name"}}]
_FLOW = {"subjects": _SUBJECTS, "nonResourceRules": [{"verbs": ["*"], "nonResourceURLs": ["/nowhere"]}]}
_MATCH = {
    "resourceRules": [
        {"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["nothings"]}
    ]
}
_APPLY = {"expression": 'Object{metadata: Object.metadata{labels: {"a": "b"}}}'}
_CONDITION = {
    "type": "Looked",
    "status": "True",
    "reason": "E2E",
    "message": "",
    "lastTransitionTime": "2026-01-01T00:00:00Z",
}
_CONDITIONS = {"conditions": [_CONDITION]}


def _kind_case(test: str, api_version: str, kind: str, status: Object | None = None, **fields: Any) -> Any:
    """``status``: what can be written to the subresource."""
    body = {"apiVersion": api_version, "kind": kind, **fields}
    return pytest.param(body, status, id=kind, marks=pytest.mark.conformance(test))


KINDS = [
    _kind_case(
        "[sig-api-machinery] API priority and fairness should support FlowSchema API operations",
        "flowcontrol.apiserver.k8s.io/v1",
        "FlowSchema",
        _CONDITIONS,
        spec={
            "matchingPrecedence": 10000,
            "priorityLevelConfiguration": {"name": "global-default"},
            "distinguisherMethod": {"type": "ByUser"},
            "rules": [_FLOW],
        },
    ),
    _kind_case(
        "[sig-api-machinery] API priority and fairness should support PriorityLevelConfiguration API "
        "operations",
        "flowcontrol.apiserver.k8s.io/v1",
        "PriorityLevelConfiguration",
        _CONDITIONS,
        spec={
            "type": "Limited",
            "limited": {"nominalConcurrencyShares": 2, "limitResponse": {"type": "Reject"}},
        },
    ),
    _kind_case(
        "[sig-api-machinery] ValidatingAdmissionPolicy should support ValidatingAdmissionPolicy API "
        "operations",
        _ADMISSION,
        "ValidatingAdmissionPolicy",
        _CONDITIONS,
        spec={"matchConstraints": _MATCH, "validations": [{"expression": "true"}]},
    ),
    _kind_case(
        "[sig-api-machinery] ValidatingAdmissionPolicy should support ValidatingAdmissionPolicyBinding API "
        "operations",
        _ADMISSION,
        "ValidatingAdmissionPolicyBinding",
        spec={"policyName": "not-there.example.com", "validationActions": ["Deny"]},
    ),
    _kind_case(
        "[sig-api-machinery] MutatingAdmissionPolicy should support MutatingAdmissionPolicy API operations",
        _ADMISSION,
        "MutatingAdmissionPolicy",
        spec={
            "matchConstraints": _MATCH,
            "reinvocationPolicy": "Never",
            "mutations": [{"patchType": "ApplyConfiguration", "applyConfiguration": _APPLY}],
        },
    ),
    _kind_case(
        "[sig-api-machinery] MutatingAdmissionPolicy should support MutatingAdmissionPolicyBinding API "
        "operations",
        _ADMISSION,
        "MutatingAdmissionPolicyBinding",
        spec={"policyName": "not-there.example.com"},
    ),
    _kind_case(
        "[sig-api-machinery] StorageVersionMigration CRUD Tests storagemigration.k8s.io/v1 "
        "StorageVersionMigration",
        "storagemigration.k8s.io/v1",
        "StorageVersionMigration",
        spec={"resource": {"group": "example.com", "resource": "nothings"}},
    ),
    _kind_case(
        "[sig-apps] CronJob should support CronJob API operations",
        "batch/v1",
        "CronJob",
        {"lastScheduleTime": "2026-01-01T00:00:00Z"},
        spec={"schedule": "0 0 31 2 *", "jobTemplate": {"spec": job("unnamed", "true")["spec"]}},
    ),
    _kind_case(
        "[sig-auth] CRUD Tests certificates.k8s.io/v1 ClusterTrustBundles",
        "certificates.k8s.io/v1",
        "ClusterTrustBundle",
        spec={"trustBundle": self_signed_certificate("e2e")[0].decode()},
    ),
]


@pytest.mark.parametrize(("body", "status"), KINDS)
def test_kind_supports_all_api_verbs(shared: Namespace, body: Object, status: Object | None) -> None:
    assert_discoverable(
        shared.api, body["apiVersion"], shared.api.kind(body["apiVersion"], body["kind"])["name"]
    )
    collection = {"apiVersion": body["apiVersion"], "kind": body["kind"]}
    all_namespaces_path = shared.api.path_of(collection)
    check_api_operations(
        shared.api, shared.path_of(collection), body, status=status, everywhere=all_namespaces_path
    )
