"""Requests that store nothing retain no server memory, however large they or the responses are."""

import contextlib
from pathlib import Path

import pytest

from control_plane.client import config, rest
from tests.component.apiserver.running_server import Launcher, RunningServer, pod

pytestmark = pytest.mark.real_start  # These tests measure memory.

PODS = "/api/v1/namespaces/default/pods"
DRY = PODS + "?dryRun=All"
ROUNDS = 10
LENGTH = 900_000


def resident_memory_bytes(server: RunningServer) -> int:
    assert server.admin.get("/debug/pprof/heap?gc=1").status == 200
    status = Path(f"/proc/{server.process.pid}/status").read_text()
    return next(int(line.split()[1]) for line in status.splitlines() if line.startswith("RssAnon")) << 10


def pod_with_container(**fields):
    result = pod("p")
    result["spec"]["containers"][0].update(fields)
    return result


WAYS = {
    "a stranger's path": lambda server, text: server.anonymous.get(f"/{text}"),
    "a stranger's namespace": lambda server, text: server.anonymous.get(f"/api/v1/namespaces/{text}/pods"),
    "a stranger's Accept": lambda server, text: server.anonymous.get(PODS, Accept=f"{text}/b,*/*"),
    "a resource": lambda server, text: server.admin.get(f"/api/v1/{text}"),
    "a field selector": lambda server, text: server.admin.get(f"{PODS}?fieldSelector=metadata.name={text}"),
    "a user agent": lambda server, text: server.admin.request("POST", DRY, pod("p"), {"User-Agent": text}),
    "a label": lambda server, text: server.admin.post(DRY, pod("p", labels={"a": text})),
    "an annotation": lambda server, text: server.admin.post(DRY, pod("p", annotations={text: ""})),
    "a finalizer": lambda server, text: server.admin.post(DRY, pod("p", finalizers=[text])),
    "an image": lambda server, text: server.admin.post(DRY, pod_with_container(image=text)),
    "a container": lambda server, text: server.admin.post(DRY, pod_with_container(name=text)),
    "a variable": lambda server, text: server.admin.post(DRY, pod_with_container(env=[{"name": text}])),
    "a limit": lambda server, text: server.admin.post(
        DRY, pod_with_container(resources={"limits": {text: "1"}})
    ),
}


def test_long_request_strings_are_not_retained_in_memory(launch: Launcher, monkeypatch) -> None:
    # Each long text gets pages of its own, which go back with it: what is resident is what is kept.
    monkeypatch.setenv("MALLOC_MMAP_THRESHOLD_", "131072")
    server = launch()
    account = {"metadata": {"name": "default"}}
    assert server.admin.post("/api/v1/namespaces/default/serviceaccounts", account).status == 201
    grown = {}
    for name, send in WAYS.items():
        for number in range(ROUNDS + 2):
            if number == 2:
                before = resident_memory_bytes(server)
            assert send(server, f"n{number}".ljust(LENGTH, "x")).status < 500, name
        grown[name] = resident_memory_bytes(server) - before
    assert {name: size >> 20 for name, size in grown.items() if size > ROUNDS * LENGTH * 0.85} == {}


async def test_connection_does_not_retain_buffer_of_largest_response(launch: Launcher, monkeypatch):
    monkeypatch.setenv("MALLOC_MMAP_THRESHOLD_", "131072")
    server = launch()
    maps = "/api/v1/namespaces/default/configmaps"
    for number in range(3):
        large = {"metadata": {"name": f"c{number}"}, "data": {"a": "x" * LENGTH}}
        assert server.admin.post(maps, large).status == 201
    settings = config.load_kubeconfig(str(server.kubeconfig()))
    async with contextlib.AsyncExitStack() as stack:
        for number in range(ROUNDS + 1):
            if number == 1:
                before = resident_memory_bytes(server)
            client = await stack.enter_async_context(rest.Client(settings))
            for over_http2 in (False, True):
                assert len(await client.raw("GET", maps, beside_watches=over_http2)) > 3 * LENGTH
        assert resident_memory_bytes(server) - before < ROUNDS * LENGTH * 1.5
