"""What a scenario is, and what its script can do. Objects are named like `Job/backup`."""

import asyncio
import contextlib
import copy
import dataclasses
from collections.abc import Awaitable, Callable

from control_plane.api import scheme
from control_plane.api.errors import StatusError
from control_plane.api.meta import name_of, namespace_of, uid_of
from control_plane.api.resources import GroupVersionResource
from control_plane.client.rest import Client
from tests.interleavings.history import NAMESPACE, History, label

NAMESPACE_LABEL = f"Namespace/{NAMESPACE}"
#: The preferred version of each built-in kind.
BUILT_IN = {resource.kind: resource for resource in reversed(scheme.RESOURCES)}


@dataclasses.dataclass(frozen=True)
class Scenario:
    name: str
    script: Callable[[User], Awaitable[None]]
    #: The components under test, which share one process.
    subject: tuple[str, ...]
    #: Components that run undisturbed, next to the garbage collectors and the namespace controller.
    others: tuple[str, ...] = ()
    #: Flags of the controller manager.
    flags: dict[str, str] = dataclasses.field(default_factory=dict)
    #: Matches the calls and changes that go on forever by design.
    periodic: str = "$^"
    #: Matches the objects whose deletion or recreation leads to another end than the script expects.
    irreplaceable: str = "$^"


SCENARIOS: dict[str, Scenario] = {}


def scenario(*subject: str, **settings):
    def register(script):
        name = script.__name__.replace("_", "-")
        SCENARIOS[name] = Scenario(name, script, subject, **settings)
        return script

    return register


def resource_of(obj: dict) -> GroupVersionResource:
    group, _, version = obj["apiVersion"].rpartition("/")
    kind = obj["kind"]
    if served := BUILT_IN.get(kind):  # The stored version may not be served.
        return GroupVersionResource(served.group, served.version, served.resource, kind, served.namespaced)
    plural = kind.lower() + ("es" if kind.endswith("s") else "s")
    return GroupVersionResource(group, version, plural, kind, not kind.endswith(("Class", "Content")))


def _merge(target: dict, patch: dict) -> None:
    for key, value in patch.items():
        if value is None:
            target.pop(key, None)
        elif isinstance(value, dict):
            _merge(target.setdefault(key, {}), value)
        else:
            target[key] = value


