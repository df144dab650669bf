"""Tests the read permission that a policy binding requires for its parameters."""

import pytest

from control_plane.api.errors import StatusError
from control_plane.apiserver.request import UserInfo
from tests.unit.control_plane.apiserver.admission.chain_server import Server


@pytest.mark.parametrize("kind", ["validating", "mutating"])
async def test_changing_the_policy_name_requires_access_to_parameters(server: Server, kind: str) -> None:
    async def update(policy: str) -> None:
        new, old = (
            {"metadata": {"name": "b"}, "spec": {"policyName": name, "paramRef": {"name": "p"}}}
            for name in (policy, "original")
        )
        resource, group = f"{kind}admissionpolicybindings", "admissionregistration.k8s.io"
        await server.send("UPDATE", resource, new, old, group=group, user=UserInfo("jane"), namespace="")

    await update("original")
    with pytest.raises(StatusError, match="referenced by paramRef"):
        await update("other")
