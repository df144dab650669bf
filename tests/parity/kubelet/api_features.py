"""Scenarios in which something acts on a pod: admission, an update, or a request to the kubelet's API."""

from collections.abc import Iterator
from typing import Any

from tests.parity.kubelet.scenarios import NAMESPACE, REGISTRY, SETUP, TARGET, Scenario, container

#: The node advertises one of this resource for each of these scenarios.
SCARCE_RESOURCE = "example.test/{}"
RUNTIME_CLASS = {
    "metadata": {"name": "sandboxed"},
    "handler": "vm",
    "overhead": {"podFixed": {"cpu": "1m", "memory": "1Mi"}},
}
_PLAIN = {"containers": [container()]}
_SIDECAR = {"initContainers": [container(restartPolicy="Always")], "containers": [container("main")]}
_LOG = (
    "2020-01-01T00:00:01.5Z stdout F first\n"
    "2020-01-01T00:00:02Z stderr P half \n"
    "not a record\n"
    "2020-01-01T01:00:03+01:00 stderr F:extra line\n"
    "2020-01-01T00:00:04Z stdout F \n"
    "2020-01-01T00:00:05.000000001Z stdout F last"
)
_LOG_QUERIES = (
    *("", "timestamps=true", "tailLines=0", "tailLines=2", "tail=all", "limitBytes=8", "previous=true"),
    *("sinceTime=2020-01-01T00:00:02Z", "sinceSeconds=1", "timestamps=1&limitBytes=40", "stream=Stdout"),
)


def _sysctl(name: str, **spec: Any) -> dict[str, Any]:
    return {"securityContext": {"sysctls": [{"name": name, "value": "1"}]}, **spec}


#: The fields of a pod that a kubelet rejects, or cannot start.
_REJECTED = {
    "sysctl-unsafe": _sysctl("net/ipv4/conf/eth0.1/forwarding"),
    "windows": {"os": {"name": "windows"}},
    "node-selector": {"nodeSelector": {"example.test/absent": "true"}},
    "strict-groups": {"securityContext": {"supplementalGroupsPolicy": "Strict"}},
    "huge-pages": {
        "containers": [container(resources={"limits": {"hugepages-3Mi": "3Mi", "memory": "1Mi"}})]
    },
    "user-namespace": {"hostUsers": False},
    "run-as-root": {"securityContext": {"runAsNonRoot": True, "runAsUser": 0}},
}


def _spec_patch(field: str = "containers", **fields: Any) -> dict[str, Any]:
    return {"spec": {field: [{"name": TARGET, **fields}]}}


def _admission_scenarios() -> Iterator[Scenario]:
    for name, fields in _REJECTED.items():
        yield Scenario(name, _PLAIN | fields, compares_messages=True)
    yield Scenario("os-label", _PLAIN, metadata={"labels": {"kubernetes.io/os": "windows"}})
    unknown = {"containers": [container(resources={"limits": {"example.test/cluster-wide": "1"}})]}
    yield Scenario("unknown-resource", unknown)
    for name, port, address in (("port-conflict", 7001, ""), ("port-other-address", 7002, "192.0.2.12")):
        first, second = (
            {"containers": [container(ports=[{"containerPort": 80, "hostPort": port, "hostIP": host}])]}
            for host in ("192.0.2.11", address)
        )
        yield Scenario(name, first, follower=Scenario(f"{name}-follower", second))
    critical = {"priorityClassName": "system-node-critical"}
    for name, priorities in {
        "scarce": ({}, {}),
        "scarce-preempted": ({}, critical),
        "scarce-critical": (critical, critical),
    }.items():
        spec = {"containers": [container(resources={"limits": {SCARCE_RESOURCE.format(name): "1"}})]}
        yield Scenario(
            name, spec | priorities[0], follower=Scenario(f"{name}-follower", spec | priorities[1])
        )


def _update_scenarios() -> Iterator[Scenario]:
    for policy in ("Always", "Never"):
        name = f"new-image-{policy.lower()}"
        update = ("", _spec_patch(image=f"{REGISTRY}/{name}:2"))
        yield Scenario(name, _PLAIN | {"restartPolicy": policy}, update=update)
    update = ("", _spec_patch("initContainers", image=f"{REGISTRY}/new-image-sidecar:2"))
    yield Scenario("new-image-sidecar", _SIDECAR, kind="sidecar", update=update)
    for name, from_url in (("static-replaced", False), ("static-url-replaced", True)):
        update = ("", {"containers": [container(args=["changed"])]})
        yield Scenario(name, _PLAIN, static=True, from_url=from_url, update=update, compares_config=True)
    for value in ("True", "Unknown"):
        conditions = {"status": {"conditions": [{"type": "a.test/gate", "status": value}]}}
        gated = _PLAIN | {"readinessGates": [{"conditionType": "a.test/gate"}]}
        yield Scenario(f"gate-{value.lower()}", gated, update=("status", conditions))
    failed = {"status": {"phase": "Failed", "reason": "Abandoned", "message": "The node is out of service."}}
    # The annotation makes upstream sync the pod at once. Otherwise its status manager, which runs every ten
    # seconds, may set the phase back to Running first, and the pod then keeps running.
    annotated = {"metadata": {"annotations": {"abandoned": "true"}}}
    yield Scenario("failed-elsewhere", _PLAIN, update=("status", failed | annotated))
    rules = [{"action": "RestartAllContainers", "exitCodes": {"operator": "NotIn", "values": [0]}}]
    spec = {
        "restartPolicy": "Never",
        "initContainers": [container(SETUP)],
        "containers": [container(restartPolicy="Never", restartPolicyRules=rules), container("peer")],
    }
    yield Scenario("restart-all", spec, fault="exit-1")


