"""One etcd, two API servers with the same flags, ours and upstream's: each sees what the other wrote."""

import json
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.component.apiserver.running_server import RunningServer, wait_ready
from tests.component.conftest import Etcd
from tests.ports import free_port

_OBJECTS = """
apiVersion: v1
kind: Namespace
metadata: {name: both}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: words, namespace: both}
data: {a: b}
---
apiVersion: v1
kind: Secret
metadata: {name: hidden, namespace: both}
stringData: {a: b}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: default, namespace: both}
---
apiVersion: v1
kind: Service
metadata: {name: web, namespace: both}
spec: {selector: {app: web}, ports: [{port: 80}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web, namespace: both}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec: {containers: [{name: c, image: "i:1", resources: {limits: {cpu: 100m}}}]}
---
apiVersion: batch/v1
kind: Job
metadata: {name: once, namespace: both}
spec: {template: {spec: {restartPolicy: Never, containers: [{name: c, image: "i:1"}]}}}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web, namespace: both}
spec: {defaultBackend: {service: {name: web, port: {number: 80}}}}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: reader, namespace: both}
rules: [{apiGroups: [""], resources: [pods], verbs: [get]}]
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: things.example.com}
spec:
  group: example.com
  scope: Namespaced
  names: {plural: things, singular: thing, kind: Thing}
  versions:
  - name: v1
    served: true
    storage: true
    schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}
"""
_KINDS = "configmaps,secrets,serviceaccounts,services,deployments,jobs,ingresses,roles"


@pytest.fixture
def servers(launch: Any, etcd: Etcd, programs: Path, address: str) -> Iterator[tuple[Any, Any]]:
    """Our API server and upstream's."""
    store = {
        "datastore": None,
        "etcd_servers": ",".join(etcd.endpoints),
        "etcd_cafile": etcd.pki.cafile,
        "etcd_certfile": etcd.pki.certfile,
        "etcd_keyfile": etcd.pki.keyfile,
    }
    our_server = launch(**store)
    port = free_port()
    port_override = {f"--secure-port={our_server.port}": f"--secure-port={port}"}
    arguments = [
        port_override.get(flag, flag) for flag in our_server.flags if not flag.startswith("--workers")
    ]
    arguments.append(f"--advertise-address={address}")
    with (launch.folder / f"apiserver-{port}.log").open("wb") as log:
        process = subprocess.Popen([programs / "kube-apiserver", *arguments], stdout=log, stderr=log)
    upstream = RunningServer(launch.authority, launch.folder, port, process, arguments)
    try:
        wait_ready(upstream)
        yield our_server, upstream
    finally:
        upstream.stop()


def user_written_objects(server: Any) -> dict[tuple[str, str], dict[str, Any]]:
    """The user-written data by kind and name, because 1.37's defaults differ from older versions'."""
    items = json.loads(server.kubectl("-n", "both", "get", _KINDS, "-o", "json"))["items"]
    return {
        (item["kind"], item["metadata"]["name"]): {
            key: item["metadata"][key] for key in ("uid", "resourceVersion", "creationTimestamp")
        }
        | {key: item.get(key) for key in ("data", "rules")}
        for item in items
    }


@pytest.mark.parametrize("writer", [0, 1], ids=["ours writes", "upstream's writes"])
def test_our_and_upstream_api_servers_read_and_modify_each_others_objects(
    servers: tuple[Any, Any], writer: int
) -> None:
    first, second = servers[writer], servers[1 - writer]
    first.kubectl("apply", "-f", "-", stdin=_OBJECTS)
    assert len(user_written_objects(first)) >= 8
    assert user_written_objects(second) == user_written_objects(first)
    second.kubectl("-n", "both", "scale", "deployment/web", "--replicas=3")
    second.kubectl("-n", "both", "set", "image", "deployment/web", "c=i:2")
    deployment = json.loads(first.kubectl("-n", "both", "get", "deployment", "web", "-o", "json"))
    assert deployment["spec"]["replicas"] == 3
    assert deployment["spec"]["template"]["spec"]["containers"][0]["image"] == "i:2"
    second.kubectl("wait", "--for=condition=Established", "crd/things.example.com")
    our_crd, upstream = (
        json.loads(server.kubectl("get", "crd/things.example.com", "-o", "json")) for server in servers
    )
    assert our_crd["spec"] == upstream["spec"]
    second.kubectl("-n", "both", "delete", "configmap", "words")
    assert "NotFound" in first.kubectl("-n", "both", "get", "configmap", "words", check=False)
