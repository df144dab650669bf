"""Every verb that a node may use on each resource, and how the node graph follows changes."""

import pytest

from control_plane.api import node_storage
from control_plane.apiserver.authorization import interface, node, node_graph
from control_plane.apiserver.request import UserInfo
from tests.support import builders
from tests.unit.control_plane.apiserver.fake_store import FakeStore

N1 = UserInfo("system:node:n1", groups=("system:nodes",))
VERBS = ("get", "list", "watch", "create", "update", "patch", "delete", "deletecollection")
CRUD, READ = "get create update patch delete", "get list watch"
SLICES, REQUESTS = "resourceslices.resource.k8s.io", "podcertificaterequests.certificates.k8s.io"
CSI_NODES = "csinodes.storage.k8s.io"


def volume(name="own", claim="own", **spec):
    claim_reference = claim and {"namespace": "ns", "name": claim}
    return {"metadata": {"name": name}, "spec": {"claimRef": claim_reference, **spec}}


@pytest.fixture
def store():
    """Node n1 has one object of each kind, named `own`."""
    store = FakeStore()
    volumes = [
        {"secret": {"secretName": "own"}},
        {"configMap": {"name": "own"}},
        {"persistentVolumeClaim": {"claimName": "own"}},
    ]
    spec = {"serviceAccountName": "own", "volumes": volumes, "resourceClaims": [{"resourceClaimName": "own"}]}
    store.put("pods", builders.pod("own", "ns", "1", nodeName="n1", **spec))
    store.put("persistentvolumes", volume())
    for kind, namespace in (
        ("volumeattachments", ""),
        ("resourceslices", ""),
        ("podcertificaterequests", "ns"),
    ):
        store.put(kind, {"metadata": {"name": "own", "namespace": namespace}, "spec": {"nodeName": "n1"}})
    return store


async def allowed_verbs(store, resource, key, selector="", user=N1):
    resource, _, subresource = resource.partition("/")
    resource, _, group = resource.partition(".")
    namespace, _, name = key.rpartition("/")
    target = {"resource": resource, "subresource": subresource, "namespace": namespace, "name": name}
    authorizer, verbs = node.NodeAuthorizer(store), []
    for verb in VERBS:
        attributes = interface.AuthorizationAttributes(
            user=user, verb=verb, is_resource_request=True, group=group, field_selector=selector, **target
        )
        verbs += [verb] * (await authorizer.authorize(attributes)).allowed
    return " ".join(verbs)


@pytest.mark.parametrize(
    ("resource", "namespace", "name", "on_own", "on_others"),
    [
        ("secrets", "ns", "own", READ, ""),
        ("secrets", "", "own", "", ""),
        ("secrets/status", "ns", "own", "", ""),
        ("configmaps", "ns", "own", READ, ""),
        ("persistentvolumeclaims", "ns", "own", "get", ""),
        ("persistentvolumeclaims/status", "ns", "own", "update patch", ""),
        ("persistentvolumes", "", "own", "get", ""),
        ("persistentvolumes/status", "", "own", "", ""),
        ("resourceclaims.resource.k8s.io", "ns", "own", "get", ""),
        ("volumeattachments.storage.k8s.io", "", "own", "get", ""),
        ("serviceaccounts", "ns", "own", "get", ""),
        ("serviceaccounts/token", "ns", "own", "create", ""),
        ("leases.coordination.k8s.io", "kube-node-lease", "n1", CRUD, "create"),
        ("leases.coordination.k8s.io", "ns", "n1", "", ""),
        (CSI_NODES, "", "n1", CRUD, "create"),
        (f"{CSI_NODES}/status", "", "n1", "", ""),
        (SLICES, "", "own", CRUD, "create"),
        (f"{SLICES}/status", "", "own", "", ""),
        (REQUESTS, "ns", "own", "get create", "create"),
        (f"{REQUESTS}/status", "ns", "own", "", ""),
        ("nodes", "", "n1", f"{READ} create update patch", "create update patch"),
        ("nodes/status", "", "n1", "update patch", "update patch"),
        ("nodes/proxy", "", "n1", "", ""),
        ("pods", "ns", "own", f"{READ} create delete", "create delete"),
        ("pods/status", "ns", "own", "update patch", "update patch"),
        ("pods/eviction", "ns", "own", "create", "create"),
        ("pods/exec", "ns", "own", "", ""),
        ("services", "ns", "own", READ, READ),
        ("services/proxy", "ns", "own", "", ""),
    ],
)
async def test_verbs_of_a_node(store, resource, namespace, name, on_own, on_others):
    """NodeRestriction checks the writes that are allowed on other nodes' objects."""
    assert await allowed_verbs(store, resource, f"{namespace}/{name}") == on_own
    assert await allowed_verbs(store, resource, f"{namespace}/other") == on_others


