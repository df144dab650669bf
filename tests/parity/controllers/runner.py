"""Runs many sequences in lock step, each in its own namespace."""

import asyncio
import time
from collections import defaultdict
from collections.abc import Mapping
from pathlib import Path

from control_plane.api.meta import Object, is_deleting, name_of
from control_plane.api.resources import NAMESPACES
from tests.parity.controllers import accepted
from tests.parity.controllers.actions import Actor
from tests.parity.controllers.cluster import Cluster, cluster
from tests.parity.controllers.promise_log import PromiseLog
from tests.parity.controllers.states import NAMESPACE, Normalizer, State, namespace_of_sequence
from tests.parity.controllers.steps import (
    FAILING_STEP,
    LAST_STEP,
    RESTART_STEP,
    SHARED_NODE,
    STEPS,
    Sequence,
    Step,
    reject_writes,
)
from tests.parity.implementations import Implementation

#: The settled state after each step, by the sequence's name.
type Outcomes = dict[str, list[State]]
#: Upstream's controllers batch some changes for a second.
_QUIET_SECONDS = 2.5


def run(
    implementation: Implementation,
    sequences: Mapping[str, Sequence],
    directory: Path,
    expected: Outcomes | None = None,
    patience: float = 20.0,
) -> Outcomes:
    """With ``expected``, a step ends as soon as it matches, or after ``patience`` more seconds.

    Raises: AssertionError if the controllers break a promise on the way, such as ``maxUnavailable``.
    """

    async def main() -> Outcomes:
        async with cluster(implementation, directory) as started:
            return await _Batch(started, sequences, expected, patience).run()

    return asyncio.run(main())


class _Batch:
    def __init__(
        self, started: Cluster, sequences: Mapping[str, Sequence], expected: Outcomes | None, timeout: float
    ) -> None:
        self._cluster = started
        self._sequences = sequences
        self._expected = expected
        self._timeout = timeout
        self._names = {f"seq{number:04}": name for number, name in enumerate(sequences)}
        self._normalizers = {namespace: Normalizer(namespace) for namespace in self._names}
        self._objects: dict[str, dict[str, list[Object]]] = defaultdict(dict)
        self._outcomes: Outcomes = {name: [] for name in sequences}
        self._limit = asyncio.Semaphore(16)
        self._promise_log = PromiseLog(started)
        started.observe = self._observe

    def _observe(self, item: Object) -> None:
        if namespace := namespace_of_sequence(item):
            self._normalizers[namespace].observe(item)

    async def run(self) -> Outcomes:
        for namespace in self._names:
            await self._cluster.client.create(NAMESPACES, {"metadata": {"name": namespace}})
        for step in range(STEPS):
            if step != FAILING_STEP + 1:  # Rejected writes can have left statuses out of date.
                await self._promise_log.begin_step()
            if step in (RESTART_STEP, LAST_STEP):
                self._cluster.stop_controllers()
                await self._apply_step(step)
                await self._cluster.start_controllers(pod_gc=step == LAST_STEP)
            else:
                with self._cluster.paused():
                    await self._apply_step(step)
            if step == LAST_STEP:
                await self._cluster.wait_until(
                    self._slow_controllers_have_acted, "pod GC and namespace deletion"
                )
            for name, state in (await self._wait_for_stable_states(step)).items():
                self._outcomes[name].append(state)
        broken = self._promise_log.broken_promises()
        assert not broken, NAMESPACE.sub(lambda match: self._names[match[0]], "\n".join(broken))
        return self._outcomes

    async def _apply_step(self, step: int) -> None:
        async def apply(namespace: str, actions: Step) -> None:
            actor = Actor(self._cluster.client, namespace, step, self._objects[namespace])
            async with self._limit:
                for action in actions:
                    await actor.apply(action)

        async with self._promise_log.user_writes(), asyncio.TaskGroup() as group:
            for namespace, name in self._names.items():
                steps = self._sequences[name]
                has_fault = any(action.verb == "reject" for action in steps[FAILING_STEP])
                repair = [reject_writes()] if step == RESTART_STEP and has_fault else []
                group.create_task(apply(namespace, repair + steps[step]))

    async def _wait_for_stable_states(self, step: int) -> dict[str, State]:
        if self._expected is None:
            await self._cluster.settle(_QUIET_SECONDS)
            return self._collect_states()
        await self._cluster.settle(0.2)
        deadline = time.monotonic() + self._timeout
        while True:
            states = self._collect_states()
            mismatched = [
                name
                for name, state in states.items()
                if self._differs_first_at(step, name, self._expected[name], state)
            ]
            if not mismatched or time.monotonic() > deadline:
                return states
            await self._cluster.settle(0.5)

    def _differs_first_at(self, step: int, name: str, expected: list[State], state: State) -> bool:
        return accepted.compare(self._sequences[name], expected, [*self._outcomes[name], state]).steps == step

    def _collect_states(self) -> dict[str, State]:
        items = defaultdict(list)
        for item in self._cluster.objects.values():
            items[namespace_of_sequence(item)].append(item)
        states = {}
        for namespace, name in self._names.items():
            states[name], self._objects[namespace] = self._normalizers[namespace].normalize(items[namespace])
        return states

    def _slow_controllers_have_acted(self) -> bool:
        """Namespace deletion starts after 5 seconds, and pods on missing nodes are deleted after 40 to 60."""
        objects = self._cluster.objects.values()
        nodes = {None, SHARED_NODE, *(name_of(item) for item in objects if item["kind"] == "Node")}
        for item in objects:
            if item["kind"] == "Namespace" and is_deleting(item) and not item["status"].get("conditions"):
                return False
            is_orphan = item["kind"] == "Pod" and item["spec"].get("nodeName") not in nodes
            if is_orphan and item["metadata"].get("deletionGracePeriodSeconds") != 0:
                return False
        return True
