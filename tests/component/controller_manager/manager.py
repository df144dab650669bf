"""A real controller manager and API server, with a stand-in for the kubelets and the scheduler.

The stand-in binds pods, marks them Running and Ready, and terminates deleted ones. An image named ``ok`` or
``fail`` succeeds or fails immediately, and ``never`` never becomes ready.
"""

import asyncio
import contextlib
import signal
import subprocess
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from control_plane.api.errors import StatusError
from control_plane.api.meta import Object, format_time, is_deleting, key_of, uid_of
from control_plane.api.resources import PODS, SERVICE_ACCOUNTS, GroupVersionResource
from control_plane.client.config import load_kubeconfig
from control_plane.client.informer import Informer
from control_plane.client.rest import STRATEGIC, Client
from tests.component.live_apiserver import RunningServer
from tests.ports import free_port
from tests.support import certs, short_periods
from tests.support.waiting import poll_interval

_ROOT = Path(__file__).parents[3]
_SECONDS = 60.0


class Manager:
    def __init__(self, server: RunningServer, directory: Path) -> None:
        self.server, self.folder = server, directory
        self.process: subprocess.Popen[bytes] | None = None
        self.ca_key = directory / "ca.key"
        self.ca_key.write_bytes(certs.pem(server.authority._key))

    @property
    def log(self) -> str:
        return (self.folder / "kcm.log").read_text()

    def start(self, *flags: str, periods: Mapping[str, float] | None = None) -> None:
        self.port = free_port()
        ca = self.server.authority.cafile
        command = [
            *short_periods.command("control_plane.controller_manager", periods),
            f"--kubeconfig={self.server.kubeconfig('system:kube-controller-manager', 'system:test')}",
            *("--bind-address=127.0.0.1", f"--secure-port={self.port}", f"--client-ca-file={ca}"),
            *("--cluster-cidr=10.244.0.0/16", "--allocate-node-cidrs=true", f"--root-ca-file={ca}"),
            *(f"--cluster-signing-cert-file={ca}", f"--cluster-signing-key-file={self.ca_key}"),
            f"--service-account-private-key-file={self.server.folder / 'sa.key'}",
            *("--use-service-account-credentials=true", "--controllers=*,bootstrapsigner,tokencleaner"),
            *flags,
        ]
        with (self.folder / "kcm.log").open("ab") as log:
            self.process = subprocess.Popen(command, cwd=_ROOT, stdout=log, stderr=log)

    def stop(self, number: int = signal.SIGTERM) -> int:
        assert self.process is not None
        if self.process.poll() is None:
            self.process.send_signal(number)
        return self.process.wait(60)


class Cluster:
    """The test's view of the cluster: a client with all permissions and the namespace ``default``."""

    def __init__(self, client: Client, manager: Manager) -> None:
        self.client = client
        self.manager = manager

    def kubectl(self, *arguments: str, stdin: str = "") -> str:
        return str(self.manager.server.kubectl(*arguments, stdin=stdin))

    async def eventually(self, check: Callable[[], Awaitable[Any]], what: str = "") -> Any:
        """The first true result of ``check``."""
        started_at = time.monotonic()
        while True:
            result = await check()
            if result:
                return result
            if time.monotonic() > started_at + _SECONDS:
                raise AssertionError(f"{what or check} did not happen\n{self.manager.log[-3000:]}")
            await asyncio.sleep(poll_interval(started_at))

    async def find(self, resource: GroupVersionResource, name: str, namespace: str = "default") -> Any:
        """The object, or None."""
        try:
            return await self.client.get(resource, name, namespace if resource.namespaced else "")
        except StatusError as error:
            if error.code == 404:
                return None
            raise

    async def wait_for_object(
        self,
        resource: GroupVersionResource,
        name: str,
        check: Callable[[Object], Any],
        namespace: str = "default",
    ) -> Object:
        """The object once it exists and ``check`` is true of it."""

        last: Object | None = None

        async def poll() -> Any:
            nonlocal last
            last = await self.find(resource, name, namespace)
            return last if last is not None and check(last) else None

        try:
            result: Object = await self.eventually(poll, f"{resource.resource} {name}")
        except AssertionError as error:
            raise AssertionError(f"{error}\nlast seen: {last}") from None
        return result

    async def wait_for_default_service_account(self) -> None:
        """Waits for the default ServiceAccount, without which pods cannot be created."""
        await self.wait_for_object(SERVICE_ACCOUNTS, "default", lambda _: True)

    async def wait_until_deleted(
        self, resource: GroupVersionResource, name: str, namespace: str = "default"
    ) -> None:
        async def poll() -> bool:
            return await self.find(resource, name, namespace) is None

        await self.eventually(poll, f"the end of {resource.resource} {name}")

    async def objects(self, resource: GroupVersionResource, selector: str = "") -> list[Object]:
        return (await self.client.list(resource, "default", label_selector=selector)).items

    async def count(self, resource: GroupVersionResource, expected: int, selector: str = "") -> list[Object]:
        async def poll() -> Any:
            items = await self.objects(resource, selector)
            return [items] if len(items) == expected else None

        return list((await self.eventually(poll, f"{expected} {resource.resource}"))[0])


