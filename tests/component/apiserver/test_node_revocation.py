"""What the credentials of a worker can do on a running server, before and after its removal."""

import contextlib
import http.client
import json
import time

import pytest

from control_plane.api import node_credentials
from control_plane.api.node_credentials import Revocation
from control_plane.api.resources import SERVICES
from control_plane.client import config, rest
from tests.component.apiserver.running_server import Launcher, RunningServer, pod

MAPS = "/api/v1/namespaces/kube-system/configmaps"
PROTOBUF = "application/vnd.kubernetes.protobuf"
TABLE = "application/json;as=Table;v=v1;g=meta.k8s.io"
METADATA = "application/json;as=PartialObjectMetadataList;v=v1;g=meta.k8s.io"


def write_record(server: RunningServer, name: str, data: dict[str, str]) -> None:
    body = {"metadata": {"name": name}, "data": data}
    if server.admin.post(MAPS, body).status != 201:
        assert server.admin.request("PUT", f"{MAPS}/{name}", body).status == 200


def revoke(server: RunningServer, node: str, revocation: object) -> None:
    write_record(server, node_credentials.REVOCATIONS_CONFIG_MAP, {node: str(revocation)})


def clients_of(server: RunningServer, node: str):
    identities = [node_credentials.service_identity(service, node) for service in node_credentials.SERVICES]
    return [server.user(*identity) for identity in [(f"system:node:{node}", "system:nodes"), *identities]]


def statuses(clients) -> set[int]:
    return {client.get("/api").status for client in clients}


def pod_token(server: RunningServer, node: str):
    namespace = "/api/v1/namespaces/default"
    server.admin.post(f"{namespace}/serviceaccounts", {"metadata": {"name": "default"}})
    body = pod(f"on-{node}")
    body["spec"]["nodeName"] = node
    assert server.admin.post(f"{namespace}/pods", body).status == 201
    request = {"spec": {"boundObjectRef": {"apiVersion": "v1", "kind": "Pod", "name": f"on-{node}"}}}
    response = server.admin.post(f"{namespace}/serviceaccounts/default/token", request)
    return server.token(response.json["status"]["token"])


def assert_closed(watch: http.client.HTTPResponse) -> None:
    """An open watch would raise TimeoutError."""
    with contextlib.suppress(http.client.IncompleteRead, ConnectionError):
        watch.read()


async def test_removed_node_loses_its_certificates_tokens_and_watches_also_after_a_restart(launch: Launcher):
    server = launch()
    before = int(time.time()) - 1
    removed, other = ([*clients_of(server, node), pod_token(server, node)] for node in ("gone", "other"))
    assert server.admin.post("/api/v1/nodes", {"metadata": {"name": "gone"}}).status == 201
    assert server.admin.request("DELETE", "/api/v1/nodes/gone").status == 200
    assert statuses(removed) == {200}

    kubeconfig = server.kubeconfig("system:node:gone", "system:nodes")
    async with rest.Client(config.load_kubeconfig(str(kubeconfig)), "test") as http2:
        events = http2.watch(SERVICES, resource_version="0")
        await anext(events)
        with removed[1].open("GET", "/api/v1/services?watch=true") as watch:
            assert watch.status == 200
            revoke(server, "gone", Revocation(0, True))
            assert_closed(watch)
        with pytest.raises(rest.Unavailable):
            await anext(events)
    assert (statuses(removed), statuses(other)) == ({401}, {200})

    revoke(server, "gone", Revocation(before - 60, False))
    assert statuses(removed) == {200}, "they are newer than the entry, like a new machine's"
    revoke(server, "gone", "not an entry")
    assert statuses(removed) == {401}
    revoke(server, "gone", Revocation(int(time.time()), False))
    server.stop()
    launch(secure_port=str(server.port))
    assert (statuses(removed), statuses(other)) == ({401}, {200})


def test_shared_proxy_certificate_and_gateway_outside_its_nodes_are_rejected(apiserver: RunningServer):
    shared, own = apiserver.user("system:kube-proxy"), clients_of(apiserver, "edge")
    gateway = apiserver.user("system:gateway:inner", "system:gateways")
    assert statuses([shared, gateway, *own]) == {200}
    try:
        revoke(apiserver, node_credentials.SHARED_PROXY, Revocation(int(time.time()), False))
        with gateway.open("GET", "/api/v1/services?watch=true") as watch:
            write_record(apiserver, node_credentials.MACHINES_CONFIG_MAP, {"gateways": '["edge"]'})
            assert_closed(watch)
        assert (statuses([shared, gateway]), statuses(own)) == ({401}, {200})
    finally:
        for name in (node_credentials.REVOCATIONS_CONFIG_MAP, node_credentials.MACHINES_CONFIG_MAP):
            apiserver.admin.request("DELETE", f"{MAPS}/{name}")
    assert statuses([shared, gateway]) == {200}


