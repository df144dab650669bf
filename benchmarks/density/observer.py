"""Watches the nodes' readiness, and times API calls as a client sees them."""

import contextlib
import http.client
import json
import threading
import time
from collections.abc import Iterator

from comparison.side import Failure

from tests.component.apiserver.running_server import Client, RunningServer

_CONFIG_MAPS = "/api/v1/namespaces/kube-system/configmaps"
_PROBE_INTERVAL = 0.1


class Observer:
    """``ready`` has the nodes that have been Ready and untainted, and ``lost`` those that stopped being so.

    ``latencies`` has the seconds that small writes took. The server's own histograms omit the time before it
    reads a request, which is where the requests of an overloaded event loop wait.
    """

    def __init__(self, server: RunningServer) -> None:
        self.ready: set[str] = set()
        self.lost: set[str] = set()
        self.latencies: list[float] = []
        self._client = Client(server.port, server.user("observer", "system:masters").context, keeps=True)
        self._stopped = threading.Event()

    @contextlib.contextmanager
    def running(self) -> Iterator[Observer]:
        if (response := self._client.post(_CONFIG_MAPS, {"metadata": {"name": "probe"}})).status != 201:
            raise Failure(f"Cannot create a ConfigMap: {response.body!r}")
        for target in (self._watch_nodes, self._probe):
            threading.Thread(target=target, daemon=True).start()
        try:
            yield self
        finally:
            self._stopped.set()

    def _probe(self) -> None:
        while not self._stopped.wait(_PROBE_INTERVAL):
            began, seconds = time.monotonic(), float("inf")
            with contextlib.suppress(OSError, http.client.HTTPException):
                response = self._client.merge_patch(f"{_CONFIG_MAPS}/probe", {"data": {"time": str(began)}})
                if response.status == 200:
                    seconds = time.monotonic() - began
            self.latencies.append(seconds)

    def _watch_nodes(self) -> None:
        version = "0"
        while not self._stopped.wait(0.1):
            path = f"/api/v1/nodes?watch=true&timeoutSeconds=15&resourceVersion={version}"
            with (
                contextlib.suppress(OSError, http.client.HTTPException, json.JSONDecodeError),
                self._client.open("GET", path) as response,
            ):
                for event in map(json.loads, response):
                    if event.get("type", "ERROR") == "ERROR":
                        version = "0"
                        break
                    node = event["object"]
                    name, version = node["metadata"]["name"], node["metadata"]["resourceVersion"]
                    conditions = {
                        item["type"]: item["status"] for item in node["status"].get("conditions", ())
                    }
                    if conditions.get("Ready") == "True":
                        if not node["spec"].get("taints"):
                            self.ready.add(name)
                    elif name in self.ready:
                        self.lost.add(name)
