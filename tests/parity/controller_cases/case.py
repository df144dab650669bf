"""What a scripted case can do. Objects are addressed by kind and name, in the case's own namespace."""

import asyncio
import contextlib
import json
import re
import time
import zlib
from collections.abc import Awaitable, Callable
from typing import Any

from control_plane.api.errors import StatusError, is_not_found
from control_plane.api.meta import Object, name_of
from control_plane.api.resources import GroupVersionResource
from tests.parity.controller_cases.cluster import CaseCluster
from tests.parity.controllers.cluster import REJECT_LABEL
from tests.parity.controllers.steps import pod_spec

type Kind = str | GroupVersionResource
#: Separates a note's name from the accepted difference that may explain it.
ACCEPTED = " accepted:"
_TIMEOUT = 60.0
_RANDOM = {
    re.compile(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(\.\d+)?Z"): "(time)",
    re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}"): "(uid)",
    re.compile(r'(?<="resourceVersion": ")\d+'): "(version)",
}


def field(item: Any, path: str) -> Any:
    """Returns the value at a path such as ``status.conditions.0.type``, or None if there is none."""
    for key in filter(None, path.split(".")):
        if isinstance(item, list):
            item = item[int(key)] if int(key) < len(item) else None
        else:
            item = (item or {}).get(key)
    return item


def owner_reference(owner: Object, **fields: Any) -> Object:
    """Returns a controller reference to an object."""
    identity = {key: owner["metadata"][key] for key in ("name", "uid")}
    return {"apiVersion": owner["apiVersion"], "kind": owner["kind"], **identity, "controller": True} | fields


