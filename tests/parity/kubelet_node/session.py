"""What a scenario works with: one kubelet, its API server and its runtime, and a way to record outcomes."""

import asyncio
import inspect
import json
import re
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import httpx

from control_plane.api import errors, resources
from control_plane.client import informer, rest
from control_plane.lib.grpc.server import Server
from tests.parity.api_server import ADMIN, ApiServer
from tests.parity.implementations import Implementation
from tests.parity.kubelet import node
from tests.parity.kubelet.runtime import PodRecord
from tests.parity.kubelet.scenarios import NAMESPACE, NODE, NODE_IP, Scenario, container
from tests.parity.kubelet_node.runtime import NodeRuntime

_WAIT_SECONDS = 120
_POLL_SECONDS = 0.1
#: Without an expected value, an observation has settled when it has not changed for this long.
_QUIET_SECONDS = 2
#: A longer wait costs nothing when the expected value arrives, and allows for a busy machine.
_QUIET_SECONDS_IF_EXPECTING = 25
_UID = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")


class Session:
    def __init__(
        self,
        implementation: Implementation,
        server: ApiServer,
        client: rest.Client,
        directory: Path,
        expected: dict[str, Any],
    ) -> None:
        self.implementation, self.server, self.client = implementation, server, client
        self.records: dict[str, PodRecord] = {}
        self.runtime = NodeRuntime(self.records, node.ROOT_DIRECTORY)
        self.outcome: dict[str, Any] = {}
        self._directory, self._expected = directory, expected
        self._kubelet: node.Kubelet | None = None
        self._pods, self._nodes, self._events = (
            informer.Informer(client, kind) for kind in (resources.PODS, resources.NODES, resources.EVENTS)
        )
        self._priorities: set[int] = set()

    async def open(self) -> None:
        await Server(self.runtime.methods()).start(node.RUNTIME_SOCKET)
        await self.client.create(resources.SERVICE_ACCOUNTS, {"metadata": {"name": "default"}}, NAMESPACE)
        self._watches = [asyncio.create_task(item.run()) for item in (self._pods, self._nodes, self._events)]

    # ---- the kubelet

    async def start_kubelet(self, **settings: Any) -> None:
        """Starts or restarts the kubelet with these settings, and waits until it runs a new pod."""
        await self.stop_kubelet()
        kubelet = node.Kubelet(self.implementation, self.server, self._directory)
        path = self._directory / "kubelet.json"
        shared = {
            "authentication": {"x509": {"clientCAFile": str(self.server.pki.ca_file)}},
            "nodeStatusUpdateFrequency": "1s",
            "nodeStatusReportFrequency": "5m",
        }
        document = json.loads(path.read_text()) | shared | settings
        path.write_text(json.dumps(document))
        await kubelet.start()
        self._kubelet = kubelet
        await self.until(lambda: self.condition("Ready").startswith("True"))
        marker = f"marker-{len(self.records)}"
        await self.run_pod(marker, priorityClassName="system-node-critical")
        await self.delete_pod(marker)
        self.runtime.stop_timeouts.clear()

    async def stop_kubelet(self) -> None:
        kubelet, self._kubelet = self._kubelet, None
        if kubelet is not None:
            await kubelet.stop()

    async def get_from_kubelet(self, path: str) -> httpx.Response:
        context = self.server.pki.client_context(*ADMIN)
        async with httpx.AsyncClient(verify=context, timeout=60, trust_env=False) as client:
            response = await client.get(f"https://{NODE_IP}:10250{path}")
        assert response.is_success, response.text
        return response

    # ---- pods

    async def create_pod(self, name: str, *, priority: int = 0, labels: Any = None, **spec: Any) -> None:
        spec = {"containers": [container()], "nodeName": NODE, "automountServiceAccountToken": False, **spec}
        if priority:
            spec["priorityClassName"] = f"priority-{priority}"
        if priority and priority not in self._priorities:
            self._priorities.add(priority)
            priority_class = {"metadata": {"name": spec["priorityClassName"]}, "value": priority}
            await self.client.create(resources.PRIORITY_CLASSES, priority_class)
        self.records[name] = PodRecord(Scenario(name, spec))
        pod = {"metadata": {"name": name, "labels": labels or {}}, "spec": spec}

        async def is_created() -> bool:
            try:
                await self.client.create(resources.PODS, pod, NAMESPACE)
            except errors.StatusError as error:
                if "PriorityClass" not in str(error):  # Admission may not have seen the class yet.
                    raise
                return False
            return True

        await self.until(is_created)
        await self.until(lambda: self.pod(name))

    async def run_pod(self, name: str, **spec: Any) -> None:
        """Creates a pod, and waits until it runs or has been rejected."""
        await self.create_pod(name, **spec)
        await self.until_started(name)

    async def until_started(self, *names: str) -> None:
        await self.until(lambda: all(self.phase(name) != "Pending" for name in names))

    async def delete_pod(self, name: str) -> None:
        await self.client.delete(resources.PODS, name, NAMESPACE)
        await self.until(lambda: not self.pod(name))

    def pod(self, name: str) -> Any:
        return self._pods.lister.get(name, NAMESPACE) or {}

    def phase(self, name: str) -> str:
        return self.pod(name)["status"]["phase"]

    def pod_directory(self, name: str) -> Path:
        return node.ROOT_DIRECTORY / "pods" / self.pod(name)["metadata"]["uid"]

    def status(self, name: str) -> str:
        """Returns a pod's phase, reason and message, and the reason of its DisruptionTarget condition."""
        status = self.pod(name)["status"]
        disruptions = [item for item in status.get("conditions", ()) if item["type"] == "DisruptionTarget"]
        parts = [status.get(field) for field in ("phase", "reason", "message")]
        return " | ".join(filter(None, [*parts, *(item["reason"] for item in disruptions)]))

    # ---- the Node and Events

    @property
    def node(self) -> Any:
        return self._nodes.lister.get(NODE) or {"status": {}}

    def condition(self, kind: str) -> str:
        matches = (item for item in self.node["status"].get("conditions", ()) if item["type"] == kind)
        return "".join(f"{item['status']} {item['reason']}: {item['message']}" for item in matches)

    def events(self, name: str, *reasons: str) -> list[Any]:
        events = (event for event in self._events.lister.list() if event["involvedObject"]["name"] == name)
        return [event for event in events if event["reason"] in reasons]

    def messages(self, name: str, *reasons: str) -> list[str]:
        return sorted({f"{event['reason']}: {event['message']}" for event in self.events(name, *reasons)})

    # ---- waiting and recording

    async def until(self, condition: Callable[[], Any]) -> None:
        """Waits until a function or coroutine function returns a true value."""
        async with asyncio.timeout(_WAIT_SECONDS):
            while not await _call(condition):
                if self._kubelet is not None:
                    self._kubelet.assert_running()
                await asyncio.sleep(_POLL_SECONDS)

    async def record(
        self, key: str, observe: Callable[[], Any], quiet_seconds: float = _QUIET_SECONDS
    ) -> None:
        """Records an observation once it is the expected one, or has stopped changing. UIDs are masked.

        With ``quiet_seconds`` of 0, it observes only once.
        """
        assert key not in self.outcome
        if key in self._expected and quiet_seconds:
            quiet_seconds = _QUIET_SECONDS_IF_EXPECTING
        changed = time.monotonic()

        async def has_settled() -> bool:
            nonlocal changed
            value = json.loads(_UID.sub("UID", json.dumps(await _call(observe))))
            if key not in self.outcome or value != self.outcome[key]:
                self.outcome[key], changed = value, time.monotonic()
            is_expected = key in self._expected and value == self._expected[key]
            return is_expected or time.monotonic() - changed >= quiet_seconds

        await self.until(has_settled)


async def _call(function: Callable[[], Any]) -> Any:
    result = function()
    return await result if inspect.isawaitable(result) else result
