"""A realistic data set for tests and benchmarks, generated from a seed.

At scale 1 it has 50 MB of Helm release Secrets of up to 1 MB each, 10,000 pods that all differ and have
``managedFields`` and a status, 200 CRDs and a Service with 1,000 endpoints. The scale changes how many
objects there are, never how large each one is. Every part has its own random stream, so a part is the same
whether or not the others are generated.

    data = Dataset(scale=0.1)
    for secret in data.helm_secrets(): ...
    load(server.admin.post, data.namespaces(), data.helm_secrets())
"""

import base64
import ipaddress
import itertools
import random
import uuid
from collections.abc import Callable, Iterable, Iterator
from concurrent import futures
from dataclasses import dataclass
from typing import Any, Protocol

type Object = dict[str, Any]

SECRET_BYTES = 50_000_000
LARGEST_SECRET_BYTES = 1_000_000
PODS = 10_000
CRDS = 200
ENDPOINTS = 1_000
NAMESPACES = tuple(f"team-{index}" for index in range(10))
SERVICE_NAME = "frontend"
#: Twenty consecutive pods have the same value of this label, and the same namespace.
PRODUCT_LABEL = "app.kubernetes.io/part-of"

_PODS_PER_PRODUCT = 20
_PODS_PER_NODE = 50
_ENDPOINTS_PER_SLICE = 100
_SUFFIX_LETTERS = "bcdfghjklmnpqrstvwxz2456789"
_WORDS = (
    *("api", "auth", "billing", "cache", "cart", "catalog", "checkout", "config", "export", "gateway"),
    *("index", "ledger", "mail", "media", "metrics", "order", "payment", "profile", "queue", "report"),
    *("search", "session", "stock", "stream"),
)
_PLURALS = {"ValidatingAdmissionPolicy": "validatingadmissionpolicies"}
#: The lists of a pod whose items ``managedFields`` names by a key.
_LIST_KEYS = {
    "containers": ("name",),
    "env": ("name",),
    "volumes": ("name",),
    "volumeMounts": ("mountPath",),
    "ports": ("containerPort", "protocol"),
    "conditions": ("type",),
    "ownerReferences": ("uid",),
    "podIPs": ("ip",),
}


