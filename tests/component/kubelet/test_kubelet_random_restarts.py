"""The kubelet, runtime and API server stop at random moments while pods are created and deleted.

``KUBELET_FAULTS_SEEDS=2,3,4`` tests other seeds.
"""

import contextlib
import functools
import os
import random
import re
import signal
import sys
import threading
from collections import Counter
from pathlib import Path
from typing import Any

import pytest

from tests.component.kubelet.node_machine import Containerd, Node, is_ready
from tests.support.waiting import eventually

_SEEDS = os.environ.get("KUBELET_FAULTS_SEEDS", "4").split(",")
_LASTING = "trap 'sleep 0.5; exit 0' TERM; while :; do sleep 0.1; done"


def running_containers() -> set[tuple[str, str]]:
    """This test's containers as ``faults/<pod>/<container>``, with their processes from the kernel."""
    containers = set()
    for directory in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            name = (directory / "cmdline").read_bytes().rstrip(b"\0").rpartition(b"\0")[2]
            if name.startswith(b"faults/") and re.search(
                r"^NSpid:.*\t1$", (directory / "status").read_text(), re.M
            ):
                containers.add((name.decode(), directory.name))
    return containers


class InvariantChecker:
    """A context manager that continuously checks the invariants."""

    def __init__(self, node: Node, seed: str) -> None:
        self.folder = node.folder / f"ledger-{seed}"
        self.folder.mkdir()
        self.pods: dict[str, dict[str, Any]] = {}
        self._node = node
        self._versions: set[str] = set()
        self._check_count = 0
        self._last_error = ""
        self._violation = ""
        self._stop_event = threading.Event()
        self._thread = threading.Thread(target=self._check_continuously, name="ledger")

    def __enter__(self) -> InvariantChecker:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stop_event.set()
        self._thread.join()

    def container(self, pod: str, name: str, script: str) -> dict[str, Any]:
        """A container that records that it is running."""
        command = ["sh", "-c", f"echo >> /ledger/{pod}-{name}; {script}", f"faults/{pod}/{name}"]
        return {"name": name, "command": command, "volumeMounts": [{"name": "l", "mountPath": "/ledger"}]}

    def volumes(self) -> list[dict[str, Any]]:
        return [{"name": "l", "hostPath": {"path": str(self.folder)}}]

    def run_count(self, pod: str, name: str) -> int:
        path = self.folder / f"{pod}-{name}"
        return len(path.read_text()) if path.exists() else 0

    def _check_continuously(self) -> None:
        while not self._violation and not self._stop_event.wait(0.05):
            # A server that is stopped for the moment does not answer.
            with contextlib.suppress(OSError):
                self._check_invariants()

    def _check_invariants(self) -> None:
        before = running_containers()
        response = self._node.server.admin.get("/api/v1/namespaces/default/pods")
        self._last_error = "" if response.status == 200 else f"{response.status} {response.body!r}"
        if self._last_error:
            return
        items = response.json["items"]
        pods = {pod["metadata"]["name"]: pod for pod in items}
        # What began or ended meanwhile is not in the answer yet, or not any more.
        process_counts = Counter(name for name, _ in before & running_containers())
        if max(process_counts.values(), default=0) > 1:
            self._violation = f"twice: {process_counts}"
        for name in process_counts:
            pod = pods.get(name.split("/")[1], {"status": {"phase": "gone"}})
            if pod["status"]["phase"] not in ("Pending", "Running"):
                self._violation = f"{name} runs: {pod['status']}"
        self._versions |= {pod["metadata"]["resourceVersion"] for pod in items}
        self.pods = pods
        self._check_count += 1

    def wait(self, changes: int = sys.maxsize) -> None:
        """Waits until the pods have changed this many times or have reached their desired state."""
        # The first look to end may have begun before.
        min_checks, versions = self._check_count + 2, len(self._versions) + changes

        def is_done() -> bool:
            assert not self._violation, self._violation
            return self._check_count >= min_checks and (
                all_pods_in_desired_state(self.pods) or len(self._versions) >= versions
            )

        try:
            eventually(is_done, "the pods change, or are as they shall be")
        except AssertionError as error:
            states = {name: pod["status"] for name, pod in self.pods.items()}
            raise AssertionError(
                f"{error}\n{self._check_count=} {min_checks=} {self._last_error}\n"
                f"{states}\n{self._node.log[-9000:]}"
            ) from error


def all_pods_in_desired_state(pods: dict[str, dict[str, Any]]) -> bool:
    """Whether all pods are in their desired state."""
    return all(
        pod["status"]["phase"] in ("Succeeded", "Failed") if name in ("once", "late") else is_ready(pod)
        for name, pod in pods.items()
    ) and not any("deletionTimestamp" in pod["metadata"] for pod in pods.values())


@pytest.mark.parametrize("seed", _SEEDS)
def test_pods_survive_random_kubelet_runtime_and_api_server_outages(
    node: Node, containerd: Containerd, seed: str
) -> None:
    rng, ledger = random.Random(seed), InvariantChecker(node, seed)
    unsure: list[str] = []

    def kubelet() -> None:
        assert node.process is not None
        node.process.send_signal(rng.choice((signal.SIGTERM, signal.SIGKILL)))
        node.process.wait(60)
        node.start()

    def runtime() -> None:
        # What it is just starting is started anew, as by upstream's kubelet: it cannot tell whether it ran.
        if (ledger.pods.get("once") or {"status": {}})["status"].get("phase") == "Pending":
            unsure.append("once")
        containerd.process.kill()
        containerd.process.wait(60)
        containerd.start()

    def pause_api_server() -> None:
        """Pauses the API server while the kubelet or the runtime is stopped too."""
        node.server.process.send_signal(signal.SIGSTOP)
        try:
            rng.choice((kubelet, runtime))()
        finally:
            node.server.process.send_signal(signal.SIGCONT)

    def run_pod_lifecycle(pod: str) -> None:
        work = ledger.container(pod, "work", "sleep 0.5")
        main_container = ledger.container(pod, "main", _LASTING)
        sidecar = {**ledger.container(pod, "side", _LASTING), "restartPolicy": "Always"}
        spec = {
            "once": {"restartPolicy": "Never", "containers": [work]},
            "late": {"restartPolicy": "Never", "containers": [main_container], "activeDeadlineSeconds": 2},
            "stays": {"initContainers": [work, sidecar], "containers": [main_container]},
            "goes": {"containers": [main_container]},
        }[pod]
        node.create(pod, {**spec, "volumes": ledger.volumes(), "terminationGracePeriodSeconds": 5})

    steps = [*(functools.partial(run_pod_lifecycle, pod) for pod in ("goes", "late", "stays", "once"))]
    steps.append(functools.partial(node.delete, "goes", 5))
    faults = [kubelet, runtime, pause_api_server]
    rng.shuffle(faults)
    for fault in faults:
        steps.insert(rng.randint(1, len(steps)), functools.partial(fault))
    with ledger:
        for step in steps:
            step()
            ledger.wait(rng.randint(0, 6))
        ledger.wait()
        assert ledger.pods.keys() == {"once", "late", "stays"}
        assert sorted(name for name, _ in running_containers()) == ["faults/stays/main", "faults/stays/side"]
        assert ledger.run_count("once", "work") <= 1 + len(unsure)
        for name in ledger.pods:
            node.delete(name, 5)
            node.wait_until_deleted(name)
    assert not running_containers()
