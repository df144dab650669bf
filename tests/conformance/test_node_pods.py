"""The pod lifecycle, as the API server and the kubelet report it.

Source: test/e2e/common/node/pods.go, test/e2e/node/pods.go.
"""

import contextlib
import ssl

import pytest
import websocket

from tests.conformance.api import Object
from tests.conformance.conftest import Namespace, shell, unique_name
from tests.e2e.cluster import eventually, idle_pod, pod

conformance = pytest.mark.conformance


@conformance("[sig-node] Pods should be submitted and removed")
def test_watch_reports_pod_from_creation_to_deletion(shared: Namespace) -> None:
    name = unique_name("submitted")
    body = idle_pod(name)
    body["metadata"]["labels"] = {"time": name}
    body["spec"]["terminationGracePeriodSeconds"] = 30
    # The grace period is only seen while the container does not end at once.
    body["spec"]["containers"] = [shell("trap 'sleep 1; exit' TERM; sleep 600 & wait")]
    path = shared.path("v1", "pods")
    version = shared.api.get(path, labelSelector=f"time={name}")["metadata"]["resourceVersion"]
    with shared.api.watch(path, labelSelector=f"time={name}", resourceVersion=version) as watch:
        shared.api.create(path, body)
        watch.event("ADDED", name)
        shared.wait_for_pod_phase(name)
        shared.api.delete(f"{path}/{name}", gracePeriodSeconds=30)
        deleted = watch.event("DELETED", name)
        assert deleted["metadata"]["deletionTimestamp"]
        assert deleted["metadata"]["deletionGracePeriodSeconds"] in (0, 30)
    assert shared.api.get(path, labelSelector=f"time={name}")["items"] == []


@conformance("[sig-node] Pods should be updated", "[sig-node] Pods should get a host IP")
def test_running_pod_labels_can_be_updated(shared: Namespace) -> None:
    name = unique_name("updated")
    live_pod = shared.run(idle_pod(name))
    nodes = shared.api.get(f"/api/v1/nodes/{live_pod['spec']['nodeName']}")["status"]["addresses"]
    assert {"type": "InternalIP", "address": live_pod["status"]["hostIP"]} in nodes
    shared.api.update_with_retry(
        shared.path("v1", "pods", name), lambda obj: obj["metadata"].update(labels={"time": name})
    )
    (match,) = shared.api.get(shared.path("v1", "pods"), labelSelector=f"time={name}")["items"]
    assert match["metadata"]["name"] == name


@conformance("[sig-node] Pods should allow activeDeadlineSeconds to be updated")
def test_updated_active_deadline_seconds_terminates_pod(shared: Namespace) -> None:
    name = unique_name("deadline")
    shared.run(idle_pod(name))
    shared.api.update_with_retry(
        shared.path("v1", "pods", name), lambda obj: obj["spec"].update(activeDeadlineSeconds=1)
    )
    status = shared.wait_for_pod_phase(name, "Failed")["status"]
    assert status["reason"] == "DeadlineExceeded"
    assert status["message"] == "Pod was active on the node longer than the specified deadline"


@conformance("[sig-node] Pods should delete a collection of pods")
def test_pods_are_deleted_by_label(shared: Namespace) -> None:
    label = unique_name("collection")
    path = shared.path("v1", "pods")
    for number in range(3):
        shared.api.create(path, pod(f"{label}-{number}", shell("exec sleep 600"), labels={"type": label}))
    assert len(shared.api.get(path, labelSelector=f"type={label}")["items"]) == 3
    shared.api.delete(path, labelSelector=f"type={label}")
    eventually(
        lambda: shared.api.get(path, labelSelector=f"type={label}")["items"],
        lambda items: not items,
        what="no pods",
    )


@conformance(
    "[sig-node] Pods should run through the lifecycle of Pods and PodStatus",
    "[sig-node] Pods should patch a pod status",
)
def test_pod_status_subresource_can_be_read_and_patched(shared: Namespace) -> None:
    name = unique_name("status")
    path, status = shared.path("v1", "pods", name), shared.path("v1", "pods", name, "status")
    shared.run(idle_pod(name))
    patched = shared.api.patch(
        path,
        {"metadata": {"labels": {"test": "patched"}}, "spec": {"activeDeadlineSeconds": 900}},
        "strategic",
    )
    assert (patched["metadata"]["labels"], patched["spec"]["activeDeadlineSeconds"]) == (
        {"test": "patched"},
        900,
    )
    assert shared.api.get(status)["status"]["phase"] == "Running"
    condition = {"type": "Example", "status": "True", "reason": "Tested", "message": "Set by a test"}

    def add(obj: Object) -> None:
        obj["status"]["conditions"].append(condition)
        obj["spec"]["activeDeadlineSeconds"] = 1  # of no effect here

    replaced = shared.api.update_with_retry(status, add)
    assert replaced["spec"]["activeDeadlineSeconds"] == 900
    body = {"status": {"message": "patched by a test", "reason": "E2E"}}
    patched = shared.api.patch(status, body, "strategic")
    assert (patched["status"]["message"], patched["status"]["reason"]) == ("patched by a test", "E2E")
    # The kubelet writes its own conditions and leaves this one.
    by_type = {entry["type"]: entry for entry in shared.pod(name)["status"]["conditions"]}
    assert condition.items() <= by_type["Example"].items()
    shared.api.delete(path)
    shared.wait_for_deletion(path)


