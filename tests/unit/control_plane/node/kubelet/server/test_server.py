"""Log lines, the ports, and what a request means to the authorizer."""

import asyncio
import io
import ssl
from datetime import UTC, datetime
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest

from control_plane.api.errors import StatusError
from control_plane.client import rest
from control_plane.lib.clock import FakeClock
from control_plane.lib.http import server as http
from control_plane.lib.http.client import Pool
from control_plane.node.kubelet import config, options
from control_plane.node.kubelet.assembly import server
from control_plane.node.kubelet.certificates import keys
from control_plane.node.kubelet.cri import client, state
from control_plane.node.kubelet.server import authorization_attributes, listener, logs, tunnel
from tests.ports import free_port

NOW = datetime(2026, 1, 1, 0, 1, 0, tzinfo=UTC)
LINES = [
    b"2026-01-01T00:00:00.123456789Z stdout F first\n",
    b"2026-01-01T00:00:30Z stderr P half-\n",
    b"2026-01-01T00:00:30Z stderr F line\n",
    b"2026-01-01T00:00:59.5+00:00 stdout F last\n",
]


async def read(path: Path, **options: object) -> bytes:
    log_options = logs.LogOptions(**options)  # type: ignore[arg-type]
    return b"".join([chunk async for chunk in logs.read(str(path), log_options, lambda: False)])


@pytest.mark.parametrize(("lines", "offset"), [(0, 12), (1, 8), (2, 4), (3, 0), (9, 0)])
def test_tail_offset_points_to_start_of_first_tail_line(lines: int, offset: int) -> None:
    assert logs.tail_offset(io.BytesIO(b"abc\nabc\nabc\n"), 12, lines) == offset


async def test_log_reader_joins_partial_lines_and_applies_options(tmp_path: Path) -> None:
    path = tmp_path / "0.log"
    path.write_bytes(b"".join(LINES))
    assert await read(path) == b"first\nhalf-line\nlast\n"
    assert await read(path, tail=1) == b"last\n"
    assert await read(path, limit=8) == b"first\nha"
    assert await read(path, since=datetime(2026, 1, 1, 0, 0, 30, tzinfo=UTC)) == b"half-line\nlast\n"
    assert (await read(path, timestamps=True)).startswith(b"2026-01-01T00:00:00.123456789Z first\n")


async def test_log_follow_ends_when_container_exits(tmp_path: Path) -> None:
    path = tmp_path / "0.log"
    path.write_bytes(LINES[0])
    calls = 0

    def running() -> bool:
        nonlocal calls
        calls += 1
        if calls == 3:
            with path.open("ab") as stream:
                stream.write(LINES[3])
        return calls < 3

    options = logs.LogOptions(follow=True)
    assert b"".join([chunk async for chunk in logs.read(str(path), options, running)]) == b"first\nlast\n"


def test_log_options_are_parsed_from_query() -> None:
    parsed = logs.parse_options(
        {"follow": "true", "tailLines": "5", "sinceSeconds": "30", "limitBytes": "9"}, NOW
    )
    assert (parsed.follow, parsed.tail, parsed.limit) == (True, 5, 9)
    assert parsed.since == datetime(2026, 1, 1, 0, 0, 30, tzinfo=UTC)
    with pytest.raises(ValueError, match="limitBytes"):
        logs.parse_options({"limitBytes": "0"}, NOW)


_ENDED = {"terminated": {"exitCode": 1, "containerID": "containerd://old"}}


