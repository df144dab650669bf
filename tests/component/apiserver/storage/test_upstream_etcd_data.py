"""Our API server on upstream's etcd data, which `tests/integration/stored_values/main.go` generated with
upstream's types in the default storage encoding (protobuf).
"""

import asyncio
import base64
import json
import time
from pathlib import Path
from typing import Any

import pytest

from control_plane.api import protobuf
from control_plane.apiserver.storage.etcd import EtcdBackend
from tests.component.apiserver.running_server import Launcher, RunningServer
from tests.component.conftest import Etcd

VALUES: dict[str, dict[str, Any]] = json.loads((Path(__file__).parent / "upstream_values.json").read_text())
PROTOBUF = "application/vnd.kubernetes.protobuf"
PATHS = {
    "/registry/namespaces/old": "/api/v1/namespaces/old",
    "/registry/pods/old/web": "/api/v1/namespaces/old/pods/web",
    "/registry/configmaps/old/settings": "/api/v1/namespaces/old/configmaps/settings",
    "/registry/secrets/old/bytes": "/api/v1/namespaces/old/secrets/bytes",
    "/registry/services/specs/old/web": "/api/v1/namespaces/old/services/web",
    "/registry/deployments/old/web": "/apis/apps/v1/namespaces/old/deployments/web",
    "/registry/leases/kube-node-lease/node-1": (
        "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases/node-1"
    ),
    "/registry/minions/node-1": "/api/v1/nodes/node-1",
    "/registry/horizontalpodautoscalers/old/web": (
        "/apis/autoscaling/v1/namespaces/old/horizontalpodautoscalers/web"
    ),
    "/registry/horizontalpodautoscalers/old/web-2": (
        "/apis/autoscaling/v2/namespaces/old/horizontalpodautoscalers/web-2"
    ),
    "/registry/endpointslices/old/web-1": "/apis/discovery.k8s.io/v1/namespaces/old/endpointslices/web-1",
    "/registry/roles/old/reader": "/apis/rbac.authorization.k8s.io/v1/namespaces/old/roles/reader",
}


def backend(etcd: Etcd) -> EtcdBackend:
    pki = etcd.pki
    return EtcdBackend(etcd.endpoints, cafile=pki.cafile, certfile=pki.certfile, keyfile=pki.keyfile)


async def put(etcd: Etcd, values: dict[str, bytes]) -> None:
    store = backend(etcd)
    await store.start()
    try:
        for key, value in values.items():
            await store.create(key, value)
    finally:
        await store.close()


async def read_stored_value(etcd: Etcd, key: str) -> bytes:
    store = backend(etcd)
    await store.start()
    try:
        item, _ = await store.get(key)
    finally:
        await store.close()
    assert item is not None
    return item.value


def start_server(launch: Launcher, etcd: Etcd, **flags: str) -> RunningServer:
    pki = etcd.pki
    return launch(
        datastore=None,
        etcd_servers=",".join(etcd.endpoints),
        etcd_cafile=pki.cafile,
        etcd_certfile=pki.certfile,
        etcd_keyfile=pki.keyfile,
        **flags,
    )


def without_nulls(value: Any) -> Any:
    """Removes nulls, which upstream writes for timestamps and which carry no information."""
    if isinstance(value, dict):
        return {name: without_nulls(item) for name, item in value.items() if item is not None}
    return [without_nulls(item) for item in value] if isinstance(value, list) else value


def without_server_defaults(served: Any, stored: Any) -> Any:
    """The values were encoded without defaults, which the server adds."""
    if isinstance(served, dict) and isinstance(stored, dict):
        return {
            name: without_server_defaults(item, stored[name])
            for name, item in served.items()
            if name in stored
        }
    if isinstance(served, list) and isinstance(stored, list):
        return [without_server_defaults(*pair) for pair in zip(served, stored, strict=True)]
    return served


def plain(obj: dict[str, Any]) -> dict[str, Any]:
    obj = without_nulls(obj)
    obj["metadata"].pop("resourceVersion", None)
    return obj


