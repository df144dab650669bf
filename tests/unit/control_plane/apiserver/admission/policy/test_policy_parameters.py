"""Tests the read permission that a policy binding requires for its parameters."""

import pytest

from control_plane.api.errors import StatusError
from control_plane.apiserver.request import UserInfo
from tests.unit.control_plane.apiserver.admission.chain_server import Server


@pytest.mark.parametrize("kind", ["validating", "mutating"])
async def test_changing_binding_policy_name_requires_access_to_params(server: Server, kind: str) -> None:
    async def update(policy: str) -> None:
        new, old = (
            {"metadata": {"name": "b"}, "spec": {"policyName": name, "paramRef": {"name": "p"}}}
            for name in (policy, "original")
        )
        resource, group = f"{kind}admissionpolicybindings", "admissionregistration.k8s.io"
        await server.send("UPDATE", resource, new, old, group=group, user=UserInfo("jane"), namespace="")

    await update("original")
    with pytest.raises(StatusError, match=r"spec\.paramRef: Forbidden: unable to get policy other") as caught:
        await update("other")
    assert caught.value.code == 422


@pytest.mark.parametrize(("reference", "verb"), [({"name": "p"}, "get"), ({"selector": {}}, "list")])
async def test_param_ref_name_requires_get_and_selector_requires_list(server, reference, verb):
    for name in ("get", "list"):
        rule = {"apiGroups": ["*"], "resources": ["*"], "verbs": [name]}
        server.store.put("clusterroles", {"metadata": {"name": name}, "rules": [rule]})
        grant = {
            "roleRef": {"kind": "ClusterRole", "name": name},
            "subjects": [{"kind": "User", "name": name}],
        }
        server.store.put("clusterrolebindings", {"metadata": {"name": name}, **grant})

    async def create(user):
        binding = {"metadata": {"name": "b"}, "spec": {"policyName": "p", "paramRef": reference}}
        resource, group = "validatingadmissionpolicybindings", "admissionregistration.k8s.io"
        await server.send("CREATE", resource, binding, group=group, user=UserInfo(user), namespace="")

    await create(verb)
    with pytest.raises(StatusError, match=f'"{verb}" permission'):
        await create("list" if verb == "get" else "get")
