"""Encryption configurations for an API server, and reads of what it stored in etcd."""

import base64
from pathlib import Path
from typing import Any

import yaml

from control_plane.apiserver.storage.proto import etcd_pb2 as pb
from tests.component.conftest import Etcd

KEYS = {name: bytes([number]) * 32 for number, name in enumerate(("key1", "key2", "box"), 1)}


def key_config(*names: str) -> dict[str, Any]:
    return {"keys": [{"name": name, "secret": base64.b64encode(KEYS[name]).decode()} for name in names]}


def write_config(path: Path, *rules: tuple[list[str], list[dict[str, Any]]]) -> str:
    config = {
        "apiVersion": "apiserver.config.k8s.io/v1",
        "kind": "EncryptionConfiguration",
        "resources": [{"resources": names, "providers": providers} for names, providers in rules],
    }
    temporary = path.with_suffix(".new")
    temporary.write_text(yaml.safe_dump(config))
    temporary.replace(path)
    return str(path)


def etcd_flags(etcd: Etcd) -> dict[str, Any]:
    return {
        "datastore": None,
        "etcd_servers": ",".join(etcd.endpoints),
        "etcd_cafile": etcd.pki.cafile,
        "etcd_certfile": etcd.pki.certfile,
        "etcd_keyfile": etcd.pki.keyfile,
    }


def read_raw_etcd_value(etcd: Etcd, key: str) -> bytes:
    """The bytes in etcd."""
    with etcd.channel(etcd.members[0]) as channel:
        range_rpc = channel.unary_unary(
            "/etcdserverpb.KV/Range",
            request_serializer=pb.RangeRequest.SerializeToString,
            response_deserializer=pb.RangeResponse.FromString,
        )
        kvs = range_rpc(pb.RangeRequest(key=key.encode()), timeout=5).kvs
    assert kvs, f"nothing at {key}"
    return bytes(kvs[0].value)
