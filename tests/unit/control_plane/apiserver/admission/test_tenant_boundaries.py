"""Corners of the admission plugins that decide what a tenant or a node may do."""

import contextlib
from typing import Any, cast

import msgspec
import pytest

from control_plane.api.errors import StatusError
from control_plane.apiserver.admission import plugin
from control_plane.apiserver.admission.chain import Chain
from control_plane.apiserver.admission.interface import AdmissionAttributes
from control_plane.apiserver.admission.policy import application
from control_plane.apiserver.request import UserInfo
from tests.unit.control_plane.apiserver.admission.chain_server import Server, admission_attributes

NODE = UserInfo("system:node:n1", groups=("system:nodes",))
ANA = UserInfo("ana")
RBAC = "rbac.authorization.k8s.io"
LEVEL = "pod-security.kubernetes.io/"


def _pod(**spec: Any) -> dict[str, Any]:
    containers = [{"name": "app", "image": "app"}]
    return {"metadata": {"name": "web", "namespace": "shop"}, "spec": {"containers": containers, **spec}}


def _grant(server: Server, rule: dict[str, Any]) -> None:
    server.store.put("clusterroles", {"metadata": {"name": "granted"}, "rules": [rule]})
    binding = {
        "metadata": {"name": "granted"},
        "roleRef": {"kind": "ClusterRole", "name": "granted"},
        "subjects": [{"kind": "User", "name": ANA.name}],
    }
    server.store.put("clusterrolebindings", binding)


class _SetLabels(plugin.Plugin):
    """Stands for a mutating webhook, which runs after the built-in plugins."""

    name = "SetLabels"
    mutates = {plugin.Target("", "nodes"): plugin.WRITE}

    def __init__(self, labels: dict[str, str]) -> None:
        self._labels = labels

    async def mutate(self, attributes: AdmissionAttributes) -> None:
        cast(Any, attributes.object)["metadata"]["labels"] = self._labels


async def test_node_restriction_checks_request_before_webhook_mutation() -> None:
    protected = {"node-restriction.kubernetes.io/pool": "secure"}
    server = Server("NodeRestriction")
    built_in = server.chain.plugins
    server.chain = Chain([*built_in, _SetLabels(protected)])
    node = await server.send("CREATE", "nodes", {"metadata": {"name": "n1"}}, user=NODE, namespace="")
    assert node["metadata"]["labels"] == protected
    server.chain = Chain([*built_in, _SetLabels({})])
    with pytest.raises(StatusError, match="not allowed to set the following labels"):
        labeled = {"metadata": {"name": "n1", "labels": protected}}
        await server.send("CREATE", "nodes", labeled, user=NODE, namespace="")


async def test_a_kubelet_cannot_set_a_config_source_on_its_node() -> None:
    old = {"metadata": {"name": "n1"}}
    new = {**old, "spec": {"configSource": {"configMap": {"namespace": "kube-system", "name": "any"}}}}
    with pytest.raises(StatusError, match="not allowed to update configSource"):
        await Server("NodeRestriction").send("UPDATE", "nodes", new, old, user=NODE, namespace="")


@pytest.mark.parametrize(
    ("labels", "warned"),
    [
        ({"enforce": "baseline"}, "baseline:latest"),
        ({"enforce": "baseline", "enforce-version": "v1.30"}, "baseline:v1.30"),
        ({"enforce": "baseline", "enforce-version": "v1.30", "warn-version": "v1.25"}, "baseline:v1.25"),
        ({"enforce": "baseline", "warn": "privileged"}, None),
        ({"enforce": "misspelled"}, None),
    ],
)
async def test_pod_security_warns_about_workloads_at_the_enforced_level_by_default(
    server: Server, labels: dict[str, str], warned: str | None
) -> None:
    prefixed = {LEVEL + key: value for key, value in labels.items()}
    server.store.put("namespaces", {"metadata": {"name": "shop", "labels": prefixed}})
    deployment = {"metadata": {"name": "web"}, "spec": {"template": _pod(hostNetwork=True)}}
    await server.send("CREATE", "deployments", deployment, group="apps")
    assert server.context is not None
    assert [warning.split('"')[1] for warning in server.context.warnings] == ([warned] if warned else [])


