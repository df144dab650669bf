"""What root on a worker can do with that machine's credentials, under the objects that `up` installs."""

import asyncio
import copy
from collections.abc import AsyncIterator, Awaitable, Iterator
from contextlib import AsyncExitStack
from typing import Any, NamedTuple

import msgspec
import pytest

from control_plane.api import errors, resources
from control_plane.api.meta import Object, name_of
from control_plane.api.node_storage import DRIVER, NODE_LABEL
from control_plane.api.resources import NODES, PODS, SECRETS, GroupVersionResource
from control_plane.api.resources import PERSISTENT_VOLUME_CLAIMS as PVCS
from control_plane.api.resources import PERSISTENT_VOLUMES as PVS
from control_plane.client.config import load_kubeconfig
from control_plane.client.rest import Client
from control_plane.node.storage import capacity, provisioning_rules
from kubeforge import resources as files
from kubeforge.config import node_storage, schema
from kubeforge.config.pod_network import NetworkSettings
from kubeforge.inventory import load
from kubeforge.objects import builtin_objects, csi, manifests
from tests.component.node_storage.storage_node import ROOT, SELECTED

SECRET = {"namespace": "kube-system", "name": "db"}
PROVISIONER = "volume.kubernetes.io/storage-provisioner"
SETTINGS = schema.ClusterSettings(
    provider="aws",
    node_storage=node_storage.NodeStorageSettings(enabled=True),
    network=NetworkSettings(encryption="wireguard"),
)
EBS = csi.cloud_driver(SETTINGS)
NOT_READY = {"key": "ebs.csi.aws.com/agent-not-ready", "effect": "NoExecute"}
RESERVED = {"key": "reserved", "effect": "NoSchedule"}
_KINDS = ("ClusterRole", "Role", "ValidatingAdmissionPolicy", "ServiceAccount")


def template_values(settings: schema.ClusterSettings) -> dict[str, Any]:
    inventory = msgspec.structs.replace(load.load(ROOT / "inventories/local.yml"), settings=settings)
    return manifests.template_values(inventory, b"CA", "", "")


def installed_objects() -> list[Object]:
    return manifests.render(files.path("templates/addons"), template_values(SETTINGS))


class Clients(NamedTuple):
    """An administrator, and the identities of the worker w1."""

    admin: Client
    kubelet: Client
    storage: Client
    csi_plugin: Client


async def is_allowed(request: Awaitable[object]) -> bool:
    try:
        await request
    except errors.StatusError as error:
        assert error.code == 403 or "ValidatingAdmissionPolicy" in error.message, error
        assert "resulted in error" not in error.message, error
        return False
    return True


async def install(admin: Client) -> str:
    """Creates the permissions, two nodes and a CSI plugin's pod on w1, and returns that pod's token."""
    assert EBS is not None
    for obj in installed_objects():
        if (
            obj["kind"].removesuffix("Binding") in _KINDS
            and obj["metadata"].get("namespace") != "kube-public"
        ):
            await builtin_objects.apply_object(admin, obj)
    for name in ("w1", "w2"):
        await admin.create(NODES, {"metadata": {"name": name}, "spec": {"taints": [NOT_READY, RESERVED]}})
    await admin.create(SECRETS, {"metadata": SECRET}, "kube-system")
    account = f"{EBS.node}-sa"
    spec = {
        "nodeName": "w1",
        "serviceAccountName": account,
        "containers": [{"name": "c", "image": "i"}],
        "volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": "mounted"}}],
    }
    await admin.create(PODS, {"metadata": {"name": "plugin"}, "spec": spec}, "kube-system")
    bound = {"boundObjectRef": {"apiVersion": "v1", "kind": "Pod", "name": "plugin"}}
    request = {"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": bound}
    issued = await admin.create(
        resources.SERVICE_ACCOUNTS, request, "kube-system", name=account, subresource="token"
    )
    return str(issued["status"]["token"])


@pytest.fixture(scope="module")
def api(launcher: Any) -> Iterator[tuple[Any, str]]:
    server = launcher()

    async def prepare() -> str:
        async with Client(load_kubeconfig(str(server.kubeconfig())), "test") as admin:
            return await install(admin)

    yield server, asyncio.run(prepare())
    server.stop()


