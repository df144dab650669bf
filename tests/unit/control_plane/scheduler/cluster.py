"""The real scheduler with a fake clock and an in-memory API server."""

import asyncio
import contextlib
import random
from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from typing import Any, cast

import msgspec

from control_plane.api.errors import conflict
from control_plane.api.meta import Object, get_condition, uid_of
from control_plane.api.resources import NAMESPACES, NODES, POD_GROUPS, PODS, SERVICES, GroupVersionResource
from control_plane.client.events import EventRecorder
from control_plane.client.informer import SharedInformerFactory
from control_plane.client.rest import Client, WatchEvent
from control_plane.lib.clock import FakeClock
from control_plane.scheduler.config import profile_settings
from control_plane.scheduler.config_schema import PluginConfig, Profile
from control_plane.scheduler.custom_plugins import CustomPlugin
from control_plane.scheduler.extenders import ExtenderConfig, Extenders
from control_plane.scheduler.scheduler import Scheduler
from tests.unit.control_plane.client.fake_server import FakeServer

NOWHERE = ""


def _strategic_merge(old: Object, new: Object) -> Object:
    """A strategic merge, as far as pods' statuses need it."""
    result = dict(old)
    for key, value in new.items():
        if value is None:
            result.pop(key, None)
        elif key == "conditions":
            kinds = {item["type"] for item in value}
            result[key] = [item for item in old.get(key, ()) if item["type"] not in kinds] + value
        else:
            result[key] = value
    return result


