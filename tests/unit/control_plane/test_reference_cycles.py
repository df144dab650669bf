"""Routine failures leave no reference cycles. A large process never collects its oldest generation."""

from __future__ import annotations

import asyncio
import contextlib
import gc
import socket
import types
from collections.abc import Iterator
from typing import Any

import pytest

from control_plane.api import errors
from control_plane.api.resources import HORIZONTAL_POD_AUTOSCALERS
from control_plane.apiserver.admission.webhook import call, failure_policy
from control_plane.apiserver.aggregator import transport
from control_plane.apiserver.authentication import interface, union
from control_plane.apiserver.endpoints.connect import upstream
from control_plane.apiserver.webhook import connection as webhook
from control_plane.controller_manager.autoscaling.controller import HorizontalPodAutoscalerController
from control_plane.controller_manager.volume.attach_detach import AttachDetachController
from control_plane.lib.http import client, server
from tests.unit.control_plane.client.fake_server import unavailable_error
from tests.unit.control_plane.controller_manager.autoscaling.test_hpa_failures import TARGET, WithoutMetrics
from tests.unit.control_plane.controller_manager.volume.test_attach_detach_state import CSI, Storage

connection_classes = pytest.mark.parametrize(
    "connection_class",
    [client.Connection, webhook.Connection, transport.Connection],
    ids=["component", "webhook", "aggregator"],
)


@contextlib.contextmanager
def no_garbage_of(*classes: type) -> Iterator[None]:
    """Fails if the block leaves instances that only a garbage collection would free."""
    gc.collect()
    gc.disable()
    try:
        yield
        gc.set_debug(gc.DEBUG_SAVEALL)
        gc.collect()
        assert [repr(item) for item in gc.garbage if isinstance(item, classes)] == []
    finally:
        gc.set_debug(0)
        gc.garbage.clear()
        gc.enable()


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
            with contextlib.suppress(errors.StatusError):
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


async def test_failed_hpa_metric_leaves_no_cycle():
    world = WithoutMetrics()
    world.create_deployment_and_hpa(1, 1)
    metric = {"type": "Pods", "pods": {"metric": {"name": "qps"}, "target": TARGET}}
    await world.change(HORIZONTAL_POD_AUTOSCALERS, "web", {"spec": {"metrics": [metric]}})
    async with world.running(HorizontalPodAutoscalerController):
        with no_garbage_of(Exception):
            await world.clock.advance(30)
        assert "FailedGetPodsMetric" in world.events()


async def test_failed_volume_attachment_leaves_no_cycle(caplog):
    caplog.set_level("ERROR")  # Captured records would keep the errors reachable.
    world, failed_verbs = Storage(), []

    def fail(verb: str) -> None:
        failed_verbs.append(verb)
        raise unavailable_error()

    async with world.running(AttachDetachController):
        world.fail = fail
        with no_garbage_of(Exception):
            world.add_volume(CSI)
            world.add_pod("n1")
            await world.clock.advance(1)
        world.fail = lambda _: None
    assert "create volumeattachments" in failed_verbs