@pytest.fixture
async def clients(api: tuple[Any, str]) -> AsyncIterator[Clients]:
    server, token = api
    users = ((), ("system:node:w1", "system:nodes"), ("system:node-storage:w1", "system:node-storages"))
    configs = [load_kubeconfig(str(server.kubeconfig(*user))) for user in users]
    configs.append(type(configs[0])(server=server.url, ca_file=str(server.authority.cafile), token=token))
    async with AsyncExitStack() as stack:
        yield Clients(*[await stack.enter_async_context(Client(config, "test")) for config in configs])


async def create_pending_pvc(admin: Client, node: str = "w1", provisioner: str = DRIVER) -> Object:
    metadata = {"generateName": "c-", "annotations": {SELECTED: node, PROVISIONER: provisioner}}
    spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}}
    return await admin.create(PVCS, {"metadata": metadata, "spec": spec}, "default")


def with_field(obj: Object, path: str, value: object) -> Object:
    result = parent = copy.deepcopy(obj)
    *parents, last = path.split(" ")
    for key in parents:
        parent = parent.setdefault(key, {})
    parent[last] = value
    return result


@pytest.mark.parametrize(
    ("path", "value"),
    [
        *(
            (f"spec csi {step}SecretRef", SECRET)
            for step in ("nodeStage", "nodePublish", "nodeExpand", "controllerPublish", "controllerExpand")
        ),
        ("spec csi volumeHandle", "pvc-of-another-tenant"),
        ("spec csi volumeAttributes", {"a": "b"}),
        ("spec mountOptions", ["suid"]),
        ("spec claimRef", None),
        ("metadata name", "extra"),
        (f"metadata labels {NODE_LABEL}", "w2"),
        ("metadata annotations pv.kubernetes.io/provisioned-by", "ebs.csi.aws.com"),
        ("metadata annotations pv.kubernetes.io/migrated-to", "ebs.csi.aws.com"),
        ("metadata annotations volume.kubernetes.io/provisioner-deletion-secret-name", "db"),
    ],
)
async def test_node_storage_creates_only_plain_local_volumes(
    clients: Clients, path: str, value: object
) -> None:
    volume = provisioning_rules.build_pv(await create_pending_pvc(clients.admin), {}, "w1")
    assert not await is_allowed(clients.storage.create(PVS, with_field(volume, path, value)))
    assert await is_allowed(clients.storage.create(PVS, volume))


@pytest.mark.parametrize(("node", "provisioner"), [("w2", DRIVER), ("", DRIVER), ("w1", "ebs.csi.aws.com")])
async def test_node_storage_cannot_create_pv_for_other_node_or_provisioner(
    clients: Clients, node: str, provisioner: str
) -> None:
    claim = await create_pending_pvc(clients.admin, node, provisioner)
    assert not await is_allowed(clients.storage.create(PVS, provisioning_rules.build_pv(claim, {}, "w1")))


async def test_node_storage_may_change_only_pv_size_and_finalizers(clients: Clients) -> None:
    volume = provisioning_rules.build_pv(await create_pending_pvc(clients.admin), {}, "w1")
    name = name_of(await clients.storage.create(PVS, volume))
    for path, value, expected in (
        ("spec claimRef", {"name": "other", "uid": None}, False),
        ("spec csi controllerExpandSecretRef", SECRET, False),
        ("spec persistentVolumeReclaimPolicy", "Retain", False),
        (f"metadata labels {NODE_LABEL}", "w2", False),
        ("metadata annotations pv.kubernetes.io/provisioned-by", "ebs.csi.aws.com", False),
        ("spec capacity storage", "2Mi", True),
        ("metadata finalizers", ["kubernetes.io/pv-protection"], True),
    ):
        assert await is_allowed(clients.storage.patch(PVS, name, with_field({}, path, value))) == expected, (
            path
        )


async def test_node_storage_may_only_reschedule_pvc_or_report_its_size(clients: Clients) -> None:
    own_pvc, foreign = [
        name_of(await create_pending_pvc(clients.admin, "w1", driver)) for driver in (DRIVER, "a.b")
    ]
    owner = [{"apiVersion": "v1", "kind": "Pod", "name": "gone", "uid": "0"}]
    for name, subresource, path, value, expected in (
        (own_pvc, "status", "metadata ownerReferences", owner, False),
        (own_pvc, "status", "metadata finalizers", None, False),
        (own_pvc, "status", "status phase", "Lost", False),
        (own_pvc, "", f"metadata annotations {SELECTED}", "w2", False),
        (own_pvc, "", "metadata annotations other", "x", False),
        (foreign, "", f"metadata annotations {SELECTED}", None, False),
        (foreign, "status", "status capacity storage", "2Mi", False),
        (own_pvc, "status", "status capacity storage", "2Mi", True),
        (own_pvc, "", f"metadata annotations {SELECTED}", None, True),
    ):
        patch = clients.storage.patch(
            PVCS, name, with_field({}, path, value), "default", subresource=subresource
        )
        assert await is_allowed(patch) == expected, (name, path)


