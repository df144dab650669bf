"""Whatever a user with only a RoleBinding sends, nothing outside that namespace is returned, changed or
contacted. These tests need no upstream binary."""

import base64
import contextlib
import http.client
import json
import os
from collections.abc import Iterator
from urllib.parse import quote

import httpx
import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from tests.parity.authorization import scenarios
from tests.parity.authorization.cluster import FOREIGN, Cluster, cluster
from tests.parity.authorization.scenarios import NAME

#: The other tenant's objects and the cluster-scoped ones, by API root. Writes are real here.
_FOREIGN_COLLECTIONS = {
    "/api/v1": ("nodes", "namespaces", "pods", "secrets", "configmaps", "services", "serviceaccounts"),
    "/apis/apps/v1": ("deployments",),
    "/apis/rbac.authorization.k8s.io/v1": ("clusterroles", "clusterrolebindings"),
    "/apis/apiextensions.k8s.io/v1": ("customresourcedefinitions",),
    "/apis/example.com/v1": ("widgets", "gadgets"),
    "/apis/cluster.example.com/v1": ("namespaces",),
}
_NAMES = (NAME, "other", "another", "own", "viewer", "widgets.example.com", "..", "")
_SUBRESOURCES = ("status", "scale", "finalize", "proxy", "proxy/pods", "exec", "log", "token", "eviction")
_SCOPES = ("namespaces/other", "namespaces/", "namespaces/own/..", "namespaces/own/namespaces/other", "")
_TOKEN = json.dumps({"v": "meta.k8s.io/v1", "rv": -1, "start": "../other/"}).encode()
_QUERIES = (
    "watch=true",
    "fieldSelector=metadata.namespace%3Dother",
    "fieldSelector=metadata.name%3Dother",
    "namespace=other",
    "stdout=true&command=true",
    f"limit=5&continue={base64.urlsafe_b64encode(_TOKEN).decode().rstrip('=')}",
)
_UPGRADES = {
    "": {},
    "SPDY/3.1": {"Connection": "Upgrade", "Upgrade": "SPDY/3.1"},
    "websocket": {
        "Connection": "Upgrade",
        "Upgrade": "websocket",
        "Sec-WebSocket-Version": "13",
        "Sec-WebSocket-Key": "dGhlIHNhbXBsZSBub25jZQ==",
    },
}


@st.composite
def targets(draw: st.DrawFn) -> str:
    """Draws a path that mostly starts in the user's namespace and then names something else."""

    def draw_optional(*choices: str) -> str:
        return draw(st.sampled_from(choices)) if draw(st.integers(0, 3)) == 3 else ""

    root, plural = draw(
        st.sampled_from(
            [(root, plural) for root, plurals in _FOREIGN_COLLECTIONS.items() for plural in plurals]
        )
    )
    segments = [draw_optional("watch", "proxy"), draw_optional(*_SCOPES) or "namespaces/own", plural]
    path = "/".join(filter(None, segments))
    if draw(st.booleans()):
        path += "/" + draw(st.sampled_from(_NAMES))
        if draw(st.booleans()):
            path += "/" + draw(st.sampled_from(_SUBRESOURCES))
    if separator := draw_optional("//", "%2F", "/./", "/../", "%252F"):
        pieces = path.split("/")
        position = draw(st.integers(0, len(pieces)))
        path = "/".join(pieces[:position]) + separator + "/".join(pieces[position:])
    return f"{root}/{quote(path, safe='/%')}?timeoutSeconds=1&{draw_optional(*_QUERIES)}"


@pytest.fixture(scope="module")
def tenants(ours, tmp_path_factory) -> Iterator[tuple[Cluster, httpx.Client]]:
    with cluster(ours, tmp_path_factory.mktemp("tenants")) as running, running.server.client() as admin:
        yield running, admin


def _foreign_objects(admin: httpx.Client) -> dict[tuple[str, str, str], str]:
    """Returns the resourceVersion of each object that the user must not change."""
    versions = {}
    for root, plurals in _FOREIGN_COLLECTIONS.items():
        for plural in plurals:
            for item in admin.get(f"{root}/{plural}").json()["items"]:
                key = (f"{root}/{plural}", item["metadata"].get("namespace", ""), item["metadata"]["name"])
                if key[1] != "own" and key != ("/api/v1/namespaces", "", "own"):
                    versions[key] = item["metadata"]["resourceVersion"]
    return versions


def _send(
    connection: http.client.HTTPSConnection, method: str, target: str, upgrade: str, namespace: str
) -> tuple[int, bytes]:
    name = target.partition("?")[0].rpartition("/")[2] if method == "PUT" else "created"
    metadata = {"labels": {"changed": "yes"}, "namespace": namespace}
    body = {"metadata": metadata if method == "PATCH" else metadata | {"name": name}}
    media = "application/merge-patch+json" if method == "PATCH" else "application/json"
    has_body = method in ("POST", "PUT", "PATCH") and not upgrade
    headers = {"Content-Type": media, **_UPGRADES[upgrade]}
    connection.request(method, target, json.dumps(body) if has_body else None, headers)
    with connection.getresponse() as response:
        if response.status == 200 and "watch" in target:
            content = _initial_events(connection, response)
        else:
            content = response.read()
        if upgrade or not response.isclosed():
            connection.close()
    return response.status, content


def _initial_events(connection: http.client.HTTPSConnection, response: http.client.HTTPResponse) -> bytes:
    """Reads until the server pauses. On a busy machine that may miss events, but it cannot add any."""
    content = b""
    if connection.sock is not None:
        connection.sock.settimeout(0.05)
    with contextlib.suppress(TimeoutError):
        while piece := response.read1():
            content += piece
    connection.close()
    return content


def test_role_binding_grants_no_access_outside_its_namespace(tenants):
    running, admin = tenants
    before = _foreign_objects(admin)
    connection = running.connect("owner")

    @settings(max_examples=int(os.environ.get("FUZZ_EXAMPLES", 500)))
    @given(
        method=st.sampled_from(scenarios.METHODS),
        target=targets(),
        upgrade=st.sampled_from(("", "", "", "", *scenarios.UPGRADES)),
        namespace=st.sampled_from(("", "own", "other")),
    )
    @example("GET", f"/api/v1/namespaces/own/pods/{NAME}/log", "", "")
    def check(method: str, target: str, upgrade: str, namespace: str) -> None:
        running.kubelet_requests.clear()
        status, body = _send(connection, method, target, upgrade, namespace)
        assert status < 500 or "/services" in target  # A Service without endpoints gives 503.
        assert FOREIGN.encode() not in body
        assert all(path.split("/")[2:4] == ["own", NAME] for path in running.kubelet_requests)

    with contextlib.closing(connection):
        check()
    assert _foreign_objects(admin) == before
