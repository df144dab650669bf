"""The Node authorizer: a kubelet can access only the objects related to its own pods."""

from typing import Any

import pytest

from control_plane.apiserver.authorization import interface, node
from control_plane.apiserver.request import UserInfo
from tests.unit.control_plane.apiserver.fake_store import FakeStore

N1 = UserInfo("system:node:n1", groups=("system:nodes",))
CORE = ""


def pod(name: str, node_name: str, **spec: Any) -> dict[str, Any]:
    metadata = {"name": name, "namespace": "shop", "uid": f"uid-{name}"}
    return {"metadata": metadata, "spec": {"nodeName": node_name, "serviceAccountName": "web", **spec}}


@pytest.fixture
def store() -> FakeStore:
    store = FakeStore()
    container = {
        "name": "c",
        "envFrom": [{"configMapRef": {"name": "settings"}}],
        "env": [{"name": "P", "valueFrom": {"secretKeyRef": {"name": "password", "key": "p"}}}],
    }
    volumes = [
        {"name": "data", "persistentVolumeClaim": {"claimName": "data"}},
        {"name": "scratch", "ephemeral": {}},
        {"name": "all", "projected": {"sources": [{"secret": {"name": "tls"}}]}},
    ]
    store.put("pods", pod("mine", "n1", containers=[container], volumes=volumes))
    for name, owner in (("own", "n1"), ("foreign", "n2")):
        request = {"metadata": {"name": name, "namespace": "shop"}, "spec": {"nodeName": owner}}
        store.put("podcertificaterequests", request)
    store.put("pods", pod("other", "n2", imagePullSecrets=[{"name": "registry"}]))
    volume = {
        "claimRef": {"namespace": "shop", "name": "data"},
        "csi": {"nodeStageSecretRef": {"name": "csi", "namespace": "storage"}},
    }
    store.put("persistentvolumes", {"metadata": {"name": "pv1"}, "spec": volume})
    return store


def resource_attributes(
    verb: str, resource: str, name: str = "", **fields: Any
) -> interface.AuthorizationAttributes:
    resource, _, subresource = resource.partition("/")
    fields.setdefault("namespace", "shop")
    return interface.AuthorizationAttributes(
        user=N1,
        verb=verb,
        is_resource_request=True,
        resource=resource,
        subresource=subresource,
        name=name,
        **fields,
    )


UNRELATED = "no relationship found between node 'n1' and this object"
CERTIFICATES = {"group": "certificates.k8s.io"}
LEASES = {"group": "coordination.k8s.io", "namespace": "kube-node-lease"}


