"""Probes and the restarts they cause. Source: test/e2e/common/node/container_probe.go."""

from datetime import datetime
from typing import Any

import pytest

from tests.conformance.conftest import Namespace, shell, unique_name
from tests.e2e.cluster import Object, eventually, pod

_OFTEN = {"periodSeconds": 1, "failureThreshold": 1}


def _liveness_success_count(namespace: Namespace, name: str, container: str) -> int:
    """How often the liveness probe of a container has succeeded, as its kubelet counts."""
    node = namespace.pod(name)["spec"]["nodeName"]
    metrics = namespace.api.get(f"/api/v1/nodes/{node}/proxy/metrics/probes")
    metric_labels = (
        'probe_type="Liveness"',
        'result="successful"',
        f'container="{container}"',
        f'pod="{name}"',
    )
    counts = [line for line in metrics.splitlines() if all(part in line for part in metric_labels)]
    return int(float(counts[0].rsplit(" ", 1)[1])) if counts else 0


def _restart_counts(obj: Object) -> dict[str, int]:
    return {status["name"]: status["restartCount"] for status in obj["status"]["containerStatuses"]}


@pytest.mark.conformance(
    "[sig-node] Probing container should *not* be restarted with a /healthz http liveness probe"
)
@pytest.mark.conformance("[sig-node] Probing container should *not* be restarted with a GRPC liveness probe")
@pytest.mark.conformance(
    '[sig-node] Probing container should *not* be restarted with a exec "cat /tmp/health" liveness probe'
)
@pytest.mark.conformance(
    "[sig-node] Probing container should *not* be restarted with a tcp:8080 liveness probe"
)
def test_containers_with_passing_liveness_probes_are_not_restarted(shared: Namespace) -> None:
    probes: dict[str, tuple[str, Any]] = {
        "http": ("exec testserver http 8081", {"httpGet": {"path": "/healthz", "port": 8081}}),
        "grpc": ("exec testserver grpc 5000", {"grpc": {"port": 5000}}),
        "exec": ("echo ok > /tmp/health; sleep 600", {"exec": {"command": ["cat", "/tmp/health"]}}),
        # Its health is bad from the start, its socket is open.
        "tcp": ("exec testserver http 8080 0", {"tcpSocket": {"port": 8080}}),
    }
    name = unique_name("healthy")
    containers = [
        shell(script, container, livenessProbe={**probe, **_OFTEN, "initialDelaySeconds": 1})
        for container, (script, probe) in probes.items()
    ]
    shared.run(pod(name, *containers))
    for container in probes:
        eventually(
            lambda target=container: _liveness_success_count(shared, name, target),
            lambda count: count >= 3,
            what=f"three good probes of {container}",
        )
    assert _restart_counts(shared.pod(name)) == dict.fromkeys(probes, 0)


@pytest.mark.conformance(
    "[sig-node] Probing container should be restarted with a /healthz http liveness probe"
)
@pytest.mark.conformance("[sig-node] Probing container should be restarted with a GRPC liveness probe")
@pytest.mark.conformance(
    '[sig-node] Probing container should be restarted with a exec "cat /tmp/health" liveness probe'
)
def test_containers_that_fail_their_liveness_probe_are_restarted(shared: Namespace) -> None:
    probes: dict[str, tuple[str, Any]] = {
        "http": ("exec testserver http 8080 2", {"httpGet": {"path": "/healthz", "port": 8080}}),
        "grpc": ("exec testserver grpc 5000", {"grpc": {"port": 2333}}),
        "exec": (
            "trap exit TERM; echo ok > /tmp/health; sleep 1; rm /tmp/health; sleep 600 & wait",
            {"exec": {"command": ["cat", "/tmp/health"]}},
        ),
    }
    name = unique_name("ill")
    containers = [
        shell(script, container, livenessProbe={**probe, **_OFTEN, "initialDelaySeconds": 1})
        for container, (script, probe) in probes.items()
    ]
    shared.make("v1", "pods", pod(name, *containers, terminationGracePeriodSeconds=1))
    for container in probes:
        live_pod = eventually(
            lambda: shared.pod(name),
            lambda obj, target=container: bool(
                obj["status"].get("containerStatuses") and _restart_counts(obj)[target] >= 1
            ),
            what=f"{container} restarted",
        )
    terminated = {
        container_status["name"]: container_status["lastState"].get("terminated")
        for container_status in live_pod["status"]["containerStatuses"]
    }
    assert all(terminated.values()), terminated
    events = shared.api.get(shared.path("v1", "events"), fieldSelector=f"involvedObject.name={name}")["items"]
    messages = " ".join(event["message"] for event in events)
    assert {"Unhealthy", "Killing"} <= {event["reason"] for event in events}
    assert "Container http failed liveness probe, will be restarted" in messages