class User:
    """Keeps the manifests that it has applied, so that a fault can recreate their objects."""

    def __init__(self, client: Client, history: History, restart: Callable[[], None]) -> None:
        self.history = history
        #: Restarts the component under test, for those that work at their start and then rarely.
        self.restart = restart
        self.manifests: dict[str, dict] = {}
        #: The objects that faults delete at every call. Others are deleted at the calls that address them.
        self.targets: list[str] = []
        #: Each has a description, a function that reads the value from the history, and the expected value.
        self.expectations: list[tuple[str, Callable[[], object], object]] = []
        #: Once a fault has deleted something, the API server may reject the script's requests.
        self.tolerates_rejections = False
        self.deleted_uids: set[str] = set()
        self._client = client
        self._tasks: list[asyncio.Task] = []

    def _rejections(self):
        return contextlib.suppress(StatusError) if self.tolerates_rejections else contextlib.nullcontext()

    async def given(self, *objects: dict) -> None:
        """Creates the surroundings."""
        for obj in objects:
            obj = copy.deepcopy(obj)
            if resource_of(obj).namespaced:
                obj["metadata"].setdefault("namespace", NAMESPACE)
            self.manifests[label(obj)] = obj
            await self._create(obj)

    async def create(self, *objects: dict) -> None:
        """Creates the objects that the scenario is about."""
        self.targets += [label(obj) for obj in objects if label(obj) not in self.targets]
        await self.given(*objects)

    async def _create(self, obj: dict) -> None:
        with self._rejections():
            await self._client.create(resource_of(obj), obj)

    async def change(self, name: str, subresource: str = "", **patch) -> None:
        """Sends a merge patch."""
        if name in self.manifests and not subresource:
            _merge(self.manifests[name], patch)
        if obj := self._find(name):
            with self._rejections():
                await self._client.patch(
                    resource_of(obj), name_of(obj), patch, namespace_of(obj), subresource=subresource
                )

    async def delete(self, name: str, **options) -> None:
        self.manifests.pop(name, None)
        if obj := self._find(name):
            await self._delete(obj, **options)

    async def evict(self, name: str) -> None:
        """Tries once, like each round of `kubectl drain`. A PDB may forbid it."""
        if pod := self.history.find(name):
            eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name_of(pod)}}
            with contextlib.suppress(StatusError):
                await self._client.create(
                    resource_of(pod), eviction, NAMESPACE, name=name_of(pod), subresource="eviction"
                )

    def _find(self, name: str) -> dict | None:
        obj = self.history.find(name)
        assert obj or self.tolerates_rejections, f"{name} does not exist"
        return obj

    async def _delete(self, obj: dict, propagation_policy: str = "Background", **options) -> None:
        self.deleted_uids.add(uid_of(obj))
        with self._rejections():
            await self._client.delete(
                resource_of(obj),
                name_of(obj),
                namespace_of(obj),
                propagation_policy=propagation_policy,
                **options,
            )

    async def remove(self, obj: dict, *, recreate: bool) -> None:
        """Deletes an object as a fault. A recreation waits for finalizers, like `kubectl replace --force`."""
        self.tolerates_rejections = True
        await self._delete(obj, **({"grace_period_seconds": 0} if recreate and obj["kind"] == "Pod" else {}))
        if not recreate:
            return
        for _ in range(240):
            if self.history.by_uid(uid_of(obj)) is None:
                break
            await asyncio.sleep(0.5)
        for name, manifest in list(self.manifests.items()):
            if name == label(obj) or (obj["kind"] == "Namespace" and namespace_of(manifest) == name_of(obj)):
                await self._create(manifest)

    async def wait(self, seconds: float = 5) -> None:
        """Faults last longer than the default, so they overlap the next steps."""
        await asyncio.sleep(seconds)

    def repeat(self, step: Callable[[], Awaitable[None]]) -> None:
        """Stands in for a program outside the product, which looks at the cluster every two seconds."""

        async def loop() -> None:
            while True:
                await asyncio.sleep(2)
                await step()

        self._tasks.append(asyncio.create_task(loop()))

    def owner(self, name: str, **fields) -> dict:
        """An owner reference to the last object with this name."""
        created = [obj for obj in self.history.last_states.values() if label(obj) == name]
        # A fault may have deleted the namespace, which then rejects both the owner and its dependent.
        obj = created[-1] if created else self.manifests[name]
        return {key: obj[key] for key in ("apiVersion", "kind")} | {
            "name": name_of(obj),
            "uid": uid_of(obj),
            **fields,
        }

    def expect(self, name: str, path: str, value: object) -> None:
        """Expects a field's value at the end, or its result if it is a function.

        In `path`, a list is indexed by number or by `type`. For a kind instead of a name, `value` is the
        sorted list for all of its objects outside the system's namespaces.
        """

        def read() -> object:
            if "/" in name:
                return _field(self.history.find(name), path)
            return sorted((_field(obj, path) for obj in self.objects(name)), key=str)

        self.expectations.append((f"{name} {path}", read, value))

    def expect_count(self, kind: str, count: int) -> None:
        self.expectations.append((f"the number of {kind} objects", lambda: len(self.objects(kind)), count))

    def expect_gone(self, *names: str) -> None:
        for name in names:
            self.expect(name, "kind", None)

    def objects(self, kind: str) -> list[dict]:
        return [obj for obj in self.history.live(kind) if namespace_of(obj) in ("", NAMESPACE)]


def _field(value, path: str):
    for step in path.split(" " if " " in path else "."):
        if isinstance(value, list):
            items = dict(enumerate(value)) if step.isdigit() else {item.get("type"): item for item in value}
            value = items.get(int(step) if step.isdigit() else step)
        elif value is not None:
            value = value.get(step)
    return value
