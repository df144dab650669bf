"""Authorization of admin access to devices, and of writes to each part of ResourceClaim status."""

from typing import Any

import pytest

from tests.component.apiserver.running_server import Client, RunningServer

_GROUP = "resource.k8s.io"
_DRIVER = "gpu.example.com"
_ADMIN = {"name": "r", "exactly": {"deviceClassName": "gpu", "adminAccess": True}}
_REQUESTS = {"devices": {"requests": [_ADMIN]}}


def grant_claim_permissions(admin: Client, namespace: str, user: str, *rules: dict[str, Any]) -> None:
    """Grants a ClusterRole for ResourceClaims, with an extra rule for each part of the status."""
    base = {"apiGroups": [_GROUP], "resources": ["resourceclaims", "resourceclaims/status"], "verbs": ["*"]}
    name = f"{user}-{namespace}-{len(rules)}"
    rbac = "/apis/rbac.authorization.k8s.io/v1"
    role = {"metadata": {"name": name}, "rules": [base, *({"apiGroups": [_GROUP], **rule} for rule in rules)]}
    assert admin.post(f"{rbac}/clusterroles", role).status == 201
    binding = {
        "metadata": {"name": name},
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": name},
        "subjects": [{"apiGroup": "rbac.authorization.k8s.io", "kind": "User", "name": user}],
    }
    assert admin.post(f"{rbac}/clusterrolebindings", binding).status == 201


@pytest.mark.parametrize("resource", ["resourceclaims", "resourceclaimtemplates"])
def test_resource_claim_admin_access_requires_namespace_label(
    apiserver: RunningServer, namespace: str, resource: str
) -> None:
    admin, path = apiserver.admin, f"/apis/{_GROUP}/v1/namespaces/{namespace}/{resource}"
    spec = _REQUESTS if resource == "resourceclaims" else {"spec": _REQUESTS}
    claim = {"metadata": {"name": "c"}, "spec": spec}
    rejected = admin.post(path, claim)
    assert rejected.status == 422
    assert rejected.json["message"].endswith(
        "spec.devices.requests[0].adminAccess: Forbidden: admin access to devices requires the "
        "`resource.kubernetes.io/admin-access: true` label on the containing namespace"
    )
    labels = {"metadata": {"labels": {"resource.kubernetes.io/admin-access": "true"}}}
    assert admin.merge_patch(f"/api/v1/namespaces/{namespace}", labels).status == 200
    assert admin.post(path, claim).status == 201


def test_resource_claim_status_fields_need_separate_permissions(
    apiserver: RunningServer, namespace: str
) -> None:
    admin, path = apiserver.admin, f"/apis/{_GROUP}/v1/namespaces/{namespace}/resourceclaims"
    requests = [{"name": "r", "exactly": {"deviceClassName": "gpu"}}]
    claim = {"metadata": {"name": "c"}, "spec": {"devices": {"requests": requests}}}
    assert admin.post(path, claim).status == 201
    user = f"writer-{namespace}"
    writer = apiserver.user(user)
    grant_claim_permissions(admin, namespace, user)
    device = {"driver": _DRIVER, "pool": "n1", "device": "gpu-0"}
    allocation = {"devices": {"results": [{"request": "r", **device}]}}
    allocated = {"status": {"allocation": allocation}}
    rejected = writer.merge_patch(f"{path}/c/status", allocated)
    assert rejected.status == 422
    assert (
        "status.allocation: Forbidden: changing status.allocation or status.reservedFor requires "
        'resource="resourceclaims/binding", verb="patch" permission: resourceclaims.resource.k8s.io is '
        f'forbidden: User "{user}" cannot patch resource "resourceclaims/binding" in API group '
        '"resource.k8s.io" at the cluster scope'
    ) in rejected.json["message"]
    grant_claim_permissions(
        admin, namespace, user, {"resources": ["resourceclaims/binding"], "verbs": ["patch"]}
    )
    assert writer.merge_patch(f"{path}/c/status", allocated).status == 200
    device_status = {"status": {"devices": [{**device, "data": {"healthy": True}}]}}
    rejected = writer.merge_patch(f"{path}/c/status", device_status)
    assert rejected.status == 422
    assert (
        'status.devices: Forbidden: changing status.devices requires resource="resourceclaims/driver", '
        'verb="[arbitrary-node:patch]" permission: '
    ) in rejected.json["message"]
    verb = "arbitrary-node:patch"
    driver = {"resources": ["resourceclaims/driver"], "resourceNames": [_DRIVER], "verbs": [verb]}
    grant_claim_permissions(admin, namespace, user, driver, driver)
    assert writer.merge_patch(f"{path}/c/status", device_status).status == 200
