"""The longest write gap when a control-plane machine loses its power: seconds without an acknowledged write.

    python benchmarks/failover.py [-i inventories/local.yml] [--machine leader|follower|NAME] [--repeat 3]

Only for clusters of local machines, which are powered off and on through their provider.  `--writers 3` send
one write each every `--period 0.05` seconds, over keep-alive connections through the load balancer, with a
deadline of `--deadline 1` second; the machine goes off `--before 5` seconds after the start and on again
`--off 30` seconds later, which disturbs writes once more (`gap_on`).  A turn ends when every node is Ready
again.  `leader` is the machine of etcd's leader.  Printed for each turn and as medians:

* `gap_off`: the longest time without any acknowledged write of any writer while the machine goes,
* `worst_writer`: the longest time one single writer waited,
* `lost`: acknowledged writes that are not there afterwards (must be 0),
* `held`: which of the controller manager's and the scheduler's leases the machine held, and `leases` the
  seconds until living machines held both (where it held none: until the API told so),
* `ready_again`: seconds from power-on until its API server is ready and its kubelet renews its lease.
"""

import argparse
import asyncio
import itertools
import statistics
import sys
import time
from pathlib import Path

import measure
import uvloop

from control_plane.api import errors, resources
from control_plane.client import config, rest
from kubeforge.inventory import load, model
from kubeforge.providers import interface, provisioning
from kubeforge.ssh import client as ssh
from kubeforge.state import local as state

NAMESPACE = "bench-failover"
LEASES = ("kube-controller-manager", "kube-scheduler")
_ETCDCTL = (
    t"ETCDCTL_API=3 etcdctl --endpoints=https://127.0.0.1:2379 --cacert=/etc/kubernetes/pki/etcd/ca.crt "
    t"--cert=/etc/kubernetes/pki/etcd/healthcheck-client.crt "
    t"--key=/etc/kubernetes/pki/etcd/healthcheck-client.key endpoint status -w fields"
)


class Writer:
    """A client that repeatedly updates its own object and records the acknowledged writes."""

    def __init__(self, name: str, client: rest.Client, period: float, deadline: float) -> None:
        self.name = name
        self.client = client
        self.period_seconds = period
        self.deadline = deadline
        self.acked_writes: list[tuple[float, int]] = []
        self.error_counts: dict[str, int] = {}

    async def prepare(self) -> None:
        await self.client.create(
            resources.CONFIG_MAPS,
            {
                "apiVersion": "v1",
                "kind": "ConfigMap",
                "metadata": {"name": self.name, "namespace": NAMESPACE},
                "data": {"number": "0"},
            },
        )

    async def run(self) -> None:
        path = resources.CONFIG_MAPS.path(NAMESPACE, self.name)
        for number in itertools.count(1):
            started_at = time.perf_counter()
            try:
                await self.client.raw(
                    "PATCH",
                    path,
                    body=f'{{"data":{{"number":"{number}"}}}}'.encode(),
                    content_type="application/merge-patch+json",
                    timeout=self.deadline,
                )
                self.acked_writes.append((time.perf_counter(), number))
            except rest.Unavailable as error:
                self._count_error(type(error.__cause__).__name__)
            except errors.StatusError as error:
                self._count_error(str(error.code))
            await asyncio.sleep(max(0.0, self.period_seconds - (time.perf_counter() - started_at)))

    def _count_error(self, name: str) -> None:
        self.error_counts[name] = self.error_counts.get(name, 0) + 1

    async def count_lost_writes(self) -> int:
        """Return how many of the acknowledged writes are newer than what is stored."""
        stored = await self.client.get(resources.CONFIG_MAPS, self.name, NAMESPACE)
        number = int(stored["data"]["number"])
        return sum(sequence > number for _, sequence in self.acked_writes)


def longest_gap(times: list[float], since: float, until: float) -> float:
    """Return the longest gap between consecutive `times` that overlaps `since`..`until`."""
    gaps = [after - before for before, after in itertools.pairwise(times) if after > since and before < until]
    return max(gaps, default=float("inf"))


