"""Static pods from a URL, served from this machine."""

import asyncio
import json
import logging
from collections.abc import AsyncIterator
from typing import Any

import pytest

from control_plane.lib.clock import FakeClock
from control_plane.lib.http import server as http
from control_plane.node.kubelet.pods import static_url

POD = "apiVersion: v1\nkind: Pod\nmetadata: {name: %s}\nspec:\n  containers: [{name: c, image: i}]\n"
SECRET = "Bearer 0123"


def pod_list_json(*names: str) -> bytes:
    items = [
        {"metadata": {"name": name}, "spec": {"containers": [{"name": "c", "image": "i"}]}} for name in names
    ]
    return json.dumps({"apiVersion": "v1", "kind": "PodList", "items": items}).encode()


class SleepSignalingClock(FakeClock):
    """A fake clock that sets ``sleep_started`` whenever a new sleep starts."""

    def __init__(self) -> None:
        super().__init__()
        self.sleep_started = asyncio.Event()

    async def sleep(self, seconds: float) -> None:
        self.sleep_started.set()
        await super().sleep(seconds)


class ManifestServer:
    """``answer`` is the response to the next request. With ``hangs``, no response is sent."""

    def __init__(self) -> None:
        self.hangs = False
        self.answer = http.text_response("", 404)
        self.requests: list[http.Request] = []
        self.clock = SleepSignalingClock()
        self.updates: list[list[str]] = []
        self.pods: dict[str, Any] = {}

    async def serve(self, request: http.Request) -> http.Response:
        self.requests.append(request)
        if self.hangs:
            await asyncio.sleep(3600)
        return self.answer

    def on_pods_update(self, pods: dict[str, Any]) -> None:
        self.pods = pods
        self.updates.append(sorted(pod["metadata"]["name"] for pod in pods.values()))

    async def poll_with_response(self, response: http.Response | bytes | str) -> None:
        """Lets the source poll once more, and waits until it has processed the response."""
        body = response.encode() if isinstance(response, str) else response
        self.answer = http.Response(body) if isinstance(body, bytes) else body
        self.clock.sleep_started.clear()
        await self.clock.advance(20)
        async with asyncio.timeout(10):
            await self.clock.sleep_started.wait()


@pytest.fixture
async def site(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[ManifestServer]:
    """A URL source whose first request has been rejected."""
    monkeypatch.setattr(static_url, "_SECONDS", 1.0)
    manifest_server = ManifestServer()
    server = http.Server(manifest_server.serve)
    port = await server.start("127.0.0.1", 0)
    url = f"http://127.0.0.1:{port}/pods?key=0123"
    source = static_url.UrlSource(
        url, {"Authorization": [SECRET], "X-A": ["1", "2"]}, "N1", 20, manifest_server.clock
    )
    task = asyncio.create_task(source.run(manifest_server.on_pods_update))
    async with asyncio.timeout(10):
        await manifest_server.clock.sleep_started.wait()
    assert not source.has_synced
    yield manifest_server
    task.cancel()
    await asyncio.gather(task, return_exceptions=True)
    await server.stop()


async def test_manifest_url_accepts_pod_or_pod_list_in_yaml_or_json(site: ManifestServer) -> None:
    await site.poll_with_response(POD % "a")
    (pod,) = site.pods.values()
    assert pod["metadata"]["annotations"]["kubernetes.io/config.source"] == "http"
    assert "tolerations" not in pod["spec"]
    await site.poll_with_response(pod_list_json("a", "b", "a"))
    assert site.updates == [["a-n1"], ["a-n1", "b-n1"]]
    assert site.requests[0].headers.getall("x-a") == ["1", "2"]
    assert site.requests[0].headers["authorization"] == SECRET


async def test_static_pods_survive_bad_response_and_are_removed_by_empty_one(site: ManifestServer) -> None:
    await site.poll_with_response(pod_list_json("a", "b"))
    broken = pod_list_json("a").replace(b'[{"name": "c", "image": "i"}]', b'["c"]')
    for response in (http.text_response("", 500), b"{", b"[]", b"x: &x [*x]", broken, pod_list_json("")):
        await site.poll_with_response(response)
    assert site.updates == [["a-n1", "b-n1"]]
    await site.poll_with_response(b"")
    await site.poll_with_response(pod_list_json("a", "b"))
    assert site.updates[1:] == [[], ["a-n1", "b-n1"]]


async def test_oversized_or_unfinished_manifest_response_is_rejected(
    site: ManifestServer, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    await site.poll_with_response(pod_list_json("a"))
    monkeypatch.setattr(static_url, "_LIMIT", 100)
    await site.poll_with_response(pod_list_json("a", "b"))
    assert "the response has 100 bytes or more" in caplog.text
    site.hangs = True
    await site.poll_with_response(b"")
    assert "no complete response within 1 seconds" in caplog.text
    assert site.updates == [["a-n1"]]


async def test_manifest_url_headers_are_not_logged_or_sent_to_other_hosts(
    site: ManifestServer, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.DEBUG)
    port = site.requests[0].headers["host"].rpartition(":")[2]
    await site.poll_with_response(
        http.Response(status=302, headers=[("Location", f"http://localhost:{port}/?key=0123")])
    )
    assert ["authorization" in request.headers for request in site.requests] == [True, True, *[False] * 9]
    assert "stopped after 10 redirects" in caplog.text
    assert "0123" not in caplog.text