async def test_node_storage_cannot_publish_csi_capacity_for_another_node(clients: Clients) -> None:
    desired = capacity.build_storage_capacity(await clients.admin.get(NODES, "w1"), "node-storage", 1)
    forged = with_field(desired, f"metadata labels {NODE_LABEL}", "w2")
    assert not await is_allowed(clients.storage.create(resources.CSI_STORAGE_CAPACITIES, forged))
    assert await is_allowed(clients.storage.create(resources.CSI_STORAGE_CAPACITIES, desired))


async def test_node_storage_pv_with_secret_ref_gives_kubelet_no_secret_access(clients: Clients) -> None:
    volume = provisioning_rules.build_pv(await create_pending_pvc(clients.admin), {}, "w1")
    volume["spec"]["claimRef"] = {"namespace": "kube-system", "name": "mounted"}
    volume["spec"]["csi"]["nodeStageSecretRef"] = SECRET
    name = name_of(await clients.admin.create(PVS, volume))
    assert await is_allowed(clients.kubelet.get(PVS, name))
    assert not await is_allowed(clients.kubelet.get(SECRETS, "db", "kube-system"))
    assert await is_allowed(clients.storage.delete(PVS, name))


async def test_kubelet_cannot_set_storage_node_label_to_another_node(clients: Clients) -> None:
    for value, expected in (("w2", False), ("w1", True)):
        for subresource in ("", "status"):
            label = {"metadata": {"labels": {NODE_LABEL: value}}}
            patch = clients.kubelet.patch(NODES, "w1", label, subresource=subresource)
            assert await is_allowed(patch) == expected


async def test_csi_node_plugin_can_watch_its_node_for_the_startup_taint(clients: Clients) -> None:
    reviews = GroupVersionResource(
        "authorization.k8s.io", "v1", "selfsubjectaccessreviews", "SelfSubjectAccessReview", False
    )
    for verb in ("list", "watch"):
        review = {"spec": {"resourceAttributes": {"verb": verb, "resource": "nodes"}}}
        result = await clients.csi_plugin.create(reviews, review)
        assert result["status"]["allowed"], verb


async def test_csi_node_plugin_only_removes_its_taint_from_its_own_node(clients: Clients) -> None:
    taints = (await clients.admin.get(NODES, "w1"))["spec"]["taints"]
    ready = [taint for taint in taints if taint != NOT_READY]
    for node, path, value, expected in (
        ("w1", "metadata labels node-role.kubernetes.io/control-plane", "", False),
        ("w1", "metadata annotations a", "b", False),
        ("w1", "spec taints", [NOT_READY], False),
        ("w1", "spec taints", [*taints, {"key": "new", "effect": "NoSchedule"}], False),
        ("w1", "spec podCIDR", "10.0.0.0/24", False),
        ("w2", "spec unschedulable", True, False),
        ("w2", "spec taints", ready, False),
        ("w1", "spec taints", ready, True),
    ):
        patch = clients.csi_plugin.patch(NODES, node, with_field({}, path, value))
        assert await is_allowed(patch) == expected, (node, path, value)


def test_rbac_grants_never_exist_without_their_admission_policies() -> None:
    def position(objects: list[Object], kind: str, name: str) -> int:
        return [manifests.display_name(obj) for obj in objects].index(f"{kind} {name}")

    assert EBS is not None
    disabled = msgspec.structs.replace(
        SETTINGS,
        node_storage=node_storage.NodeStorageSettings(enabled=False),
        network=NetworkSettings(),
        cloud=msgspec.structs.replace(SETTINGS.cloud, csi=False),
    )
    applied = installed_objects()
    removed = manifests.disabled_addon_objects(files.path("templates/addons"), template_values(disabled))
    for binding, policy in (
        ("kubeforge:node-storage", "kubeforge-node-storage"),
        ("kubeforge:encryption", "kubeforge-encryption"),
        (f"{EBS.node}-binding", "kubeforge-csi-node"),
    ):
        grant, guard = ("ClusterRoleBinding", binding), ("ValidatingAdmissionPolicyBinding", policy)
        assert position(applied, *guard) < position(applied, *grant)
        assert position(removed, *grant) < position(removed, "ValidatingAdmissionPolicy", policy)
