"""What admission does to pods, nodes, PVCs, roles and other objects."""

import re
from typing import Any

import pytest

from control_plane.api.errors import StatusError
from control_plane.apiserver.admission import plugin_order
from control_plane.apiserver.authorization.bootstrap_policy.tables import (
    cluster_role,
    cluster_role_binding,
    group_subject,
    policy_rule,
)
from control_plane.apiserver.request import UserInfo
from tests.unit.control_plane.apiserver.admission.chain_server import KUBELET, Server, pod

JANE = UserInfo("jane")


async def test_pod_gets_service_account_token_priority_and_tolerations(server: Server) -> None:
    stored = await server.send("CREATE", "pods", pod())
    spec = stored["spec"]
    assert spec["serviceAccountName"] == spec["serviceAccount"] == "default"
    assert spec["priority"] == 0 and spec["preemptionPolicy"] == "PreemptLowerPriority"
    assert [t["key"] for t in spec["tolerations"]] == [
        "node.kubernetes.io/not-ready",
        "node.kubernetes.io/unreachable",
    ]
    (volume,) = spec["volumes"]
    assert re.fullmatch("kube-api-access-[bcdfghjklmnpqrstvwxz2456789]{5}", volume["name"])
    assert [next(iter(source)) for source in volume["projected"]["sources"]] == [
        "serviceAccountToken",
        "configMap",
        "downwardAPI",
    ]
    assert spec["containers"][0]["volumeMounts"] == [
        {
            "name": volume["name"],
            "readOnly": True,
            "mountPath": "/var/run/secrets/kubernetes.io/serviceaccount",
        }
    ]
    assert spec["containers"][0]["imagePullPolicy"] == "Always"


@pytest.mark.parametrize("where", ["pod", "account"])
async def test_token_is_not_mounted_when_automount_is_disabled(server: Server, where: str) -> None:
    account = {"metadata": {"name": "web", "namespace": "shop"}, "imagePullSecrets": [{"name": "registry"}]}
    request_pod = pod(serviceAccountName="web")
    owner: dict[str, Any] = request_pod["spec"] if where == "pod" else account
    owner["automountServiceAccountToken"] = False
    server.store.put("serviceaccounts", account)
    stored = await server.send("CREATE", "pods", request_pod)
    assert "volumes" not in stored["spec"]
    assert stored["spec"]["imagePullSecrets"] == [{"name": "registry"}]


async def test_pod_with_unknown_service_account_is_rejected(server: Server) -> None:
    with pytest.raises(StatusError) as caught:
        await server.send("CREATE", "pods", pod(serviceAccountName="ghost"))
    assert caught.value.message == (
        'pods "web" is forbidden: error looking up service account shop/ghost: '
        'serviceaccount "ghost" not found'
    )


async def test_create_is_rejected_in_missing_or_terminating_namespace(server: Server) -> None:
    with pytest.raises(StatusError, match='namespaces "none" not found'):
        await server.send("CREATE", "configmaps", {"metadata": {"name": "a"}}, namespace="none")
    server.store.put(
        "namespaces", {"metadata": {"name": "shop", "deletionTimestamp": "2026-01-01T00:00:00Z"}}
    )
    with pytest.raises(StatusError) as caught:
        await server.send("CREATE", "configmaps", {"metadata": {"name": "a"}})
    assert caught.value.code == 403
    assert caught.value.details["causes"][0]["reason"] == "NamespaceTerminating"
    await server.send("UPDATE", "configmaps", {"metadata": {"name": "a"}}, {"metadata": {"name": "a"}})


async def test_system_namespaces_cannot_be_deleted(server: Server) -> None:
    with pytest.raises(StatusError, match='"kube-system" is forbidden: this namespace may not be deleted'):
        await server.send("DELETE", "namespaces", None, name="kube-system", namespace="kube-system")
    await server.send("DELETE", "namespaces", None, name="shop", namespace="shop")


async def test_limit_range_applies_defaults_and_enforces_maximum(server: Server) -> None:
    limit = {
        "type": "Container",
        "default": {"cpu": "500m"},
        "defaultRequest": {"cpu": "100m"},
        "max": {"cpu": "1"},
    }
    server.store.put(
        "limitranges", {"metadata": {"name": "l", "namespace": "shop"}, "spec": {"limits": [limit]}}
    )
    stored = await server.send("CREATE", "pods", pod())
    assert stored["spec"]["containers"][0]["resources"] == {
        "limits": {"cpu": "500m"},
        "requests": {"cpu": "100m"},
    }
    assert stored["metadata"]["annotations"]["kubernetes.io/limit-ranger"] == (
        "LimitRanger plugin set: cpu request for container c; cpu limit for container c"
    )
    greedy = pod(containers=[{"name": "c", "resources": {"limits": {"cpu": "2"}}}])
    with pytest.raises(StatusError, match="maximum cpu usage per Container is 1, but limit is 2"):
        await server.send("CREATE", "pods", greedy)


