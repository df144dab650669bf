"""The expensive requests that `noisy_neighbor.py` sends, and the objects that they need."""

import base64
import json
import random
from collections.abc import Iterator
from typing import Any, NamedTuple
from urllib.parse import quote

from control_plane.api import protobuf, protobuf_encoder

NAMESPACE = "noisy"
CORE = f"/api/v1/namespaces/{NAMESPACE}"
DEPLOYMENTS = f"/apis/apps/v1/namespaces/{NAMESPACE}/deployments"
ROLES = f"/apis/rbac.authorization.k8s.io/v1/namespaces/{NAMESPACE}/roles"
THINGS = f"/apis/example.com/v1/namespaces/{NAMESPACE}/things"
JSON = {"Content-Type": "application/json"}
YAML = {"Content-Type": "application/yaml"}
PROTOBUF = {"Content-Type": protobuf.MEDIA_TYPE}
TABLE = "application/json;as=Table;v=v1;g=meta.k8s.io"
type Object = dict[str, Any]


class Request(NamedTuple):
    name: str
    method: str
    path: str
    body: bytes | None = None
    headers: dict[str, str] | None = None


def encode_json(value: Any) -> bytes:
    return json.dumps(value, separators=(",", ":")).encode()


def pod_spec(**container: Any) -> Object:
    return {"containers": [{"name": "c", "image": "i", **container}]}


def build_env_vars(count: int, value: str = "v") -> list[Object]:
    return [{"name": f"E{index}", "value": value} for index in range(count)]


def build_deployment(spec: Object) -> Object:
    labels = {"app": "a"}
    template = {"metadata": {"labels": labels}, "spec": spec}
    head = {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "large"}}
    return {**head, "spec": {"selector": {"matchLabels": labels}, "template": template}}


def custom_resource_body(spec: Object) -> bytes:
    return encode_json(
        {"apiVersion": "example.com/v1", "kind": "Thing", "metadata": {"name": "t"}, "spec": spec}
    )


def fixture_objects() -> Iterator[tuple[str, Object]]:
    """What an administrator creates first. The user `noisy` is admin of one namespace and can view pods."""
    yield "/api/v1/namespaces", {"metadata": {"name": NAMESPACE}}
    yield f"{CORE}/serviceaccounts", {"metadata": {"name": "default"}}
    rbac = "/apis/rbac.authorization.k8s.io/v1"
    verbs = ["get", "list", "watch", "create", "update", "patch", "delete"]
    admin_rule = {"apiGroups": ["*"], "resources": ["*"], "verbs": verbs}
    view = {"apiGroups": [""], "resources": ["pods", "secrets"], "verbs": verbs[:3]}
    for roles, kind, rule in ((ROLES, "Role", admin_rule), (f"{rbac}/clusterroles", "ClusterRole", view)):
        yield roles, {"metadata": {"name": "noisy"}, "rules": [rule]}
        subjects, role = [{"kind": "User", "name": "noisy"}], {"kind": kind, "name": "noisy"}
        yield f"{roles[:-1]}bindings", {"metadata": {"name": "noisy"}, "subjects": subjects, "roleRef": role}
    properties = {
        "duration": {"type": "string", "format": "duration"},
        "host": {"type": "string", "format": "hostname"},
        "set": {"type": "array", "items": {"type": "integer"}, "x-kubernetes-list-type": "set"},
        "free": {"x-kubernetes-preserve-unknown-fields": True},
    }
    schema = {"type": "object", "properties": {"spec": {"type": "object", "properties": properties}}}
    version = {"name": "v1", "served": True, "storage": True, "schema": {"openAPIV3Schema": schema}}
    names = {"plural": "things", "kind": "Thing"}
    spec = {"group": "example.com", "scope": "Namespaced", "names": names, "versions": [version]}
    crd = {"metadata": {"name": "things.example.com"}, "spec": spec}
    yield "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", crd
    for index in range(5):
        data = {f"key-{key}": "value" for key in range(22_000)}
        yield f"{CORE}/configmaps", {"metadata": {"name": f"large-{index}"}, "data": data}
    yield DEPLOYMENTS, build_deployment(pod_spec(env=build_env_vars(10_000)))


