"""On real containerd: deleted references, kubelet or runtime exits, slow failures, pod removal."""

import json
import os
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from control_plane.node.kubelet.runtime import cni_cache
from tests.component.kubelet.node_machine import BRIDGE, NODE, Containerd, Node
from tests.component.kubelet.pods import SLEEP, container_statuses, shell
from tests.support.waiting import eventually

_MAPS = "/api/v1/namespaces/default/configmaps"


def test_container_restarts_with_mounted_data_after_config_map_deletion(
    node: Node, containerd: Containerd
) -> None:
    admin = node.server.admin
    assert admin.post(_MAPS, {"metadata": {"name": "brief"}, "data": {"a": "b"}}).status == 201
    mount = [{"name": "c", "mountPath": "/c"}]
    node.create(
        "orphaned",
        {
            "containers": [{"name": "main", "command": SLEEP, "volumeMounts": mount}],
            "volumes": [{"name": "c", "configMap": {"name": "brief"}}],
        },
    )
    pod = node.wait_ready("orphaned")
    assert admin.request("DELETE", f"{_MAPS}/brief").status == 200
    container = container_statuses(pod)[0]["containerID"].removeprefix("containerd://")
    containerd.ctr("task", "kill", "--signal", "SIGKILL", container)
    node.wait(
        "orphaned",
        lambda pod: (
            container_statuses(pod)[0]["restartCount"] == 1
            and "running" in container_statuses(pod)[0]["state"]
        ),
        "started again with what was mounted",
    )
    assert node.server.kubectl("exec", "orphaned", "--", "cat", "/c/a") == "b"
    node.delete("orphaned")


def readiness_and_restart_summary(pod: dict[str, Any]) -> tuple[Any, ...]:
    """The pod's Ready condition, its start time and its container's restart count."""
    ready = next(entry for entry in pod["status"]["conditions"] if entry["type"] == "Ready")
    return ready, pod["status"]["startTime"], container_statuses(pod)[0]["restartCount"]


def test_kubelet_restart_keeps_probed_containers_ready(node: Node) -> None:
    startup_probe = {"exec": {"command": shell("mkdir /tmp/once")}, "periodSeconds": 1, "failureThreshold": 1}
    ready = {"exec": {"command": ["true"]}, "periodSeconds": 1}
    main = {"name": "main", "command": SLEEP, "startupProbe": startup_probe, "readinessProbe": ready}
    spec = {"terminationGracePeriodSeconds": 1, "containers": [main]}
    node.create("probed", spec)
    manifest = node.manifests / "steadfast.yaml"
    static = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "steadfast"}, "spec": spec}
    manifest.write_text(json.dumps(static))
    names = ("probed", f"steadfast-{NODE}")
    before = [readiness_and_restart_summary(node.wait_ready(name)) for name in names]
    node.stop()
    node.start()
    node.create("later", {"containers": [{"name": "main", "command": SLEEP}]})
    node.wait_ready("later")
    assert [readiness_and_restart_summary(node.pod(name)) for name in names] == before
    manifest.unlink()
    node.delete("probed")
    node.delete("later")


def test_pod_phase_is_failed_only_after_all_containers_stop(node: Node) -> None:
    slow = shell("trap 'sleep 2; exit 0' TERM; while :; do sleep 0.1; done")
    node.create(
        "slow",
        {
            "activeDeadlineSeconds": 1,
            "terminationGracePeriodSeconds": 20,
            "restartPolicy": "Never",
            "containers": [{"name": "main", "command": slow}],
        },
    )
    observed = []

    def failed() -> bool:
        pod = node.pod("slow")
        observed.append(
            (
                pod["status"]["phase"],
                ["running" in container_status["state"] for container_status in container_statuses(pod)],
            )
        )
        return bool(pod["status"]["phase"] == "Failed")

    eventually(failed, "the pod has failed")
    assert ("Failed", [True]) not in observed
    assert node.pod("slow")["status"]["reason"] == "DeadlineExceeded"
    node.delete("slow")


def node_condition(node: Node, kind: str) -> dict[str, Any]:
    status = (node.object(f"/api/v1/nodes/{NODE}") or {}).get("status", {})
    return next((entry for entry in status.get("conditions", ()) if entry["type"] == kind), {})