class Case:
    """The name of a cluster-scoped object must come from ``scoped``, so that it belongs to the case."""

    def __init__(self, cluster: CaseCluster, name: str) -> None:
        self.cluster = cluster
        self.client = cluster.client
        self.is_upstream = cluster.is_upstream
        self.namespace = f"case{zlib.crc32(name.encode()):08x}"
        self.outcome: dict[str, Any] = {}

    def scoped(self, name: str) -> str:
        return f"{self.namespace}-{name}"

    def note(self, name: str, value: Any, *, accepted: str = "") -> None:
        """Adds a value to the outcome, without its times, UIDs, resourceVersions and generated names.

        ``accepted`` names the accepted difference that lets ours differ. Assert our value in that case.
        """
        key = name + (ACCEPTED + accepted if accepted else "")
        assert key not in self.outcome, f"{name} was already noted."
        text = json.dumps(value)
        for generated, prefix in self.cluster.generated_names[self.namespace].items():
            text = text.replace(generated, f"{prefix}*")
        for pattern, replacement in _RANDOM.items():
            text = pattern.sub(replacement, text)
        self.outcome[key] = json.loads(text.replace(self.namespace, "ns"))

    def _resource(self, kind: Kind) -> GroupVersionResource:
        return self.cluster.resources[kind] if isinstance(kind, str) else kind

    async def create(self, kind: Kind, name: str, metadata: Object | None = None, **fields: Any) -> Object:
        """Creates an object. A ``status`` is written afterwards, so controllers can see it without one."""
        body = {"metadata": {"name": name, **(metadata or {})}, **fields}
        created = await self.client.create(self._resource(kind), body, self.namespace)
        if "status" in fields and kind != "Node":
            return await self.set_status(kind, name, **fields["status"])
        return created

    async def create_pod(
        self, name: str, metadata: Object | None = None, status: Object | None = None, **spec: Any
    ) -> Object:
        fields = {"status": status} if status else {}
        return await self.create("Pod", name, metadata, spec=pod_spec(**spec), **fields)

    async def patch(self, kind: Kind, name: str, subresource: str = "", **fields: Any) -> Object:
        """Sends a JSON merge patch."""
        resource = self._resource(kind)
        return await self.client.patch(resource, name, fields, self.namespace, subresource=subresource)

    async def set_status(self, kind: Kind, name: str, **status: Any) -> Object:
        return await self.patch(kind, name, "status", status=status)

    async def delete(self, kind: Kind, name: str, policy: str = "", grace: int | None = None) -> None:
        await self.client.delete(
            self._resource(kind), name, self.namespace, propagation_policy=policy, grace_period_seconds=grace
        )

    async def get(self, kind: Kind, name: str, path: str = "") -> Any:
        """Returns an object or one of its fields, or None if that does not exist."""
        try:
            return field(await self.client.get(self._resource(kind), name, self.namespace), path)
        except StatusError as error:
            if is_not_found(error):
                return None
            raise

    async def list(self, kind: Kind) -> list[Object]:
        items = (await self.client.list(self._resource(kind), self.namespace)).items
        return [item for item in items if self.cluster.namespace_of_case(item) == self.namespace]

    async def names(self, kind: Kind) -> list[str]:
        return sorted(map(name_of, await self.list(kind)))

    async def events(self, *, messages: bool = True) -> list[str]:
        """Returns the distinct Events about the case's objects, as sorted lines."""
        lines = set()
        for event in self.history("Event"):
            subject = event["involvedObject"]
            line = f"{subject.get('kind')}/{subject['name']} {event['type']} {event['reason']}"
            for generated, prefix in self.cluster.generated_names[self.namespace].items():
                line = line.replace(generated, f"{prefix}*")
            lines.add(f"{line}: {event.get('message', '')}" if messages else line)
        return sorted(lines)

    def history(self, kind: str) -> list[Object]:
        """Returns every version of the case's objects of a kind that the watch has shown so far."""
        return [item for item in self.cluster.history[self.namespace] if item["kind"] == kind]

    async def reject(self, write: str | None, kind: Kind = "Namespace", name: str = "") -> None:
        """Rejects a write of the controllers, such as ``CREATE-pods`` or ``UPDATE-jobs.status``.

        It applies to the whole namespace, or to one cluster-scoped object. None ends the fault.
        """
        await self.patch(kind, name or self.namespace, metadata={"labels": {REJECT_LABEL: write}})
        await self.cluster.wait_until_idle()

    async def error_of(self, request: Awaitable[Any]) -> str | None:
        """Returns the code and message with which a request fails, or None if it succeeds."""
        try:
            await request
        except StatusError as error:
            return f"{error.code} {error.message}"
        return None

    async def wait_until(self, condition: Callable[[], Awaitable[Any]], description: str) -> Any:
        """Returns the first true result of ``condition``."""
        deadline, pause = time.monotonic() + _TIMEOUT, 0.05
        while not (result := await condition()):
            assert time.monotonic() < deadline, f"Timed out waiting for {description}."
            await asyncio.sleep(pause := min(pause * 1.5, 0.5))
        return result

    async def wait_for(self, kind: Kind, name: str, path: str = "", value: Any = ...) -> Object:
        """Returns the object once it exists, and the field at ``path`` is set or equals ``value``."""

        async def matching() -> Object | None:
            item = await self.get(kind, name)
            return item if (field(item, path) if value is ... else field(item, path) == value) else None

        return await self.wait_until(matching, f"{kind} {name} {path}")

    async def wait_for_deletion(self, kind: Kind, name: str) -> None:
        async def is_gone() -> bool:
            return await self.get(kind, name) is None

        await self.wait_until(is_gone, f"the deletion of {kind} {name}")

    async def settle(self, seconds: float = 0.0) -> None:
        """Waits until the work queues were empty before and after a pause in which the case saw no change.

        The pause covers upstream's batching. Wait for the result of a longer timer with ``wait_for``, or
        pass ``seconds`` to show that a timer has no result.
        """
        history = self.cluster.history[self.namespace]
        pause = max(seconds, 1.5 if self.is_upstream else 0.2)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(_TIMEOUT * 2):
                await self.cluster.wait_until_idle()
                while True:
                    changes = len(history)
                    await asyncio.sleep(pause)
                    await self.cluster.wait_until_idle()
                    if len(history) == changes:
                        return
        raise AssertionError("The controllers did not settle.")