@dataclass(frozen=True)
class Dataset:
    """Generates the objects in wire form. Equal seeds and scales give equal objects."""

    seed: int = 1
    scale: float = 1.0

    def objects(self) -> Iterator[Object]:
        """Everything, in an order in which it can be created."""
        return itertools.chain(
            self.namespaces(), self.helm_secrets(), self.crds(), self.pods(), self.service_with_endpoints()
        )

    def namespaces(self) -> Iterator[Object]:
        """The namespaces of the other parts, and the ServiceAccount that pods need in each."""
        for name in NAMESPACES:
            yield {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}}
        for name in NAMESPACES:
            metadata = {"name": "workload", "namespace": name}
            yield {"apiVersion": "v1", "kind": "ServiceAccount", "metadata": metadata}

    def helm_secrets(self) -> Iterator[Object]:
        """Ten revisions of each release, as Helm keeps them. The first release has the largest size."""
        rng = self._seeded_random("secrets")
        remaining = round(SECRET_BYTES * self.scale)
        for index in itertools.count():
            size = rng.choice((20_000, 60_000, 200_000, 600_000)) if index % 4 else LARGEST_SECRET_BYTES
            release = f"{rng.choice(_WORDS)}-{index}"
            for revision in range(1, 11):
                if remaining < 4:
                    return
                length = min(size - rng.randrange(size // 20), remaining) // 4 * 4
                remaining -= length
                yield _helm_secret(NAMESPACES[index % len(NAMESPACES)], release, revision, length, rng)

    def pods(self) -> Iterator[Object]:
        """Running pods of ReplicaSets. The API server drops ``status`` when it creates one.

        Each pod has a different template, so that no cache can serve one pod from another.
        """
        rng = self._seeded_random("pods")
        count = self._scaled_count(PODS)
        nodes = max(1, count // _PODS_PER_NODE)
        for index in range(count):
            app, product = f"{rng.choice(_WORDS)}-{index}", index // _PODS_PER_PRODUCT
            metadata = _pod_metadata(app, f"product-{product}", _random_suffix(rng, 10), _uid(rng))
            metadata["name"] = f"{metadata['generateName']}{_random_suffix(rng, 5)}"
            metadata["namespace"] = NAMESPACES[product % len(NAMESPACES)]
            yield _pod(metadata, _pod_spec(app, rng), index % nodes, _pod_address(index), rng)

    def crds(self) -> Iterator[Object]:
        """CRDs in groups of ten. One in twenty has a schema of several hundred kilobytes."""
        rng = self._seeded_random("crds")
        for index in range(self._scaled_count(CRDS)):
            yield _crd(index, _random_schema(rng, depth=4 if index % 20 == 0 else 2))

    def service_with_endpoints(self) -> Iterator[Object]:
        """A Service without a selector, followed by its EndpointSlices."""
        namespace = NAMESPACES[0]
        yield {
            "apiVersion": "v1",
            "kind": "Service",
            "metadata": {"name": SERVICE_NAME, "namespace": namespace},
            "spec": {"ports": [{"name": "http", "port": 80, "targetPort": 8080, "protocol": "TCP"}]},
        }
        rng = self._seeded_random("endpoints")
        count = self._scaled_count(ENDPOINTS)
        for first in range(0, count, _ENDPOINTS_PER_SLICE):
            indexes = range(first, min(first + _ENDPOINTS_PER_SLICE, count))
            yield {
                "apiVersion": "discovery.k8s.io/v1",
                "kind": "EndpointSlice",
                "metadata": {
                    "name": f"{SERVICE_NAME}-{first // _ENDPOINTS_PER_SLICE}",
                    "namespace": namespace,
                    "labels": {"kubernetes.io/service-name": SERVICE_NAME},
                },
                "addressType": "IPv4",
                "ports": [{"name": "http", "port": 8080, "protocol": "TCP"}],
                "endpoints": [_endpoint(index, namespace, rng) for index in indexes],
            }

    def _seeded_random(self, part: str) -> random.Random:
        return random.Random(f"{self.seed}/{part}")

    def _scaled_count(self, count: int) -> int:
        return max(1, round(count * self.scale))


class Response(Protocol):
    status: int
    body: bytes


def collection_path(item: Object) -> str:
    """The API path at which ``item`` is created."""
    version, kind = item["apiVersion"], item["kind"]
    root = f"/apis/{version}" if "/" in version else f"/api/{version}"
    namespace = item["metadata"].get("namespace")
    scope = f"/namespaces/{namespace}" if namespace else ""
    return f"{root}{scope}/{_PLURALS.get(kind, f'{kind.lower()}s')}"


def load(post: Callable[[str, Object], Response], *parts: Iterable[Object], clients: int = 4) -> int:
    """Creates the objects with ``post(path, body)``, one kind after another. Returns how many there were."""

    def create(item: Object) -> None:
        response = post(collection_path(item), item)
        assert response.status == 201, (item["kind"], item["metadata"]["name"], response.body[:500])

    count = 0
    with futures.ThreadPoolExecutor(clients) as pool:
        for _, items in itertools.groupby(itertools.chain(*parts), key=lambda item: item["kind"]):
            # In batches, so that a large scale is never in memory at once.
            while batch := list(itertools.islice(items, 64)):
                count += len(list(pool.map(create, batch)))
    return count


def _random_suffix(rng: random.Random, length: int) -> str:
    return "".join(rng.choices(_SUFFIX_LETTERS, k=length))


def _uid(rng: random.Random) -> str:
    return str(uuid.UUID(int=rng.getrandbits(128), version=4))


def _timestamp(rng: random.Random) -> str:
    day, hour, minute, second = rng.randint(1, 28), rng.randrange(24), rng.randrange(60), rng.randrange(60)
    return f"2026-01-{day:02d}T{hour:02d}:{minute:02d}:{second:02d}Z"


def _pod_address(index: int) -> str:
    return str(ipaddress.ip_address("10.128.0.10") + index)


def _helm_secret(namespace: str, release: str, revision: int, length: int, rng: random.Random) -> Object:
    # Helm stores the base64 text of a gzip file. Random bytes compress as badly as that file does.
    value = base64.b64encode(rng.randbytes(length // 4 * 3))
    status = "deployed" if revision == 10 else "superseded"
    return {
        "apiVersion": "v1",
        "kind": "Secret",
        "metadata": {
            "name": f"sh.helm.release.v1.{release}.v{revision}",
            "namespace": namespace,
            "labels": {"name": release, "owner": "helm", "status": status, "version": str(revision)},
        },
        "type": "helm.sh/release.v1",
        "data": {"release": base64.b64encode(value).decode()},
    }


def _pod_metadata(app: str, product: str, template_hash: str, owner_uid: str) -> Object:
    owner = {"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": f"{app}-{template_hash}"}
    return {
        "generateName": f"{app}-{template_hash}-",
        "labels": {
            "app.kubernetes.io/name": app,
            "app.kubernetes.io/instance": f"{app}-production",
            "app.kubernetes.io/managed-by": "Helm",
            PRODUCT_LABEL: product,
            "pod-template-hash": template_hash,
        },
        "annotations": {"prometheus.io/scrape": "true", "checksum/config": owner_uid.replace("-", "") * 2},
        # The ReplicaSets are not part of the data set, so a running garbage collector deletes these pods.
        "ownerReferences": [{**owner, "uid": owner_uid, "controller": True}],
    }


def _pod_spec(app: str, rng: random.Random) -> Object:
    def variable(word: str) -> Object:
        if rng.random() < 0.2:
            source = {"secretKeyRef": {"name": f"{app}-credentials", "key": word}}
            return {"name": f"{word.upper()}_TOKEN", "valueFrom": source}
        host = f"{word}-{rng.randrange(PODS)}.shop.svc.cluster.local"
        return {"name": f"{word.upper()}_URL", "value": f"http://{host}:8080"}

    def container(name: str, port: int, variables: int) -> Object:
        memory = 32 * rng.randint(1, 16)
        requests = {"cpu": f"{10 * rng.randint(1, 50)}m", "memory": f"{memory}Mi"}
        liveness_probe = {"tcpSocket": {"port": port}, "initialDelaySeconds": rng.randint(1, 60)}
        return {
            "name": name,
            "image": f"registry.example.com/shop/{name}:1.{rng.randrange(40)}.{rng.randrange(10)}",
            "args": [f"--listen=:{port}", "--log-format=json", f"--service={app}"],
            "ports": [{"name": f"http-{port}", "containerPort": port, "protocol": "TCP"}],
            "env": [variable(word) for word in rng.sample(_WORDS, variables)],
            "resources": {"requests": requests, "limits": {"memory": f"{memory + 400}Mi"}},
            "volumeMounts": [{"name": "config", "mountPath": f"/etc/{app}", "readOnly": True}],
            "readinessProbe": {
                "httpGet": {"path": "/readyz", "port": port},
                "periodSeconds": rng.randint(2, 30),
            },
            **({"livenessProbe": liveness_probe} if rng.random() < 0.5 else {}),
            "securityContext": {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}},
        }

    sidecars = [container("proxy", 15000, 2)] if rng.random() < 0.3 else []
    return {
        "serviceAccountName": "workload",
        "securityContext": {"runAsNonRoot": True, "runAsUser": rng.randint(1000, 65532)},
        "containers": [container(app, 8080, rng.randint(4, 12)), *sidecars],
        "volumes": [{"name": "config", "configMap": {"name": f"{app}-config"}}],
    }


def _pod(metadata: Object, spec: Object, node: int, address: str, rng: random.Random) -> Object:
    conditions = ("PodReadyToStartContainers", "Initialized", "Ready", "ContainersReady", "PodScheduled")
    time, node_address = _timestamp(rng), str(ipaddress.ip_address("10.0.0.10") + node)
    status = {
        "phase": "Running",
        "conditions": [{"type": name, "status": "True", "lastTransitionTime": time} for name in conditions],
        "hostIP": node_address,
        "hostIPs": [{"ip": node_address}],
        "podIP": address,
        "podIPs": [{"ip": address}],
        "startTime": time,
        "containerStatuses": [
            {
                "name": container["name"],
                "image": container["image"],
                "imageID": f"{container['image'].partition(':')[0]}@sha256:{rng.randbytes(32).hex()}",
                "containerID": f"containerd://{rng.randbytes(32).hex()}",
                "ready": True,
                "started": True,
                "restartCount": 0,
                "state": {"running": {"startedAt": time}},
            }
            for container in spec["containers"]
        ],
    }
    owned_fields = {key: value for key, value in metadata.items() if key not in ("name", "namespace")}
    managed_fields = [
        _managed_fields_entry("kube-controller-manager", time, {"metadata": owned_fields, "spec": spec}),
        _managed_fields_entry("kubelet", time, {"status": status}) | {"subresource": "status"},
    ]
    return {
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {**metadata, "managedFields": managed_fields},
        "spec": {**spec, "nodeName": f"node-{node}"},
        "status": {**status, "qosClass": "Burstable"},
    }


def _managed_fields_entry(name: str, time: str, owned_fields: Object) -> Object:
    return {
        "manager": name,
        "operation": "Update",
        "apiVersion": "v1",
        "time": time,
        "fieldsType": "FieldsV1",
        "fieldsV1": {f"f:{key}": _fields_v1(value, key) for key, value in owned_fields.items()},
    }


def _fields_v1(value: Any, name: str) -> Object:
    """The field set of ``value`` in the FieldsV1 format."""
    if isinstance(value, dict):
        return {f"f:{key}": _fields_v1(child, key) for key, child in value.items()}
    if not isinstance(value, list) or name not in _LIST_KEYS:
        return {}
    fields: Object = {".": {}}
    for item in value:
        key = ",".join(f'"{field}":{item[field]!r}' for field in _LIST_KEYS[name]).replace("'", '"')
        fields[f"k:{{{key}}}"] = {".": {}, **({} if name == "ownerReferences" else _fields_v1(item, name))}
    return fields


def _random_schema(rng: random.Random, depth: int) -> Object:
    description = " ".join(rng.choices(_WORDS, k=rng.randint(8, 40))).capitalize() + "."
    if depth == 0:
        return {"type": rng.choice(("string", "string", "integer", "boolean")), "description": description}
    properties = {word: _random_schema(rng, depth - 1) for word in rng.sample(_WORDS, rng.randint(4, 8))}
    return {"type": "object", "description": description, "properties": properties}


def _crd(index: int, spec_schema: Object) -> Object:
    group, kind = f"operator{index // 10}.example.com", f"Widget{index}"
    plural = f"{kind.lower()}s"
    status = {"type": "object", "properties": {"phase": {"type": "string"}}}
    version = {
        "name": "v1",
        "served": True,
        "storage": True,
        "subresources": {"status": {}},
        "additionalPrinterColumns": [{"name": "Phase", "type": "string", "jsonPath": ".status.phase"}],
        "schema": {
            "openAPIV3Schema": {"type": "object", "properties": {"spec": spec_schema, "status": status}}
        },
    }
    return {
        "apiVersion": "apiextensions.k8s.io/v1",
        "kind": "CustomResourceDefinition",
        "metadata": {"name": f"{plural}.{group}"},
        "spec": {
            "group": group,
            "scope": "Namespaced",
            "names": {"kind": kind, "listKind": f"{kind}List", "plural": plural, "singular": kind.lower()},
            "versions": [version],
        },
    }


def _endpoint(index: int, namespace: str, rng: random.Random) -> Object:
    name = f"{SERVICE_NAME}-{_random_suffix(rng, 10)}-{index}"
    return {
        "addresses": [_pod_address(index)],
        "conditions": {"ready": True, "serving": True, "terminating": False},
        "nodeName": f"node-{index // _PODS_PER_NODE}",
        "zone": f"zone-{index % 3}",
        "targetRef": {"kind": "Pod", "namespace": namespace, "name": name, "uid": _uid(rng)},
    }