def etcd_leader(inventory: model.Inventory, known_hosts: Path) -> str:
    """Return the control plane machine that runs the etcd leader.

    Raises: SystemExit if no member reports being the leader.
    """
    for machine in inventory.etcd:
        with ssh.connect(machine, known_hosts) as client:
            fields = dict(
                line.split(" : ", 1)
                for line in ssh.run(client, _ETCDCTL).stdout.splitlines()
                if " : " in line
            )
        if fields.get('"MemberID"') and fields['"MemberID"'] == fields.get('"Leader"'):
            return machine.name
    sys.exit("no etcd member says that it leads; name a machine with --machine")


class FailoverRound:
    def __init__(self, options: argparse.Namespace) -> None:
        self.options = options
        cluster_inventory = load.load(options.inventory)
        self.cluster_state = state.ClusterState.for_inventory(
            cluster_inventory.path, cluster_inventory.settings.name
        )
        provider = provisioning.provider(cluster_inventory, self.cluster_state)
        if provider is None:
            sys.exit("the machines of this inventory cannot be powered off from here: provider is none")
        self.provider: interface.Provider = provider
        self.inventory = provisioning.with_connections(cluster_inventory, self.cluster_state)
        self.client_config = config.load_kubeconfig(str(self.cluster_state.kubeconfig))

    def choose_machine_to_fail(self) -> str:
        target = str(self.options.machine)
        if target not in ("leader", "follower"):
            return target
        leader = etcd_leader(self.inventory, self.cluster_state.known_hosts)
        followers = [machine.name for machine in self.inventory.control_plane if machine.name != leader]
        return leader if target == "leader" else followers[0]

    async def run(self) -> dict[str, measure.Figure]:
        victim = await asyncio.to_thread(self.choose_machine_to_fail)
        options = self.options
        async with rest.Client(self.client_config, "bench") as admin:
            await _recreate_namespace(admin)
            writers = [
                Writer(
                    f"writer-{i}", rest.Client(self.client_config, "bench"), options.period, options.deadline
                )
                for i in range(options.writers)
            ]
            for writer in writers:
                await writer.prepare()
            tasks = [asyncio.create_task(writer.run(), name=writer.name) for writer in writers]
            await asyncio.sleep(options.before)
            held_leases = await _leases_held_by(admin, victim)
            powered_off_at = time.perf_counter()
            await asyncio.to_thread(self.provider.power_off, victim)
            try:
                leases = await _measure_lease_failover(admin, victim, powered_off_at, options.off)
                await asyncio.sleep(max(0.0, options.off - (time.perf_counter() - powered_off_at)))
                renewed = await _lease_renew_time(admin, victim)
            finally:
                powered_on_at = time.perf_counter()
                await asyncio.to_thread(self.provider.power_on, victim)
            ready = await self._wait_until_recovered(admin, victim, renewed)
            await asyncio.sleep(options.before)
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
            ack_times = sorted(acked_at for writer in writers for acked_at, _ in writer.acked_writes)
            lost = sum([await writer.count_lost_writes() for writer in writers])
            problems: dict[str, int] = {}
            for writer in writers:
                for name, count in writer.error_counts.items():
                    problems[name] = problems.get(name, 0) + count
                await writer.client.close()
            await admin.delete(resources.NAMESPACES, NAMESPACE)
        end = time.perf_counter()
        return {
            "machine": victim,
            "writes": len(ack_times),
            "gap_off_s": longest_gap(ack_times, powered_off_at, powered_on_at),
            "worst_writer_s": max(
                longest_gap([acked_at for acked_at, _ in writer.acked_writes], powered_off_at, powered_on_at)
                for writer in writers
            ),
            "gap_on_s": longest_gap(ack_times, powered_on_at, end),
            "held": ",".join(held_leases) or "none",
            "leases_s": leases,
            "ready_again_s": ready - powered_on_at,
            "lost": lost,
            "errors": " ".join(f"{name}:{count}" for name, count in sorted(problems.items())) or "none",
        }

    async def _wait_until_recovered(self, admin: rest.Client, victim: str, renewed: str) -> float:
        """Wait until the machine's API server is ready and its node Lease is renewed; return the time."""
        machine = self.inventory.find_machine(victim)
        assert machine is not None
        direct_client = rest.Client(
            config.ClientConfig(
                server=f"https://{machine.address}:6443",
                ca=self.client_config.ca,
                certificate=self.client_config.certificate,
                key=self.client_config.key,
            ),
            "bench",
        )
        async with direct_client, asyncio.timeout(self.options.limit):
            while True:
                try:
                    await direct_client.raw("GET", "/readyz", timeout=1)
                    if await _lease_renew_time(admin, victim) != renewed:
                        return time.perf_counter()
                except rest.Unavailable, errors.StatusError:
                    pass  # not back yet is what is waited for; the deadline tells of anything else
                await asyncio.sleep(0.2)