@pytest.mark.parametrize(
    ("attributes", "refused"),
    [
        pytest.param(resource_attributes("get", "configmaps", "settings"), None, id="config map by envFrom"),
        pytest.param(resource_attributes("watch", "secrets", "password"), None, id="secret by env"),
        pytest.param(resource_attributes("get", "secrets", "tls"), None, id="projected secret"),
        pytest.param(
            resource_attributes("get", "secrets", "registry"), UNRELATED, id="another node's secret"
        ),
        pytest.param(resource_attributes("list", "secrets"), "No Object name found", id="all secrets"),
        pytest.param(
            resource_attributes("update", "secrets", "tls"),
            "can only read resources of this type",
            id="write secret",
        ),
        pytest.param(resource_attributes("get", "persistentvolumeclaims", "data"), None, id="claim"),
        pytest.param(
            resource_attributes("get", "persistentvolumeclaims", "mine-scratch"), None, id="ephemeral claim"
        ),
        pytest.param(
            resource_attributes("get", "persistentvolumes", "pv1", namespace=""),
            None,
            id="volume of the claim",
        ),
        pytest.param(
            resource_attributes("get", "secrets", "csi", namespace="storage"), None, id="secret of the volume"
        ),
        pytest.param(
            resource_attributes("create", "serviceaccounts/token", "web"),
            None,
            id="token of its pod's account",
        ),
        pytest.param(
            resource_attributes("create", "serviceaccounts/token", "admin"),
            UNRELATED,
            id="token of another account",
        ),
        pytest.param(resource_attributes("get", "pods", "mine"), None, id="own pod"),
        pytest.param(resource_attributes("get", "pods", "other"), UNRELATED, id="another's pod"),
        pytest.param(
            resource_attributes("list", "pods", field_selector="spec.nodeName=n1"), None, id="own pods"
        ),
        pytest.param(
            resource_attributes(
                "list", "resourceslices", group="resource.k8s.io", field_selector="nodeName=n1"
            ),
            "can only list/watch/deletecollection resourceslices with nodeName field selector",
            id="slices by a field that they do not have",
        ),
        pytest.param(
            resource_attributes("list", "pods", field_selector="spec.nodeName=n2"),
            "can only list/watch pods with spec.nodeName field selector",
            id="another's pods",
        ),
        pytest.param(
            resource_attributes("patch", "pods/status", "mine"), None, id="pod status (checked by admission)"
        ),
        pytest.param(resource_attributes("update", "pods", "mine"), "", id="change a pod"),
        pytest.param(resource_attributes("get", "nodes", "n1", namespace=""), None, id="itself"),
        pytest.param(
            resource_attributes("get", "nodes", "n2", namespace=""),
            "node 'n1' cannot read 'n2', only its own Node object",
            id="another node",
        ),
        pytest.param(resource_attributes("update", "leases", "n1", **LEASES), None, id="own lease"),
        pytest.param(
            resource_attributes("update", "leases", "n2", **LEASES),
            "can only access node lease with the same name as the requesting node",
            id="another's lease",
        ),
        pytest.param(
            resource_attributes("create", "podcertificaterequests", **CERTIFICATES),
            None,
            id="ask for a certificate",
        ),
        pytest.param(
            resource_attributes("get", "podcertificaterequests", "own", **CERTIFICATES),
            None,
            id="own request",
        ),
        pytest.param(
            resource_attributes("get", "podcertificaterequests", "foreign", **CERTIFICATES),
            UNRELATED,
            id="another's request",
        ),
        pytest.param(
            resource_attributes(
                "watch", "podcertificaterequests", field_selector="spec.nodeName=n1", **CERTIFICATES
            ),
            None,
            id="own requests",
        ),
        pytest.param(
            resource_attributes("list", "services", namespace=""), None, id="services by static rule"
        ),
        pytest.param(resource_attributes("delete", "services", "s"), "", id="delete a service"),
    ],
)
async def test_node_authorizer_allows_only_objects_related_to_node(
    store: FakeStore, attributes: interface.AuthorizationAttributes, refused: str | None
) -> None:
    authorizer = node.NodeAuthorizer(store)
    decision = await authorizer.authorize(attributes)
    assert decision.allowed == (refused is None)
    assert decision.reason == (refused or "")


def test_node_access_is_revoked_when_pod_is_deleted(store: FakeStore) -> None:
    graph = node.NodeAuthorizer(store).graph
    store.put("pods", pod("second", "n1", imagePullSecrets=[{"name": "password"}]))
    store.remove("pods", "shop", "mine")
    assert graph.has_path("secrets", "shop", "password", "n1")
    store.remove("pods", "shop", "second")
    assert not graph.has_path("secrets", "shop", "password", "n1")
    assert not graph.has_path("persistentvolumes", "", "pv1", "n1")


def test_mirror_pod_grants_no_access_to_referenced_secrets(store: FakeStore) -> None:
    mirror = pod("mirror", "n1", imagePullSecrets=[{"name": "registry"}])
    mirror["metadata"]["annotations"] = {"kubernetes.io/config.mirror": "hash"}
    graph = node.NodeAuthorizer(store).graph
    store.put("pods", mirror)
    assert graph.has_path("pods", "shop", "mirror", "n1")
    assert not graph.has_path("secrets", "shop", "registry", "n1")


async def test_node_authorizer_has_no_opinion_on_non_node_user(store: FakeStore) -> None:
    authorizer = node.NodeAuthorizer(store)
    attributes = interface.AuthorizationAttributes(
        user=UserInfo("system:node:n1"), verb="get", is_resource_request=True, resource="pods", name="mine"
    )
    assert await authorizer.authorize(attributes) == interface.Decision("no-opinion")


async def test_node_authorizer_waits_for_cache_before_denying(store: FakeStore) -> None:
    """The kubelet learned of its pod from another API server, and this server's cache lags behind."""
    authorizer = node.NodeAuthorizer(store)

    async def latest_revision() -> int:
        store.put("pods", pod("late", "n1", imagePullSecrets=[{"name": "late"}]))
        return store.revision

    store.wait_until_fresh = latest_revision  # type: ignore[method-assign]
    assert (await authorizer.authorize(resource_attributes("get", "secrets", "late"))).allowed


def test_node_can_access_resource_claim_generated_later(store: FakeStore) -> None:
    graph = node.NodeAuthorizer(store).graph
    running = pod("mine", "n1")
    running["status"] = {"extendedResourceClaimStatus": {"resourceClaimName": "made"}}
    store.put("pods", running)
    assert graph.has_path("resourceclaims", "shop", "made", "n1")
