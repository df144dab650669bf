"""The faults of the loopback cluster, injected with its proxies and with signals."""

import asyncio
import random
import signal
import time
from collections.abc import Sequence
from typing import TYPE_CHECKING

from tests.chaos.checks import SILENCE_LIMIT
from tests.chaos.proxy import Rule
from tests.chaos.run import FaultKind
from tests.chaos.workload import wait_until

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
            FaultKind("partition", self._inject_partition),
            FaultKind("one-way-partition", self._inject_one_way_partition),
            FaultKind("partial-partition", self._inject_partial_partition),
            FaultKind("delay", self._inject_delay),
            FaultKind("slow-etcd-link", self._inject_slow_etcd_link),
            FaultKind("lost-etcd-messages", self._inject_lost_etcd_messages),
            FaultKind("lost-api-responses", self._inject_lost_api_responses),
            FaultKind("pause-process", self._pause_process),
            FaultKind("pause-leaders", self._pause_leaders),
            FaultKind("pause-machine", self._pause_machine),
            FaultKind("kill-process", self._kill_process),
            FaultKind("kill-machine", self._kill_machine, minimum_run=120),
            FaultKind("kill-etcd", self._kill_etcd, keeps_majority=False, minimum_run=120),
            FaultKind("rollout", self._restart_api_servers_in_turn, minimum_run=120),
            FaultKind("long-etcd-outage", self._inject_long_etcd_outage, minimum_run=300),
        ]

    def _machine_processes(self, number: int) -> list[str]:
        return [name for name in self._processes if name.endswith(str(number))]

    def _partition_rule(self, number: int, delay: float = float("inf")) -> Rule:
        """A rule for everything that a machine sends to the others. Clients still reach its API server."""
        local = self._machine_processes(number)
        return Rule(local, set(self._processes) - set(local), delay)

    def _leader_processes(self) -> list[str]:
        """Returns the controller manager and the scheduler that acquired their Leases last."""

        def is_leader(name: str) -> bool:
            return (
                "successfully acquired"
                in self._processes[name].log.read_text().rpartition("attempting to acquire")[2]
            )

        return [
            name
            for name in self._processes
            if name.startswith(("controllers", "scheduler")) and is_leader(name)
        ]

    async def _apply_rules_for(self, seconds: float, *rules: Rule) -> None:
        with self._network.applying(*rules):
            await asyncio.sleep(seconds)

    async def _inject_partition(self, rng: random.Random) -> str:
        rule = self._partition_rule(number := rng.randint(1, 3))
        await self._apply_rules_for(rng.uniform(3, 10), rule, rule.reverse())
        return f"machine {number}"

    async def _inject_one_way_partition(self, rng: random.Random) -> str:
        rule, direction = self._partition_rule(number := rng.randint(1, 3)), rng.choice(("from", "to"))
        await self._apply_rules_for(rng.uniform(3, 8), rule if direction == "from" else rule.reverse())
        return f"{direction} machine {number}"

    async def _inject_partial_partition(self, rng: random.Random) -> str:
        first, second = rng.sample((1, 2, 3), 2)
        rule = Rule(self._machine_processes(first), self._machine_processes(second))
        await self._apply_rules_for(rng.uniform(3, 8), rule, rule.reverse())
        return f"between machines {first} and {second}"

    async def _inject_delay(self, rng: random.Random) -> str:
        rule = self._partition_rule(number := rng.randint(1, 3), rng.uniform(0.05, 0.4))
        await self._apply_rules_for(rng.uniform(3, 8), rule, rule.reverse())
        return f"machine {number} by {rule.delay:.2f} s"

    async def _inject_slow_etcd_link(self, rng: random.Random) -> str:
        """One API server stalls for seconds between the steps of a request."""
        server = rng.choice(_API)
        for _ in range(2):
            with self._network.applying(Rule(_ETCD, [server], 0.2)):
                await asyncio.sleep(rng.uniform(1, 2))
            await self._apply_rules_for(rng.uniform(3, 5), Rule([server], _ETCD))
        return server

    async def _drop_in_flight_data(self, rng: random.Random, rules: Sequence[Rule]) -> None:
        for _ in range(4):
            with self._network.applying(rule := rng.choice(rules)):
                await asyncio.sleep(rng.uniform(0.5, 1.2))
                self._network.reset(rule)
            await asyncio.sleep(rng.uniform(0.3, 0.8))

    async def _inject_lost_etcd_messages(self, rng: random.Random) -> str:
        requests = Rule([server := rng.choice(_API)], _ETCD)
        await self._drop_in_flight_data(rng, [requests, requests.reverse()])
        return server

    async def _inject_lost_api_responses(self, rng: random.Random) -> str:
        leaders = self._leader_processes()
        await self._drop_in_flight_data(rng, [Rule(["haproxy"], leaders)])
        return " ".join(leaders)

    async def _pause_processes(self, names: Sequence[str], seconds: float) -> str:
        for name in names:
            self._processes[name].signal(signal.SIGSTOP)
        await asyncio.sleep(seconds)
        for name in names:
            self._processes[name].signal(signal.SIGCONT)
        return " ".join(names)

    async def _pause_process(self, rng: random.Random) -> str:
        return await self._pause_processes([rng.choice(_ETCD + _API)], rng.uniform(3, 8))

    async def _pause_leaders(self, rng: random.Random) -> str:
        return await self._pause_processes(self._leader_processes(), _PAST_LEASE)

    async def _pause_machine(self, rng: random.Random) -> str:
        return await self._pause_processes(
            self._machine_processes(rng.randint(1, 3)), rng.uniform(3, _PAST_LEASE)
        )

    async def _kill_processes(self, names: Sequence[str], seconds: float) -> str:
        for name in names:
            self._processes[name].enabled.clear()
            self._processes[name].signal(signal.SIGKILL)
        await asyncio.sleep(seconds)
        for name in names:
            self._processes[name].enabled.set()
        return " ".join(names)

    async def _kill_process(self, rng: random.Random) -> str:
        return await self._kill_processes(
            rng.choice([[rng.choice(_ETCD)], [rng.choice(_API)], self._leader_processes()]), 2
        )

    async def _kill_machine(self, rng: random.Random) -> str:
        return await self._kill_processes(self._machine_processes(rng.randint(1, 3)), rng.uniform(2, 8))

    async def _kill_etcd(self, rng: random.Random) -> str:
        return await self._kill_processes(rng.sample(_ETCD, rng.randint(2, 3)), rng.uniform(2, 8))

    async def _restart_api_servers_in_turn(self, rng: random.Random) -> str:
        for name in _API:
            process = self._processes[name]
            process.signal(signal.SIGTERM, group=False)

            async def has_exited(process=process) -> bool:
                return not process.is_running

            assert await wait_until(has_exited, time.monotonic() + 120), f"{name} ignores SIGTERM"
            await self._cluster.settle()
        return " ".join(_API)

    async def _inject_long_etcd_outage(self, rng: random.Random) -> str:
        """One API server has no etcd for longer than its watches may stay silent."""
        rule = Rule([server := rng.choice(_API)], _ETCD)
        await self._apply_rules_for(SILENCE_LIMIT + 10, rule, rule.reverse())
        return server
