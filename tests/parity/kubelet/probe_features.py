"""Scenarios for each kind of probe and hook, and for what their servers may reply."""

from collections.abc import Iterator
from typing import Any

from tests.parity.kubelet import http_responses
from tests.parity.kubelet.scenarios import GRPC_PORT, PROBE_PORT, Scenario, container

#: With more different messages for one pod, a kubelet combines its events.
_CONTAINERS_PER_POD = 5
_CLOSED_PORT = 9


def _get(path: str, **fields: Any) -> dict[str, Any]:
    return {"httpGet": {"port": PROBE_PORT, "path": path, **fields}}


def _headers(*lines: str) -> list[dict[str, str]]:
    return [dict(zip(("name", "value"), line.split(":", 1), strict=True)) for line in lines]


def _command(*words: str) -> dict[str, Any]:
    return {"exec": {"command": list(words)}}


def _readiness_probes(pod: str) -> dict[str, dict[str, Any]]:
    """Returns the probes of a pod's containers."""
    echo, named = f"/echo/{pod}", _headers("Host:named", "Authorization:secret")
    return {
        "probe-paths": {
            "encoded": _get(f"/echo/a%2fb[]/{pod}?q={{1}}&r=%zz#fragment"),
            "unencoded": _get(f"echo/a b%2f[é]/{pod}?"),
            "bad-escape": _get(f"/echo/100%/{pod}"),
            "whole-url": _get(f"https://other.test/echo/url/{pod}"),
            "two-slashes": _get(f"//other.test/echo/../slashes/{pod}"),
        },
        "probe-headers": {
            "repeated": _get(echo, httpHeaders=_headers("x-b: 2 ", "X-A:é", "X-B:1", "accept:a/b")),
            "empty": _get(echo, httpHeaders=_headers("User-Agent:", "Accept:", "Host:", "X-Empty:")),
            "framing": _get(echo, httpHeaders=_headers("Content-Length:5", "Connection:keep-alive")),
            "line-break": _get(echo, httpHeaders=_headers("X-A:1\n")),
            "https": _get(echo, scheme="HTTPS"),
        },
        "probe-redirects": {
            kind: _get(f"/redirect-{kind}/{pod}", httpHeaders=named)
            for kind in ("relative", "absolute", "elsewhere", "loop", "scheme", "nowhere")
        },
        "probe-ports": {
            "tcp": {"tcpSocket": {"port": PROBE_PORT}},
            "tcp-closed": {"tcpSocket": {"port": _CLOSED_PORT}},
            "http-closed": _get("/", port=_CLOSED_PORT),
            "http-unnamed": _get("/", port="none"),
            "grpc-closed": {"grpc": {"port": _CLOSED_PORT}, "timeoutSeconds": 1},
        },
        "probe-grpc": {
            service.lower().replace("_", "-") or "serving": {"grpc": {"port": GRPC_PORT, "service": service}}
            for service in ("", "not-serving", "unknown", "NOT_FOUND", "UNIMPLEMENTED")
        },
        "probe-commands": {
            result: _command("check", result, "$(A)") for result in ("passes", "fails", "times-out", "errors")
        },
    }[pod]


def _probe_scenario(name: str, probes: dict[str, dict[str, Any]]) -> Scenario:
    containers = [
        container(key, readinessProbe={"periodSeconds": 5, "timeoutSeconds": 30, **probe})
        for key, probe in probes.items()
    ]
    return Scenario(name, {"containers": containers}, compares_messages=True)


def scenarios() -> Iterator[Scenario]:
    for group in ("paths", "headers", "redirects", "ports", "grpc", "commands"):
        yield _probe_scenario(f"probe-{group}", _readiness_probes(f"probe-{group}"))
    failing = [*http_responses.REJECTED, *http_responses.BROKEN_BODIES]
    groups = [list(http_responses.ACCEPTED)] + [
        failing[start : start + _CONTAINERS_PER_POD] for start in range(0, len(failing), _CONTAINERS_PER_POD)
    ]
    for number, responses in enumerate(groups):
        name = f"probe-responses-{number}"
        yield _probe_scenario(name, {response: _get(f"/raw/{response}/{name}") for response in responses})

    hooks = {
        "sloppy": _get("/raw/folded/hook-kinds"),
        "broken-body": _get("/raw/short-body/hook-kinds"),
        "unavailable": _get("/raw/unavailable/hook-kinds"),
        "https": _get("/hook/hook-kinds", scheme="HTTPS"),
        "sleep": {"sleep": {"seconds": 1}},
    }
    containers = [container(name, lifecycle={"postStart": hook}) for name, hook in hooks.items()]
    yield Scenario("hook-kinds", {"containers": containers}, compares_messages=True)
    failing_hooks = {"closed": _get("/", port=_CLOSED_PORT), "tcp": {"tcpSocket": {"port": PROBE_PORT}}}
    containers = [container(name, lifecycle={"preStop": hook}) for name, hook in failing_hooks.items()]
    yield Scenario("hook-failures", {"containers": containers}, compares_messages=True)

    startup = {**_command("startup"), "periodSeconds": 2, "failureThreshold": 2}
    slow = container(startupProbe=startup | {"terminationGracePeriodSeconds": 1})
    yield Scenario("startup-restarts", {"containers": [slow]})
    yield Scenario("startup-fails", {"containers": [slow], "restartPolicy": "Never"})
    sidecar = {"initContainers": [slow | {"restartPolicy": "Always"}], "containers": [container("main")]}
    yield Scenario("startup-sidecar", sidecar, kind="sidecar", restart="after")

    liveness = {**_command("liveness"), "periodSeconds": 2, "failureThreshold": 1}
    hung = container(livenessProbe=liveness, readinessProbe=liveness | {"failureThreshold": 3})
    # Upstream finishes the restart before it terminates the pod, and ours abandons it.
    yield Scenario("unready-during-kill", {"containers": [hung]}, fault="hung", ignored=("deletion.",))