@pytest.mark.parametrize(
    ("spec", "text"),
    [
        pytest.param(
            {"priorityClassName": "none"}, "no PriorityClass with name none was found", id="no class"
        ),
        pytest.param(
            {"priority": 7}, r"the integer value of priority \(7\) must not be provided", id="own value"
        ),
        pytest.param({"runtimeClassName": "kata"}, 'RuntimeClass "kata" not found', id="no runtime class"),
        pytest.param(
            {"overhead": {"cpu": "1"}}, "Overhead set without corresponding RuntimeClass", id="own overhead"
        ),
    ],
)
async def test_pod_with_dangling_reference_is_rejected(
    server: Server, spec: dict[str, Any], text: str
) -> None:
    with pytest.raises(StatusError, match=text):
        await server.send("CREATE", "pods", pod(**spec))


async def test_pod_priority_comes_from_priority_class(server: Server) -> None:
    server.store.put("priorityclasses", {"metadata": {"name": "high"}, "value": 100, "globalDefault": True})
    stored = await server.send("CREATE", "pods", pod())
    assert stored["spec"]["priority"] == 100 and stored["spec"]["priorityClassName"] == "high"
    second = {"metadata": {"name": "other"}, "value": 1, "globalDefault": True}
    with pytest.raises(StatusError, match="PriorityClass high is already marked as default"):
        await server.send("CREATE", "priorityclasses", second, group="scheduling.k8s.io", namespace="")
    same = {**second, "metadata": {"name": "high"}}
    await server.send("UPDATE", "priorityclasses", same, same, group="scheduling.k8s.io", namespace="")
    with pytest.raises(StatusError, match="PriorityClass high is already marked as default"):
        await server.send("CREATE", "priorityclasses", same, group="scheduling.k8s.io", namespace="")


async def test_role_that_was_just_created_through_another_server_can_be_bound(server: Server) -> None:
    group = "rbac.authorization.k8s.io"
    server.store.unseen_writes.append(("roles", {"metadata": {"name": "new", "namespace": "shop"}}))

    async def bind(role: str) -> Any:
        binding = {"metadata": {"name": "b"}, "roleRef": {"apiGroup": group, "kind": "Role", "name": role}}
        return await server.send("CREATE", "rolebindings", binding, group=group, user=UserInfo("installer"))

    assert (await bind("new"))["roleRef"]["name"] == "new"
    with pytest.raises(StatusError, match='"missing" not found'):
        await bind("missing")


async def test_pvc_gets_newest_default_storage_class_and_finalizer(server: Server) -> None:
    for name, created in (("old", "2025-01-01T00:00:00Z"), ("new", "2026-01-01T00:00:00Z")):
        annotations = {"storageclass.kubernetes.io/is-default-class": "true"}
        metadata = {"name": name, "creationTimestamp": created, "annotations": annotations}
        server.store.put("storageclasses", {"metadata": metadata})
    claim = {"metadata": {"name": "data"}, "spec": {}}
    stored = await server.send("CREATE", "persistentvolumeclaims", claim)
    assert stored["spec"]["storageClassName"] == "new"
    assert stored["metadata"]["finalizers"] == ["kubernetes.io/pvc-protection"]


async def test_new_node_is_tainted_until_ready(server: Server) -> None:
    stored = await server.send("CREATE", "nodes", {"metadata": {"name": "n1"}}, namespace="", user=KUBELET)
    assert stored["spec"]["taints"] == [{"key": "node.kubernetes.io/not-ready", "effect": "NoSchedule"}]


NODE = {"metadata": {"name": "n1", "labels": {"a": "b"}}, "spec": {"taints": []}}


@pytest.mark.parametrize(
    ("operation", "resource", "obj", "old", "text"),
    [
        pytest.param(
            "CREATE",
            "nodes",
            {"metadata": {"name": "n2"}},
            None,
            "not allowed to modify node",
            id="other node",
        ),
        pytest.param(
            "CREATE",
            "nodes",
            {"metadata": {"name": "n1", "labels": {"node-role.kubernetes.io/control-plane": ""}}},
            None,
            "is not allowed to set the following labels: node-role.kubernetes.io/control-plane",
            id="role label",
        ),
        pytest.param(
            "UPDATE",
            "nodes",
            {"metadata": {"name": "n1", "labels": {"a": "b"}}, "spec": {"taints": [{"key": "x"}]}},
            NODE,
            "not allowed to modify taints",
            id="taints",
        ),
        pytest.param(
            "CREATE", "pods", pod(nodeName="n1"), None, "can only create mirror pods", id="ordinary pod"
        ),
        pytest.param(
            "UPDATE",
            "pods/status",
            pod(nodeName="n2"),
            pod(nodeName="n2"),
            "can only update pod status for pods with spec.nodeName set to itself",
            id="another node's pod",
        ),
        pytest.param(
            "DELETE", "pods", None, pod(nodeName="n2"), "can only delete pods with spec.nodeName", id="delete"
        ),
        pytest.param(
            "CREATE",
            "serviceaccounts/token",
            {"metadata": {}, "spec": {}},
            None,
            "token not bound to a pod",
            id="token",
        ),
    ],
)
async def test_node_restriction_rejects_writes_to_other_nodes_objects(
    server: Server, operation: Any, resource: str, obj: Any, old: Any, text: str
) -> None:
    with pytest.raises(StatusError, match=text):
        await server.send(
            operation, resource, obj, old, user=KUBELET, name=(obj or old)["metadata"].get("name")
        )


