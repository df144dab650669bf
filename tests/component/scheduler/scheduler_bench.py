"""Starts schedulers, creates nodes and pods, and checks where the pods are scheduled."""

import signal
import subprocess
import sys
from pathlib import Path
from typing import Any

from tests.component.live_apiserver import RunningServer
from tests.component.scheduler.patient_admin import PODS, SchedulerSyncedAdmin
from tests.ports import free_port
from tests.support.waiting import eventually

_ROOT = Path(__file__).parents[3]
_EVENTS = "/api/v1/namespaces/default/events"


class Bench:
    def __init__(self, server: RunningServer, directory: Path) -> None:
        self.server, self.folder = server, directory
        self._schedulers: dict[subprocess.Popen[bytes], int] = {}
        self.admin = SchedulerSyncedAdmin(server, self._ports_of_schedulers)
        self.processes: list[subprocess.Popen[bytes]] = []
        self.ports: dict[str, int] = {}
        self._emptied_at = 0
        account = "/api/v1/namespaces/default/serviceaccounts"
        assert self.admin.post(account, {"metadata": {"name": "default"}}).status in (201, 409)
        for name, value, policy in (
            ("low", 10, "PreemptLowerPriority"),
            ("middle", 100, "PreemptLowerPriority"),
            ("high", 1000, "PreemptLowerPriority"),
            ("polite", 1000, "Never"),
        ):
            body = {"metadata": {"name": name}, "value": value, "preemptionPolicy": policy}
            assert self.admin.post("/apis/scheduling.k8s.io/v1/priorityclasses", body).status in (201, 409)

    def start(self, *flags: str) -> subprocess.Popen[bytes]:
        process = self._start("scheduler", *flags)
        self._schedulers[process] = self.ports["scheduler"]
        return process

    def _ports_of_schedulers(self) -> list[int]:
        return [port for process, port in self._schedulers.items() if process.poll() is None]

    def start_controllers(self, *names: str) -> None:
        """Starts the controllers, each with the permissions that it has in a cluster."""
        flags = (f"--controllers={','.join(names)}", "--use-service-account-credentials=true")
        self._start("controller_manager", *flags)

    def _start(self, component: str, *flags: str) -> subprocess.Popen[bytes]:
        port = self.ports[component] = free_port()
        user = f"system:kube-{component.replace('_', '-')}"
        kubeconfig = self.server.kubeconfig(user, "system:test")
        command = [
            *(sys.executable, "-m", f"control_plane.{component}"),
            *(f"--kubeconfig={kubeconfig}", "--bind-address=127.0.0.1", f"--secure-port={port}"),
            *(f"--client-ca-file={self.server.authority.cafile}", *flags),
        ]
        with (self.folder / f"{component}.log").open("ab") as log:
            process = subprocess.Popen(command, cwd=_ROOT, stdout=log, stderr=log)
        self.processes.append(process)
        return process

    @property
    def log(self) -> str:
        return (self.folder / "scheduler.log").read_text()

    def stop(self, process: subprocess.Popen[bytes], number: int = signal.SIGTERM) -> None:
        if process.poll() is None:
            process.send_signal(number)
        process.wait(60)
        if process in self.processes:
            self.processes.remove(process)

    def close(self) -> None:
        for process in list(self.processes):
            self.stop(process)

    def empty(self) -> None:
        self.admin.request("DELETE", f"{PODS}?gracePeriodSeconds=0")
        eventually(lambda: not self.admin.get(PODS).json["items"])
        self.admin.request("DELETE", "/api/v1/nodes")
        self.admin.request("DELETE", _EVENTS)
        self._emptied_at = int(self.admin.get(PODS).json["metadata"]["resourceVersion"])

    def events(self) -> list[Any]:
        """Events for this test's objects only. The previous test's Events may be written after it ends."""
        items = self.admin.get(_EVENTS).json["items"]
        return [
            event for event in items if int(event["involvedObject"]["resourceVersion"]) > self._emptied_at
        ]

    def node(self, name: str, *, taints: Any = None, labels: Any = None, **allocatable: str) -> None:
        resources = {"cpu": "4", "memory": "8Gi", "pods": "110", **allocatable}
        body = {
            "metadata": {"name": name, "labels": {"kubernetes.io/hostname": name, **(labels or {})}},
            "status": {"allocatable": resources, "capacity": resources},
        }
        assert self.admin.post("/api/v1/nodes", body).status == 201
        # Admission taints new nodes as not ready, which nobody here takes off.
        response = self.admin.merge_patch(f"/api/v1/nodes/{name}", {"spec": {"taints": taints}})
        assert response.status == 200, response.body

    def pod(
        self, name: str, *, cpu: str = "100m", labels: Any = None, ports: Any = None, **spec: Any
    ) -> None:
        """``spec`` may include its own containers."""
        container = {"name": "c", "image": "x", "resources": {"requests": {"cpu": cpu}}, "ports": ports or []}
        body = {
            "metadata": {"name": name, "labels": labels or {}},
            "spec": {"containers": [container], "terminationGracePeriodSeconds": 0, **spec},
        }
        response = self.admin.post(PODS, body)
        assert response.status == 201, response.body

    def get(self, name: str) -> Any:
        return self.admin.get(f"{PODS}/{name}").json

    def scheduled_node(self, name: str) -> str:
        """Waits until a pod is scheduled and returns its node."""
        return str(eventually(lambda: self.get(name)["spec"].get("nodeName")))

    def delete(self, name: str) -> None:
        assert self.admin.request("DELETE", f"{PODS}/{name}?gracePeriodSeconds=0").status == 200

    def wait_for_scheduled_condition(self, name: str) -> Any:
        """Waits until the scheduler or API server sets the PodScheduled condition, and returns it."""

        def find_condition() -> Any:
            conditions = self.get(name)["status"].get("conditions") or []
            return next((item for item in conditions if item["type"] == "PodScheduled"), None)

        return eventually(find_condition)

    def message(self, name: str) -> str:
        """Why a pod is not scheduled."""
        scheduled = self.wait_for_scheduled_condition(name)
        assert (scheduled["status"], scheduled["reason"]) == ("False", "Unschedulable")
        return str(scheduled["message"])
