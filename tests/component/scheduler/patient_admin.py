"""An admin client that creates a pod only after the scheduler has seen all its earlier writes.

Each kind has a separate watch, so a pod could otherwise overtake the nodes that were created for it.
"""

import re
import ssl
import urllib.request
from collections.abc import Callable, Mapping
from typing import Any

from tests.component.apiserver.running_server import Answer, RunningServer
from tests.support.waiting import eventually

PODS = "/api/v1/namespaces/default/pods"
_SEEN = re.compile(r'^informer_store_resource_version\{.*resource="(\w+)".*\} (\S+)$', re.MULTILINE)


class SchedulerSyncedAdmin:
    """``ports`` returns the ports of the running schedulers."""

    def __init__(self, server: RunningServer, ports: Callable[[], list[int]]) -> None:
        self._admin, self._ports = server.admin, ports
        self.get, self.request = self._admin.get, self._admin.request
        #: By resource, the version of the last write.
        self._written: dict[str, int] = {}
        self._tls = ssl._create_unverified_context()
        self._tls.load_cert_chain(*server.authority.issue("bench", ("system:masters",)))

    def post(self, path: str, body: Any) -> Answer:
        if path == PODS and self._written and (ports := self._ports()):
            eventually(
                lambda: any(
                    self._has_seen_all_writes(self._scheduler_resource_versions(port)) for port in ports
                ),
                f"the scheduler has seen {self._written}",
                passing=(OSError,),
            )
            self._written.clear()
        return self._record_write(path, self._admin.post(path, body))

    def merge_patch(self, path: str, body: Any) -> Answer:
        return self._record_write(path, self._admin.merge_patch(path, body))

    def _record_write(self, path: str, response: Answer) -> Answer:
        resource = re.sub(r"^/(api|apis/[^/]+)/[^/]+/(namespaces/[^/]+/)?", "", path).partition("/")[0]
        if response.status < 300 and resource != "pods":
            self._written[resource] = int(response.json["metadata"]["resourceVersion"])
        return response

    def _scheduler_resource_versions(self, port: int) -> dict[str, float]:
        address = f"https://127.0.0.1:{port}/metrics"
        with urllib.request.urlopen(address, timeout=60, context=self._tls) as response:
            return {resource: float(version) for resource, version in _SEEN.findall(response.read().decode())}

    def _has_seen_all_writes(self, versions: Mapping[str, float]) -> bool:
        """A standby scheduler watches nothing, and no scheduler watches every kind."""
        return bool(versions) and all(
            versions.get(name, last) >= last for name, last in self._written.items()
        )
