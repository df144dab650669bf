"""One run of a scenario, with at most one fault."""

import asyncio
import collections
import logging
import re
import time
from collections.abc import Awaitable, Callable

from control_plane.api.errors import StatusError
from control_plane.api.meta import controller_of, is_deleting, name_of, namespace_of, uid_of
from control_plane.client.rest import Unavailable
from control_plane.controller_manager.controllers import CONTROLLERS
from tests.interleavings import invariants
from tests.interleavings.cluster import Cluster
from tests.interleavings.connection import Call, DelayingClient, QuietClient, SubjectClient
from tests.interleavings.history import NAMESPACE, Change, label
from tests.interleavings.user import NAMESPACE_LABEL, Scenario, User, resource_of
from tests.support.promises import Promises

GARBAGE_COLLECTOR = "garbage-collector-controller"
_ALWAYS_RUNNING = (GARBAGE_COLLECTOR, "namespace-controller", "pod-garbage-collector-controller")
#: How long a watch lags, a list takes or a call is held, and how long a killed component stays down.
_FAULT_SECONDS, _DOWN_SECONDS = 20, 3
#: After a fault, a status or cache is current again within this time, which allows for a retry's backoff.
_MAX_LAG_SECONDS = 45
#: A run has settled after this long without a change. Its last part must also be without calls. That part is
#: longer than the first, so it sees a retry with exponential backoff.
_SETTLED_SECONDS, _SILENT_SECONDS = 100, 60
_MAX_SETTLING_SECONDS = 900
_MAX_CALLS = 600
_WATCH_FAULTS = ("lag", "expire", "disconnect")
#: Later calls of the same kind get no faults.
_MAX_OCCURRENCES = 12

type Send = Callable[[], Awaitable[bytes]]


