"""List and watch options: all resourceVersion combinations, pagination, encodings and framing.

Source of the tables: kubernetes.io/docs/reference/using-api/api-concepts (resource versions), KEP-365,
KEP-3157.
"""

import contextlib
import gzip
import json
import ssl
from collections.abc import Iterator
from typing import Any
from urllib.parse import quote

import pytest
import websocket
import yaml

from control_plane.api import protobuf, protobuf_decoder
from control_plane.api.meta import GroupVersionKind
from tests.component.apiserver.protocol.frames import (
    PARTIAL,
    PROTOBUF,
    decode_watch_event,
    read_protobuf_event,
)
from tests.component.apiserver.protocol.interchange import compact_etcd, etcd_flags
from tests.component.apiserver.running_server import Client, Launcher, RunningServer
from tests.component.conftest import Etcd

PARTIAL_LIST = "as=PartialObjectMetadataList;g=meta.k8s.io;v=v1"
FAR = "999999999"


@pytest.fixture
def admin(apiserver: RunningServer) -> Client:
    return apiserver.admin


@pytest.fixture
def maps(admin: Client, namespace: str) -> str:
    """The path of five ConfigMaps, three of which are labeled as odd."""
    path = f"/api/v1/namespaces/{namespace}/configmaps"
    for number in range(5):
        labels = {"odd": "no" if number % 2 else "yes"}
        created = admin.post(path, {"metadata": {"name": f"map-{number}", "labels": labels}})
        assert created.status == 201
    return path


def item_names(response: Any) -> list[str]:
    return [item["metadata"]["name"] for item in response.json["items"]]


# Each row: query ({old}: a revision when two of the five existed; {now}: the list's), then what is seen:
# a number of items, or a status with a part of its message.
LISTS: list[tuple[str, int | tuple[int, str]]] = [
    ("", 5),
    ("resourceVersion=0", 5),
    ("resourceVersion={now}", 5),
    ("resourceVersion={old}", 5),
    ("resourceVersion={old}&resourceVersionMatch=NotOlderThan", 5),
    ("resourceVersion=0&resourceVersionMatch=NotOlderThan", 5),
    ("resourceVersion={old}&resourceVersionMatch=Exact", 2),
    ("resourceVersion={now}&resourceVersionMatch=Exact", 5),
    ("limit=3", 3),
    ("limit=3&resourceVersion={now}", 3),
    ("limit=3&resourceVersion={old}", 2),
    ("limit=3&resourceVersion={old}&resourceVersionMatch=Exact", 2),
    ("limit=3&resourceVersion={old}&resourceVersionMatch=NotOlderThan", 3),
    (
        "resourceVersionMatch=Exact",
        (422, "resourceVersionMatch is forbidden unless resourceVersion is provided"),
    ),
    ("resourceVersionMatch=NotOlderThan", (422, "forbidden unless resourceVersion is provided")),
    (
        "resourceVersion=0&resourceVersionMatch=Exact",
        (422, 'resourceVersionMatch \\"exact\\" is forbidden for resourceVersion \\"0\\"'),
    ),
    (
        "resourceVersion={now}&resourceVersionMatch=Newest",
        (422, 'Unsupported value: \\"Newest\\": supported values: \\"Exact\\", \\"NotOlderThan\\", \\"\\"'),
    ),
    (
        "continue={token}&resourceVersion={now}&resourceVersionMatch=Exact",
        (422, "resourceVersionMatch is forbidden when continue is provided"),
    ),
    (
        "continue={token}&resourceVersion={now}",
        (400, "specifying resource version is not allowed when using continue"),
    ),
    ("continue={token}", 2),
    ("continue={token}&resourceVersion=0", 2),
    ("continue={token}&limit=1", 1),
    ("continue=nonsense", (400, "continue key is not valid")),
    ("sendInitialEvents=true", (422, "sendInitialEvents is forbidden for list")),
    ("resourceVersion=abc", (400, "invalid syntax")),
    ("resourceVersion=-1", (400, "invalid syntax")),
    ("resourceVersion=18446744073709551616", (400, "value out of range")),
    ("limit=abc", (400, "strconv.ParseInt")),
    ("labelSelector=odd%3Dyes", 3),
    ("labelSelector=odd%20in%20(no)&limit=1", 1),
    ("labelSelector=%3D%3D", (400, "expected: !, identifier, or 'end of string'")),
    ("fieldSelector=metadata.name%3Dmap-3", 1),
    ("fieldSelector=data.k%3Dv", (400, '"data.k" is not a known field selector: only "metadata.name"')),
]


