"""Under real memory limits, the gateway and HAProxy leave out what does not fit, and keep serving."""

import contextlib
import http.client
import os
import re
import signal
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.component.gateway.ingress_environment import IngressEnvironment, ingress_path
from tests.component.gateway.memory_cgroups import MemoryCgroup
from tests.support.waiting import eventually

INGRESSES = "/apis/networking.k8s.io/v1/namespaces/default/ingresses"
NGINX = "nginx.ingress.kubernetes.io/"
MIB = 1 << 20


class Node(NamedTuple):
    env: IngressEnvironment
    gateway: MemoryCgroup
    haproxy: MemoryCgroup


@pytest.fixture
def node(launcher, tmp_path) -> Iterator[Node]:
    """It serves ``app.example`` from the pod ``first``."""
    server = launcher()
    with contextlib.ExitStack() as cleanup:
        cleanup.callback(server.stop)
        groups = {
            name: cleanup.enter_context(contextlib.closing(MemoryCgroup(name)))
            for name in ("gateway", "haproxy")
        }
        env = cleanup.enter_context(contextlib.closing(IngressEnvironment(server, tmp_path)))
        env.command_prefixes = {name: group.command_prefix for name, group in groups.items()}
        env.start()
        env.create_service("app", env.pod("first"))
        publish(env, "app", "app")
        env.wait_for_response_from("app.example", "/", "first")
        yield Node(env, **groups)
        assert env.haproxy.poll() is None
        assert [group.oom_kills() for group in groups.values()] == [0, 0]


def publish(env: IngressEnvironment, name: str, service: str) -> None:
    env.create_ingress(
        name, {"rules": [{"host": f"{name}.example", "http": {"paths": [ingress_path(service)]}}]}
    )


def publish_large(env: IngressEnvironment, backends: int) -> None:
    """Each path has its own backend because of its cookie, with 1,000 servers that take about 4 MiB."""
    env.create_service("wide", env.pod("wide"))
    # Nothing connects to these addresses.
    endpoints = [{"addresses": [f"10.93.{1 + number // 250}.{1 + number % 250}"]} for number in range(1000)]
    slice_path = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices/wide"
    assert env.admin.merge_patch(slice_path, {"endpoints": endpoints}).status == 200
    paths = [ingress_path("app", "/app"), *(ingress_path("wide", f"/{number}") for number in range(backends))]
    spec = {"rules": [{"host": "large.example", "http": {"paths": paths}}]}
    env.create_ingress("large", spec, **{f"{NGINX}affinity": "cookie"})


def start_request(env: IngressEnvironment, stack: contextlib.ExitStack) -> http.client.HTTPConnection:
    """The request keeps its HAProxy process alive until one more byte is sent."""
    connection = stack.enter_context(contextlib.closing(env.connect("app.example")))
    connection.putrequest("POST", "/")
    connection.putheader("Content-Length", "1")
    connection.endheaders()
    return connection


def children(pid: int) -> list[str]:
    return Path(f"/proc/{pid}/task/{pid}/children").read_text().split()


def test_old_processes_are_stopped_before_a_reload_that_would_not_fit(node: Node) -> None:
    env = node.env
    publish_large(env, 12)
    env.wait_for_response_from("large.example", "/app", "first")
    eventually(lambda: len(children(env.haproxy.pid)) == 1, "one process")
    node.haproxy.set_limit(4 * node.haproxy.private_bytes())
    with contextlib.ExitStack() as stack:
        connections = []
        for number in range(5):
            connections.append(start_request(env, stack))
            publish(env, f"new-{number}", "app")
            env.wait_for_response_from(f"new-{number}.example", "/", "first")
        assert node.haproxy.oom_kills() == 0
        assert "not enough memory for a new HAProxy process: stopping" in env.log("gateway")
        connections[-1].send(b"x")
        assert connections[-1].getresponse().status == 200


def budget_percent(env: IngressEnvironment) -> float:
    return float(
        re.findall(r"^kubeforge_gateway_budget_percent (.*)", env.gateway_metrics(), re.MULTILINE)[0]
    )


def restart_gateway(env: IngressEnvironment) -> None:
    env.gateway.terminate()
    env.gateway.wait(60)
    env.gateway = env.start_gateway()


def publish_neighbor(env: IngressEnvironment) -> None:
    """Adds an Ingress in another namespace, and waits until it is served."""
    assert env.admin.post("/api/v1/namespaces", {"metadata": {"name": "other"}}).status == 201
    env.create_service("neighbor", env.pod("neighbor"), namespace="other")
    spec = {"rules": [{"host": "neighbor.example", "http": {"paths": [ingress_path("neighbor")]}}]}
    neighbor = {"metadata": {"name": "neighbor"}, "spec": spec}
    assert env.admin.post(INGRESSES.replace("default", "other"), neighbor).status == 201
    eventually(lambda: env.send_request("neighbor.example")[0] == 200, "the other namespace's Ingress")


