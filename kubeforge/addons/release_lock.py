"""Keeps a release's records from being edited between `release_guard`'s check and Helm's own read.

Helm can only store records in the release's namespace, so an admission policy protects them while it runs.
"""

import contextlib
import json
import secrets
from collections.abc import AsyncIterator, Callable

from control_plane.api import errors as api_errors
from control_plane.api.meta import Object
from control_plane.api.resources import (
    SECRETS,
    VALIDATING_ADMISSION_POLICIES,
    VALIDATING_ADMISSION_POLICY_BINDINGS,
)
from control_plane.client import rest
from kubeforge import waiting

NAME = "kubeforge-helm-lock"
TIMEOUT_SECONDS = 15.0
"""Seconds for the API server to load the policy. It usually takes less than one."""
_POLL_SECONDS = 0.05


@contextlib.asynccontextmanager
async def locked(
    api: rest.Client, release: str, namespace: str, warn: Callable[[str], None]
) -> AsyncIterator[None]:
    """Let only the group system:masters, which Helm runs as, write the release's records during the block.

    Raises: api_errors.StatusError, rest.Unavailable.
    """
    labels = {"owner": "helm", "name": release}
    # The probe must not mistake the policy of an earlier block for this one.
    message = (
        f"kubeforge is running Helm for this release (run {secrets.token_hex(4)}); if it was killed, "
        f"run: kubectl delete validatingadmissionpolicy {NAME}"
    )
    await _unlock(api)
    try:
        for resource, spec in (
            (VALIDATING_ADMISSION_POLICIES, _policy_spec(namespace, labels, message)),
            (VALIDATING_ADMISSION_POLICY_BINDINGS, {"policyName": NAME, "validationActions": ["Deny"]}),
        ):
            await api.create(resource, {"metadata": {"name": NAME}, "spec": spec})
        if not await _wait_until_enforced(api, namespace, labels, message):
            warn(f"its Helm records were not locked, because the API did not enforce the policy {NAME}")
        yield
    finally:
        await _unlock(api)


async def remove_leftover(api: rest.Client) -> None:
    """Delete the policy of an interrupted run, which blocks users' Helm and the namespace's deletion."""
    with contextlib.suppress(api_errors.StatusError):
        await api.get(VALIDATING_ADMISSION_POLICIES, NAME)
        await _unlock(api)


def _policy_spec(namespace: str, labels: dict[str, str], message: str) -> Object:
    rule = {
        "apiGroups": [""],
        "apiVersions": ["v1"],
        "operations": ["CREATE", "UPDATE", "DELETE"],
        "resources": ["secrets"],
    }
    is_allowed = (
        "'system:masters' in request.userInfo.groups && "
        f"(request.operation != 'CREATE' || object.metadata.name != '{NAME}')"
    )
    return {
        "matchConstraints": {
            "resourceRules": [rule],
            "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": namespace}},
            "objectSelector": {"matchLabels": labels},
        },
        "validations": [{"expression": is_allowed, "message": message, "reason": "Forbidden"}],
    }


async def _wait_until_enforced(
    api: rest.Client, namespace: str, labels: dict[str, str], message: str
) -> bool:
    probe = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": NAME, "labels": labels}}
    wait = waiting.ProgressTimeout(TIMEOUT_SECONDS, _POLL_SECONDS)
    while True:
        try:
            await api.raw(
                "POST",
                SECRETS.path(namespace),
                params={"dryRun": "All"},
                body=json.dumps(probe).encode(),
                content_type="application/json",
            )
        except api_errors.StatusError as error:
            if message in error.message or api_errors.is_not_found(error):  # The namespace is gone.
                return True
        try:
            await wait.sleep("waiting until the lock is enforced")
        except waiting.TimedOut:
            return False


async def _unlock(api: rest.Client) -> None:
    """Delete the policy if that is possible. One that remains tells users how to delete it."""
    for resource in (VALIDATING_ADMISSION_POLICY_BINDINGS, VALIDATING_ADMISSION_POLICIES):
        with contextlib.suppress(rest.Unavailable, api_errors.StatusError):
            await api.delete(resource, NAME)