@pytest.fixture
def old(admin: Client, namespace: str) -> str:
    """A revision at which the first two ConfigMaps exist."""
    path = f"/api/v1/namespaces/{namespace}/configmaps"
    for number in range(2):
        labels = {"odd": "no" if number % 2 else "yes"}
        admin.post(path, {"metadata": {"name": f"map-{number}", "labels": labels}})
    return str(admin.get(path).json["metadata"]["resourceVersion"])


@pytest.mark.parametrize(("query", "expected"), LISTS, ids=[query or "nothing" for query, _ in LISTS])
def test_list_honors_resource_version_and_match_options(
    admin: Client, namespace: str, old: str, query: str, expected: int | tuple[int, str]
) -> None:
    path = f"/api/v1/namespaces/{namespace}/configmaps"
    for number in range(2, 5):
        labels = {"odd": "no" if number % 2 else "yes"}
        assert admin.post(path, {"metadata": {"name": f"map-{number}", "labels": labels}}).status == 201
    page = admin.get(f"{path}?limit=3").json["metadata"]
    filled = query.format(old=old, now=page["resourceVersion"], token=page["continue"])
    response = admin.get(f"{path}?{filled}")
    if isinstance(expected, int):
        assert response.status == 200, response.body
        assert len(response.json["items"]) == expected
    else:
        assert response.status == expected[0], response.body
        assert (
            response.json["kind"] == "Status" and expected[1].replace('\\"', '"') in response.json["message"]
        )


def test_remaining_item_count_is_set_unless_selector_is_used(admin: Client, maps: str) -> None:
    first_page = admin.get(f"{maps}?limit=2").json["metadata"]
    assert first_page["remainingItemCount"] == 3
    second_page = admin.get(f"{maps}?limit=2&continue={quote(first_page['continue'])}").json["metadata"]
    assert (
        second_page["remainingItemCount"] == 1
        and second_page["resourceVersion"] == first_page["resourceVersion"]
    )
    selected = admin.get(f"{maps}?limit=2&labelSelector=odd%3Dyes").json["metadata"]
    assert "continue" in selected and "remainingItemCount" not in selected
    assert "continue" not in admin.get(f"{maps}?limit=5").json["metadata"]


def test_paginated_list_is_consistent_while_objects_change(admin: Client, maps: str) -> None:
    first = admin.get(f"{maps}?limit=2").json
    admin.request("DELETE", f"{maps}/map-3")
    admin.post(maps, {"metadata": {"name": "map-9"}})
    last_page = admin.get(f"{maps}?continue={quote(first['metadata']['continue'])}")
    assert item_names(last_page) == ["map-2", "map-3", "map-4"]


def test_list_with_too_large_resource_version_waits_then_fails(admin: Client, maps: str) -> None:
    for path in (f"{maps}?resourceVersion={FAR}", f"{maps}/map-1?resourceVersion={FAR}"):
        response = admin.get(path)
        assert response.status == 504 and response.json["reason"] == "Timeout"
        assert response.json["message"].startswith(f"Timeout: Too large resource version: {FAR}, current: ")
        details = response.json["details"]
        assert details["retryAfterSeconds"] == 1 and response.headers["Retry-After"] == "1"
        assert details["causes"][0] == {
            "reason": "ResourceVersionTooLarge",
            "message": "Too large resource version",
        }


async def test_continue_token_works_on_another_server_until_compaction(launch: Launcher, etcd: Etcd) -> None:
    flags = etcd_flags(etcd)
    first = launch(**flags).admin
    maps = "/api/v1/namespaces/default/configmaps"
    for number in range(5):
        assert first.post(maps, {"metadata": {"name": f"map-{number}"}}).status == 201
    page = first.get(f"{maps}?limit=2").json["metadata"]
    for number in range(2, 5):
        assert first.request("DELETE", f"{maps}/map-{number}").status == 200
    first.post(maps, {"metadata": {"name": "map-9"}})
    query = f"{maps}?limit=2&continue={quote(page['continue'])}"
    # A server that was not there then asks etcd.
    second = launch(**flags).admin
    next_page = second.get(query)
    assert item_names(next_page) == ["map-2", "map-3"]
    assert next_page.json["metadata"]["resourceVersion"] == page["resourceVersion"]

    await compact_etcd(etcd)
    third = launch(**flags).admin
    expired = third.get(query)
    assert (expired.status, expired.json["reason"]) == (410, "Expired")
    assert expired.json["message"].startswith("The provided continue parameter is too old to display")
    token = expired.json["metadata"]["continue"]
    last_page = third.get(f"{maps}?continue={quote(token)}")
    assert item_names(last_page) == ["map-9"], "what there is now, from where the list stopped"
    assert int(last_page.json["metadata"]["resourceVersion"]) > int(page["resourceVersion"])
    exact = third.get(f"{maps}?resourceVersion={page['resourceVersion']}&resourceVersionMatch=Exact")
    assert exact.status == 410
    assert exact.json["message"] == "The resourceVersion for the provided list is too old."
    assert first.get(query).status == 410, "though the first server's cache remembers"