class Run(logging.Handler):
    """`choose_fault` is awaited before each call of the subject, until it returns a fault."""

    def __init__(self, cluster: Cluster, scenario: Scenario, choose_fault: Callable[[str], Awaitable[str]]):
        super().__init__(logging.WARNING)
        self.problems: list[str] = []
        self.trace: list[str] = []
        #: For each call, when it was made, the watched resources, and the faults that delete something.
        self._points: dict[str, tuple[float, set[str], list[str]]] = {}
        self._cluster, self._history, self._scenario = cluster, cluster.history, scenario
        self._choose_fault = choose_fault
        self._user = User(cluster.connect(QuietClient), cluster.history, self._restart_subject)
        self._cleaners_client = cluster.connect(DelayingClient)
        self._promises = Promises(lag=_MAX_LAG_SECONDS)
        self._calls: list[tuple[float, Call]] = []
        self._occurrences: collections.Counter[str] = collections.Counter()
        self._accepts_fault = False
        self._removed = ""
        self._recreates = False
        self._busy_until = self._start_time = time.monotonic()
        self._tasks: list[asyncio.Task] = []

    # -- the course of a run

    async def run(self) -> None:
        logging.getLogger().handlers = [self]
        scenario, history = self._scenario, self._history
        history.changes.clear()
        history.on_change = self._on_change
        await self._user.given({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": NAMESPACE}})
        for name in scenario.others:
            self._spawn(self._cluster.run((name,), scenario.flags, self._cluster.connect(QuietClient)))
        cleaners = tuple(name for name in _ALWAYS_RUNNING if name not in scenario.subject)
        self._spawn(self._cluster.run(cleaners, scenario.flags, self._cleaners_client))
        self._start_subject()
        await asyncio.sleep(2)
        self._accepts_fault = True
        await scenario.script(self._user)
        self._keep_busy(0)
        await self._settle()
        self._accepts_fault = False
        self.problems += invariants.check_end(history)
        self.problems += self._promises.check_endpoints(time.monotonic())
        self.problems += invariants.check_repetitions(
            [call for _, call in self._calls if not re.search(scenario.periodic, str(call))]
        )
        if not self._removed or (self._recreates and not re.search(scenario.irreplaceable, self._removed)):
            self.problems += invariants.check_expectations(self._user.expectations)
        await self._check_that_a_restart_changes_nothing()

    async def _settle(self) -> None:
        deadline = time.monotonic() + _MAX_SETTLING_SECONDS
        while (remaining := self._busy_until + _SETTLED_SECONDS - time.monotonic()) > 0:
            if time.monotonic() > deadline:
                self.problems.append(f"changes do not stop: {self._history.changes[-1]}")
                return
            await asyncio.sleep(remaining)
        for moment, call in self._calls:
            if moment > time.monotonic() - _SILENT_SECONDS and not self._is_periodic(call):
                self.problems.append(f"requests do not stop: {call}")

    def _is_periodic(self, call: Call) -> bool:
        return call.resource == "discovery" or bool(re.search(self._scenario.periodic, str(call)))

    async def _check_that_a_restart_changes_nothing(self) -> None:
        """Whatever a new process still finds to do, the old one has missed."""
        count = len(self._history.changes)
        self._note("restarting, to see whether work is left")
        self._restart_subject()
        await asyncio.sleep(8)
        for change in self._history.changes[count:]:
            if not re.search(self._scenario.periodic, str(change)):
                self.problems.append(f"only after a restart: {change}")
                break

    def _start_subject(self) -> None:
        self._client = self._cluster.connect(SubjectClient, "subject")
        self._client.intercept = self._intercept
        scenario = self._scenario
        self._subject = self._spawn(self._cluster.run(scenario.subject, scenario.flags, self._client))

    def _restart_subject(self) -> None:
        self._kill_subject()
        self._start_subject()

    def _kill_subject(self) -> None:
        self._client.is_dead = True
        self._subject.cancel()

    def _spawn(self, work: Awaitable) -> asyncio.Task:
        async def report_failure() -> None:
            try:
                await work
            except Exception:
                logging.getLogger(__name__).exception("a component has crashed")

        self._tasks.append(asyncio.create_task(report_failure()))
        return self._tasks[-1]

    def _keep_busy(self, seconds: float) -> None:
        self._busy_until = max(self._busy_until, time.monotonic() + seconds)

    # -- observations

    def _note(self, text: str) -> None:
        self.trace.append(f"{time.monotonic() - self._start_time:8.3f} {text}")

    def _on_change(self, change: Change) -> None:
        text = str(change)
        self._note(f"    {text}")
        if not re.search(self._scenario.periodic, text):
            self._keep_busy(0)
        self.problems += invariants.check_change(self._history, change)
        by_user = uid_of(change.object) in self._user.deleted_uids
        self.problems += self._promises.check_endpoints(change.time)
        self.problems += self._promises.check_change(
            change.object, change.time, removed=change.new is None, by_user=by_user
        )

    def emit(self, record: logging.LogRecord) -> None:
        self._note(f"    log: {self.format(record)}")
        if record.exc_info:
            self.problems.append(f"a traceback is logged: {record.getMessage()}: {record.exc_info[1]!r}")

    def work_done(self) -> dict[str, int]:
        return invariants.count_work(self._history)

    @property
    def has_removed_something(self) -> bool:
        return bool(self._removed)

    # -- the subject's calls

    async def _intercept(self, client: SubjectClient, call: Call, send: Send) -> bytes:
        self._calls.append((time.monotonic(), call))
        if len(self._calls) > _MAX_CALLS:
            self.problems.append(f"requests do not stop: over {_MAX_CALLS} calls")
            self._kill_subject()
        # A write is for the object that its sender knew when it decided, which is no later than now.
        addressed = self._addressed_object(call)
        knew_addressed = addressed is not None and uid_of(addressed) in client.seen_uids
        known_uid = uid_of(addressed) if knew_addressed else ""

        async def send_and_check() -> bytes:
            before, count = self._addressed_object(call), len(self._history.changes)
            self._note(str(call))
            try:
                data = await send()
            except StatusError as error:
                self._note(f"    {call}: {error.code} {error.message:.200}")
                raise
            if call.method != "GET" and before is not None:
                changes = [c for c in self._history.changes[count:] if uid_of(c.object) == uid_of(before)]
                if changes and uid_of(before) != known_uid and self._has_predecessor(before, client):
                    self.problems.append(f"{call} was meant for an earlier object, but {changes[0]}")
                if changes and call.method == "DELETE" and self._scenario.subject == (GARBAGE_COLLECTOR,):
                    self.problems += invariants.check_collected(self._history, before)
            return data

        fault = ""
        if self._accepts_fault:
            self._occurrences[call.kind] += 1
            if self._occurrences[call.kind] <= (2 if self._is_periodic(call) else _MAX_OCCURRENCES):
                point = f"{call.kind} #{self._occurrences[call.kind]}"
                self._points[point] = time.monotonic(), set(client.watches.values()), self._removals(call)
                fault = await self._choose_fault(point)
        if not fault:
            return await send_and_check()
        self._accepts_fault = False
        self._note(f"FAULT at {call}: {fault}")
        self._keep_busy(_FAULT_SECONDS + _DOWN_SECONDS)
        return await self._inject(fault.split(), call, send_and_check)

    def _has_predecessor(self, obj: dict, client: SubjectClient) -> bool:
        return any(
            uid != uid_of(obj) and uid in client.seen_uids
            for uid, other in self._history.last_states.items()
            if (label(other), namespace_of(other)) == (label(obj), namespace_of(obj))
        )

    def _addressed_object(self, call: Call) -> dict | None:
        for obj in self._history.live() if call.name else ():
            has_name = (name_of(obj), namespace_of(obj)) == (call.name, call.namespace)
            if has_name and resource_of(obj).resource == call.resource:
                return obj
        return None

    # -- faults

    def faults(self) -> dict[str, list[str]]:
        """The faults that are possible at each call of this run."""
        last_changes = {resource_of(change.object).resource: change.time for change in self._history.changes}
        faults = {}
        for point, (moment, watched, removals) in self._points.items():
            used = sorted(watched & last_changes.keys())
            changing = [resource for resource in used if last_changes[resource] >= moment]
            faults[point] = ["restart", "fail", "lose-reply", "delay-reply"]
            if not point.startswith("GET"):
                faults[point].append("delay-admission")
            faults[point] += [f"{fault} {resource}" for resource in changing for fault in _WATCH_FAULTS]
            faults[point] += [f"restart slow {resource}" for resource in used]
            faults[point] += removals
        return faults

    def _victims(self, call: Call) -> dict[str, dict]:
        user, history = self._user, self._history
        addressed = self._addressed_object(call)
        owner = history.by_uid((controller_of(addressed or call.body) or {}).get("uid", ""))
        victims = {name: history.find(name) for name in user.targets}
        for role, obj in (("object", addressed), ("owner", owner)):
            if obj is not None:
                victims[label(obj) if label(obj) in user.manifests else role] = obj
        if call.namespace == NAMESPACE:
            victims[NAMESPACE_LABEL] = history.find(NAMESPACE_LABEL)
        return {name: obj for name, obj in victims.items() if obj is not None and not is_deleting(obj)}

    def _removals(self, call: Call) -> list[str]:
        faults = []
        for name, obj in self._victims(call).items():
            faults.append(f"delete {name}")
            if name in self._user.manifests:
                faults.append(f"recreate {name}")
            if name != NAMESPACE_LABEL and resource_of(obj).resource in self._client.watches.values():
                faults.append(f"delete {name} lagging")
                if name in self._user.manifests:
                    faults += [f"recreate {name} lagging", f"recreate {name} relisting"]
        return faults

    async def _inject(self, fault: list[str], call: Call, send: Send) -> bytes:
        match fault:
            case ["fail"]:
                raise StatusError(500, "InternalError", "etcdserver: leader changed")
            case ["lose-reply"]:
                await asyncio.gather(send(), return_exceptions=True)
                raise Unavailable("the connection was reset")
            case ["delay-reply"]:
                try:
                    return await send()
                finally:
                    await asyncio.sleep(_FAULT_SECONDS)
            case ["restart", *slow]:
                await asyncio.gather(send(), return_exceptions=True)
                self._spawn(self._restart(slow[1:]))
                await asyncio.Event().wait()
            case ["delay-admission"]:
                self._cluster.before_validation = self._delay_admission
            case ["lag", resource]:
                for client in self._clients_of_informers():
                    client.hold_events(resource, _FAULT_SECONDS)
            case ["disconnect", resource]:
                for client in self._clients_of_informers():
                    client.hold_events(resource, _FAULT_SECONDS)
                    asyncio.get_running_loop().call_later(_FAULT_SECONDS - 1, client.expire_watches, resource)
            case ["expire", resource]:
                for client in self._clients_of_informers():
                    client.hold_lists(resource, _FAULT_SECONDS)
                    client.expire_watches(resource)
                await asyncio.sleep(0.01)
            case ["delete" | "recreate" as action, name, *watch]:
                if victim := self._victims(call).get(name):  # The script may have deleted it just now.
                    await self._remove(victim, action == "recreate", "".join(watch))
            case _:
                raise ValueError(f"unknown fault {fault}")
        return await send()

    def _clients_of_informers(self) -> list[DelayingClient]:
        """The garbage collector shares the controllers' informers, so it lags when they do."""
        is_controller = set(self._scenario.subject) <= CONTROLLERS.keys()
        return [self._client, self._cleaners_client] if is_controller else [self._client]

    async def _restart(self, slow_lists: list[str]) -> None:
        self._kill_subject()
        await asyncio.sleep(_DOWN_SECONDS)
        self._restart_subject()
        for resource in slow_lists:
            self._client.hold_lists(resource, _FAULT_SECONDS)

    async def _delay_admission(self, user: str) -> None:
        if user == "subject":
            self._cluster.before_validation = None
            await asyncio.sleep(_FAULT_SECONDS)

    async def _remove(self, obj: dict, recreate: bool, watch: str) -> None:
        """Holds the call while the object goes. Finalizers may wait for the call, so that is limited."""
        self._removed, self._recreates = label(obj), recreate
        resource = resource_of(obj).resource
        clients = self._clients_of_informers()
        for client in clients if watch else ():
            client.hold_events(resource, _FAULT_SECONDS)
        removal = self._spawn(self._user.remove(obj, recreate=recreate))
        if obj["kind"] == "Namespace":
            await asyncio.sleep(8)
        await asyncio.wait([removal], timeout=2)
        for client in clients if watch == "relisting" else ():
            client.expire_watches(resource)
        await asyncio.sleep(0.5)
