"""The faults of the loopback cluster, injected with its proxies and with signals."""

from __future__ import annotations

import asyncio
import random
import signal
import time
from collections.abc import Sequence
from typing import TYPE_CHECKING

from tests.chaos.checks import SILENCE_LIMIT
from tests.chaos.proxy import Rule
from tests.chaos.run import FaultKind
from tests.chaos.workload import until

if TYPE_CHECKING:
    from tests.chaos.loopback import Loopback

_ETCD = ("etcd1", "etcd2", "etcd3")
_API = ("api1", "api2", "api3")
#: Longer than the Lease, so that another process takes over.
_PAST_LEASE = 11.0


class Faults:
    def __init__(self, cluster: Loopback) -> None:
        self._cluster = cluster
        self._network, self._processes = cluster.network, cluster.processes

    def kinds(self) -> list[FaultKind]:
        return [
            FaultKind("partition", self._partition),
            FaultKind("one-way-partition", self._one_way_partition),
            FaultKind("partial-partition", self._partial_partition),
            FaultKind("delay", self._delay),
            FaultKind("slow-etcd-link", self._slow_etcd_link),
            FaultKind("lost-etcd-messages", self._lost_etcd_messages),
            FaultKind("lost-api-responses", self._lost_api_responses),
            FaultKind("pause-process", self._pause_process),
            FaultKind("pause-leaders", self._pause_leaders),
            FaultKind("pause-machine", self._pause_machine),
            FaultKind("kill-process", self._kill_process),
            FaultKind("kill-machine", self._kill_machine, minimum_run=120),
            FaultKind("kill-etcd", self._kill_etcd, keeps_majority=False, minimum_run=120),
            FaultKind("rollout", self._rollout, minimum_run=120),
            FaultKind("long-etcd-outage", self._long_etcd_outage, minimum_run=300),
        ]

    def _machine(self, number: int) -> list[str]:
        return [name for name in self._processes if name.endswith(str(number))]

    def _cut(self, number: int, delay: float = float("inf")) -> Rule:
        """A rule for everything that a machine sends to the others. Clients still reach its API server."""
        own = self._machine(number)
        return Rule(own, set(self._processes) - set(own), delay)

    def _leaders(self) -> list[str]:
        """Returns the controller manager and the scheduler that acquired their Leases last."""

        def leads(name: str) -> bool:
            return (
                "successfully acquired"
                in self._processes[name].log.read_text().rpartition("attempting to acquire")[2]
            )

        return [
            name for name in self._processes if name.startswith(("controllers", "scheduler")) and leads(name)
        ]

    async def _hold(self, seconds: float, *rules: Rule) -> None:
        with self._network.applying(*rules):
            await asyncio.sleep(seconds)

    async def _partition(self, rng: random.Random) -> str:
        rule = self._cut(number := rng.randint(1, 3))
        await self._hold(rng.uniform(3, 10), rule, rule.reverse())
        return f"machine {number}"

    async def _one_way_partition(self, rng: random.Random) -> str:
        rule, direction = self._cut(number := rng.randint(1, 3)), rng.choice(("from", "to"))
        await self._hold(rng.uniform(3, 8), rule if direction == "from" else rule.reverse())
        return f"{direction} machine {number}"

    async def _partial_partition(self, rng: random.Random) -> str:
        first, second = rng.sample((1, 2, 3), 2)
        rule = Rule(self._machine(first), self._machine(second))
        await self._hold(rng.uniform(3, 8), rule, rule.reverse())
        return f"between machines {first} and {second}"

    async def _delay(self, rng: random.Random) -> str:
        rule = self._cut(number := rng.randint(1, 3), rng.uniform(0.05, 0.4))
        await self._hold(rng.uniform(3, 8), rule, rule.reverse())
        return f"machine {number} by {rule.delay:.2f} s"

    async def _slow_etcd_link(self, rng: random.Random) -> str:
        """One API server stalls for seconds between the steps of a request."""
        server = rng.choice(_API)
        for _ in range(2):
            with self._network.applying(Rule(_ETCD, [server], 0.2)):
                await asyncio.sleep(rng.uniform(1, 2))
            await self._hold(rng.uniform(3, 5), Rule([server], _ETCD))
        return server

    async def _lose(self, rng: random.Random, rules: Sequence[Rule]) -> None:
        for _ in range(4):
            with self._network.applying(rule := rng.choice(rules)):
                await asyncio.sleep(rng.uniform(0.5, 1.2))
                self._network.reset(rule)
            await asyncio.sleep(rng.uniform(0.3, 0.8))

    async def _lost_etcd_messages(self, rng: random.Random) -> str:
        requests = Rule([server := rng.choice(_API)], _ETCD)
        await self._lose(rng, [requests, requests.reverse()])
        return server

    async def _lost_api_responses(self, rng: random.Random) -> str:
        leaders = self._leaders()
        await self._lose(rng, [Rule(["haproxy"], leaders)])
        return " ".join(leaders)

    async def _pause(self, names: Sequence[str], seconds: float) -> str:
        for name in names:
            self._processes[name].signal(signal.SIGSTOP)
        await asyncio.sleep(seconds)
        for name in names:
            self._processes[name].signal(signal.SIGCONT)
        return " ".join(names)

    async def _pause_process(self, rng: random.Random) -> str:
        return await self._pause([rng.choice(_ETCD + _API)], rng.uniform(3, 8))

    async def _pause_leaders(self, rng: random.Random) -> str:
        return await self._pause(self._leaders(), _PAST_LEASE)

    async def _pause_machine(self, rng: random.Random) -> str:
        return await self._pause(self._machine(rng.randint(1, 3)), rng.uniform(3, _PAST_LEASE))

    async def _kill(self, names: Sequence[str], seconds: float) -> str:
        for name in names:
            self._processes[name].enabled.clear()
            self._processes[name].signal(signal.SIGKILL)
        await asyncio.sleep(seconds)
        for name in names:
            self._processes[name].enabled.set()
        return " ".join(names)

    async def _kill_process(self, rng: random.Random) -> str:
        return await self._kill(rng.choice([[rng.choice(_ETCD)], [rng.choice(_API)], self._leaders()]), 2)

    async def _kill_machine(self, rng: random.Random) -> str:
        return await self._kill(self._machine(rng.randint(1, 3)), rng.uniform(2, 8))

    async def _kill_etcd(self, rng: random.Random) -> str:
        return await self._kill(rng.sample(_ETCD, rng.randint(2, 3)), rng.uniform(2, 8))

    async def _rollout(self, rng: random.Random) -> str:
        for name in _API:
            process = self._processes[name]
            process.signal(signal.SIGTERM, group=False)

            async def has_exited(process=process) -> bool:
                return not process.is_running

            assert await until(has_exited, time.monotonic() + 120), f"{name} ignores SIGTERM"
            await self._cluster.settle()
        return " ".join(_API)

    async def _long_etcd_outage(self, rng: random.Random) -> str:
        """One API server has no etcd for longer than its watches may stay silent."""
        rule = Rule([server := rng.choice(_API)], _ETCD)
        await self._hold(SILENCE_LIMIT + 10, rule, rule.reverse())
        return server