def regex_backtracking_requests() -> Iterator[Request]:
    yield Request("duration", "POST", THINGS, custom_resource_body({"duration": "11s" * 23 + "x"}), JSON)
    yield Request("hostname", "POST", THINGS, custom_resource_body({"host": "é" * 24 + "!"}), JSON)
    limits = {"limits": {"cpu": "1" * 30_000 + "x"}}
    body = encode_json({"metadata": {"name": "p"}, "spec": pod_spec(resources=limits)})
    yield Request("quantity", "POST", f"{CORE}/pods", body, JSON)
    yield Request("accept header", "GET", "/apis", None, {"Accept": "application/json;" * 15_000})
    body = encode_json({"metadata": {"name": "a." * 1_400_000 + "!"}})
    yield Request("3 MB name", "POST", f"{CORE}/configmaps", body, JSON)


def large_body_requests() -> Iterator[Request]:
    pods, maps = f"{CORE}/pods?dryRun=All", f"{CORE}/configmaps?dryRun=All"
    yield Request(
        "truncated JSON", "POST", pods, b'{"spec":{"containers":[{"args":[' + b'"a",' * 750_000, JSON
    )
    for count in (300_000, 95_000, 1000):
        body = encode_json({"metadata": {"name": "p"}, "spec": {"containers": [{}] * count}})
        yield Request(f"{count} empty, JSON", "POST", pods, body, JSON)
    for count in (300_000, 95_000):
        body = protobuf.wrap_in_envelope(
            "v1", "Pod", b"\x12" + protobuf_encoder.encode_length_delimited(b"\x12\x00" * count)
        )
        yield Request(f"{count} empty, protobuf", "POST", pods, body, PROTOBUF)
    containers = [{"name": f"c{index}", "image": "i"} for index in range(5000)]
    body = encode_json({"metadata": {"name": "p"}, "spec": {"containers": containers}})
    yield Request("5,000 containers", "POST", pods, body, JSON)
    body = encode_json({"metadata": {"name": "p"}, "spec": pod_spec(args=["a"] * 700_000)})
    yield Request("700,000 strings", "POST", pods, body, JSON)
    body = encode_json({"metadata": {"name": "m"}, **{f"k{index}": 0 for index in range(250_000)}})
    yield Request("250,000 unknown fields", "POST", maps, body, JSON)
    body = b"data:\n  a: &a " + b"x" * 1_000_000 + b"\n" + b"".join(b"  k%d: *a\n" % n for n in range(90))
    yield Request("YAML aliases", "POST", maps, body, YAML)
    body = b"metadata: {name: m}\ndata:\n" + b"".join(b"  k%d: v\n" % index for index in range(80_000))
    yield Request("1 MB YAML", "POST", maps, body, YAML)
    yield Request("deep JSON", "POST", pods, b"[" * 1_000_000, JSON)
    yield Request(
        "set of 200,000",
        "POST",
        f"{THINGS}?dryRun=All",
        custom_resource_body({"set": [*range(200_000)]}),
        JSON,
    )
    value = base64.b64encode(random.Random(1).randbytes(1_000_000)).decode()
    body = encode_json({"metadata": {"name": "s"}, "data": {"release": value}})
    yield Request("1 MB Secret", "POST", f"{CORE}/secrets?dryRun=All", body, JSON)
    for length in (16, 1000):
        values = [f"v{index}" for index in range(length)]
        rule = dict.fromkeys(("apiGroups", "resources", "verbs", "resourceNames"), values)
        body = encode_json({"metadata": {"name": "r"}, "rules": [rule]})
        yield Request(f"Role with 4 x {length}", "POST", ROLES, body, JSON)


