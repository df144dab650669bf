"""A node gets only the credentials that its pods mount, and its mirror pods refer to no API objects."""

from typing import Any

import pytest

from control_plane.api.errors import StatusError
from control_plane.apiserver.authorization import node_graph
from tests.unit.control_plane.apiserver.admission.chain_server import KUBELET, Server, pod


def projected_volume(source: dict[str, Any]) -> dict[str, Any]:
    return {"name": "v", "projected": {"sources": [source]}}


def store_scheduled_pod(server: Server, *volumes: dict[str, Any], **spec: Any) -> None:
    running = pod(nodeName="n1", serviceAccountName="default", volumes=list(volumes), **spec)
    running["metadata"]["uid"] = "uid"
    server.store.put("pods", running)


async def request_token(server: Server, *audiences: str) -> None:
    bound = {"kind": "Pod", "apiVersion": "v1", "name": "web", "uid": "uid"}
    request = {"metadata": {}, "spec": {"audiences": list(audiences), "boundObjectRef": bound}}
    await server.send("CREATE", "serviceaccounts/token", request, user=KUBELET, name="default")


@pytest.mark.parametrize("audiences", [(), ("",)])
@pytest.mark.parametrize(
    "volume",
    [
        {"name": "v", "emptyDir": {}},
        projected_volume({"configMap": {"name": "settings"}}),
        projected_volume({"serviceAccountToken": {"audience": "vault", "path": "t"}}),
    ],
)
async def test_node_cannot_request_api_token_for_pod_without_token_volume(
    server: Server, volume: dict[str, Any], audiences: tuple[str, ...]
) -> None:
    store_scheduled_pod(server, volume)
    with pytest.raises(StatusError, match='not authorized to request tokens for audience ""'):
        await request_token(server, *audiences)


async def test_node_can_request_mounted_token_with_at_most_one_audience(server: Server) -> None:
    store_scheduled_pod(server, projected_volume({"serviceAccountToken": {"path": "t"}}))
    await request_token(server)
    with pytest.raises(StatusError, match="0 or 1 audiences"):
        await request_token(server, "", "")


@pytest.mark.parametrize(
    ("volume", "kind"),
    [
        ({"name": "v", "csi": {"driver": "d"}}, "csidrivers"),
        ({"name": "v", "ephemeral": {}}, "persistentvolumeclaims"),
        ({"name": "v", "glusterfs": {"endpoints": "e"}}, "endpoints"),
        (projected_volume({"podCertificate": {"signerName": "a.b/c"}}), "podcertificates"),
    ],
)
async def test_mirror_pod_with_api_backed_volume_is_rejected(
    server: Server, volume: dict[str, Any], kind: str
) -> None:
    server.store.put("minions", {"metadata": {"name": "n1", "uid": "node"}})
    mirror = pod(nodeName="n1", volumes=[volume])
    owner = {"apiVersion": "v1", "kind": "Node", "name": "n1", "uid": "node", "controller": True}
    mirror["metadata"] |= {"annotations": {node_graph.MIRROR_ANNOTATION: "x"}, "ownerReferences": [owner]}
    with pytest.raises(StatusError, match=f"can not create pods that reference {kind}"):
        await server.send("CREATE", "pods", mirror, user=KUBELET)


async def test_a_node_gets_certificates_only_from_signers_that_the_pod_mounts(server: Server) -> None:
    server.store.put("minions", {"metadata": {"name": "n1", "uid": "node"}})
    store_scheduled_pod(server, projected_volume({"podCertificate": {"signerName": "example.com/mine"}}))
    spec = {"nodeName": "n1", "nodeUID": "node", "podName": "web", "podUID": "uid"}
    spec |= {"serviceAccountName": "default", "serviceAccountUID": "u"}

    async def request(signer: str) -> None:
        obj = {"metadata": {"name": "r"}, "spec": {**spec, "signerName": signer}}
        await server.send("CREATE", "podcertificaterequests", obj, group="certificates.k8s.io", user=KUBELET)

    await request("example.com/mine")
    with pytest.raises(StatusError, match="does not mount a podCertificate projected volume"):
        await request("example.com/other")


def test_a_node_may_read_the_secret_of_a_new_ephemeral_container(server: Server) -> None:
    graph = node_graph.NodeGraph(server.store)  # type: ignore[arg-type]
    store_scheduled_pod(server)
    assert not graph.has_path("secrets", "shop", "debug", "n1")
    store_scheduled_pod(
        server, ephemeralContainers=[{"name": "d", "envFrom": [{"secretRef": {"name": "debug"}}]}]
    )
    assert graph.has_path("secrets", "shop", "debug", "n1")


async def test_node_can_request_token_for_csi_driver_of_ephemeral_volume(server: Server) -> None:
    store_scheduled_pod(server, {"name": "v", "ephemeral": {"volumeClaimTemplate": {}}})
    with pytest.raises(StatusError, match='persistentvolumeclaim "web-v" not found'):
        await request_token(server, "vault")
    pvc = {"metadata": {"name": "web-v", "namespace": "shop"}, "spec": {"volumeName": "pv"}}
    server.store.put("persistentvolumeclaims", pvc)
    server.store.put("persistentvolumes", {"metadata": {"name": "pv"}, "spec": {"csi": {"driver": "d"}}})
    driver = {"metadata": {"name": "d"}, "spec": {"tokenRequests": [{"audience": "vault"}]}}
    server.store.put("csidrivers", driver)
    await request_token(server, "vault")
