"""Runs the workload against a cluster while it injects faults, and reports on the history.

| variable | selects |
| --- | --- |
| ``CHAOS_SEED`` | the order, targets and durations of the faults, and the clients' choices |
| ``CHAOS_SECONDS`` | how long new faults are started; by default, the long test injects each fault once |
| ``CHAOS_FAULTS`` | the faults by name, separated by spaces |
"""

import asyncio
import collections
import contextlib
import json
import math
import os
import random
import ssl
import time
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path
from typing import Protocol

import msgspec

from tests.chaos import checks, objects
from tests.chaos.api import Server
from tests.chaos.history import ControllerWrite, Fault, History
from tests.chaos.workload import Workload

NO_TIME_LIMIT = math.inf
_CREDENTIAL = "authentication.kubernetes.io/credential-id"
_CONTROLLERS = (
    "system:kube-scheduler",
    "system:kube-controller-manager",
    "system:serviceaccount:kube-system:",
)
#: A standby process writes these as well.
_UNGUARDED = ("tokenreviews", "subjectaccessreviews", "leases", "events")


@dataclass(frozen=True)
class FaultKind:
    """``inject`` causes the fault, waits, removes it, and returns its target."""

    name: str
    inject: Callable[[random.Random], Awaitable[str]]
    keeps_majority: bool = True
    #: Shorter runs leave it out, unless it is selected by name.
    minimum_run: float = 0.0


class Backend(Protocol):
    url: str
    server_urls: Mapping[str, str]
    tls: ssl.SSLContext
    faults: Sequence[FaultKind]

    async def settle(self) -> None:
        """Waits after a fault until a majority would survive the next one."""

    async def audit_log(self) -> Iterable[str]: ...


def schedule_faults(kinds: Sequence[FaultKind], seconds: float, rng: random.Random) -> Iterator[FaultKind]:
    """Yields the selected faults in rounds of random order. Without a time limit, there is one round."""
    by_name = {kind.name: kind for kind in kinds}
    names = os.environ.get("CHAOS_FAULTS", "").split()
    assert set(names) <= set(by_name), f"CHAOS_FAULTS can name only these: {' '.join(by_name)}"
    selected = [by_name[name] for name in names] or [kind for kind in kinds if kind.minimum_run <= seconds]
    while True:
        yield from rng.sample(selected, len(selected))
        if seconds == NO_TIME_LIMIT:
            return


def controller_writes(audit_log: Iterable[str], since: float) -> Iterator[ControllerWrite]:
    for line in audit_log:
        try:
            event = json.loads(line)
        except ValueError:
            continue  # A server that is killed can leave half a line.
        user = event["user"]
        received = datetime.fromisoformat(event["requestReceivedTimestamp"]).timestamp()
        if (
            received >= since
            and user.get("username", "").startswith(_CONTROLLERS)
            and event["verb"] in ("create", "update", "patch", "delete")
            and event["objectRef"]["resource"] not in _UNGUARDED
            and event.get("responseStatus", {}).get("code", 500) < 300
        ):
            yield ControllerWrite(received, user["username"], user["extra"][_CREDENTIAL][0])


async def run(backend: Backend, directory: Path, default_seconds: float) -> History:
    """Returns the history, which is also saved in ``directory``."""
    seed = int(os.environ.get("CHAOS_SEED") or 1)
    seconds = float(os.environ.get("CHAOS_SECONDS") or default_seconds)
    print(f"seed {seed}; the history and the logs are in {directory}")
    history = History()
    load_balancer = Server("the API's address", backend.url, backend.tls, history)
    servers = [Server(name, url, backend.tls, history) for name, url in backend.server_urls.items()]
    workload = Workload(load_balancer, servers, history, seed)
    async with contextlib.AsyncExitStack() as stack:
        stack.callback(lambda: (directory / "history.json").write_bytes(msgspec.json.encode(history)))
        for server in (load_balancer, *servers):
            stack.push_async_callback(server.http.aclose)
        await stack.enter_async_context(workload.watching())
        async with workload.run_writers():
            history.start = time.time()
            await _inject_faults(backend, history, seed, seconds)
            history.end = time.time()
        history.unrecovered = await workload.unrecovered_problems()
        history.controller_writes = list(controller_writes(await backend.audit_log(), history.start))
    print(summary(history))
    return history


async def _inject_faults(backend: Backend, history: History, seed: int, seconds: float) -> None:
    await asyncio.sleep(2)
    for number, kind in enumerate(schedule_faults(backend.faults, seconds, random.Random(seed))):
        start = time.time()
        if start > history.start + seconds:
            return
        target = await kind.inject(random.Random(f"{seed} fault {number}"))
        duration = time.time() - start
        await backend.settle()
        history.faults.append(
            Fault(
                name=kind.name,
                target=target,
                start=start,
                end=time.time(),
                keeps_majority=kind.keeps_majority,
            )
        )
        print(
            f"{time.strftime('%X', time.localtime(start))} {kind.name} {target} for {duration:.0f} s",
            flush=True,
        )
        await asyncio.sleep(1)


def summary(history: History) -> str:
    outcomes = collections.Counter(operation.outcome for operation in history.operations)
    by_outcome = ", ".join(f"{count} {outcome}" for outcome, count in outcomes.most_common())
    events = sum(len(stream.events) for streams in history.watchers for stream in streams)
    elections = sum(len(checks.leader_change_times(history, lease)) for lease in objects.LEADER_LEASES)
    gaps = [f"{seconds:.1f} s ({faults})" for seconds, faults in checks.write_gaps(history)[:3]]
    return (
        f"{history.end - history.start:.0f} s, {len(history.faults)} faults, {elections} leader changes, "
        f"load average {os.getloadavg()[1]:.1f}\n"
        f"{len(history.operations)} operations ({by_outcome}), "
        f"{events} watch events, {len(history.controller_writes)} writes by controllers\n"
        f"longest write gaps while a majority was healthy (target 5 s): {'; '.join(gaps)}"
    )