@pytest.mark.parametrize(
    ("resource", "selected", "unselected"),
    [
        ("pods", "list watch create delete", "create delete"),
        (SLICES, "list watch create deletecollection", "create"),
        (REQUESTS, "list watch create", "create"),
    ],
)
async def test_node_lists_only_with_a_selector_for_itself(store, resource, selected, unselected):
    assert await allowed_verbs(store, resource, "", "spec.nodeName=n1") == selected
    for selector in ("", "spec.nodeName=n2", "spec.nodeName!=n1", "metadata.name=n1"):
        assert await allowed_verbs(store, resource, "", selector) == unselected


@pytest.mark.parametrize(
    ("user", "is_node"),
    [
        (UserInfo("system:node:", groups=("system:nodes",)), True),
        (UserInfo("a-user-with-a-long-name", groups=("system:nodes",)), False),
        (UserInfo("system:node:n1"), False),
    ],
)
async def test_node_needs_its_name_and_its_group(store, user, is_node):
    assert await allowed_verbs(store, "services", "ns/a", user=user) == ""
    assert node.NodeAuthorizer(store).rules_for(user, "").incomplete == is_node


@pytest.mark.parametrize(
    ("spec", "secrets"),
    [
        ({"azureFile": {"secretName": "s"}}, [("ns", "s")]),
        ({"azureFile": {"secretName": "s", "secretNamespace": "x"}}, [("x", "s")]),
        ({"iscsi": {"secretRef": {"name": "s"}}}, [("ns", "s")]),
        ({"iscsi": {"secretRef": {"namespace": "x"}}}, []),
        ({"csi": {"nodeExpandSecretRef": {"name": "s", "namespace": "x"}}}, [("x", "s")]),
        ({"csi": {"controllerPublishSecretRef": {"name": "s"}}}, []),
        ({"csi": {"driver": node_storage.DRIVER, "nodeStageSecretRef": {"name": "s"}}}, []),
    ],
)
def test_node_reads_only_the_secrets_that_mounting_needs(spec, secrets):
    assert list(node_graph.volume_secrets(volume(**spec)["spec"])) == secrets


@pytest.mark.parametrize("change", ["unbind", "delete"])
def test_secret_is_readable_until_its_last_volume_goes(store, change):
    graph = node_graph.NodeGraph(store)
    for name in "ab":
        store.put("persistentvolumes", volume(name, iscsi={"secretRef": {"name": "s"}}))
    for name, is_readable in (("a", True), ("b", False)):
        if change == "delete":
            store.remove("persistentvolumes", "", name)
        else:
            store.put("persistentvolumes", volume(name, None))
        assert not graph.has_path("persistentvolumes", "", name, "n1")
        assert graph.has_path("secrets", "ns", "s", "n1") == is_readable
    store.put("persistentvolumes", volume("a"))
    assert not graph.has_path("secrets", "ns", "s", "n1")


@pytest.mark.parametrize(
    ("uid", "fields", "expected"),
    [
        ("1", {"nodeName": "n1"}, "old"),
        ("2", {"nodeName": "n1"}, "new"),
        ("2", {"nodeName": "n2"}, ""),
        ("2", {"nodeName": ""}, ""),
        ("2", {}, ""),
        ("1", {"nodeName": "n1", "ephemeralContainers": [{"name": "debug"}]}, "new"),
        ("1", {"nodeName": "n1", "resourceClaims": [{"name": "gpu"}]}, "new"),
    ],
)
def test_pod_is_read_again_only_if_its_references_can_have_changed(store, uid, fields, expected):
    graph = node_graph.NodeGraph(store)
    store.put("pods", builders.pod("p", "ns", "1", nodeName="n1", serviceAccountName="old"))
    store.put("pods", builders.pod("p", "ns", uid, serviceAccountName="new", **fields))
    assert (
        "".join(name for name in ("old", "new") if graph.has_path("serviceaccounts", "ns", name, "n1"))
        == expected
    )


def test_generated_resource_claims_count_once_they_have_a_name():
    status = {"resourceClaimStatuses": [{"name": "a", "resourceClaimName": "p-a"}]}
    pod = builders.pod(resourceClaims=[{"name": "a"}, {"name": "b"}], status=status)
    assert list(node_graph.pod_resource_claims(pod)) == ["p-a"]


def test_access_to_a_volume_attachment_ends_with_it(store):
    graph = node_graph.NodeGraph(store)
    store.remove("volumeattachments", "", "own")
    assert not graph.has_path("volumeattachments", "", "own", "n1")