@pytest.mark.conformance("[sig-node] Probing container should have monotonically increasing restart count")
def test_restart_count_increases_monotonically(shared: Namespace) -> None:
    name = unique_name("failing")
    probe = {"exec": {"command": ["false"]}, **_OFTEN}
    # Upstream waits for five; the third comes after 10 seconds of back-off, and two are enough to see.
    shared.make("v1", "pods", pod(name, shell("exec sleep 600", livenessProbe=probe)))
    selector = f"metadata.name={name}"
    version = shared.api.get(shared.path("v1", "pods"), fieldSelector=selector)["metadata"]["resourceVersion"]
    counts = [0]
    path = shared.path("v1", "pods")
    with shared.api.watch(path, fieldSelector=selector, resourceVersion=version) as watch:
        while counts[-1] < 2:
            event = watch.until(lambda event: event["type"] == "MODIFIED", "a change of the pod")
            statuses = event["object"]["status"].get("containerStatuses") or [{"restartCount": 0}]
            counts.append(statuses[0]["restartCount"])
    assert counts == sorted(counts)


@pytest.mark.conformance(
    "[sig-node] Probing container with readiness probe should not be ready before initial delay and never "
    "restart"
)
@pytest.mark.conformance(
    "[sig-node] Probing container with readiness probe that fails should never be ready and never restart"
)
def test_readiness_requires_initial_delay_and_successful_probe(shared: Namespace) -> None:
    delayed_pod, unready_pod = unique_name("late"), unique_name("never")
    delayed = {"exec": {"command": ["true"]}, "initialDelaySeconds": 3, "periodSeconds": 1}
    failing = {"exec": {"command": ["false"]}, "periodSeconds": 1}
    shared.make("v1", "pods", pod(unready_pod, shell("exec sleep 600", readinessProbe=failing)))
    live_pod = shared.run(pod(delayed_pod, shell("exec sleep 600", readinessProbe=delayed)))
    started = live_pod["status"]["containerStatuses"][0]["state"]["running"]["startedAt"]
    ready = next(c for c in live_pod["status"]["conditions"] if c["type"] == "Ready")["lastTransitionTime"]
    assert _parse_timestamp(ready) - _parse_timestamp(started) >= 2, (started, ready)
    assert _restart_counts(live_pod) == {"main": 0}
    events = shared.path("v1", "events")
    eventually(
        lambda: [
            event["reason"]
            for event in shared.api.get(events, fieldSelector=f"involvedObject.name={unready_pod}")["items"]
        ],
        lambda reasons: "Unhealthy" in reasons,
        what="a failed readiness probe",
    )
    unready = shared.pod(unready_pod)
    assert unready["status"]["phase"] == "Running"
    conditions = {c["type"]: c["status"] for c in unready["status"]["conditions"]}
    assert (conditions["Ready"], conditions["ContainersReady"]) == ("False", "False")
    assert _restart_counts(unready) == {"main": 0}


def _parse_timestamp(stamp: str) -> float:
    return datetime.fromisoformat(stamp).timestamp()
