"""Corners of the built-in admission plugins in which the order or the presence of a field matters."""

from typing import Any

import pytest

from control_plane.api.errors import StatusError
from control_plane.apiserver.authorization import interface, rbac
from control_plane.apiserver.request import UserInfo
from tests.unit.control_plane.apiserver.admission.chain_server import Server, admission_attributes

ZONE = "topology.kubernetes.io/zone"


def _object(name: str = "web", **fields: Any) -> dict[str, Any]:
    return {"metadata": {"name": name, "namespace": "shop"}, **fields}


def _pod(**spec: Any) -> dict[str, Any]:
    return _object(spec={"containers": [{"name": "app", "image": "app"}], **spec})


async def test_first_limit_range_with_default_wins(server: Server) -> None:
    for name, default in (("a", {"cpu": "1"}), ("b", {"cpu": "2", "memory": "1Gi"})):
        server.store.put(
            "limitranges", _object(name, spec={"limits": [{"type": "Container", "default": default}]})
        )
    pod = await server.send("CREATE", "pods", _pod())
    assert pod["spec"]["containers"][0]["resources"]["limits"] == {"cpu": "1", "memory": "1Gi"}


async def test_pod_zone_label_is_overwritten_with_zone_of_node(server: Server) -> None:
    server.store.put("minions", {"metadata": {"name": "n1", "labels": {ZONE: "a"}}})
    pod = _pod(nodeName="n1")
    pod["metadata"]["labels"] = {ZONE: "b"}
    assert (await server.send("CREATE", "pods", pod))["metadata"]["labels"] == {ZONE: "a"}


async def test_runtime_class_set_by_webhook_requires_matching_overhead() -> None:
    server = Server()
    server.store.put("runtimeclasses", {"metadata": {"name": "vm"}, "overhead": {"podFixed": {"cpu": "1"}}})
    pod = _pod(runtimeClassName="vm", serviceAccountName="default")
    with pytest.raises(StatusError, match="Overhead doesn't match"):
        await server.chain.validate(admission_attributes("CREATE", "pods", pod))


async def test_runtime_class_toleration_replaces_narrower_pod_tolerations(server: Server) -> None:
    broad = {"key": "pool", "operator": "Exists"}
    server.store.put("runtimeclasses", {"metadata": {"name": "vm"}, "scheduling": {"tolerations": [broad]}})
    narrow = {"key": "pool", "operator": "Equal", "value": "vm"}
    pod = await server.send("CREATE", "pods", _pod(runtimeClassName="vm", tolerations=[narrow]))
    assert [item for item in pod["spec"]["tolerations"] if item["key"] == "pool"] == [broad]


async def test_always_pull_images_allows_ephemeral_container_on_existing_pod() -> None:
    server = Server("AlwaysPullImages")
    existing = {"name": "earlier", "image": "shell", "imagePullPolicy": "IfNotPresent"}
    old = _pod(serviceAccountName="default", ephemeralContainers=[dict(existing)])
    new = _pod(
        serviceAccountName="default", ephemeralContainers=[dict(existing), {"name": "new", "image": "gdb"}]
    )
    spec = (await server.send("UPDATE", "pods/ephemeralcontainers", new, old))["spec"]
    assert spec["containers"] == old["spec"]["containers"]
    assert [item["imagePullPolicy"] for item in spec["ephemeralContainers"]] == ["IfNotPresent", "Always"]


async def test_admin_can_set_block_owner_deletion_for_unknown_owner_kind() -> None:
    server = Server("OwnerReferencesPermissionEnforcement")
    child = _object()
    owner = {
        "apiVersion": "example.com/v1",
        "kind": "Late",
        "name": "a",
        "uid": "1",
        "blockOwnerDeletion": True,
    }
    child["metadata"]["ownerReferences"] = [owner]
    await server.send("CREATE", "configmaps", child)
    with pytest.raises(StatusError, match="cannot find RESTMapping"):
        await server.send("CREATE", "configmaps", child, user=UserInfo("ana"))


async def test_pvc_with_empty_storage_class_annotation_cannot_be_expanded(server: Server) -> None:
    server.store.put("storageclasses", {"metadata": {"name": "fast"}, "allowVolumeExpansion": True})

    def pvc(size: str) -> dict[str, Any]:
        spec = {"storageClassName": "fast", "resources": {"requests": {"storage": size}}}
        obj = _object(spec=spec, status={"phase": "Bound"})
        obj["metadata"]["annotations"] = {"volume.beta.kubernetes.io/storage-class": ""}
        return obj

    with pytest.raises(StatusError, match="only dynamically provisioned"):
        await server.send("UPDATE", "persistentvolumeclaims", pvc("2Gi"), pvc("1Gi"))


@pytest.mark.parametrize("plural", ["namespaces", "localsubjectaccessreviews"])
async def test_custom_resource_with_builtin_plural_gets_namespace_and_quota_checks(
    server: Server, plural: str
) -> None:
    with pytest.raises(StatusError, match='namespaces "missing" not found'):
        await server.send("CREATE", plural, _object(), group="example.com", namespace="missing")
    server.store.put("resourcequotas", _object("none", spec={"hard": {f"count/{plural}.example.com": "0"}}))
    with pytest.raises(StatusError, match="exceeded quota"):
        await server.send("CREATE", plural, _object(), group="example.com")


def test_an_access_review_cannot_change_the_cached_decision_for_a_subresource(server: Server) -> None:
    authorizer = rbac.RBACAuthorizer(server.store)
    rule = {"apiGroups": [""], "resources": ["*/log"], "verbs": ["get"]}
    server.store.put("clusterroles", {"metadata": {"name": "logs"}, "rules": [rule]})
    binding = {
        "roleRef": {"kind": "ClusterRole", "name": "logs"},
        "subjects": [{"kind": "User", "name": "ana"}],
    }
    server.store.put("clusterrolebindings", {"metadata": {"name": "logs"}, **binding})

    def is_allowed(resource: str, subresource: str) -> bool:
        attributes = interface.AuthorizationAttributes(
            user=UserInfo("ana"),
            verb="get",
            is_resource_request=True,
            resource=resource,
            subresource=subresource,
        )
        return authorizer.authorize_sync(attributes).allowed

    assert not is_allowed("pods/log", "")
    assert is_allowed("pods", "log")


async def test_namespace_default_tolerations_are_appended_after_pod_tolerations() -> None:
    server = Server("PodTolerationRestriction")
    annotations = {"scheduler.alpha.kubernetes.io/defaultTolerations": '[{"key": "b", "operator": "Exists"}]'}
    server.store.put("namespaces", {"metadata": {"name": "shop", "annotations": annotations}})
    pod = await server.send("CREATE", "pods", _pod(tolerations=[{"key": "a", "operator": "Exists"}]))
    assert [item["key"] for item in pod["spec"]["tolerations"] if len(item["key"]) == 1] == ["a", "b"]