def threshold_requests() -> Iterator[Request]:
    """Expensive bodies that stay on the event loop: in one piece (light), and in steps (paced)."""

    def build_request(name: str, path: str, **fields: Any) -> Request:
        body = encode_json({"metadata": {"name": "a"}, **fields})
        return Request(name, "POST", f"{path}?dryRun=All", body, JSON)

    def invalid_labels(prefix: str, count: int) -> Object:
        return {"name": "a", "labels": {f"{prefix}{index}": f"!{prefix}{index}" for index in range(count)}}

    pods, maps = f"{CORE}/pods", f"{CORE}/configmaps"
    limits = {f"example.com/k{index}": f"{index}k" for index in range(990)}
    yield build_request("light resources", pods, spec=pod_spec(resources={"limits": limits}))
    yield build_request("light containers", pods, spec={"containers": [{}] * 195})
    yield build_request("light labels", maps, metadata=invalid_labels("a", 990))
    yield build_request("paced labels", maps, metadata=invalid_labels("b", 1490))
    yield build_request("paced keys", maps, data={f"k{index}": "v" for index in range(1490)})
    slices = f"/apis/discovery.k8s.io/v1/namespaces/{NAMESPACE}/endpointslices"
    # Addresses in the usual ranges are not parsed.
    endpoints = [{"addresses": [f"100::{row}:{column}" for column in range(1, 100)]} for row in range(1, 16)]
    yield build_request("paced addresses", slices, addressType="IPv6", endpoints=endpoints)
    for name, fields in (
        ("labels", {"metadata": invalid_labels("c", 3990)}),
        ("set", {"spec": {"set": [*range(3990)]}}),
        ("duration", {"spec": {"duration": "1s" * 65_000}}),
    ):
        yield build_request(
            f"paced custom {name}", THINGS, apiVersion="example.com/v1", kind="Thing", **fields
        )


def patch_requests() -> Iterator[Request]:
    def build_patch_request(name: str, media: str, value: Any, query: str = "dryRun=All") -> Request:
        headers = {"Content-Type": f"application/{media}"}
        return Request(name, "PATCH", f"{DEPLOYMENTS}/large?{query}", encode_json(value), headers)

    changed = build_deployment(pod_spec(env=build_env_vars(10_000, "w")[::-1]))
    yield build_patch_request("strategic merge", "strategic-merge-patch+json", changed)
    yield build_patch_request(
        "server-side apply", "apply-patch+yaml", changed, "dryRun=All&fieldManager=m&force=true"
    )
    pointer = "/spec/template/spec/containers/0/env/0"
    added = [{"op": "add", "path": pointer, "value": {"name": f"N{index}"}} for index in range(10_000)]
    yield build_patch_request("JSON patch", "json-patch+json", added)
    yield build_patch_request("small patch, large object", "merge-patch+json", {"spec": {"replicas": 2}}, "")


def read_requests() -> Iterator[Request]:
    def build_get_request(name: str, path: str, **headers: str) -> Request:
        return Request(
            name, "GET", path, None, {key.replace("_", "-"): value for key, value in headers.items()}
        )

    yield build_get_request("ConfigMaps as YAML", f"{CORE}/configmaps", Accept="application/yaml")
    terms = ",".join(f"k{index}!=v" for index in range(10_000))
    yield build_get_request("10,000 label terms", f"/api/v1/pods?labelSelector={quote(terms)}")
    terms = ",".join(f"metadata.name!={index}" for index in range(9000))
    yield build_get_request("9,000 field terms", f"/api/v1/pods?fieldSelector={quote(terms)}")
    initial = "watch=1&sendInitialEvents=true&resourceVersionMatch=NotOlderThan&timeoutSeconds=1"
    yield build_get_request("informer start", f"/api/v1/pods?{initial}", Accept=protobuf.MEDIA_TYPE)
    yield build_get_request("pods, protobuf", "/api/v1/pods", Accept=protobuf.MEDIA_TYPE)
    yield build_get_request("pods, gzip", "/api/v1/pods", Accept_Encoding="gzip")
    yield build_get_request("pods, table", "/api/v1/pods", Accept=TABLE)
    yield build_get_request("pods, pretty", "/api/v1/pods?pretty=true")
    yield build_get_request("Secrets, gzip", "/api/v1/secrets", Accept_Encoding="gzip")


def all_requests() -> Iterator[Request]:
    for group in (
        regex_backtracking_requests,
        large_body_requests,
        threshold_requests,
        patch_requests,
        read_requests,
    ):
        yield from group()
