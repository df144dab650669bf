"""Keeps controllers from getting new load balancers and disks while `down` deletes the existing ones.

Any controller may recreate a Service or a PVC, so the API server rejects them with an admission policy.
"""

import contextlib
import json

from control_plane.api import errors as api_errors
from control_plane.api.meta import Object
from control_plane.api.resources import (
    SERVICES,
    VALIDATING_ADMISSION_POLICIES,
    VALIDATING_ADMISSION_POLICY_BINDINGS,
)
from control_plane.client import rest
from kubeforge import waiting

NAME = "kubeforge-down"
PROVISIONER_ANNOTATION = "volume.kubernetes.io/storage-provisioner"
"""The controller manager sets it on a PVC to ask a driver for a disk."""
TIMEOUT_SECONDS = 30.0
"""Seconds for the API server to load the policy. It usually takes less than one."""
_POLL_SECONDS = 0.2
_MESSAGE = (
    "kubeforge down is deleting this cluster, so it gets no new load balancers or disks; "
    f"to keep the cluster, run: kubectl delete validatingadmissionpolicy {NAME}"
)
_NEEDS_CLOUD_RESOURCE = {
    "services": "has({0}.spec.type) && {0}.spec.type == 'LoadBalancer'",
    "persistentvolumeclaims": (
        f"has({{0}}.metadata.annotations) && '{PROVISIONER_ANNOTATION}' in {{0}}.metadata.annotations"
    ),
}


def _policy_spec() -> Object:
    expressions = [
        f"request.resource.resource != '{resource}' || !({condition.format('object')}) || "
        f"(request.operation == 'UPDATE' && {condition.format('oldObject')})"
        for resource, condition in _NEEDS_CLOUD_RESOURCE.items()
    ]
    expressions.append("request.resource.resource == 'services' || request.operation == 'UPDATE'")
    rule = {
        "apiGroups": [""],
        "apiVersions": ["v1"],
        "operations": ["CREATE", "UPDATE"],
        "resources": list(_NEEDS_CLOUD_RESOURCE),
    }
    return {
        "matchConstraints": {"resourceRules": [rule]},
        "validations": [
            {"expression": expression, "message": _MESSAGE, "reason": "Forbidden"}
            for expression in expressions
        ],
    }


async def block_creation(api: rest.Client) -> bool:
    """Create the policy, and return whether the API server enforces it. Its plugin can be turned off.

    Raises: rest.Unavailable.
    """
    for resource, spec in (
        (VALIDATING_ADMISSION_POLICIES, _policy_spec()),
        (VALIDATING_ADMISSION_POLICY_BINDINGS, {"policyName": NAME, "validationActions": ["Deny"]}),
    ):
        try:
            await api.create(resource, {"metadata": {"name": NAME}, "spec": spec})
        except api_errors.StatusError as error:
            if not api_errors.is_already_exists(error):
                return False
    wait = waiting.ProgressTimeout(TIMEOUT_SECONDS, _POLL_SECONDS)
    try:
        while not await _is_enforced(api):
            await wait.sleep("waiting until the policy is enforced")
    except waiting.TimedOut:
        return False
    return True


async def _is_enforced(api: rest.Client) -> bool:
    probe = {
        "apiVersion": "v1",
        "kind": "Service",
        "metadata": {"name": NAME},
        "spec": {"type": "LoadBalancer", "ports": [{"port": 80}]},
    }
    try:
        await api.raw(
            "POST",
            SERVICES.path("kube-system"),
            params={"dryRun": "All"},
            body=json.dumps(probe).encode(),
            content_type="application/json",
        )
    except api_errors.StatusError as error:
        return _MESSAGE in error.message
    return False


async def remove_leftover_block(api: rest.Client) -> None:
    """Let a cluster that is kept after an interrupted `down` have load balancers and disks again."""
    policies = await api.list(VALIDATING_ADMISSION_POLICIES, field_selector=f"metadata.name={NAME}")
    if policies.items:
        await allow_creation(api)


async def allow_creation(api: rest.Client) -> None:
    """Delete the policy if that is possible. One that remains tells users how to delete it."""
    for resource in (VALIDATING_ADMISSION_POLICY_BINDINGS, VALIDATING_ADMISSION_POLICIES):
        with contextlib.suppress(rest.Unavailable, api_errors.StatusError):
            await api.delete(resource, NAME)