@pytest.mark.parametrize(
    ("told", "previous", "expected"),
    [
        ({"state": {"running": {}}, "containerID": "containerd://old"}, False, "old"),
        ({"state": _ENDED}, False, "old"),
        ({"state": {"waiting": {"reason": "CrashLoopBackOff"}}, "lastState": _ENDED}, False, "old"),
        ({"state": {"running": {}}, "lastState": _ENDED}, True, "old"),
        ({"state": _ENDED}, True, 'previous terminated container "c" in pod "p" not found'),
        ({"state": {"terminated": {"exitCode": 137}}}, False, 'container "c" in pod "p" is terminated'),
        ({"state": {"waiting": {"reason": "ErrImagePull"}}}, False, "image can't be pulled"),
        ({"state": {"waiting": {"reason": "ImagePullBackOff"}}}, False, "trying and failing to pull image"),
        ({"state": {"waiting": {"reason": "PodInitializing"}}}, False, "waiting to start: PodInitializing"),
        ({"state": {"waiting": {}}}, False, 'container "c" in pod "p" is waiting to start - no logs yet'),
        ({"name": "other"}, False, 'container "c" in pod "p" is not available'),
    ],
)
def test_log_request_selects_container_instance_or_explains_why_not(
    told: dict[str, Any], previous: bool, expected: str
) -> None:
    pod = {"metadata": {"name": "p"}, "status": {"containerStatuses": [{"name": "c", **told}]}}
    old = state.ContainerStatus(id="old", name="c", sandbox_id="s", state=state.State.EXITED)
    log_source = logs.select_log_container("c", pod, [old], previous=previous)
    if isinstance(log_source, str):
        assert expected in log_source
    else:
        assert log_source.id == expected


def test_exec_tty_disables_stderr_and_request_without_streams_is_rejected() -> None:
    parsed = tunnel.parse_exec_options({"input": ["1"], "error": ["1"], "tty": ["1"]})
    assert parsed == {"stdin": True, "stdout": False, "stderr": False, "tty": True}
    with pytest.raises(StatusError):
        tunnel.parse_exec_options({})


@pytest.mark.parametrize(
    ("method", "path", "verb", "subresources"),
    [
        ("GET", "/stats/summary", "get", ["stats"]),
        ("GET", "/metrics/resource", "get", ["metrics"]),
        ("GET", "/pods", "get", ["pods", "proxy"]),
        ("POST", "/exec/ns/p/c", "create", ["proxy"]),
        ("GET", "/logs/x", "get", ["log"]),
        ("GET", "/flagz", "get", ["configz", "flagz", "proxy"]),
        ("GET", "/statsless", "get", ["proxy"]),
    ],
)
def test_kubelet_paths_map_to_node_subresources_for_authorization(
    method: str, path: str, verb: str, subresources: list[str]
) -> None:
    attributes = [
        entry["resourceAttributes"]
        for entry in authorization_attributes.request_attributes(method, path, "n")
    ]
    assert [entry["subresource"] for entry in attributes] == subresources
    assert {entry["verb"] for entry in attributes} == {verb}


async def test_log_preserves_carriage_returns(tmp_path: Path) -> None:
    path = tmp_path / "0.log"
    path.write_bytes(b"2026-01-01T00:00:00Z stdout F 10 %\r50 %\r100 %\n2026-01-01T00:00:01Z stdout F done\n")
    assert await read(path) == b"10 %\r50 %\r100 %\ndone\n"


class Api:
    """An API server that authenticates every token and denies every request."""

    def __init__(self) -> None:
        self.review_kinds: list[str] = []

    async def create(self, resource: Any, _: dict[str, Any]) -> dict[str, Any]:
        self.review_kinds.append(resource.kind)
        return {"status": {"authenticated": True, "user": {"username": "u"}, "allowed": False}}


def listener_with(**fields: Any) -> tuple[listener.Listener, Api, FakeClock]:
    head = {"apiVersion": config.API_VERSION, "kind": "KubeletConfiguration"}
    kubelet_options = options.Options(config=config.decode({**head, **fields}, "c"), node_name="n")
    api, clock, unused = Api(), FakeClock(), cast(Any, None)
    return (
        listener.Listener(
            unused,
            server.build_delegated_auth(cast(Any, api), kubelet_options.config, clock),
            kubelet_options,
            (),
        ),
        api,
        clock,
    )