async def test_kubelet_updates_status_of_its_pods_and_itself(server: Server) -> None:
    await server.send("UPDATE", "pods/status", pod(nodeName="n1"), pod(nodeName="n1"), user=KUBELET)
    await server.send("UPDATE", "nodes/status", NODE, NODE, user=KUBELET, namespace="")


async def test_kubelet_token_audience_must_be_used_by_pod_or_authorized(server: Server) -> None:
    source = {"serviceAccountToken": {"audience": "vault", "path": "t"}}
    node_pod = pod(nodeName="n1", volumes=[{"name": "v", "projected": {"sources": [source]}}])
    node_pod["metadata"]["uid"] = "uid"
    server.store.put("pods", node_pod)
    bound = {"kind": "Pod", "apiVersion": "v1", "name": "web", "uid": "uid"}

    async def request_token(audience: str) -> None:
        review = {"metadata": {}, "spec": {"audiences": [audience], "boundObjectRef": bound}}
        await server.send("CREATE", "serviceaccounts/token", review, user=KUBELET, name="default")

    await request_token("vault")
    with pytest.raises(StatusError, match='not authorized to request tokens for audience "bank"'):
        await request_token("bank")
    allowed = policy_rule("request-serviceaccounts-token-audience", "core", "bank")
    server.store.put("clusterroles", cluster_role("audiences", (allowed,)))
    server.store.put("clusterrolebindings", cluster_role_binding("audiences", group_subject("system:nodes")))
    await request_token("bank")


async def test_admission_chain_rejects_rbac_escalation(server: Server) -> None:
    role = cluster_role("all", (policy_rule("*", "*", "*"),))
    with pytest.raises(StatusError, match="attempting to grant RBAC permissions not currently held"):
        await server.send(
            "CREATE", "clusterroles", role, group="rbac.authorization.k8s.io", namespace="", user=JANE
        )


@pytest.mark.parametrize(
    ("enable", "disable", "text"),
    [
        (("NodeRestrictions",), (), "unknown; did you mean NodeRestriction"),
        (("Priority",), ("Priority",), "overlapped"),
    ],
)
def test_invalid_admission_plugin_names_are_rejected(enable: Any, disable: Any, text: str) -> None:
    options = plugin_order.AdmissionOptions(
        enable_admission_plugins=enable, disable_admission_plugins=disable
    )
    with pytest.raises(ValueError, match=text):
        plugin_order.enabled_plugin_names(options)


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("EventRateLimit", "EventRateLimit: limits: Invalid value: null: must not be empty"),
        ("ImagePolicyWebhook", "ImagePolicyWebhook: no configuration"),
    ],
)
def test_plugins_report_missing_required_configuration(name: str, text: str) -> None:
    with pytest.raises(ValueError, match=text):
        Server(name)


def test_resource_quota_plugin_runs_last(server: Server) -> None:
    names = [plugin.name for plugin in server.chain.plugins]
    assert names[-5:] == [
        "MutatingAdmissionPolicy",
        "MutatingAdmissionWebhook",
        "ValidatingAdmissionPolicy",
        "ValidatingAdmissionWebhook",
        "ResourceQuota",
    ]
    assert names.index("NamespaceLifecycle") < names.index("ServiceAccount") < names.index("PodSecurity")


@pytest.mark.parametrize(("order", "total"), [("sidecar init", 6), ("init sidecar", 4)])
async def test_limit_ranges_add_earlier_sidecars_to_init_containers(
    server: Server, order: str, total: int
) -> None:
    limits = [{"type": "Pod", "max": {"cpu": "1"}}]
    server.store.put(
        "limitranges", {"metadata": {"name": "l", "namespace": "shop"}, "spec": {"limits": limits}}
    )
    fields: dict[str, Any] = {
        "sidecar": {"restartPolicy": "Always", "resources": {"limits": {"cpu": "2"}}},
        "init": {"resources": {"limits": {"cpu": "4"}}},
    }
    containers = [{"name": name, "image": "i", **fields[name]} for name in order.split()]
    with pytest.raises(StatusError, match=f"per Pod is 1, but limit is {total}"):
        await server.send("CREATE", "pods", pod(initContainers=containers))
