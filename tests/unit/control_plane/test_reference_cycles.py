"""Routine failures leave no reference cycles. A large process never collects its oldest generation."""

import asyncio
import contextlib
import gc
import socket
import types
from typing import Any

import pytest

from control_plane.api import errors
from control_plane.apiserver.admission.webhook import call, failure_policy
from control_plane.apiserver.aggregator import transport
from control_plane.apiserver.authentication import interface, union
from control_plane.apiserver.endpoints.connect import upstream
from control_plane.apiserver.webhook import connection as webhook
from control_plane.lib.http import client, server
from tests.unit.control_plane.reference_cycles import no_garbage_of

connection_classes = pytest.mark.parametrize(
    "connection_class",
    [client.Connection, webhook.Connection, transport.Connection],
    ids=["component", "webhook", "aggregator"],
)


@pytest.fixture(scope="module", autouse=True)
def _skip_objects_of_earlier_tests():
    """Each test collects twice, and would look through everything that earlier files have imported."""
    gc.collect()
    gc.freeze()


@connection_classes
def test_connection_that_was_never_established_is_freed(connection_class):
    with no_garbage_of(connection_class):
        connection_class().abort()


@connection_classes
async def test_connection_that_broke_before_its_response_is_freed(connection_class):
    async def wait_in_vain() -> None:
        connection = connection_class()
        connection.begin_response()
        connection.connection_lost(ConnectionResetError(104, "reset"))
        await connection.wait_for_head()

    with no_garbage_of(connection_class), contextlib.suppress(ConnectionError):
        await wait_in_vain()


@connection_classes
def test_aborted_connection_ignores_late_data(connection_class):
    connection = connection_class()
    connection.begin_response()
    connection.abort()
    connection.data_received(b"HTTP/1.1 200 OK\r\n\r\n")
    assert not connection.status


async def test_unreachable_kubelet_leaves_no_cycle():
    with socket.socket() as closed_port:
        closed_port.bind(("127.0.0.1", 0))
        with no_garbage_of(OSError):
            with pytest.raises(errors.StatusError, match="error dialing backend"):
                await upstream.open_request(
                    *closed_port.getsockname(), None, "GET", "/", (), connect_timeout=30
                )
            await asyncio.sleep(0)  # The task holds the error until it is suspended.


async def test_request_that_its_client_abandons_is_freed():
    started, cancelled = asyncio.Event(), asyncio.Event()

    async def follow_logs(request: server.Request) -> Any:
        started.set()
        try:
            await asyncio.Event().wait()
        finally:
            cancelled.set()

    kubelet = server.Server(follow_logs)
    port = await kubelet.start("127.0.0.1", 0)
    with no_garbage_of(server.Request), socket.create_connection(("127.0.0.1", port)) as peer:
        peer.sendall(b"GET / HTTP/1.1\r\n\r\n")
        async with asyncio.timeout(30):
            await started.wait()
            peer.close()
            await cancelled.wait()
        await kubelet.stop()


async def test_rejected_token_leaves_no_cycle():
    class Expired:
        async def authenticate_token(self, token: str, audiences: tuple[str, ...]) -> None:
            raise errors.unauthorized("expired")

    authenticator = union.UnionAuthenticator((), [Expired()], anonymous=False, api_audiences=())
    with no_garbage_of(errors.StatusError):
        with contextlib.suppress(errors.StatusError):
            await authenticator.authenticate(interface.Credentials(None, {}, "token"))
        with contextlib.suppress(errors.StatusError):
            await authenticator.authenticate_token("token", ())


def test_webhook_denial_leaves_no_cycle():
    hook: Any = types.SimpleNamespace(name="a.example", phase="validating", fail_open=False)
    attributes: Any = types.SimpleNamespace(operation="CREATE")

    def deny() -> None:
        with failure_policy.apply(hook, attributes, ""):
            raise call.Rejected(errors.bad_request("denied"))

    with no_garbage_of(call.Rejected), contextlib.suppress(errors.StatusError):
        deny()