@pytest.mark.parametrize("service", ["kube-network", "log-shipper"])
def test_node_services_read_pods_without_their_environment(apiserver, namespace, service):
    client = apiserver.user(*node_credentials.service_identity(service, "reader"))
    path = f"/api/v1/namespaces/{namespace}/pods"
    body = pod("p", labels={"app": "a"}, annotations={"last-applied": "hunter2"})
    ports = [{"name": "http", "containerPort": 80, "protocol": "TCP"}]
    container = {"env": [{"name": "PASSWORD", "value": "hunter2"}], "args": ["hunter2"], "ports": ports}
    body["spec"]["containers"][0] |= container
    assert apiserver.admin.post(path, body).status == 201

    (item,) = client.get(path).json["items"]
    assert item["metadata"]["labels"] == {"app": "a"}
    assert item["spec"] == {"containers": [{"name": "c", "ports": ports}]}
    assert b"hunter2" not in client.get(f"{path}/p").body
    for accept in ("application/json", "application/yaml", PROTOBUF, TABLE, METADATA):
        # The administrator's request fills the caches of conversions.
        for reader in (apiserver.admin, client, apiserver.admin):
            response = reader.get(f"{path}?includeObject=Object", Accept=accept)
            assert (response.status, b"hunter2" in response.body) == (200, reader is not client), accept

    with client.open("GET", f"{path}?watch=true&labelSelector=app%3Da") as watch:
        apiserver.admin.merge_patch(f"{path}/p", {"metadata": {"labels": {"more": "1"}}})
        apiserver.admin.merge_patch(f"{path}/p", {"metadata": {"labels": {"app": "b"}}})
        lines = [watch.readline() for _ in range(3)]
    assert [json.loads(line)["type"] for line in lines] == ["ADDED", "MODIFIED", "DELETED"]
    assert b"hunter2" not in b"".join(lines)


@pytest.mark.parametrize("node", ["other", None])
def test_kubelet_learns_nothing_from_writes_to_a_pod_that_is_not_its_own(apiserver, namespace, node):
    kubelet, pods = (
        apiserver.user("system:node:reader", "system:nodes"),
        f"/api/v1/namespaces/{namespace}/pods",
    )
    body = pod("p")
    body["spec"]["nodeName"] = node
    body["spec"]["containers"][0]["env"] = [{"name": "PASSWORD", "value": "hunter2"}]
    body["metadata"]["finalizers"] = ["example.com/hold"]
    assert apiserver.admin.post(pods, body).status == 201
    assert apiserver.admin.request("DELETE", f"{pods}/p").status == 200

    value = "/spec/containers/0/env/0/value"
    patches = (
        ("merge-patch+json", {"status": {"phase": 1}}),
        ("merge-patch+json", {"unknown": 1}),
        ("strategic-merge-patch+json", {}),
        ("json-patch+json", [{"op": "copy", "from": value, "path": "/metadata/name"}]),
        ("json-patch+json", [{"op": "test", "path": value, "value": "a guess"}]),
        ("json-patch+json", [{"op": "test", "path": value, "value": "hunter2"}]),
        ("apply-patch+yaml", {**body, "apiVersion": "v1", "kind": "Pod"}),
    )
    url = f"{pods}/p/status?fieldManager=test&fieldValidation=Strict"
    responses = [
        kubelet.request("PATCH", url, document, {"Content-Type": f"application/{media}"})
        for media, document in patches
    ]
    responses += [
        kubelet.request("PUT", url, pod("p")),
        kubelet.request("DELETE", f"{pods}/p"),
        kubelet.request("DELETE", f"{pods}/p?dryRun=All"),
        *(kubelet.get(path) for path in (pods, f"{pods}/p", f"{pods}/p/status")),
    ]
    assert [response.body for response in responses if b"hunter2" in response.body] == []
    assert {response.status for response in responses} == {403}