def _request_scenarios() -> Iterator[Scenario]:
    def requests(pod: str, *lines: str) -> tuple[str, ...]:
        return tuple(line.replace("POD", f"{NAMESPACE}/{pod}") for line in lines)

    logs = [f"GET /containerLogs/POD/{TARGET}?{query}" for query in _LOG_QUERIES]
    missing = ("GET /containerLogs/POD/none", "GET /containerLogs/a/b/c", "POST /containerLogs/POD/target")
    yield Scenario("logs", _PLAIN, log=_LOG, requests=requests("logs", *logs, *missing))
    last_logs = ("GET /containerLogs/POD/target?follow=true", "GET /containerLogs/POD/target?previous=true")
    fallback = {"containers": [container(terminationMessagePolicy="FallbackToLogsOnError")]}
    yield Scenario(
        "logs-failed",
        fallback | {"restartPolicy": "Never"},
        fault="crash",
        log=f"{_LOG}\n",
        requests=requests("logs-failed", *last_logs, "POST /run/POD/target?cmd=check+passes"),
    )
    yield Scenario(
        "logs-restarted", _PLAIN, fault="crash", log=_LOG, requests=requests("logs-restarted", last_logs[1])
    )
    absent = {"containers": [container(image=f"{REGISTRY}/absent:1", imagePullPolicy="Never")]}
    yield Scenario("logs-waiting", absent, requests=requests("logs-waiting", *last_logs))
    records = '{"log":"one ","stream":"stdout","time":"2020-01-01T00:00:01Z"}\n'
    records += '{"log":"line\\n","stream":"stderr","time":"2020-01-01T00:00:02Z"}\n'
    timestamped = requests("logs-json", "GET /containerLogs/POD/target?timestamps=true")
    yield Scenario(
        "logs-json", fallback | {"restartPolicy": "Never"}, fault="crash", log=records, requests=timestamped
    )
    yield Scenario("logs-rotated", _PLAIN, log=f"{_LOG}\n" * 100)
    yield Scenario(
        "commands",
        _PLAIN,
        requests=requests(
            "commands",
            *(f"POST /run/POD/{TARGET}?cmd=check+{result}" for result in ("passes", "fails", "errors")),
            *("POST /run/POD/none?cmd=a", "POST /run/a/b/c", f"GET /run/POD/{TARGET}"),
            *("POST /checkpoint/POD/none", "POST /checkpoint/a/b/c", "POST /checkpoint/POD/target?timeout=x"),
            *(f"UPGRADE /{stream}/a/b/c?output=1&command=a" for stream in ("exec", "attach", "portForward")),
            *(f"UPGRADE /{stream}/POD/none?output=1&command=a" for stream in ("exec", "attach")),
        ),
    )
    pages = (
        "/healthz",
        "/healthz?verbose",
        "/healthz/ping",
        "/pods",
        "/runningpods/",
        "/configz",
        "/metrics",
    )
    yield Scenario(
        "pages",
        _PLAIN,
        requests=(
            *(f"GET {path}" for path in (*pages, "/metrics/probes", "/none")),
            *(f"GET {path} as visitor" for path in (*pages, "/stats/summary", "/logs/", "/exec/a/b/c")),
            *("POST /pods", "POST /run/a/b/c as visitor", "GET /pods as anonymous"),
        ),
    )


def scenarios() -> Iterator[Scenario]:
    yield from _admission_scenarios()
    yield from _update_scenarios()
    yield from _request_scenarios()
    yield Scenario("runtime-class", _PLAIN | {"runtimeClassName": "sandboxed"}, compares_config=True)
    paths = ("spec.host", "spec.serviceAccountName", "status.hostIP", "status.podIPs")
    sources = [{"fieldRef": {"fieldPath": path}} for path in paths] + [
        {kind: {"name": name, "key": key, "optional": True}}
        for kind, known in (("configMapKeyRef", "settings"), ("secretKeyRef", "credentials"))
        for name, key in ((known, "color"), (known, "token"), ("none", "color"))
    ]
    variables = container(
        env=[{"name": f"V{number}", "valueFrom": source} for number, source in enumerate(sources)],
        envFrom=[{kind: {"name": "none", "optional": True}} for kind in ("configMapRef", "secretRef")],
    )
    yield Scenario("env-sources", {"containers": [variables]}, compares_config=True)
    debugged = _SIDECAR | {"ephemeralContainers": [container("debug")]}
    yield Scenario("sidecar-debugged", debugged)
    image_volume = {
        "containers": [container(volumeMounts=[{"name": "data", "mountPath": "/data", "subPath": "a"}])],
        "volumes": [{"name": "data", "image": {"reference": f"{REGISTRY}/image-volume:1"}}],
    }
    yield Scenario("image-volume", image_volume, compares_config=True)