# -- watches

WATCHES: list[tuple[str, int | tuple[int, str]]] = [
    ("", 5),
    ("resourceVersion=0", 5),
    ("resourceVersion={now}", 0),
    ("resourceVersion={old}", 3),
    ("sendInitialEvents=true&resourceVersionMatch=NotOlderThan", 5),
    ("sendInitialEvents=true&resourceVersionMatch=NotOlderThan&resourceVersion={now}", 5),
    ("sendInitialEvents=false&resourceVersionMatch=NotOlderThan", 0),
    ("sendInitialEvents=false&resourceVersionMatch=NotOlderThan&resourceVersion={old}", 3),
    ("labelSelector=odd%3Dyes", 3),
    ("fieldSelector=metadata.name%3Dmap-3", 1),
    (
        "sendInitialEvents=true",
        (422, "sendInitialEvents requires setting resourceVersionMatch to NotOlderThan"),
    ),
    (
        "resourceVersionMatch=NotOlderThan&resourceVersion={now}",
        (422, "resourceVersionMatch is forbidden for watch unless sendInitialEvents is provided"),
    ),
    (
        "sendInitialEvents=true&resourceVersionMatch=Exact&resourceVersion={now}",
        (422, 'Unsupported value: \\"Exact\\": supported values: \\"NotOlderThan\\"'),
    ),
    ("resourceVersion=abc", (500, "invalid syntax")),
    ("labelSelector=%21", (400, "unable to parse requirement")),
]


@pytest.mark.parametrize(("query", "expected"), WATCHES, ids=[query or "nothing" for query, _ in WATCHES])
def test_watch_starts_at_requested_resource_version(
    admin: Client, namespace: str, old: str, query: str, expected: int | tuple[int, str]
) -> None:
    path = f"/api/v1/namespaces/{namespace}/configmaps"
    for number in range(2, 5):
        labels = {"odd": "no" if number % 2 else "yes"}
        admin.post(path, {"metadata": {"name": f"map-{number}", "labels": labels}})
    now = admin.get(path).json["metadata"]["resourceVersion"]
    filled = query.format(old=old, now=now)
    with admin.open("GET", f"{path}?watch=true&{filled}&timeoutSeconds=5") as response:
        if not isinstance(expected, int):
            assert response.status == expected[0]
            assert expected[1].replace('\\"', '"') in json.loads(response.read())["message"]
            return
        # A last object of the test's own, seen by every selector, ends the reading.
        admin.merge_patch(f"{path}/map-3", {"metadata": {"labels": {"odd": "yes", "last": "y"}}})
        event_count = 0
        while True:
            event = json.loads(response.readline())
            if event["object"]["metadata"].get("labels", {}).get("last"):
                break
            event_count += 1
        assert event_count == expected


def test_label_selector_watch_gives_same_events_in_every_encoding(admin: Client, maps: str) -> None:
    """Watches one sequence of changes as JSON, protobuf, metadata-only in both, and a Table."""
    base = f"{maps}?watch=true&labelSelector=odd%3Dyes&resourceVersion={{}}"
    version = admin.get(maps).json["metadata"]["resourceVersion"]
    steps = [
        ("map-0", {"data": {"a": "1"}}),
        ("map-0", {"metadata": {"labels": {"odd": "no"}}}),
        ("map-1", {"metadata": {"labels": {"odd": "yes"}}}),
    ]
    for name, patch in steps:
        assert admin.merge_patch(f"{maps}/{name}", patch).status == 200
    admin.request("DELETE", f"{maps}/map-1")
    expected = [("MODIFIED", "map-0"), ("DELETED", "map-0"), ("ADDED", "map-1"), ("DELETED", "map-1")]
    for accept in ("application/json", f"application/json;{PARTIAL}"):
        with admin.open("GET", base.format(version), headers={"Accept": accept}) as response:
            events = [json.loads(response.readline()) for _ in expected]
        assert [(event["type"], event["object"]["metadata"]["name"]) for event in events] == expected
    for accept in (PROTOBUF, f"{PROTOBUF};{PARTIAL}"):
        with admin.open("GET", base.format(version), headers={"Accept": accept}) as response:
            assert response.headers["Content-Type"] == f"{PROTOBUF};stream=watch"
            received = [event for _ in expected if (event := read_protobuf_event(response))]
        assert [(kind, obj["metadata"]["name"]) for kind, obj in received] == expected
    table = "application/json;as=Table;g=meta.k8s.io;v=v1"
    with admin.open(
        "GET", base.format(version), headers={"Accept": f"{PROTOBUF};as=Table,{table}"}
    ) as response:
        rows = [json.loads(response.readline()) for _ in expected]
    assert [(row["type"], row["object"]["rows"][0]["cells"][0]) for row in rows] == expected