@pytest.fixture
def quick_runtime_checks(node: Node) -> Iterator[None]:
    """Restarts the kubelet so that it reports a silent runtime after 3 seconds instead of 30."""
    health, before = "control_plane.node.kubelet.runtime.health", dict(node.config)
    node.stop()
    node.config |= {"runtimeRequestTimeout": "10s", "nodeStatusUpdateFrequency": "1s"}
    node.start(periods={f"{health}._DOWN_SECONDS": 3, f"{health}._HEALTHY_POLL_SECONDS": 0.5})
    yield
    node.stop()
    node.config = before
    node.start()


@pytest.mark.usefixtures("quick_runtime_checks")
@pytest.mark.parametrize("blow", [signal.SIGKILL, signal.SIGSTOP])
def test_kubelet_survives_and_reports_dead_or_hung_runtime(
    node: Node, containerd: Containerd, blow: signal.Signals
) -> None:
    node.create("steadfast", {"containers": [{"name": "main", "command": SLEEP}]})
    before, kubelet = container_statuses(node.wait_ready("steadfast"))[0], node.process
    containerd.process.send_signal(blow)
    try:
        eventually(lambda: node_condition(node, "Ready").get("status") == "False", "the node is not Ready")
        assert "container runtime is down" in node_condition(node, "Ready")["message"]
    finally:
        if blow == signal.SIGSTOP:
            containerd.process.send_signal(signal.SIGCONT)
        else:
            containerd.process.wait(60)
            containerd.start()
    eventually(lambda: node_condition(node, "Ready").get("status") == "True", "the node is Ready again")
    node.create("later", {"containers": [{"name": "main", "command": SLEEP}]})
    node.wait_ready("later")
    assert node.process is kubelet
    assert kubelet is not None
    assert kubelet.poll() is None
    after = container_statuses(node.pod("steadfast"))[0]
    assert (after["containerID"], after["restartCount"]) == (before["containerID"], 0)
    for name in ("steadfast", "later"):
        node.delete(name)
        node.wait_until_deleted(name)


def test_no_duplicate_container_starts_when_runtime_loses_one(node: Node, containerd: Containerd) -> None:
    """The runtime loses track of a container if it is killed while starting it."""
    node.create("haunted", {"containers": [{"name": "main", "command": SLEEP}]})
    pod = node.wait_ready("haunted")
    container = container_statuses(pod)[0]["containerID"].removeprefix("containerd://")
    root = Path("/sys/fs/cgroup")
    memory = root / "memory" if (root / "memory").is_dir() else root
    (pod_cgroup,) = memory.glob(f"kltest/kubepods/**/pod{pod['metadata']['uid']}")
    orphan_cgroup = pod_cgroup / ("0" * 64)
    orphan_cgroup.mkdir()
    ghost = subprocess.Popen(["sleep", "1000"])
    try:
        (orphan_cgroup / "cgroup.procs").write_text(str(ghost.pid))
        containerd.ctr("task", "kill", "--signal", "SIGKILL", container)
        node.wait(
            "haunted",
            lambda pod: (
                container_statuses(pod)[0]["restartCount"] == 1
                and "running" in container_statuses(pod)[0]["state"]
            ),
            "started again",
        )
        assert ghost.poll() == -signal.SIGKILL
    finally:
        ghost.kill()
        ghost.wait()
    node.delete("haunted")
    node.wait_until_deleted("haunted")


def termination_recording_pod(node: Node, name: str) -> tuple[dict[str, Any], Path]:
    """Returns a pod that logs how it is notified of its termination, and the log file."""
    path = node.folder / name
    path.touch()
    main = {
        "name": "main",
        "command": shell("trap 'echo TERM >> /told; exit 0' TERM; while :; do sleep 0.1; done"),
        "lifecycle": {"preStop": {"exec": {"command": shell("echo preStop >> /told")}}},
        "volumeMounts": [{"name": "told", "mountPath": "/told"}],
    }
    return {"containers": [main], "volumes": [{"name": "told", "hostPath": {"path": str(path)}}]}, path


