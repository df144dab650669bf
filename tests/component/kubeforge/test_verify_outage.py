"""The `verify` stage with a real API server whose connections fail for a while."""

import asyncio
import contextlib
from urllib.parse import urlsplit

import pytest
import yaml

from control_plane.api.errors import StatusError
from control_plane.client import rest
from control_plane.client.config import ClientConfig
from kubeforge import api_session, errors
from kubeforge.health import machine_paths, verify
from kubeforge.inventory import load
from tests.component.kubeforge.admin_host import operator  # noqa: F401  (fixtures)
from tests.component.live_apiserver import launch, launcher  # noqa: F401  (fixtures)
from tests.unit.kubeforge.inventories import write


async def _copy(reader, writer):
    with contextlib.closing(writer), contextlib.suppress(OSError):
        while data := await reader.read(65536):
            writer.write(data)


async def verify_through_relay(state, inventory, failures):
    """Verifies the cluster through a relay that closes its first connections."""
    kubeconfig = yaml.safe_load(state.super_admin_kubeconfig.read_text())
    cluster = kubeconfig["clusters"][0]["cluster"]
    server = urlsplit(cluster["server"])

    async def relay(reader, writer):
        nonlocal failures
        failures -= 1
        if failures >= 0:
            writer.close()
            return
        server_reader, server_writer = await asyncio.open_connection(server.hostname, server.port)
        await asyncio.gather(_copy(reader, server_writer), _copy(server_reader, writer))

    async with await asyncio.start_server(relay, "127.0.0.1", 0) as listener:
        cluster["server"] = f"https://127.0.0.1:{listener.sockets[0].getsockname()[1]}"
        state.super_admin_kubeconfig.write_text(yaml.safe_dump(kubeconfig))
        return await asyncio.to_thread(verify.run, inventory, state, lambda *_: None)


@pytest.fixture
def inventory(tmp_path, monkeypatch):
    """A cluster without kubelets, so no pods can run."""

    async def no_checks(*_):
        return machine_paths.Outcome(())

    monkeypatch.setattr(verify, "_run_network_probe", no_checks)
    hosts = "control_plane: {hosts: {w1: {ansible_host: 192.0.2.11}}}"
    return load.load(write(tmp_path, "upgrade: {skip_checks: [kubelet-access]}", hosts))


def test_verify_outlasts_a_few_failed_requests(operator, inventory):  # noqa: F811
    result = asyncio.run(verify_through_relay(operator.state, inventory, failures=3))
    assert [(node.name, node.ready) for node in result.nodes] == [("w1", True)]


def test_verify_reports_an_api_that_stays_unavailable(operator, inventory, monkeypatch):  # noqa: F811
    monkeypatch.setitem(api_session.RETRY_SECONDS, api_session.Patience.LONG, 0.5)
    with pytest.raises(errors.VerifyError, match=r"is unavailable: \w"):
        asyncio.run(verify_through_relay(operator.state, inventory, failures=1000))


async def test_outage_does_not_count_as_time_without_progress(monkeypatch):
    """The controller manager cannot create the service account while the API is unavailable."""
    responses = [rest.Unavailable("timed out")] * 5 + [StatusError(404, "NotFound", "not yet")]

    async def respond(*_, **__):
        if responses:
            raise responses.pop(0)
        return b"{}"

    monkeypatch.setattr(rest.Client, "raw", respond)
    monkeypatch.setattr(verify, "PODS_DEADLINE", 1.0)
    await verify._wait_for_service_account(
        api_session.Client(ClientConfig(server="https://127.0.0.1:1"), api_session.Patience.LONG)
    )
    assert responses == []


async def test_kubelet_that_never_responds_is_named(monkeypatch):
    async def respond(_, method, path, **__):
        if "/proxy/" in path:
            raise rest.Unavailable(f"{method} {path}") from TimeoutError()
        return b"{}"

    monkeypatch.setattr(rest.Client, "raw", respond)
    monkeypatch.setitem(api_session.RETRY_SECONDS, api_session.Patience.LONG, 0.0)
    api = api_session.Client(ClientConfig(server="https://127.0.0.1:1"), api_session.Patience.LONG)
    with pytest.raises(errors.VerifyError, match="cannot reach the kubelet of w1: timed out"):
        await verify._wait_for_reachable_kubelets(api, (verify.node_info({"metadata": {"name": "w1"}}),))