async def _lease_renew_time(admin: rest.Client, node: str) -> str:
    return str((await admin.get(resources.LEASES, node, "kube-node-lease"))["spec"]["renewTime"])


async def _leases_held_by(admin: rest.Client, machine: str) -> list[str]:
    """Return the components whose lease `machine` holds."""
    holders = {
        name: (await admin.get(resources.LEASES, name, "kube-system"))["spec"].get("holderIdentity") or ""
        for name in LEASES
    }
    return [name for name, holder in holders.items() if holder.split("_")[0] == machine]


async def _recreate_namespace(admin: rest.Client) -> None:
    namespace = {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": NAMESPACE}}
    async with asyncio.timeout(60):
        while True:
            try:
                await admin.create(resources.NAMESPACES, namespace)
                return
            except errors.StatusError as error:
                if not errors.is_already_exists(error):
                    raise
            await asyncio.sleep(0.5)  # the last turn's is being deleted


async def _measure_lease_failover(
    admin: rest.Client, victim: str, powered_off_at: float, limit: float
) -> float:
    """Return the seconds until the powered-off machine holds no Lease, or `limit` if it still does."""
    while time.perf_counter() - powered_off_at < limit:
        try:
            if not await _leases_held_by(admin, victim):
                return time.perf_counter() - powered_off_at
        except rest.Unavailable, errors.StatusError:
            pass  # the API is away for a moment; the deadline ends this
        await asyncio.sleep(0.1)
    return limit


async def run(options: argparse.Namespace, report: measure.Report) -> None:
    turns: list[dict[str, measure.Figure]] = []
    for number in range(options.repeat):
        figures = await FailoverRound(options).run()
        turns.append(figures)
        report.add(f"power off {number + 1}", **figures)
    names = ("gap_off_s", "worst_writer_s", "gap_on_s", "ready_again_s")
    medians = {name: statistics.median(float(outcome[name]) for outcome in turns) for name in names}
    if moved := [float(outcome["leases_s"]) for outcome in turns if outcome["held"] != "none"]:
        medians["leases_s"] = statistics.median(moved)
    lost = sum(int(outcome["lost"]) for outcome in turns)
    report.add("power off (median)", n=len(turns), **medians, lost=lost)


def main() -> None:
    parser = measure.build_argument_parser(__doc__)
    parser.add_argument("-i", "--inventory", type=Path, default=measure.ROOT / "inventories/local.yml")
    parser.add_argument("--machine", default="leader", help="leader, follower or a machine's name")
    parser.add_argument("--repeat", type=int, default=3)
    parser.add_argument("--writers", type=int, default=3)
    parser.add_argument("--period", type=float, default=0.05, help="seconds between a writer's writes")
    parser.add_argument("--deadline", type=float, default=1.0, help="seconds a write may take")
    parser.add_argument("--before", type=float, default=5.0, help="seconds of writing before and after")
    parser.add_argument("--off", type=float, default=30.0, help="seconds the machine stays off")
    parser.add_argument("--limit", type=float, default=120.0, help="seconds the machine may take to be ready")
    options = parser.parse_args()
    options.inventory = options.inventory.resolve()
    report = measure.Report(options.out)
    uvloop.run(run(options, report))
    report.write()


if __name__ == "__main__":
    main()
