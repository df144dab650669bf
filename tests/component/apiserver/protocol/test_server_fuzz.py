"""A running server responds to every malformed request, and never with an internal error."""

import base64
import contextlib
import http.client
import json
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from urllib.parse import quote, urlencode

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from control_plane.api import schema, scheme
from control_plane.api.meta import GroupVersionKind
from tests.component.apiserver.running_server import RunningServer, pod
from tests.support.fuzzing import (
    EXAMPLE,
    EXAMPLES,
    fuzzed,
    mutants_of,
    objects_of,
    operations,
    replace_at_path,
    values,
)

VALUES = json.loads((Path(__file__).parents[1] / "storage" / "upstream_values.json").read_text())
PROTOBUF = "application/vnd.kubernetes.protobuf"
SCALERS = "namespaces/{}/horizontalpodautoscalers"
COLLECTIONS = {
    "/registry/pods/old/web": "/api/v1/namespaces/{}/pods",
    "/registry/configmaps/old/settings": "/api/v1/namespaces/{}/configmaps",
    "/registry/secrets/old/bytes": "/api/v1/namespaces/{}/secrets",
    "/registry/services/specs/old/web": "/api/v1/namespaces/{}/services",
    "/registry/deployments/old/web": "/apis/apps/v1/namespaces/{}/deployments",
    "/registry/leases/kube-node-lease/node-1": "/apis/coordination.k8s.io/v1/namespaces/{}/leases",
    "/registry/minions/node-1": "/api/v1/nodes",
    "/registry/horizontalpodautoscalers/old/web": f"/apis/autoscaling/v1/{SCALERS}",
    "/registry/horizontalpodautoscalers/old/web-2": f"/apis/autoscaling/v2/{SCALERS}",
    "/registry/endpointslices/old/web-1": "/apis/discovery.k8s.io/v1/namespaces/{}/endpointslices",
    "/registry/roles/old/reader": "/apis/rbac.authorization.k8s.io/v1/namespaces/{}/roles",
}
SCHEMA = {
    "type": "object",
    "properties": {
        "spec": {
            "type": "object",
            "required": ["size"],
            "properties": {
                "size": {"type": "integer", "minimum": 1, "default": 3},
                "port": {"x-kubernetes-int-or-string": True},
                "names": {"type": "array", "items": {"type": "string", "maxLength": 9}, "maxItems": 9},
                "parts": {
                    "type": "array",
                    "maxItems": 9,
                    "x-kubernetes-list-type": "map",
                    "x-kubernetes-list-map-keys": ["name"],
                    "items": {
                        "type": "object",
                        "required": ["name"],
                        "properties": {"name": {"type": "string"}, "weight": {"type": "number"}},
                    },
                },
                "any": {"type": "object", "x-kubernetes-preserve-unknown-fields": True},
                "when": {"type": "string", "format": "date-time", "nullable": True},
            },
            "x-kubernetes-validations": [{"rule": "self.size < 10 || has(self.names)", "message": "no"}],
        },
        "status": {"type": "object", "additionalProperties": {"type": "string"}},
    },
}
DEFINITION = {
    "apiVersion": "apiextensions.k8s.io/v1",
    "kind": "CustomResourceDefinition",
    "metadata": {"name": "things.fuzz.example.com"},
    "spec": {
        "group": "fuzz.example.com",
        "scope": "Namespaced",
        "names": {"plural": "things", "kind": "Thing", "shortNames": ["th"]},
        "versions": [
            {
                "name": "v1",
                "served": True,
                "storage": True,
                "schema": {"openAPIV3Schema": SCHEMA},
                "subresources": {"status": {}},
                "additionalPrinterColumns": [{"name": "Size", "type": "integer", "jsonPath": ".spec.size"}],
                "selectableFields": [{"jsonPath": ".spec.size"}],
            }
        ],
    },
}
THING = {
    "apiVersion": "fuzz.example.com/v1",
    "kind": "Thing",
    "metadata": {"name": "target"},
    "spec": {
        "size": 4,
        "port": "web",
        "names": ["a", "b"],
        "parts": [{"name": "one", "weight": 1.5}, {"name": "two"}],
        "any": {"thing": [1, {"goes": None}]},
        "when": "2026-01-01T00:00:00Z",
    },
}
OTHER = replace_at_path(
    replace_at_path(DEFINITION, ("metadata", "name"), "others.fuzz.example.com"),
    ("spec", "names"),
    {"plural": "others", "kind": "Other"},
)
THINGS = "/apis/fuzz.example.com/v1/namespaces/fuzz/things"
DEFINITIONS = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"
PATCHES = (
    "application/json-patch+json",
    "application/merge-patch+json",
    "application/strategic-merge-patch+json",
    "application/apply-patch+yaml",
)