async def rejection_status(kubelet_listener: listener.Listener) -> int:
    with pytest.raises(StatusError) as raised:
        await kubelet_listener._authorize_request("GET", "/metrics", None, {"Authorization": "Bearer t"})
    return raised.value.code


async def test_bearer_token_gets_401_when_authentication_webhook_is_disabled() -> None:
    kubelet_listener, api, _ = listener_with(authentication={"webhook": {"enabled": False}})
    assert await rejection_status(kubelet_listener) == 401
    assert not api.review_kinds


async def test_kubelet_auth_webhook_responses_are_cached_for_configured_ttl() -> None:
    kubelet_listener, api, clock = listener_with(
        authentication={"webhook": {"cacheTTL": "1m"}},
        authorization={"webhook": {"cacheUnauthorizedTTL": "2m"}},
    )
    for _ in range(2):
        assert await rejection_status(kubelet_listener) == 403
        await clock.advance(70)
    assert api.review_kinds == ["TokenReview", "SubjectAccessReview", "TokenReview"]


async def served_certificate(port: int) -> str:
    """The certificate that a new connection gets."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    _, writer = await asyncio.open_connection("127.0.0.1", port, ssl=context)
    der = writer.get_extra_info("ssl_object").getpeercert(binary_form=True)
    writer.close()
    return ssl.DER_cert_to_PEM_cert(der).strip()


async def test_changed_certificate_files_are_used_for_new_connections(tmp_path: Path) -> None:
    files = {"tlsCertFile": tmp_path / "crt", "tlsPrivateKeyFile": tmp_path / "key"}
    pairs = [await keys.generate_self_signed(name, (name,), ()) for name in ("a", "b")]

    def write(certificate: str, key: str) -> None:
        files["tlsCertFile"].write_text(certificate)
        files["tlsPrivateKeyFile"].write_text(key)

    write(pairs[0].document, pairs[0].key)
    port, clock = free_port(), FakeClock()
    fields = {name: str(path) for name, path in files.items()}
    head = {"apiVersion": config.API_VERSION, "kind": "KubeletConfiguration", "healthzPort": 0}
    kubelet_options = options.Options(
        config=config.decode({**head, "address": "127.0.0.1", "port": port, **fields}, "c"), node_name="n"
    )
    kubelet_listener = listener.Listener(cast(Any, SimpleNamespace(clock=clock)), None, kubelet_options, ())
    await kubelet_listener.start()
    following = asyncio.create_task(kubelet_listener.watch_tls_files())
    try:
        assert await served_certificate(port) == pairs[0].document.strip()
        write("broken", "broken")
        await clock.advance(60)
        assert await served_certificate(port) == pairs[0].document.strip()
        write(pairs[1].document, pairs[1].key)
        await clock.advance(60)
        assert await served_certificate(port) == pairs[1].document.strip()
    finally:
        following.cancel()
        await kubelet_listener.stop()


async def test_read_only_port_serves_only_pods_and_metrics() -> None:
    port = free_port()
    kubelet_options = options.Options(
        config=config.KubeletConfiguration(
            address="127.0.0.1", enable_server=False, healthz_port=0, read_only_port=port
        ),
        node_name="n",
    )
    deps = SimpleNamespace(pods=list, healthy=lambda: "")
    kubelet_listener = listener.Listener(cast(Any, deps), None, kubelet_options, ())
    await kubelet_listener.start()
    pool = Pool("127.0.0.1", port, None)

    async def request_status(path: str, method: str = "GET") -> int:
        async with pool.exchange(method, path, ()) as response:
            await response.read_body()
            return response.status

    try:
        assert [await request_status(f"/{path}") for path in ("healthz", "pods", "pods/", "metrics")] == [
            200
        ] * 4
        assert await request_status("/pods", "POST") == 405
        acting = (
            "exec/a/b/c",
            "attach/a/b/c",
            "portForward/a/b",
            "run/a/b/c",
            "containerLogs/a/b/c",
            "logs/",
        )
        assert [await request_status(f"/{path}", "POST") for path in (*acting, "runningpods/")] == [405] * 7
        hidden_paths = ("configz", "flagz", "statusz", "", "debug/pprof", "stats/container")
        assert [await request_status(f"/{path}") for path in hidden_paths] == [404] * 6
    finally:
        pool.close()
        await kubelet_listener.stop()


async def send_request(kubelet_listener: listener.Listener, path: str, **headers: str) -> tuple[int, object]:
    response = await kubelet_listener._handle_request(
        http.Request("GET", path, http.Headers(headers), b"", None)
    )
    return response.status, response.body


async def test_resource_metrics_report_a_scrape_error_while_the_runtime_is_down() -> None:
    async def containers() -> None:
        raise client.RuntimeCallError("ListContainerStats", "UNAVAILABLE", "connection refused")

    kubelet_listener, _, _ = listener_with()
    kubelet_listener._deps = cast(Any, SimpleNamespace(stats=SimpleNamespace(containers=containers)))
    request = http.Request("GET", "/metrics/resource", http.Headers({}), b"", None)
    response = await kubelet_listener._handle_metrics(request)
    assert response.status == 200 and response.body.endswith(b"\nresource_scrape_error 1\n")


async def test_kubelet_healthz_on_main_port_requires_authorization() -> None:
    kubelet_listener, _, _ = listener_with()
    assert (await send_request(kubelet_listener, "/healthz"))[0] == 401
    status, body = await send_request(kubelet_listener, "/healthz", Authorization="Bearer t")
    assert (status, "subresource(s)=[healthz proxy]" in str(body)) == (403, True)


@pytest.mark.parametrize(
    "error", [rest.Unavailable("refused"), StatusError(403, "Forbidden", "not the kubelet")]
)
@pytest.mark.parametrize(
    ("failing", "expected"),
    [
        ("TokenReview", (401, b"Unauthorized")),
        (
            "SubjectAccessReview",
            (500, b"Authorization error (user=u, verb=get, resource=nodes, subresource=metrics)"),
        ),
    ],
)
async def test_kubelet_auth_error_matches_upstream_when_api_server_is_unavailable(
    monkeypatch: pytest.MonkeyPatch, error: Exception, failing: str, expected: tuple[int, bytes]
) -> None:
    kubelet_listener, api, _ = listener_with()
    working = api.create

    async def create(resource: Any, review: dict[str, Any]) -> dict[str, Any]:
        if resource.kind == failing:
            raise error
        return await working(resource, review)

    monkeypatch.setattr(api, "create", create)
    assert await send_request(kubelet_listener, "/metrics", Authorization="Bearer t") == expected


async def test_configuration_pages_do_not_exist_without_debugging_handlers() -> None:
    kubelet_listener, _, _ = listener_with(
        enableDebuggingHandlers=False, authorization={"mode": "AlwaysAllow"}
    )
    for path in ("/configz", "/flagz", "/statusz"):
        assert (await send_request(kubelet_listener, path, Authorization="Bearer t"))[0] == 404


def test_huge_since_seconds_selects_the_whole_log() -> None:
    assert logs.parse_options({"sinceSeconds": str(2**63 - 1)}, NOW).since == datetime(1970, 1, 1, tzinfo=UTC)


async def test_verbose_health_check_lists_its_checks() -> None:
    kubelet_listener, _, _ = listener_with(authorization={"mode": "AlwaysAllow"})
    kubelet_listener._deps = cast(Any, SimpleNamespace(healthy=lambda: ""))
    assert await send_request(kubelet_listener, "/healthz?verbose", Authorization="Bearer t") == (
        200,
        b"[+]ping ok\n[+]log ok\n[+]syncloop ok\nhealthz check passed\n",
    )
