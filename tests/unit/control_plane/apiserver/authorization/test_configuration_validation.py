"""An AuthorizationConfiguration with a mistake is rejected, and the error names the field."""

import json

import pytest

from control_plane.api.patch import apply_merge_patch
from control_plane.apiserver.authorization import configuration
from control_plane.component_base.flags import UsageError

WEBHOOK = {
    "timeout": "3s",
    "subjectAccessReviewVersion": "v1",
    "matchConditionSubjectAccessReviewVersion": "v1",
    "failurePolicy": "Deny",
    # Validation only checks that the file exists.
    "connectionInfo": {"type": "KubeConfigFile", "kubeConfigFile": __file__},
}
TRUE = {"expression": "true"}
AUTHORIZER_MISTAKES = [
    ({"name": "a"}, "type: Required value"),
    ({"type": "rbac", "name": "a"}, 'type: Unsupported value: "rbac"'),
    ({"type": "RBAC"}, "name: Required value"),
    ({"type": "RBAC", "name": "node"}, 'name: Duplicate value: "node"'),
    ({"type": "RBAC", "name": "A b"}, 'name: Invalid value: "A b"'),
    ({"type": "RBAC", "name": "a", "webhook": {}}, 'webhook: Invalid value: "non-null"'),
    ({"type": "Webhook", "name": "a"}, "webhook: Required value"),
]
WEBHOOK_MISTAKES = [
    ({"timeout": None}, "timeout: Required value"),
    ({"timeout": "soon"}, 'timeout: Invalid value: "soon"'),
    ({"authorizedTTL": "-1s"}, 'authorizedTTL: Invalid value: "-1s": must be > 0s'),
    ({"subjectAccessReviewVersion": "v2"}, "subjectAccessReviewVersion: Unsupported value"),
    ({"matchConditionSubjectAccessReviewVersion": "v1beta1"}, 'Unsupported value: "v1beta1"'),
    (
        {"matchConditionSubjectAccessReviewVersion": None, "matchConditions": [TRUE]},
        "required if match conditions are specified",
    ),
    ({"failurePolicy": None}, "failurePolicy: Required value"),
    ({"failurePolicy": "Allow"}, 'failurePolicy: Unsupported value: "Allow"'),
    ({"connectionInfo": {"type": "InClusterConfig"}}, "InClusterConfig cannot be used"),
    ({"connectionInfo": {"type": "URL"}}, "connectionInfo.type: Unsupported value"),
    ({"connectionInfo": {"kubeConfigFile": None}}, "kubeConfigFile: Required value"),
    ({"connectionInfo": {"kubeConfigFile": "webhook.conf"}}, "must be an absolute path"),
    ({"connectionInfo": {"kubeConfigFile": "/no/such/file"}}, "no such file or directory"),
    ({"connectionInfo": {"kubeConfigFile": "/"}}, "must be a regular file"),
    ({"matchConditions": [TRUE] * 65}, "matchConditions: Too many: 65"),
    ({"matchConditions": [{"expression": " "}]}, "matchConditions[0].expression: Required value"),
    ({"matchConditions": [TRUE, TRUE]}, "matchConditions[1].expression: Duplicate value"),
    ({"matchConditions": [{"expression": "request."}]}, "matchConditions[0].expression: Invalid value"),
]


def read(*authorizers):
    document = {"apiVersion": "apiserver.config.k8s.io/v1", "kind": "AuthorizationConfiguration"}
    return configuration.read(json.dumps({**document, "authorizers": authorizers}).encode(), "config.yaml")


def webhook(patch):
    return {"type": "Webhook", "name": "policy", "webhook": apply_merge_patch(WEBHOOK, patch)}


@pytest.mark.parametrize(
    ("authorizer", "message"), AUTHORIZER_MISTAKES, ids=[message for _, message in AUTHORIZER_MISTAKES]
)
def test_authorization_configuration_rejects_an_invalid_authorizer(authorizer, message):
    with pytest.raises(UsageError) as rejection:
        read({"type": "Node", "name": "node"}, authorizer)
    assert f"authorizers[1].{message}" in str(rejection.value)


@pytest.mark.parametrize(
    ("patch", "message"), WEBHOOK_MISTAKES, ids=[message for _, message in WEBHOOK_MISTAKES]
)
def test_authorization_configuration_rejects_an_invalid_webhook(patch, message):
    with pytest.raises(UsageError) as rejection:
        read(webhook(patch))
    assert message in str(rejection.value)


def test_authorization_webhook_cache_can_be_turned_off_for_allowed_requests_only():
    (authorizer,) = read(webhook({"cacheAuthorizedRequests": False})).authorizers
    assert authorizer.webhook.cache_ttls == (0, 30)
