"""Admission plugins that are disabled by default, and their configuration files."""

import json
from typing import Any, cast

import pytest

from control_plane.api.errors import StatusError
from control_plane.api.meta import Object
from control_plane.apiserver.admission import objects
from control_plane.apiserver.admission.plugins import (
    event_rate_limit,
    image_policy,
    pod_node_selector,
    pod_toleration_restriction,
)
from control_plane.apiserver.authorization.bootstrap_policy.tables import cluster_role, policy_rule
from control_plane.apiserver.request import UserInfo
from control_plane.apiserver.storage.interface import Store
from control_plane.apiserver.webhook.error_messages import CallFailed
from control_plane.component_base.flags import UsageError
from control_plane.lib.clock import FakeClock
from tests.unit.control_plane.apiserver.admission.chain_server import Server, admission_attributes
from tests.unit.control_plane.apiserver.admission.image_policy import ImageWebhook, image_policy_plugin

JANE = UserInfo("jane")


def pod(**spec: Any) -> dict[str, Any]:
    spec.setdefault("containers", [{"name": "c", "image": "i"}])
    return {"metadata": {"name": "web", "namespace": "shop"}, "spec": spec}


def annotate_namespace(server: Server, **annotations: str) -> None:
    metadata = {"name": "shop", "annotations": {key.replace("_", "/"): v for key, v in annotations.items()}}
    server.store.put("namespaces", {"metadata": metadata})


# ---- PodNodeSelector


@pytest.mark.parametrize(
    ("annotation", "default", "stated", "wanted"),
    [
        pytest.param("a=1,b=2", "", {"c": "3"}, {"a": "1", "b": "2", "c": "3"}, id="annotation"),
        pytest.param(None, "env=test", {}, {"env": "test"}, id="cluster-default"),
        pytest.param("", "env=test", {}, None, id="empty-annotation-is-an-answer"),
        pytest.param("a=1", "env=test", {"a": "1"}, {"a": "1"}, id="annotation-hides-the-default"),
    ],
)
async def test_pod_gets_node_selector_from_namespace_annotation(
    server: Server, annotation: str | None, default: str, stated: dict[str, str], wanted: object
) -> None:
    if annotation is not None:
        annotate_namespace(server, **{"scheduler.alpha.kubernetes.io_node-selector": annotation})
    configuration = {"podNodeSelectorPluginConfig": {"clusterDefaultNodeSelector": default}}
    selector = pod_node_selector.PodNodeSelector(_objects(server), configuration)
    attributes = admission_attributes("CREATE", "pods", pod(**({"nodeSelector": stated} if stated else {})))
    await selector.mutate(attributes)
    await selector.validate(attributes)
    assert attributes.object is not None
    assert attributes.object["spec"].get("nodeSelector") == wanted


@pytest.mark.parametrize(
    ("annotation", "stated", "message"),
    [
        pytest.param(
            "a=1", {"a": "2"}, "pod node label selector conflicts with its namespace node label selector",
            id="conflict",
        ),
        pytest.param(
            "", {"a": "1"}, "pod node label selector labels conflict with its namespace whitelist",
            id="outside-the-whitelist",
        ),
        pytest.param("a", {}, "invalid selector: [a]", id="unreadable"),
    ],
)  # fmt: skip
async def test_pod_with_conflicting_node_selector_is_rejected(
    server: Server, annotation: str, stated: dict[str, str], message: str
) -> None:
    annotate_namespace(server, **{"scheduler.alpha.kubernetes.io_node-selector": annotation})
    configuration = {"PodNodeSelectorPluginConfig": {"shop": "env=test,a=2"}}
    selector = pod_node_selector.PodNodeSelector(_objects(server), configuration)
    with pytest.raises(StatusError) as caught:
        await selector.mutate(admission_attributes("CREATE", "pods", pod(nodeSelector=stated)))
    assert caught.value.message.endswith(message)


# ---- PodTolerationRestriction

_PRESSURE = {"key": "node.kubernetes.io/memory-pressure", "operator": "Exists", "effect": "NoSchedule"}
_OURS = {"key": "team", "operator": "Equal", "value": "a", "effect": "NoSchedule"}


async def test_namespace_default_tolerations_are_merged_and_whitelist_enforced(server: Server) -> None:
    annotate_namespace(
        server,
        **{
            "scheduler.alpha.kubernetes.io_defaultTolerations": json.dumps([_OURS]),
            "scheduler.alpha.kubernetes.io_tolerationsWhitelist": json.dumps([_OURS, _PRESSURE]),
        },
    )
    plugin = pod_toleration_restriction.PodTolerationRestriction(_objects(server))
    burstable = [{"name": "c", "image": "i", "resources": {"requests": {"cpu": "1"}}}]
    attributes = admission_attributes("CREATE", "pods", pod(containers=burstable, tolerations=[dict(_OURS)]))
    await plugin.mutate(attributes)
    assert attributes.object is not None
    assert attributes.object["spec"]["tolerations"] == [_OURS, _PRESSURE]
    unlisted = admission_attributes("CREATE", "pods", pod(tolerations=[{"key": "x", "operator": "Exists"}]))
    with pytest.raises(StatusError) as caught:
        await plugin.mutate(unlisted)
    assert caught.value.code == 500
    assert caught.value.message == (
        "pod tolerations (possibly merged with namespace default tolerations) conflict with its namespace "
        "whitelist"
    )