async def test_pod_security_rejects_a_pod_whose_namespace_it_cannot_find(server: Server) -> None:
    pod_security = next(step for step in server.chain.plugins if step.name == "PodSecurity")
    with pytest.raises(StatusError, match='failed to lookup namespace "gone"'):
        await pod_security.validate(
            admission_attributes("CREATE", "pods", _pod(hostPID=True), namespace="gone")
        )


def _enforce_mountable_secrets(server: Server, value: str) -> None:
    annotations = {"kubernetes.io/enforce-mountable-secrets": value}
    metadata = {"name": "default", "namespace": "shop", "annotations": annotations}
    server.store.put("serviceaccounts", {"metadata": metadata})


@pytest.mark.parametrize("value", ["true", "True", "TRUE", "t", "T", "1"])
async def test_enforce_mountable_secrets_annotation_accepts_all_true_spellings(
    server: Server, value: str
) -> None:
    _enforce_mountable_secrets(server, value)
    with pytest.raises(StatusError, match="does not reference that secret"):
        await server.send("CREATE", "pods", _pod(volumes=[{"name": "v", "secret": {"secretName": "s"}}]))


async def test_adding_an_ephemeral_container_checks_only_the_secrets_of_ephemeral_containers(
    server: Server,
) -> None:
    _enforce_mountable_secrets(server, "true")
    spec = {"serviceAccountName": "default", "volumes": [{"name": "v", "secret": {"secretName": "s"}}]}
    debugger: dict[str, Any] = {"name": "debugger", "image": "shell"}
    new = _pod(**spec, ephemeralContainers=[debugger])
    await server.send("UPDATE", "pods/ephemeralcontainers", new, _pod(**spec))
    debugger["envFrom"] = [{"secretRef": {"name": "s"}}]
    with pytest.raises(StatusError, match="ephemeral container debugger with envFrom"):
        await server.send("UPDATE", "pods/ephemeralcontainers", new, _pod(**spec))


async def test_a_pod_whose_service_account_was_removed_by_a_webhook_is_rejected(server: Server) -> None:
    with pytest.raises(StatusError, match="no service account specified for pod shop/web"):
        await server.chain.validate(admission_attributes("CREATE", "pods", _pod()))


async def test_only_its_signer_can_deny_a_pod_certificate_request(server: Server) -> None:
    rule = {"apiGroups": ["certificates.k8s.io"], "resources": ["signers"], "verbs": ["sign"]}
    _grant(server, rule | {"resourceNames": ["example.com/mine"]})

    async def deny(signer: str) -> None:
        old = {"metadata": {"name": "web"}, "spec": {"signerName": signer}}
        new = {**old, "status": {"conditions": [{"type": "Denied", "status": "True"}]}}
        await server.send(
            "UPDATE", "podcertificaterequests/status", new, old, group=rule["apiGroups"][0], user=ANA
        )

    await deny("example.com/mine")
    with pytest.raises(
        StatusError, match=r'not permitted to "sign" for signer "example\.com/theirs"'
    ) as raised:
        await deny("example.com/theirs")
    assert raised.value.code == 422


@pytest.mark.parametrize(("name_in_path", "allowed"), [("reader", True), ("", False)], ids=["put", "post"])
async def test_escalate_with_resource_names_requires_name_in_request_path(
    server: Server, name_in_path: str, allowed: bool
) -> None:
    _grant(
        server,
        {"apiGroups": [RBAC], "resources": ["roles"], "verbs": ["escalate"], "resourceNames": ["reader"]},
    )
    rules = [{"apiGroups": [""], "resources": ["secrets"], "verbs": ["get"]}]
    attributes = admission_attributes(
        "CREATE", "roles", {"metadata": {"name": "reader"}, "rules": rules}, group=RBAC, user=ANA
    )
    attributes.context.info = msgspec.structs.replace(attributes.context.info, name=name_in_path)
    rejection = pytest.raises(StatusError, match="attempting to grant RBAC permissions")
    with contextlib.nullcontext() if allowed else rejection:
        await server.chain.validate(attributes)


def test_mutating_policy_skips_json_patch_only_if_test_operation_fails() -> None:
    patched = application._apply_json_patch
    assert patched({"data": {}}, [{"op": "test", "path": "/data/a", "value": "b"}]) is None
    for operation in ("remove", "test"):
        with pytest.raises(application.NotApplicable):
            patched({"data": {}}, [{"op": operation, "path": "/data/testing-failed/a"}])