class Cluster(FakeServer):
    """``fail`` is called with each pod request, such as ``bind p``, ``evict p`` or ``status p``."""

    def __init__(self) -> None:
        super().__init__()
        self.clock = FakeClock()
        self.events: list[tuple[str, str, str]] = []
        self.uids = 0
        self.changed = asyncio.Event()

    # --- what the scheduler calls

    def store(self, resource: GroupVersionResource, obj: Object, event: str = "MODIFIED") -> Object:
        stored = super().store(resource, {**obj, "kind": resource.kind}, event)
        self.changed.set()
        return stored

    async def watch(
        self, resource: GroupVersionResource, namespace: str = "", **_: Any
    ) -> AsyncIterator[WatchEvent]:
        async with contextlib.aclosing(super().watch(resource)) as events:
            async for event in events:
                if event.object["kind"] == resource.kind:
                    yield event

    def event(self, obj: Object, kind: str, reason: str, message: str) -> None:
        self.events.append((obj["metadata"]["name"], reason, message))

    async def create(
        self, resource: GroupVersionResource, obj: Object, namespace: str = "", **target: str
    ) -> Object:
        if target.get("subresource") != "binding":
            return await super().create(resource, obj, namespace)
        name = target["name"]
        self.fail(f"bind {name}")
        pod = await self.get(PODS, name, namespace)
        if uid_of(pod) != obj["metadata"]["uid"]:
            raise conflict("pods", name)
        return self.bind_to_node(pod, obj["target"]["name"])

    def bind_to_node(self, pod: Object, node: str) -> Object:
        return self.store(PODS, {**pod, "spec": {**pod["spec"], "nodeName": node}})

    async def patch(
        self, resource: GroupVersionResource, name: str, patch: Any, namespace: str = "", **_: Any
    ) -> Object:
        self.fail(f"status {name}")
        pod = await self.get(resource, name, namespace)
        if patch["metadata"]["uid"] != uid_of(pod):
            raise conflict("pods", name)
        return self.store(
            resource, {**pod, "status": _strategic_merge(pod.get("status", {}), patch["status"])}
        )

    async def delete(
        self, resource: GroupVersionResource, name: str, namespace: str = "", *, uid: str = "", **_: Any
    ) -> None:
        """Pods are removed at once or, if they have a grace period, when ``finish`` is called."""
        self.fail(f"evict {name}")
        pod = await self.get(resource, name, namespace)
        assert uid == uid_of(pod)
        if not pod["spec"].get("terminationGracePeriodSeconds"):
            self.remove(resource, name, namespace)
        elif "deletionTimestamp" not in pod["metadata"]:
            deleting = {**pod["metadata"], "deletionTimestamp": "2026-01-01T00:00:30Z"}
            self.store(resource, {**pod, "metadata": deleting})

    # --- what tests call

    def node(self, name: str, *, cpu: str = "2", labels: Object | None = None, **spec: Any) -> None:
        meta = {"name": name, "labels": {"kubernetes.io/hostname": name, **(labels or {})}}
        resources = {"cpu": cpu, "memory": "8Gi", "pods": "10"}
        self.store(NODES, {"metadata": meta, "spec": spec, "status": {"allocatable": resources}}, "ADDED")

    def namespace(self, name: str, **labels: str) -> None:
        self.store(NAMESPACES, {"metadata": {"name": name, "labels": labels}})

    def remove_node(self, name: str) -> None:
        self.remove(NODES, name, "")

    def add_service(self, name: str, **selector: str) -> None:
        meta = {"name": name, "namespace": "d"}
        self.store(SERVICES, {"metadata": meta, "spec": {"selector": selector}}, "ADDED")

    def pod(
        self,
        name: str,
        *,
        cpu: str = "2",
        namespace: str = "d",
        labels: Object | None = None,
        annotations: Object | None = None,
        **spec: Any,
    ) -> None:
        self.uids += 1
        container = {"name": "c", "image": "x", "resources": {"requests": {"cpu": cpu}}}
        meta = {"name": name, "namespace": namespace, "uid": f"u{self.uids}", "labels": labels or {}}
        meta["annotations"] = annotations or {}
        self.store(PODS, {"metadata": meta, "spec": {"containers": [container], **spec}}, "ADDED")

    def group(self, name: str, count: int, **spec: Any) -> None:
        meta = {"name": name, "namespace": "d", "uid": f"g-{name}"}
        policy = {"gang": {"minCount": count}} if count else {"basic": {}}
        self.store(POD_GROUPS, {"metadata": meta, "spec": {"schedulingPolicy": policy, **spec}})

    def finish(self, name: str) -> None:
        self.remove(PODS, name, "d")

    def get_pod(self, name: str, namespace: str = "d") -> Object:
        return self.objects["pods", namespace, name]

    def nominated_node(self, name: str) -> str:
        return str(self.get_pod(name).get("status", {}).get("nominatedNodeName", NOWHERE))

    def scheduled_condition(self, name: str) -> Object:
        return get_condition(self.get_pod(name), "PodScheduled") or {}

    async def scheduled_node(self, name: str, namespace: str = "d") -> str:
        """The pod's node, after all pending work has run."""
        for _ in range(10):
            await self.clock.settle()
        return str(self.get_pod(name, namespace)["spec"].get("nodeName", NOWHERE))

    async def wait_until(self, condition: Callable[[], object]) -> None:
        """For work over real connections: checks the condition after every write."""
        async with asyncio.timeout(30):
            while not condition():
                self.changed.clear()
                await self.changed.wait()


@contextlib.asynccontextmanager
async def running_scheduler(
    cluster: Cluster,
    *,
    plugin_config: Iterable[tuple[str, Any]] = (),
    extenders: Sequence[ExtenderConfig] = (),
    own: Iterable[CustomPlugin] = (),
    gangs: bool = False,
) -> AsyncIterator[Scheduler]:
    client = cast(Client, cluster)
    informers = SharedInformerFactory(client, cluster.clock)
    recorder = cast(EventRecorder, cluster)
    configs = [PluginConfig(name, args) for name, args in plugin_config]
    settings = profile_settings(Profile(plugin_config=configs))
    settings = msgspec.structs.replace(settings, own=tuple(own))
    extender_set = Extenders(extenders)
    scheduler = Scheduler(
        client,
        informers,
        recorder,
        cluster.clock,
        {"default-scheduler": settings},
        extenders=extender_set,
        rng=random.Random(1),
        gangs=gangs,
    )
    tasks = [asyncio.create_task(informers.run()), asyncio.create_task(scheduler.run())]
    try:
        yield scheduler
        for task in tasks:
            assert not task.done(), task.exception()
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        await extender_set.close()