async def test_objects_stored_by_upstream_can_be_read_updated_and_watched(
    launch: Launcher, etcd: Etcd
) -> None:
    await put(etcd, {key: base64.b64decode(value["protobuf"]) for key, value in VALUES.items()})
    server = start_server(launch, etcd)
    admin = server.admin
    for key, path in PATHS.items():
        fetched = admin.get(path)
        assert fetched.status == 200, fetched.body
        expected = VALUES[key]["json"]
        decoded = protobuf.decode_stored(base64.b64decode(VALUES[key]["protobuf"]))
        assert plain(decoded) == plain(expected), key
        assert without_server_defaults(plain(fetched.json), plain(expected)) == plain(expected), key
        protobuf_response = admin.get(path, Accept=PROTOBUF)
        assert protobuf_response.body.startswith(b"k8s\x00"), protobuf_response.body
    scaler = admin.get("/apis/autoscaling/v2/namespaces/old/horizontalpodautoscalers/web").json
    assert scaler["apiVersion"] == "autoscaling/v2", "what was stored in an older version is converted"
    assert scaler["spec"]["metrics"][0]["resource"]["target"]["averageUtilization"] == 420

    endpoints = "/api/v1/namespaces/default/endpoints/kubernetes"
    deadline = time.monotonic() + 60
    while b"10.0.0.9" not in admin.get(endpoints).body:
        assert time.monotonic() < deadline, "the other server's lease does not count"
        await asyncio.sleep(0.1)

    path = PATHS["/registry/configmaps/old/settings"]
    with admin.open("GET", f"{path.rpartition('/')[0]}?watch=true") as response:
        first = json.loads(response.readline())
        assert first["type"] == "ADDED" and first["object"]["data"] == {"k": "v", "empty": ""}
        changed = admin.merge_patch(path, {"data": {"k": "w"}})
        assert changed.status == 200
        second = json.loads(response.readline())
    assert second["type"] == "MODIFIED" and second["object"]["binaryData"] == {"b": "AP8="}
    value = await read_stored_value(etcd, "/registry/configmaps/old/settings")
    assert json.loads(value)["data"]["k"] == "w" and b"resourceVersion" not in value
    assert admin.request("DELETE", PATHS["/registry/pods/old/web"] + "?gracePeriodSeconds=0").status == 200


async def test_stateful_set_that_was_stored_as_protobuf_gets_its_defaults_and_can_be_scaled(launch, etcd):
    claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    template = {
        "metadata": {"labels": {"app": "db"}},
        "spec": {"containers": [{"name": "db", "image": "db:1"}]},
    }
    spec = {
        "selector": {"matchLabels": {"app": "db"}},
        "template": template,
        "volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": claim}],
    }
    metadata = {"name": "db", "namespace": "default", "uid": "1", "generation": 1}
    value = protobuf.encode_stored(
        {"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": metadata, "spec": spec}
    )
    await put(etcd, {"/registry/statefulsets/default/db": value})
    admin, path = start_server(launch, etcd).admin, "/apis/apps/v1/namespaces/default/statefulsets/db"
    assert admin.get(path).json["spec"]["volumeClaimTemplates"][0].get("kind") == "PersistentVolumeClaim"
    assert admin.merge_patch(path, {"metadata": {"labels": {"a": "b"}}}).json["metadata"]["generation"] == 1
    assert admin.merge_patch(path, {"spec": {"replicas": 2}}).status == 200


async def test_storage_media_type_flag_stores_objects_as_protobuf(launch: Launcher, etcd: Etcd) -> None:
    admin = start_server(launch, etcd, storage_media_type=PROTOBUF).admin
    created = admin.post("/api/v1/namespaces", {"metadata": {"name": "n", "labels": {"a": "b"}}})
    assert created.status == 201, created.body
    value = await read_stored_value(etcd, "/registry/namespaces/n")
    assert value.startswith(b"k8s\x00") and b"resourceVersion" not in value
    # Another server, with the default encoding, reads that, and the first sees what the other one writes.
    json_admin = start_server(launch, etcd).admin
    assert plain(json_admin.get("/api/v1/namespaces/n").json) == plain(created.json)
    assert json_admin.merge_patch("/api/v1/namespaces/n", {"metadata": {"labels": {"a": "c"}}}).status == 200
    assert (await read_stored_value(etcd, "/registry/namespaces/n")).startswith(b"{")
    assert admin.get("/api/v1/namespaces/n").json["metadata"]["labels"]["a"] == "c"


def test_unsupported_storage_media_type_is_rejected_at_startup(launch: Launcher) -> None:
    server = launch(wait=False, storage_media_type="application/yaml")
    assert server.process.wait(60) == 1
    assert "--storage-media-type application/yaml is not supported" in server.log


@pytest.mark.parametrize("key", sorted(VALUES))
def test_upstream_protobuf_values_decode_exactly_and_round_trip(key: str) -> None:
    from control_plane.api import protobuf

    data = base64.b64decode(VALUES[key]["protobuf"])
    decoded = protobuf.decode_stored(data)
    assert without_nulls(decoded) == without_nulls(VALUES[key]["json"])
    assert protobuf.decode_stored(protobuf.encode_stored(decoded) or b"") == decoded