class Prober:
    """One connection, opened again when the server has closed it."""

    def __init__(self, server: RunningServer, namespace: str) -> None:
        self.server = server
        self.namespace = namespace
        admin = server.admin
        self._connection = http.client.HTTPSConnection(
            "127.0.0.1", server.port, context=admin.context, timeout=20
        )

    def probe(self, method: str, path: str, body: bytes = b"", **headers: str) -> int:
        try:
            status = self._request(method, path, body, headers)
        except http.client.RemoteDisconnected, ConnectionError, http.client.CannotSendRequest:
            self._connection.close()
            status = self._request(method, path, body, headers)
        # An apply that does not fit the schema, a binding without a target, a resourceVersion that is no
        # number: upstream too says 500 to these, and gives no reason. An internal error has one.
        is_expected_500 = status == 500 and b'"reason"' not in self.answer
        assert status < 500 or is_expected_500, f"{method} {path} {body[:2000]!r} {self.answer[:500]!r}"
        return status

    def _request(self, method: str, path: str, body: bytes, headers: dict[str, str]) -> int:
        self._connection.request(method, path, body, headers)
        response = self._connection.getresponse()
        self.answer = response.read()
        return response.status

    def close(self) -> None:
        self._connection.close()


@pytest.fixture(scope="module")
def prober(apiserver: RunningServer) -> Iterator[Prober]:
    admin = apiserver.admin
    admin.post("/api/v1/namespaces", {"metadata": {"name": "fuzz"}})
    admin.post("/api/v1/namespaces/fuzz/serviceaccounts", {"metadata": {"name": "default"}})
    assert admin.post("/api/v1/namespaces/fuzz/pods", pod("target")).status == 201
    deployment = replace_at_path(
        VALUES["/registry/deployments/old/web"]["json"], ("metadata",), {"name": "target"}
    )
    assert admin.post("/apis/apps/v1/namespaces/fuzz/deployments", deployment).status == 201
    assert admin.post(DEFINITIONS, DEFINITION).status == 201
    deadline = time.monotonic() + 60
    while admin.post(THINGS, THING).status == 404:
        assert time.monotonic() < deadline, "the custom resource is not served"
    with contextlib.closing(Prober(apiserver, "fuzz")) as prober:
        yield prober
    admin.request("DELETE", f"{DEFINITIONS}/{DEFINITION['metadata']['name']}")  # type: ignore[index]


@pytest.mark.parametrize("key", sorted(COLLECTIONS))
def test_mutated_objects_cause_no_server_error(prober: Prober, key: str) -> None:
    original = VALUES[key]["json"]
    metadata = {"name": original["metadata"]["name"], "labels": {"a": "b"}, "annotations": {"c": "d"}}
    path = COLLECTIONS[key].format(prober.namespace) + "?dryRun=All"

    @fuzzed
    @given(mutants_of({**original, "metadata": metadata}))
    def post(obj: Any) -> None:
        prober.probe("POST", path, json.dumps(obj).encode(), **{"Content-Type": "application/json"})

    post()