@pytest.mark.parametrize("accept", [PROTOBUF, f"{PROTOBUF};{PARTIAL}"])
def test_initial_events_in_protobuf_end_with_a_bookmark(admin: Client, maps: str, accept: str) -> None:
    query = "watch=true&sendInitialEvents=true&allowWatchBookmarks=true&resourceVersionMatch=NotOlderThan"
    with admin.open("GET", f"{maps}?{query}", headers={"Accept": accept}) as response:
        events = [event for _ in range(6) if (event := read_protobuf_event(response))]
    assert [kind for kind, _ in events] == ["ADDED"] * 5 + ["BOOKMARK"]
    assert events[-1][1]["metadata"]["annotations"] == {"k8s.io/initial-events-end": "true"}


def test_table_watch_bookmark_marks_end_of_initial_events(admin: Client, maps: str) -> None:
    query = "watch=true&sendInitialEvents=true&allowWatchBookmarks=true&resourceVersionMatch=NotOlderThan"
    accept = "application/json;as=Table;g=meta.k8s.io;v=v1beta1"
    with admin.open("GET", f"{maps}?{query}&includeObject=Object", headers={"Accept": accept}) as response:
        events = [json.loads(response.readline()) for _ in range(6)]
    assert events[0]["object"]["apiVersion"] == "meta.k8s.io/v1beta1"
    assert events[0]["object"]["rows"][0]["object"]["kind"] == "ConfigMap"
    bookmark = events[-1]["object"]["rows"][0]["object"]["metadata"]
    assert bookmark["annotations"] == {"k8s.io/initial-events-end": "true"}


def test_watch_in_unsupported_media_type_returns_406(admin: Client, maps: str) -> None:
    response = admin.get(f"{maps}?watch=true", Accept="application/yaml")
    assert response.status == 406
    assert yaml.safe_load(response.body)["message"] == (
        "only the following media types are accepted: application/json;stream=watch, "
        "application/vnd.kubernetes.protobuf;stream=watch"
    )


@pytest.mark.parametrize("path", ["/api/v1/watch/namespaces/{}/configmaps", "/api/v1/watch/configmaps"])
def test_deprecated_watch_paths_still_work(admin: Client, namespace: str, maps: str, path: str) -> None:
    with admin.open("GET", path.format(namespace) + "?fieldSelector=metadata.name%3Dmap-2") as response:
        event = json.loads(response.readline())
    assert (event["type"], event["object"]["metadata"]["name"]) == ("ADDED", "map-2")
    with admin.open("GET", f"/api/v1/watch/namespaces/{namespace}/configmaps/map-4") as response:
        event = json.loads(response.readline())
    assert event["object"]["metadata"]["name"] == "map-4"


# -- WebSockets


@contextlib.contextmanager
def websocket_connection(server: RunningServer, path: str, **headers: str) -> Iterator[Any]:
    certificate, key = server.authority.issue("kubernetes-admin", ("system:masters",))
    options = {"ca_certs": str(server.authority.cafile), "certfile": certificate, "keyfile": key}
    socket = websocket.create_connection(
        server.url.replace("https", "wss") + path,
        sslopt={**options, "cert_reqs": ssl.CERT_REQUIRED},
        header=[f"{name}: {value}" for name, value in headers.items()],
        timeout=20,
    )
    try:
        yield socket
    finally:
        socket.shutdown()