def test_evicted_pod_stops_gracefully_and_frees_its_disk_space(node: Node, containerd: Containerd) -> None:
    spec, termination_log = termination_recording_pod(node, "evicted")
    node.create("evicted", spec)
    container = container_statuses(node.wait_ready("evicted"))[0]["containerID"].removeprefix("containerd://")
    (logs,) = (node.folder / "logs").glob(f"*_{node.pod('evicted')['metadata']['uid']}")
    assert container in containerd.ctr("containers", "list").stdout
    node.stop()
    before, node.config["evictionHard"] = node.config["evictionHard"], {"memory.available": "99%"}
    try:
        node.start()
        status = node.wait("evicted", lambda pod: pod["status"]["phase"] == "Failed", "Failed")["status"]
        assert (status["reason"], termination_log.read_text().split()) == ("Evicted", ["preStop", "TERM"])
        assert status["message"].startswith("The node was low on resource: memory. ")
        assert node_condition(node, "MemoryPressure")["status"] == "True"
        eventually(lambda: not logs.exists(), "the logs are removed")
        assert container not in containerd.ctr("containers", "list").stdout

        # The next kubelet finishes an interrupted cleanup, and keeps the status without the containers.
        node.stop()
        logs.mkdir()
        node.start()
        eventually(lambda: not logs.exists(), "the logs are removed after a restart")
        node.create("rejected", {"containers": [{"name": "main", "command": SLEEP}]})
        node.wait("rejected", lambda pod: pod["status"]["phase"] == "Failed", "Failed")
        later = node.pod("evicted")["status"]
        for condition in (*status["conditions"], *later["conditions"]):
            if condition["type"] == "PodReadyToStartContainers":
                del condition["message"]  # It says whether the sandbox still exists.
        assert later == status
        for name in ("evicted", "rejected"):
            node.delete(name)
            node.wait_until_deleted(name)
    finally:
        node.stop()
        node.config["evictionHard"] = before
        node.start()
    eventually(
        lambda: node_condition(node, "MemoryPressure")["status"] == "False", "the node has memory again"
    )


def test_pod_force_deleted_while_kubelet_is_down_stops_promptly(node: Node, containerd: Containerd) -> None:
    """Only its containers are left, so their grace period is no longer known."""
    stubborn = shell("trap '' TERM; while :; do sleep 0.1; done")
    node.create(
        "forced",
        {"terminationGracePeriodSeconds": 600, "containers": [{"name": "main", "command": stubborn}]},
    )
    container = container_statuses(node.wait_ready("forced"))[0]["containerID"].removeprefix("containerd://")
    node.stop()
    node.delete("forced", 0)
    node.wait_until_deleted("forced")
    node.start()
    eventually(lambda: container not in containerd.ctr("containers", "list").stdout, "nothing is left of it")
    log = (containerd.folder / "containerd.log").read_text()
    assert f'StopContainer for \\"{container}\\" with timeout 2 (s)' in log


def test_kernel_oom_kills_are_reported_as_events(node: Node) -> None:
    name = f"victim-{os.getpid()}"
    with open("/dev/kmsg", "w") as kernel:
        kernel.write(f"Out of memory: Killed process 4194304 ({name}) total-vm:0kB (a test)\n")
    events = f"/api/v1/namespaces/default/events?fieldSelector=involvedObject.name={NODE},reason=SystemOOM"
    message = f"System OOM encountered, victim process: {name}, pid: 4194304"
    eventually(
        lambda: any(event["message"] == message for event in (node.object(events) or {})["items"]),
        "the event",
    )


def test_pod_is_deleted_and_recreated_despite_files_emptied_by_a_power_cut(node: Node) -> None:
    resources = {"requests": {"cpu": "10m", "memory": "16Mi"}, "limits": {"memory": "64Mi"}}
    spec = {"containers": [{"name": "main", "command": SLEEP, "resources": resources}]}
    node.create("cut", spec)
    pod = node.wait_ready("cut")
    assert (pod["status"]["allocatedResources"], pod["status"]["resources"]) == (
        resources["requests"],
        resources,
    )
    node.stop()
    uid = pod["metadata"]["uid"]
    results = [path for path in Path(cni_cache.DIRECTORY).glob(f"{BRIDGE}-*") if uid in path.read_text()]
    assert results
    for path in (*results, node.folder / "kubelet/pods" / uid / "allocation.json"):
        path.write_bytes(b"")
    node.start()
    node.create("later-than-cut", {"containers": [{"name": "main", "command": SLEEP}]})
    node.wait_ready("later-than-cut")
    assert readiness_and_restart_summary(node.pod("cut")) == readiness_and_restart_summary(pod)
    node.delete("cut")
    node.wait_until_deleted("cut")
    node.create("cut", spec)
    node.wait_ready("cut")
    assert not any(path.exists() for path in results)
    assert "removed the damaged CNI cache file" in node.log
    node.delete("cut")
    node.delete("later-than-cut")