@pytest.mark.parametrize(
    ("path", "example"),
    [(DEFINITIONS, OTHER), (THINGS, THING)],
    ids=["definitions", "custom resources"],
)
def test_mutated_crds_and_custom_resources_cause_no_server_error(
    prober: Prober, path: str, example: Any
) -> None:
    @fuzzed
    @given(mutants_of(example))
    def post(obj: Any) -> None:
        prober.probe(
            "POST", f"{path}?dryRun=All", json.dumps(obj).encode(), **{"Content-Type": "application/json"}
        )

    post()


@pytest.mark.parametrize("media", [media for media in PATCHES if "strategic" not in media])
def test_fuzzed_custom_resource_patches_cause_no_server_error(prober: Prober, media: str) -> None:
    bodies = operations if "json-patch" in media else mutants_of(THING) | values

    @fuzzed
    @given(bodies)
    @example([{"op": "replace", "path": "", "value": []}])
    def send(body: Any) -> None:
        query = "?dryRun=All" + ("&fieldManager=f&force=true" if "apply" in media else "")
        prober.probe("PATCH", f"{THINGS}/target{query}", json.dumps(body).encode(), **{"Content-Type": media})

    send()


@pytest.mark.parametrize("media", PATCHES)
@pytest.mark.parametrize(
    "path", ["/api/v1/namespaces/fuzz/pods/target", "/apis/apps/v1/namespaces/fuzz/deployments/target"]
)
def test_fuzzed_patches_cause_no_server_error(prober: Prober, media: str, path: str) -> None:
    original = EXAMPLE if path.endswith("pods/target") else VALUES["/registry/deployments/old/web"]["json"]
    metadata = {"name": "target", "namespace": "fuzz"}
    bodies = operations if "json-patch" in media else mutants_of({**original, "metadata": metadata}) | values

    @fuzzed
    @given(bodies)
    @example([{"op": "replace", "path": "", "value": []}])
    def send(body: Any) -> None:
        query = "?dryRun=All" + ("&fieldManager=f&force=true" if "apply" in media else "")
        prober.probe("PATCH", path + query, json.dumps(body).encode(), **{"Content-Type": media})

    send()


@pytest.mark.parametrize("media", [*PATCHES, "application/json", "application/yaml", PROTOBUF])
def test_pathological_bodies_cause_no_server_error(prober: Prober, media: str) -> None:
    path = "/api/v1/namespaces/fuzz/pods"
    for body in (
        b"[" * 100_000,
        b'{"metadata":' * 100_000,
        b"",
        b"null",
        b"{}",
        b"\xff\xfe",
        b"k8s\x00\xff\xff\xff",
        b'{"metadata":{"name":"' + b"a" * 1_000_000 + b'"}}',
        b'{"spec":{"priority":' + b"9" * 100_000 + b"}}",
        b'[{"op":"add","path":"/' + b"a/" * 100_000 + b'","value":1}]',
        b'[{"op":"test","path":"","value":{}}]',
        b"[" + b'{"op":"copy","from":"/spec","path":"/spec/containers/-"},' * 3000 + b"{}]",
    ):
        if media in PATCHES:
            query = "?dryRun=All" + ("&fieldManager=f&force=true" if "apply" in media else "")
            prober.probe("PATCH", f"{path}/target{query}", body, **{"Content-Type": media})
        else:
            prober.probe("POST", f"{path}?dryRun=All", body, **{"Content-Type": media})
    assert prober.probe("GET", "/readyz") == 200


@fuzzed
@given(data=st.data())
def test_corrupted_protobuf_causes_no_server_error(prober: Prober, data: st.DataObject) -> None:
    key = data.draw(st.sampled_from(sorted(COLLECTIONS)))
    body = bytearray(base64.b64decode(VALUES[key]["protobuf"]))
    for position, byte in data.draw(
        st.lists(st.tuples(st.integers(4, len(body) - 1), st.integers(0, 255)), max_size=4)
    ):
        body[position] = byte
    path = COLLECTIONS[key].format(prober.namespace) + "?dryRun=All"
    prober.probe("POST", path, bytes(body), **{"Content-Type": PROTOBUF})