def test_watch_works_over_websocket(apiserver: RunningServer, admin: Client, maps: str) -> None:
    version = admin.get(maps).json["metadata"]["resourceVersion"]
    with websocket_connection(apiserver, f"{maps}?watch=true&resourceVersion={version}") as socket:
        admin.merge_patch(f"{maps}/map-1", {"data": {"a": "b"}})
        opcode, data = socket.recv_data()
        event = json.loads(data)
        assert opcode == websocket.ABNF.OPCODE_TEXT
        assert (event["type"], event["object"]["data"]) == ("MODIFIED", {"a": "b"})
        socket.ping("still there?")
        admin.request("DELETE", f"{maps}/map-1")
        assert json.loads(socket.recv())["type"] == "DELETED"
    with websocket_connection(apiserver, f"{maps}?watch=true&timeoutSeconds=1", Accept=PROTOBUF) as socket:
        for _ in range(4):
            opcode, data = socket.recv_data()
            assert opcode == websocket.ABNF.OPCODE_BINARY and decode_watch_event(data)[0] == "ADDED"
        assert socket.recv_data()[0] == websocket.ABNF.OPCODE_CLOSE


def test_websocket_watch_from_expired_resource_version_reports_410(launch: Launcher) -> None:
    first = launch()
    first.stop()
    second = launch(secure_port=str(first.port))
    with websocket_connection(second, "/api/v1/namespaces?watch=true&resourceVersion=1") as socket:
        event = json.loads(socket.recv())
        assert socket.recv_data()[0] == websocket.ABNF.OPCODE_CLOSE
    assert (event["type"], event["object"]["code"]) == ("ERROR", 410)


# -- forms of whole answers


def test_protobuf_lists_include_list_metadata(admin: Client, maps: str) -> None:
    response = admin.get(f"{maps}?limit=2", Accept=PROTOBUF)
    assert response.headers["Content-Type"] == PROTOBUF
    fields = dict(protobuf_decoder.read_fields(response.body, 4, len(response.body)))
    assert isinstance(fields[2], bytes)
    parts = protobuf_decoder.read_fields(fields[2], 0, len(fields[2]))
    assert [number for number, _ in parts] == [1, 2, 2]
    decode_message = protobuf_decoder.message_decoder("io.k8s.apimachinery.pkg.apis.meta.v1.ListMeta")
    metadata = parts[0][1]
    assert isinstance(metadata, bytes)
    list_meta = decode_message(metadata, 0, len(metadata), 0)
    assert list_meta["remainingItemCount"] == 3 and list_meta["continue"]
    packed = admin.get(maps, Accept=f"{PROTOBUF};{PARTIAL_LIST}")
    assert packed.body.startswith(b"k8s\x00") and b"PartialObjectMetadataList" in packed.body
    older = admin.get(maps, Accept=f"{PROTOBUF};{PARTIAL_LIST}beta1").body
    raw = dict(protobuf_decoder.read_fields(older, 4, len(older)))[2]
    assert isinstance(raw, bytes)
    assert [number for number, _ in protobuf_decoder.read_fields(raw, 0, len(raw))] == [2, 1, 1, 1, 1, 1]


def test_a_large_list_in_protobuf_is_streamed_and_compressed(admin: Client, namespace: str) -> None:
    path = f"/api/v1/namespaces/{namespace}/configmaps"
    for number in range(120):
        admin.post(path, {"metadata": {"name": f"large-{number:03}"}, "data": {"k": "x" * 8000}})
    uncompressed = admin.get(path, Accept=PROTOBUF)
    assert len(uncompressed.body) > 900_000 and uncompressed.headers["Transfer-Encoding"] == "chunked"
    packed = admin.get(path, **{"Accept": PROTOBUF, "Accept-Encoding": "gzip"})
    assert packed.headers["Content-Encoding"] == "gzip"
    assert gzip.decompress(packed.body) == uncompressed.body
    unpacked = admin.get(path, **{"Accept": PROTOBUF, "Accept-Encoding": "gzip;q=0"})
    assert "Content-Encoding" not in unpacked.headers


def test_a_head_request_is_not_allowed_on_resources(admin: Client, maps: str) -> None:
    assert admin.request("HEAD", maps).status == 405
    assert admin.request("HEAD", f"{maps}/map-1").status == 405
    assert admin.request("HEAD", "/healthz").status == 200


@pytest.mark.parametrize("group", ["v1", "meta.k8s.io/v1", "apps/v1", "example.com/v1"])
def test_delete_options_accept_any_api_group(admin: Client, maps: str, group: str) -> None:
    options = {"kind": "DeleteOptions", "apiVersion": group, "preconditions": {"uid": "another"}}
    rejected = admin.request("DELETE", f"{maps}/map-1", options)
    assert rejected.status == 409, rejected.body
    raw = protobuf.encode_bare_message(options, GroupVersionKind("", "v1", "DeleteOptions"))
    body = protobuf.wrap_in_envelope(group, "DeleteOptions", raw)
    rejected = admin.request("DELETE", f"{maps}/map-1", body, {"Content-Type": PROTOBUF})
    assert rejected.status == 409, rejected.body