@pytest.mark.parametrize("unit", ["gateway", "gateway-haproxy"])
def test_namespace_whose_endpoints_do_not_fit_uses_fewer_and_blocks_no_other(node: Node, unit: str) -> None:
    env, group = node.env, node.gateway if unit == "gateway" else node.haproxy
    group.set_limit(group.private_bytes() + 120 * MIB)
    publish_large(env, 45)
    publish_neighbor(env)
    env.wait_for_response_from("large.example", "/app", "first")
    eventually(lambda: "TooManyEndpoints" in env.events("wide"), "the Event")
    assert f"does not fit into the memory limit of the unit {unit}:" in env.log("gateway")
    assert "Refused" not in env.events("app") + env.events("large")
    assert budget_percent(env) < 100
    eventually(lambda: env.gateway_health() == "ok", "a healthy gateway")


def test_namespace_whose_ingresses_do_not_fit_loses_its_newest_and_blocks_no_other(node: Node) -> None:
    env = node.env
    node.haproxy.set_limit(130 * MIB)
    paths = [ingress_path("app", f"/{number}") for number in range(500)]
    for number in range(5):
        spec = {"rules": [{"host": f"large-{number}.example", "http": {"paths": paths}}]}
        env.create_ingress(f"large-{number}", spec, **{f"{NGINX}affinity": "cookie"})
    publish_neighbor(env)
    eventually(lambda: "Refused" in env.events("large-4"), "the Event")
    # The process that fills the budget must leave enough memory for its successor.
    neighbor = f"{INGRESSES.replace('default', 'other')}/neighbor"
    assert env.admin.request("DELETE", neighbor).status == 200
    eventually(lambda: env.send_request("neighbor.example")[0] == 404, "a further reload")
    hosts = "app.example", "large-0.example", "large-4.example"
    assert [env.send_request(host, "/0")[0] for host in hosts] == [200, 200, 404]

    restart_gateway(env)
    eventually(lambda: env.gateway_health() == "ok", "a healthy gateway", passing=(OSError,))
    assert [env.send_request(host, "/0")[0] for host in hosts] == [200, 200, 404]

    node.haproxy.set_limit(1024 * MIB)
    restart_gateway(env)
    env.wait_for_response_from("large-4.example", "/0", "first")
    assert budget_percent(env) == 100


def test_last_configuration_follows_the_endpoints_while_no_new_one_fits(node: Node) -> None:
    env = node.env
    installed = (env.directory / "state/current").resolve()
    eventually(lambda: len(children(env.haproxy.pid)) == 1, "one process")
    node.haproxy.set_limit(node.haproxy.private_bytes() + 8 * MIB)
    publish(env, "new", "app")
    reason = "HAProxy keeps its last configuration"
    eventually(lambda: reason in env.log("gateway"), "the refusal")
    assert env.gateway_health() != "ok"
    env.set_endpoints("app", env.pod("second"))
    env.wait_for_response_from("app.example", "/", "second")

    env.gateway.terminate()
    env.gateway.wait(60)
    env.set_endpoints("app", third := env.pod("third"))
    env.gateway = env.start_gateway()
    env.wait_for_response_from("app.example", "/", "third")
    eventually(lambda: env.log("gateway").count(reason) == 2, "the refusal after a restart")
    assert (env.directory / "state/current").resolve() == installed
    assert f"{third.address}:8080" in (installed / "haproxy.cfg").read_text()

    node.haproxy.set_limit(1024 * MIB)
    env.wait_for_response_from("new.example", "/", "third")
    eventually(lambda: env.gateway_health() == "ok", "a healthy gateway")


def test_endpoints_change_during_a_validation_and_the_reload_does_not_undo_that(node: Node) -> None:
    env, config = node.env, node.env.directory / "state/current/haproxy.cfg"
    publish_large(env, 45)

    def validations() -> list[str]:
        """Stopping a child between its vfork and its exec would stop the gateway too."""
        pids = children(env.gateway.pid)
        return [pid for pid in pids if Path(f"/proc/{pid}/comm").read_text() == "haproxy\n"]

    validation = int(eventually(validations, "haproxy -c")[0])
    with contextlib.ExitStack() as resume:
        for pid in (validation, env.haproxy.pid):
            os.kill(pid, signal.SIGSTOP)
        resume.callback(os.kill, env.haproxy.pid, signal.SIGCONT)
        try:
            env.set_endpoints("app", second := env.pod("second"))
            env.wait_for_response_from("app.example", "/", "second")
            assert env.send_request("large.example", "/app")[0] == 404
        finally:
            os.kill(validation, signal.SIGCONT)
        # The paused master has yet to read these files, and the gateway gives up on it after 10 s.
        eventually(lambda: "default_wide" in config.read_text(), "the new files")
        eventually(lambda: f"{second.address}:8080" in config.read_text(), "the new endpoint in them")
        assert "does not respond: timed out" not in env.log("gateway")
    env.wait_for_response_from("large.example", "/app", "second")