_PARAMETERS = (
    "limit",
    "continue",
    "resourceVersionMatch",
    "dryRun",
    "pretty",
    "sendInitialEvents",
    "fieldManager",
    "fieldValidation",
    "force",
    "labelSelector",
    "fieldSelector",
    "propagationPolicy",
    "gracePeriodSeconds",
    "orphanDependents",
    "includeObject",
    "timeout",
    "allowWatchBookmarks",
)
_ACCEPTS = (
    "",
    "*/*",
    "application/yaml",
    PROTOBUF,
    "application/json;as=Table;g=meta.k8s.io;v=v1",
    f"{PROTOBUF};as=PartialObjectMetadata;g=meta.k8s.io;v=v1",
    "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1beta1",
    ";;;,,,",
    "application/json;q=x",
)


@fuzzed
@given(
    st.sampled_from(["GET", "DELETE", "PUT", "POST", "PATCH", "OPTIONS", "HEAD"]),
    st.sampled_from(
        [
            "/api/v1/namespaces/fuzz/pods",
            "/api/v1/namespaces/fuzz/pods/missing",
            "/apis/apps/v1/deployments",
            "/api/v1/nodes",
            "/apis/{}",
            "/api/v1/namespaces/{}",
            "/api/v1/namespaces/fuzz/{}",
            "/api/v1/{}",
            "/{}",
            "/openapi/v3/{}",
            "/api/v1/namespaces/fuzz/pods/target/{}",
        ]
    ),
    st.text(max_size=12),
    st.dictionaries(st.sampled_from(_PARAMETERS), st.text(max_size=12), max_size=4),
    st.sampled_from(_ACCEPTS),
)
def test_fuzzed_paths_and_queries_cause_no_server_error(
    prober: Prober, method: str, path: str, text: str, query: dict[str, str], accept: str
) -> None:
    if method == "DELETE":
        query = {**query, "dryRun": "All"}
    filled = path.replace("{}", quote(text, safe="")) + ("?" + urlencode(query) if query else "")
    prober.probe(method, filled, Accept=accept)


CREATABLE = [
    resource
    for resource in scheme.RESOURCES
    if "create" in resource.verbs
    and schema.definition_of(GroupVersionKind(resource.group, resource.version, resource.kind))
]


@pytest.mark.parametrize("resource", CREATABLE, ids=lambda resource: f"{resource.resource}.{resource.group}")
def test_fuzzed_objects_of_every_kind_cause_no_server_error(
    prober: Prober, resource: scheme.Resource
) -> None:
    """The objects decode correctly, but have any unusual values that their types allow."""
    kind = GroupVersionKind(resource.group, resource.version, resource.kind)
    start = f"/apis/{resource.group}" if resource.group else "/api"
    space = "namespaces/fuzz/" if resource.namespaced else ""
    path = f"{start}/{resource.version}/{space}{resource.resource}?dryRun=All"

    @settings(fuzzed, max_examples=max(EXAMPLES // 10, 5))
    @given(objects_of(schema.definition_of(kind) or "", 7))
    def post(obj: Any) -> None:
        body = {**obj, "metadata": {"name": "odd", "labels": {"a": "b"}}}
        prober.probe("POST", path, json.dumps(body).encode(), **{"Content-Type": "application/json"})

    post()


def test_server_memory_stays_bounded_after_fuzzing(prober: Prober) -> None:
    status = Path(f"/proc/{prober.server.process.pid}/status").read_text()
    resident = next(int(line.split()[1]) for line in status.splitlines() if line.startswith("VmRSS"))
    assert resident < 300 * 1024
    assert prober.probe("GET", "/readyz") == 200