class PodRunner:
    """Acts as the scheduler and the kubelets for every pod in the cluster."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self._pods = Informer(client, PODS)
        self._work: asyncio.Queue[Object] = asyncio.Queue()
        self._next_ip = 0
        self._pods.on_change(self._work.put_nowait)

    async def run(self) -> None:
        async with asyncio.TaskGroup() as group:
            group.create_task(self._pods.run())
            for _ in range(8):
                group.create_task(self._process_pods())

    async def _process_pods(self) -> None:
        while True:
            pod = await self._work.get()
            with contextlib.suppress(StatusError):
                await self._advance_pod(pod)

    async def _advance_pod(self, pod: Object) -> None:
        key = key_of(pod)
        if is_deleting(pod):
            await self._client.delete(PODS, key.name, key.namespace, grace_period_seconds=0, uid=uid_of(pod))
        elif not pod["spec"].get("nodeName"):
            binding = {
                "apiVersion": "v1",
                "kind": "Binding",
                "metadata": {"name": key.name, "namespace": key.namespace},
                "target": {"kind": "Node", "name": _node_for(pod)},
            }
            await self._client.create(PODS, binding, key.namespace, name=key.name, subresource="binding")
        elif pod["status"].get("phase") == "Pending":
            await self._client.patch(
                PODS,
                key.name,
                {"status": self._simulated_pod_status(pod)},
                key.namespace,
                patch_type=STRATEGIC,
                subresource="status",
            )

    def _simulated_pod_status(self, pod: Object) -> Object:
        container = pod["spec"]["containers"][0]
        phase = {"ok": "Succeeded", "fail": "Failed"}.get(container["image"], "Running")
        ready = phase == "Running" and container["image"] != "never"
        now = format_time(datetime.now(UTC))
        self._next_ip += 1
        ip = f"10.244.{self._next_ip // 250}.{self._next_ip % 250 + 1}"
        condition = {"type": "Ready", "status": str(ready), "lastTransitionTime": now}
        status: Object = {"phase": phase, "podIP": ip, "podIPs": [{"ip": ip}], "conditions": [condition]}
        if phase != "Running":
            stopped = {"exitCode": int(phase == "Failed"), "startedAt": now, "finishedAt": now}
            status["containerStatuses"] = [
                {
                    "name": container["name"],
                    "image": container["image"],
                    "imageID": "",
                    "ready": False,
                    "restartCount": 0,
                    "state": {"terminated": stopped},
                }
            ]
        return status


def _node_for(pod: Object) -> str:
    """The node that a daemon pod is pinned to; any other pod goes to the first."""
    affinity = ((pod["spec"].get("affinity") or {}).get("nodeAffinity")) or {}
    terms = (affinity.get("requiredDuringSchedulingIgnoredDuringExecution") or {}).get("nodeSelectorTerms")
    return str(terms[0]["matchFields"][0]["values"][0]) if terms else "n1"


@contextlib.asynccontextmanager
async def connect_cluster(manager: Manager) -> AsyncIterator[Cluster]:
    """A cluster with simulated pod execution, for the duration of one test."""
    async with Client(load_kubeconfig(str(manager.server.kubeconfig())), "test") as client:
        task = asyncio.create_task(PodRunner(client).run())
        try:
            yield Cluster(client, manager)
        finally:
            task.cancel()
            await asyncio.gather(task, return_exceptions=True)