@pytest.mark.parametrize(
    ("wide", "narrow", "wanted"),
    [
        ({"operator": "Exists"}, {"key": "a", "value": "b"}, True),
        ({"key": "a", "operator": "Exists"}, {"key": "a", "value": "b", "effect": "NoExecute"}, True),
        (
            {"key": "a", "operator": "Exists", "effect": "NoExecute"},
            {"key": "a", "operator": "Exists"},
            False,
        ),
        ({"key": "a", "value": "b"}, {"key": "a", "value": "c"}, False),
        (
            {"key": "a", "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 5},
            {"key": "a", "operator": "Exists", "effect": "NoExecute"},
            False,
        ),
    ],
)
def test_toleration_is_superset_of_narrower_toleration(wide: Object, narrow: Object, wanted: bool) -> None:
    assert pod_toleration_restriction.is_toleration_superset(wide, narrow) is wanted


# ---- EventRateLimit


def _event(name: str, namespace: str = "shop") -> dict[str, Any]:
    involved = {"kind": "Pod", "namespace": namespace, "name": name}
    return {"metadata": {"name": "e"}, "involvedObject": involved, "source": {"component": "kubelet"}}


async def test_event_rate_limit_buckets_are_keyed_by_limit_type() -> None:
    clock = FakeClock()
    limits = [
        {"type": "Server", "qps": 1, "burst": 5},
        {"type": "Namespace", "qps": 1, "burst": 3, "cacheSize": 1},
        {"type": "SourceAndObject", "qps": 1, "burst": 2},
    ]
    configuration = {"apiVersion": event_rate_limit.API_VERSION, "kind": "Configuration", "limits": limits}
    plugin = event_rate_limit.EventRateLimit(configuration, clock)

    async def send(name: str, target_namespace: str = "shop", dry_run: bool = False) -> str:
        try:
            attributes = admission_attributes(
                "CREATE",
                "events",
                _event(name, target_namespace),
                namespace=target_namespace,
                dry_run=dry_run,
            )
            await plugin.validate(attributes)
        except StatusError as error:
            assert error.code == 429
            return error.message
        return ""

    assert [await send("a"), await send("a")] == ["", ""]
    assert await send("a", dry_run=True) == ""
    assert (
        await send("a") == "Too many requests: limit reached on type SourceAndObject for key kubeletPodshopa"
    )
    assert await send("b") == "Too many requests: limit reached on type Namespace for key shop"
    # Only one namespace is remembered: "shop" starts anew after "other".
    assert await send("c", "other") == ""
    assert await send("d") == "Too many requests: limit reached on type Server for key "
    await clock.advance(1)
    assert await send("d") == ""


# ---- ImagePolicyWebhook


async def test_image_policy_webhook_response_is_cached_until_ttl() -> None:
    clock = FakeClock()
    webhook = ImageWebhook(
        {"status": {"allowed": True, "auditAnnotations": {"who": "scanner"}}},
        {"status": {"allowed": False, "reason": "too old"}},
    )
    plugin = image_policy.ImagePolicyWebhook(image_policy_plugin(), webhook, clock)
    attributes = admission_attributes("CREATE", "pods", pod())
    await plugin.validate(attributes)
    await plugin.validate(attributes)
    assert attributes.context.audit_annotations == {"imagepolicywebhook.image-policy.k8s.io/who": "scanner"}
    assert [review["spec"] for review in webhook.requests] == [
        {"containers": [{"image": "i"}], "namespace": "shop"}
    ]
    await clock.advance(10)
    with pytest.raises(StatusError) as caught:
        await plugin.validate(attributes)
    assert caught.value.message == (
        'pods "web" is forbidden: image policy webhook backend denied one or more images: too old'
    )


@pytest.mark.parametrize("lets_in", [True, False])
async def test_image_policy_webhook_failure_follows_default_allow(lets_in: bool) -> None:
    webhook = ImageWebhook(CallFailed("no route"))
    plugin = image_policy.ImagePolicyWebhook(image_policy_plugin(defaultAllow=lets_in), webhook, FakeClock())
    attributes = admission_attributes("CREATE", "pods", pod())
    if not lets_in:
        with pytest.raises(StatusError, match="no route"):
            await plugin.validate(attributes)
        return
    await plugin.validate(attributes)
    assert attributes.object is not None
    assert attributes.object["metadata"]["annotations"] == {"alpha.image-policy.k8s.io/failed-open": "true"}


# ---- OwnerReferencesPermissionEnforcement, NamespaceAutoProvision


async def test_owner_references_require_delete_and_finalizer_permissions() -> None:
    server = Server("OwnerReferencesPermissionEnforcement")
    grant_cluster_role(server, policy_rule("create update", "core", "configmaps"))
    owner = {"apiVersion": "apps/v1", "kind": "Deployment", "name": "d", "uid": "u"}
    owned: dict[str, Any] = {"metadata": {"name": "c", "ownerReferences": [owner]}}
    await server.send("CREATE", "configmaps", owned, user=JANE)
    with pytest.raises(StatusError, match="cannot set an ownerRef on a resource you can't delete: , <nil>"):
        await server.send("UPDATE", "configmaps", owned, {"metadata": {"name": "c"}}, user=JANE)
    owned["metadata"]["ownerReferences"] = [{**owner, "blockOwnerDeletion": True}]
    with pytest.raises(StatusError, match="a resource you can't set finalizers on: , <nil>"):
        await server.send("CREATE", "configmaps", owned, user=JANE)
    grant_cluster_role(server, policy_rule("update", "apps", "deployments/finalizers"), name="more")
    await server.send("CREATE", "configmaps", owned, user=JANE)
    owned["metadata"]["ownerReferences"] = [{**owner, "kind": "Nothing", "blockOwnerDeletion": True}]
    with pytest.raises(StatusError, match='no matches for kind "Nothing" in version "apps/v1"'):
        await server.send("CREATE", "configmaps", owned, user=JANE)


def grant_cluster_role(server: Server, granted: Any, name: str = "some") -> None:
    server.store.put("clusterroles", cluster_role(name, [granted]))
    reference = {"kind": "ClusterRole", "name": name, "apiGroup": "rbac.authorization.k8s.io"}
    subjects = [{"kind": "User", "name": "jane", "apiGroup": "rbac.authorization.k8s.io"}]
    binding = {"metadata": {"name": name}, "roleRef": reference, "subjects": subjects}
    server.store.put("clusterrolebindings", binding)


async def test_namespace_auto_provision_creates_missing_namespace() -> None:
    server = Server("NamespaceAutoProvision")
    with pytest.raises(StatusError, match='namespaces "new" not found'):
        await server.send("CREATE", "configmaps", {"metadata": {"name": "c"}}, namespace="new", dry_run=True)
    await server.send("CREATE", "configmaps", {"metadata": {"name": "c"}}, namespace="new")
    created = server.store.get_object("namespaces", "", "new")
    assert created["spec"] == {"finalizers": ["kubernetes"]} and created["metadata"]["uid"]


# ---- configuration files


@pytest.mark.parametrize(
    ("read", "document", "message"),
    [
        pytest.param(
            event_rate_limit.read_configuration,
            {
                "apiVersion": event_rate_limit.API_VERSION,
                "kind": "Configuration",
                "limits": [{"type": "Pod"}],
            },
            "limits[0].type: Unsupported value",
            id="unknown-limit",
        ),
        pytest.param(
            event_rate_limit.read_configuration,
            {"apiVersion": event_rate_limit.API_VERSION, "kind": "Configuration", "limit": []},
            "unknown field 'limit' (did you mean 'limits'?)",
            id="near-miss",
        ),
        pytest.param(
            pod_node_selector.read_configuration,
            {"podNodeSelectorPluginConfig": {"shop": "a"}},
            "podNodeSelectorPluginConfig.shop: invalid selector: [a]",
            id="bad-selector",
        ),
        pytest.param(
            pod_toleration_restriction.read_configuration,
            {"apiVersion": "v1", "kind": "Configuration"},
            "expected podtolerationrestriction.admission.k8s.io/v1alpha1, Configuration",
            id="other-kind",
        ),
        pytest.param(
            image_policy.read_configuration,
            {"imagePolicy": {"kubeConfigFile": "/k", "allowTTL": 4000}},
            "allowTTL: valid value is between 1s and 30m0s, got 1h6m40s",
            id="too-long",
        ),
    ],
)
def test_invalid_plugin_configuration_gives_one_line_error(read: Any, document: Object, message: str) -> None:
    with pytest.raises((ValueError, UsageError)) as caught:
        read(document)
    assert message in str(caught.value)
    assert "\n" not in str(caught.value)


def _objects(server: Server) -> objects.Objects:
    return objects.Objects(cast(Store, server.store))


async def test_always_pull_images_on_update_applies_only_to_new_images() -> None:
    server = Server("AlwaysPullImages")
    old = pod(containers=[{"name": "c", "image": "i", "imagePullPolicy": "Never"}])
    same_image = pod(containers=[{"name": "c", "image": "i", "imagePullPolicy": "Never"}], priority=0)
    unchanged = await server.send("UPDATE", "pods", same_image, old)
    assert unchanged["spec"]["containers"][0]["imagePullPolicy"] == "Never"
    new_image = pod(containers=[{"name": "c", "image": "j", "imagePullPolicy": "Never"}])
    changed = await server.send("UPDATE", "pods", new_image, old)
    assert changed["spec"]["containers"][0]["imagePullPolicy"] == "Always"


def test_image_policy_accepts_the_minimum_durations() -> None:
    policy = image_policy_plugin(allowTTL=1, denyTTL=1, retryBackoff=1)
    assert (policy.allow_ttl, policy.deny_ttl, policy.retry_backoff) == (1.0, 1.0, 0.001)