@contextlib.contextmanager
def _open_websocket(namespace: Namespace, path: str, protocol: str):
    """A WebSocket with the administrator's certificate."""
    api = namespace.api
    connection = websocket.create_connection(
        api.server.replace("https", "wss") + path,
        subprotocols=[protocol],
        sslopt={"context": api.context, "cert_reqs": ssl.CERT_REQUIRED},
        timeout=30,
    )
    with contextlib.closing(connection):
        yield connection


@conformance(
    "[sig-node] Pods should support remote command execution over websockets",
    "[sig-node] Pods should support retrieving logs from the container over websockets",
)
def test_exec_and_logs_work_over_websocket(shared: Namespace) -> None:
    name = unique_name("socket")
    shared.run(pod(name, shell("echo container is alive; exec sleep 600")))
    query = "stderr=1&stdout=1&container=main&command=echo&command=remote+execution+test"
    with _open_websocket(
        shared, shared.path("v1", "pods", name, "exec") + f"?{query}", "channel.k8s.io"
    ) as socket:
        received = b""
        while b"test" not in received:
            message = socket.recv()
            if len(message) > 1:
                assert message[0] == 1, message
                received += message[1:]
        assert received == b"remote execution test\n"
    log = shared.path("v1", "pods", name, "log") + "?container=main"
    with _open_websocket(shared, log, "binary.k8s.io") as socket:
        received = b""
        while not received.endswith(b"\n"):
            received += socket.recv()
        assert received == b"container is alive\n"


@conformance(
    "[sig-node] Pods Extended Pods Set QOS Class should be set on Pods with matching resource requests and limits for memory and cpu"
)
def test_equal_requests_and_limits_give_guaranteed_qos_class(shared: Namespace) -> None:
    sizes = {"cpu": "100m", "memory": "100Mi"}
    main = shell("exec sleep 600", resources={"requests": sizes, "limits": sizes})
    assert shared.make("v1", "pods", pod(unique_name("qos"), main))["status"]["qosClass"] == "Guaranteed"


_GENERATION = "[sig-node] Pods Extended (pod generation) Pod Generation"


@conformance(
    f"{_GENERATION} pod generation should start at 1 and increment per update",
    f"{_GENERATION} custom-set generation on new pods and graceful delete",
    f"{_GENERATION} issue 500 podspec updates and verify generation and observedGeneration eventually converge",
)
def test_pod_generation_increments_on_spec_change(shared: Namespace) -> None:
    name = unique_name("generation")
    path = shared.path("v1", "pods", name)
    body = pod(name, shell("trap '' TERM; sleep 600"), activeDeadlineSeconds=5000)
    body["metadata"]["generation"] = 100  # not the client's to set
    assert shared.make("v1", "pods", body)["metadata"]["generation"] == 1
    shared.wait_for_pod_phase(name)

    def wait_for_observed_generation(generation: int) -> None:
        eventually(
            lambda: shared.pod(name)["status"].get("observedGeneration"),
            lambda actual: actual == generation,
            what=f"generation {generation} observed",
        )

    wait_for_observed_generation(1)
    toleration = {"key": "key", "operator": "Exists", "effect": "NoSchedule"}
    shared.api.update_with_retry(path, lambda obj: obj["spec"]["tolerations"].append(toleration))
    shared.api.patch(path, {"metadata": {"labels": {"no": "spec"}}})
    assert shared.pod(name)["metadata"]["generation"] == 2
    debugger = {**shell("exec sleep 600", "debugger")}
    shared.api.patch(
        shared.path("v1", "pods", name, "ephemeralcontainers"),
        {"spec": {"ephemeralContainers": [debugger]}},
        "strategic",
    )
    wait_for_observed_generation(3)
    for deadline in range(4999, 4999 - 497, -1):
        shared.api.patch(path, {"spec": {"activeDeadlineSeconds": deadline}})
    assert shared.pod(name)["metadata"]["generation"] == 500
    wait_for_observed_generation(500)
    shared.api.delete(path, gracePeriodSeconds=60)
    assert shared.pod(name)["metadata"]["generation"] == 501
    shared.api.delete(path, gracePeriodSeconds=0)
