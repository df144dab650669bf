"""Parsing request lines into request attributes."""

import pytest

from control_plane.api.errors import StatusError
from control_plane.apiserver.filters import request_info


@pytest.mark.parametrize(
    ("method", "target", "verb", "group", "namespace", "resource", "subresource", "name"),
    [
        ("GET", "/api/v1/namespaces", "list", "", "", "namespaces", "", ""),
        ("GET", "/api/v1/namespaces/other", "get", "", "other", "namespaces", "", "other"),
        ("PUT", "/api/v1/namespaces/o/finalize", "update", "", "o", "namespaces", "finalize", "o"),
        ("GET", "/api/v1/namespaces/other/pods", "list", "", "other", "pods", "", ""),
        ("GET", "/api/v1/namespaces/other/pods/foo", "get", "", "other", "pods", "", "foo"),
        ("HEAD", "/api/v1/namespaces/other/pods/foo", "get", "", "other", "pods", "", "foo"),
        ("GET", "/api/v1/pods?watch=true", "watch", "", "", "pods", "", ""),
        ("GET", "/api/v1/pods?watch=false", "list", "", "", "pods", "", ""),
        ("GET", "/api/v1/watch/namespaces/other/pods", "watch", "", "other", "pods", "", ""),
        ("GET", "/api/v1/watch/pods?fieldSelector=metadata.name%3Dfoo", "watch", "", "", "pods", "", ""),
        ("GET", "/api/v1/watch/nodes/foo/status", "watch", "", "", "nodes", "status", "foo"),
        ("GET", "/api/v1/namespaces//pods", "list", "", "", "pods", "", ""),
        ("GET", "/api/v1/pods?fieldSelector=metadata.name%3Dfoo&limit=x", "list", "", "", "pods", "", ""),
        ("DELETE", "/api/v1/pods?fieldSelector=metadata.name=a", "deletecollection", "", "", "pods", "", ""),
        ("GET", "/api/v1/pods?fieldSelector=metadata.name%3Dfoo", "list", "", "", "pods", "", "foo"),
        ("GET", "/api/v1/pods?fieldSelector=metadata.name%3D..", "list", "", "", "pods", "", ""),
        ("DELETE", "/api/v1/namespaces/other/pods", "deletecollection", "", "other", "pods", "", ""),
        ("DELETE", "/api/v1/namespaces/other/pods/foo", "delete", "", "other", "pods", "", "foo"),
        ("POST", "/api/v1/namespaces/other/pods", "create", "", "other", "pods", "", ""),
        ("POST", "/api/v1/namespaces/other/pods/foo/exec", "create", "", "other", "pods", "exec", "foo"),
        ("PATCH", "/apis/apps/v1/namespaces/other/deployments/foo/scale", "patch", "apps", "other",
         "deployments", "scale", "foo"),
        ("GET", "/api/v1/namespaces/other/services/http:foo:80/proxy/a/b", "get", "", "other", "services",
         "proxy", "http:foo:80"),
    ],
)  # fmt: skip
def test_resource_request_paths_parse_into_request_info(
    method: str,
    target: str,
    verb: str,
    group: str,
    namespace: str,
    resource: str,
    subresource: str,
    name: str,
) -> None:
    path, _, query = target.partition("?")
    info = request_info.parse(method, path, request_info.parse_query(query))
    assert info.is_resource_request
    actual = (info.verb, info.group, info.namespace, info.resource, info.subresource, info.name)
    assert actual == (verb, group, namespace, resource, subresource, name)


@pytest.mark.parametrize(
    "path", ["/", "/api", "/api/v1", "/apis", "/apis/apps", "/apis/apps/v1", "/healthz/x"]
)
def test_non_resource_requests_use_http_method_as_verb(path: str) -> None:
    info = request_info.parse("GET", path, {})
    assert (info.is_resource_request, info.verb, info.path) == (False, "get", path)


def test_watch_path_without_resource_is_rejected() -> None:
    with pytest.raises(StatusError) as raised:
        request_info.parse("GET", "/api/v1/watch", {})
    assert raised.value.message == "unable to determine kind and namespace from url, /api/v1/watch"


def test_streams_and_watches_are_long_running() -> None:
    for path in (
        "/api/v1/namespaces/a/pods/b/log",
        "/api/v1/nodes/a/proxy/",
        "/api/v1/namespaces/a/pods/b/exec",
    ):
        assert request_info.is_long_running(request_info.parse("GET", path, {}))
    assert request_info.is_long_running(request_info.parse("GET", "/api/v1/pods", {"watch": ["1"]}))
    assert not request_info.is_long_running(request_info.parse("GET", "/api/v1/pods", {}))


def test_query_values_are_decoded_and_semicolons_dropped() -> None:
    query = request_info.parse_query("command=sh&command=-c&command=echo+a%26b&x;y=1&empty")
    assert query == {"command": ["sh", "-c", "echo a&b"], "empty": [""]}
