"""Clients that read nothing hold a bounded amount of the API server's memory, and delay only themselves."""

import contextlib
import json
import socket
import ssl
from pathlib import Path

import h2.connection
import h2.settings
import pytest

from tests.component.apiserver.running_server import Client, Launcher, RunningServer
from tests.support.waiting import eventually

pytestmark = pytest.mark.real_start  # These tests measure memory.

MAPS = "/api/v1/namespaces/default/configmaps"
MIB = 1 << 20


def peak_mib(server: RunningServer) -> int:
    status = Path(f"/proc/{server.process.pid}/status").read_text()
    return next(int(line.split()[1]) for line in status.splitlines() if line.startswith("VmHWM")) >> 10


def connect(stack: contextlib.ExitStack, client: Client, protocol: str = "http/1.1") -> ssl.SSLSocket:
    """A connection whose kernel buffer takes next to nothing."""
    sock = socket.socket()
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
    sock.settimeout(60)
    sock.connect(("127.0.0.1", client.port))
    client.context.set_alpn_protocols([protocol])
    return stack.enter_context(client.context.wrap_socket(sock, server_hostname="127.0.0.1"))


def request_without_window(sock: ssl.SSLSocket, paths: list[str]) -> None:
    """Sends HTTP/2 requests whose responses flow control holds back completely."""
    client = h2.connection.H2Connection()
    client.initiate_connection()
    client.update_settings({h2.settings.SettingCodes.INITIAL_WINDOW_SIZE: 0})
    for path in paths:
        headers = [(":method", "GET"), (":scheme", "https"), (":authority", "a"), (":path", path)]
        client.send_headers(client.get_next_available_stream_id(), headers, end_stream=True)
    sock.sendall(client.data_to_send())


def let_server_work(server: RunningServer) -> None:
    """Each round trip takes the event loop through everything that is ready to run."""
    for _ in range(300):
        assert server.admin.get("/api/v1/namespaces/default").status == 200
    assert server.anonymous.get("/livez").status == 200


@pytest.fixture
def server(launch: Launcher) -> RunningServer:
    server = launch()
    assert server.admin.post(MAPS, {"metadata": {"name": "m"}, "data": {"k": "v" * 1_000_000}}).status == 201
    return server


def test_pipelined_requests_wait_until_earlier_responses_are_read(server: RunningServer) -> None:
    before, count = peak_mib(server), 150
    with contextlib.ExitStack() as stack:
        sock = connect(stack, server.user("ana", "system:masters"))
        sock.sendall(f"GET {MAPS}/m?pretty=true HTTP/1.1\r\nHost: a\r\n\r\n".encode() * count)
        let_server_work(server)
        assert peak_mib(server) - before < 32
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, MIB)
        responses = stack.enter_context(sock.makefile("rb"))
        for _ in range(12):
            assert responses.readline() == b"HTTP/1.1 200 OK\r\n"
            head = dict(line.rstrip().split(b": ") for line in iter(responses.readline, b"\r\n"))
            assert json.loads(responses.read(int(head[b"Content-Length"])))["metadata"]["name"] == "m"


def test_anonymous_connections_share_one_budget_and_health_checks_still_pass(server: RunningServer) -> None:
    binding = {
        "metadata": {"name": "anonymous"},
        "roleRef": {"kind": "ClusterRole", "name": "cluster-admin"},
        "subjects": [{"kind": "User", "name": "system:anonymous"}],
    }
    bindings = "/apis/rbac.authorization.k8s.io/v1/namespaces/default/rolebindings"
    assert server.admin.post(bindings, binding).status == 201
    before, anonymous = peak_mib(server), server.anonymous
    eventually(lambda: anonymous.get(f"{MAPS}/m").status == 200, "the binding to apply")
    with contextlib.ExitStack() as stack:
        for _ in range(130):
            request_without_window(connect(stack, server.anonymous, "h2"), [f"{MAPS}/m?pretty=true"] * 2)
        let_server_work(server)
        assert "Unidentified clients left" in server.log
        assert peak_mib(server) - before < 128


def test_user_over_the_budget_loses_unread_responses_while_others_are_served(server: RunningServer) -> None:
    with contextlib.ExitStack() as stack:
        sock = connect(stack, server.user("ana", "system:masters"), "h2")
        request_without_window(sock, [f"{MAPS}/m?pretty=true"] * 100)
        let_server_work(server)
        eventually(lambda: "'ana' left" in server.log, "the unread responses to be dropped")
        assert server.user("ana", "system:masters").get(f"{MAPS}/m").status == 200


def test_large_event_is_not_copied_for_every_watch_that_is_not_read(server: RunningServer) -> None:
    version = server.admin.get(f"{MAPS}/m").json["metadata"]["resourceVersion"]
    before, user = peak_mib(server), server.user("ana", "system:masters")
    with contextlib.ExitStack() as stack:
        for _ in range(4):
            path = f"{MAPS}?watch=true&resourceVersion={version}"
            request_without_window(connect(stack, user, "h2"), [path] * 100)
        let_server_work(server)
        assert server.admin.merge_patch(f"{MAPS}/m", {"data": {"a": "b"}}).status == 200
        let_server_work(server)
        assert peak_mib(server) - before < 160
