"""An HA cluster of local machines, and the faults of its machines, networks and disks.

Firewall rules and traffic shaping are applied in a machine's own network namespace.
"""

import asyncio
import contextlib
import functools
import json
import random
import time
from collections.abc import AsyncIterator, Iterable
from pathlib import Path

import yaml

from control_plane.client import config
from kubeforge.providers.local import podman_containers
from tests.chaos.api import Object
from tests.chaos.checks import SILENCE_LIMIT
from tests.chaos.disk import Disk
from tests.chaos.run import FaultKind
from tests.chaos.workload import wait_until
from tests.e2e import cluster as e2e
from tests.support import layouts

_UNITS = ("etcd", "kube-apiserver", "kube-controller-manager", "kube-scheduler", "kubelet", "haproxy")
_EVERYTHING = ('iifname != "lo" drop', 'oifname != "lo" drop')
#: Seconds without a write that count as an outage. Faults of the VIP last longer than this.
OUTAGE = 25.0


def inventory() -> Object:
    """Three machines with a VIP and two API workers each. The hardening profile enables the audit log."""
    content = layouts.LAYOUTS["vip-without-load-balancer"].inventory("chaos")
    content["all"]["vars"]["kubeforge"] |= {
        "hardening": "standard",
        "metrics_server": False,
        "component_flags": {"kube-apiserver": {"workers": "2"}},
    }
    return e2e.apply_e2e_overrides(content)


class ExistingCluster(e2e.Cluster):
    """A running cluster whose inventory has the settings of ``inventory()``. The file is never changed."""

    def __init__(self, path: Path) -> None:
        content = yaml.safe_load(path.read_text())["all"]
        self.inventory, self.settings = path, content["vars"]["kubeforge"]
        assert self.settings.get("provider") == "local", "faults are only injected into local machines"
        self.name = self.settings["name"]
        self.state = path.parent / ".kubeforge" / self.name
        self.kubeconfig = self.state / "admin.conf"
        hosts = content["children"]["control_plane"]["hosts"]
        self.addresses = {name: variables["ansible_host"] for name, variables in hosts.items()}


async def _run(*command: str | Path, **options) -> str:
    return (await asyncio.to_thread(e2e.run, *command, **{"seconds": 120, **options})).stdout


class Machines:
    def __init__(self, cluster: e2e.Cluster, directory: Path) -> None:
        self._cluster = cluster
        self._names = list(cluster.addresses)
        self._vip = cluster.settings["api"]["vip"]
        self._disk = Disk(directory)
        self._disk_machine = self._names[0]
        admin = config.load_kubeconfig(str(cluster.kubeconfig))
        self.url, self.tls = admin.server, admin.ssl_context()
        self.server_urls = {name: f"https://{address}:6443" for name, address in cluster.addresses.items()}
        self.faults = [
            FaultKind("isolate-vip-holder", functools.partial(self._isolate_machine, has_vip=True)),
            FaultKind("isolate-standby", functools.partial(self._isolate_machine, has_vip=False)),
            FaultKind("partition", self._inject_partition),
            FaultKind("one-way-partition", self._inject_one_way_partition),
            FaultKind("partial-partition", self._inject_partial_partition),
            FaultKind("packet-loss", self._inject_packet_loss),
            FaultKind("delay", self._inject_delay),
            FaultKind("pause-process", self._pause_process),
            FaultKind("pause-machine", self._pause_machine),
            FaultKind("kill-process", self._kill_process),
            FaultKind("power-off", self._power_off),
            FaultKind("slow-disk", self._inject_slow_disk),
            FaultKind("full-disk", self._inject_full_disk),
            FaultKind("long-etcd-outage", self._inject_long_etcd_outage),
            FaultKind("rollout", self._roll_out_flag_change),
            FaultKind("key-rotation", self._rotate_keys),
        ]

    def _container_name(self, machine: str) -> str:
        return podman_containers.container_name(self._cluster.name, machine)

    async def _exec(self, machine: str, *command: str, **options) -> str:
        return await _run(
            *podman_containers.PODMAN, "exec", self._container_name(machine), *command, **options
        )

    async def _run_in_network_namespace(self, machine: str, *command: str, **options) -> str:
        """Runs one of this computer's programs in a machine's network namespace, even while it is paused."""
        pid = await asyncio.to_thread(self._cluster.init_pid, machine)
        return await _run("nsenter", f"--net=/proc/{pid}/ns/net", *command, **options)

    @contextlib.asynccontextmanager
    async def with_separate_etcd_disk(self) -> AsyncIterator[None]:
        """Moves one member's data to a small file system of its own, and back afterwards."""
        machine = self._disk_machine
        mounts = json.loads(
            await _run("podman", "inspect", "--format={{json .Mounts}}", self._container_name(machine))
        )
        [volume] = [Path(mount["Source"]) for mount in mounts if mount["Destination"] == "/var/lib/etcd"]
        try:
            async with self._powered_off(machine):
                await asyncio.to_thread(self._disk.attach, volume)
            await self.settle()
            yield
        finally:
            async with self._powered_off(machine):
                await asyncio.to_thread(self._disk.detach, volume)

    async def settle(self) -> None:
        async def is_healthy(machine: str) -> bool:
            curl = ("curl", "--silent", "--insecure", "--noproxy", "*", "--max-time", "3")
            urls = ("http://127.0.0.1:2381/health", f"{self.server_urls[machine]}/readyz")
            output = await self._run_in_network_namespace(machine, *curl, *urls, expect=None)
            return '"health":"true"' in output and output.endswith("ok")

        deadline = time.monotonic() + 180
        for machine in self._names:
            assert await wait_until(functools.partial(is_healthy, machine), deadline), (
                f"{machine} does not recover"
            )

    async def audit_log(self) -> Iterable[str]:
        logs = [await self._exec(name, "cat", "/var/log/kube-apiserver/audit.log") for name in self._names]
        return [line for log in logs for line in log.splitlines()]

    # -- networks

    @contextlib.asynccontextmanager
    async def _apply_firewall_rules(
        self, machine: str, incoming: str, outgoing: str, family: str = "inet"
    ) -> AsyncIterator[None]:
        rules = f"""table {family} chaos {{
            chain incoming {{ type filter hook input priority -300; {incoming}
            }}
            chain outgoing {{ type filter hook output priority -300; {outgoing}
            }}
        }}"""
        await self._run_in_network_namespace(machine, "nft", "-f", "-", text=rules)
        try:
            yield
        finally:
            await self._run_in_network_namespace(machine, "nft", "delete", "table", family, "chaos")

    async def _filter_traffic(self, machine: str, incoming: str, outgoing: str, seconds: float) -> str:
        label = await self._machine_label(machine)
        async with self._apply_firewall_rules(machine, incoming, outgoing):
            await asyncio.sleep(seconds)
        return label

    async def _has_vip(self, machine: str) -> bool:
        return f" {self._vip}/" in await self._run_in_network_namespace(machine, "ip", "-oneline", "address")

    async def _machine_label(self, machine: str) -> str:
        return f"{machine} (VIP)" if await self._has_vip(machine) else machine

    def _drop_rules(self, machine: str, peers: Iterable[str]) -> tuple[str, str]:
        addresses = ", ".join(self._cluster.addresses[peer] for peer in peers if peer != machine)
        return f"ip saddr {{ {addresses} }} drop", f"ip daddr {{ {addresses} }} drop"

    async def _isolate_machine(self, rng: random.Random, *, has_vip: bool) -> str:
        """Drops all IP traffic, also that of clients. ARP still works, so the machine can attract the VIP."""
        machine = rng.choice([name for name in self._names if await self._has_vip(name) == has_vip])
        return await self._filter_traffic(machine, *_EVERYTHING, OUTAGE + 10)

    async def _inject_partition(self, rng: random.Random) -> str:
        machine = rng.choice(self._names)
        return await self._filter_traffic(
            machine, *self._drop_rules(machine, self._names), rng.uniform(10, 30)
        )

    async def _inject_one_way_partition(self, rng: random.Random) -> str:
        machine, direction = rng.choice(self._names), rng.choice(("to", "from"))
        incoming, outgoing = self._drop_rules(machine, self._names)
        rules = (incoming, "") if direction == "to" else ("", outgoing)
        return f"{direction} {await self._filter_traffic(machine, *rules, rng.uniform(10, 30))}"

    async def _inject_partial_partition(self, rng: random.Random) -> str:
        machine, peer = rng.sample(self._names, 2)
        peer_label = await self._machine_label(peer)
        label = await self._filter_traffic(machine, *self._drop_rules(machine, [peer]), rng.uniform(10, 30))
        return f"between {label} and {peer_label}"

    async def _inject_packet_loss(self, rng: random.Random) -> str:
        percent = rng.randint(5, 30)
        rule = f'iifname != "lo" numgen random mod 100 < {percent} drop'
        target = await self._filter_traffic(rng.choice(self._names), rule, "", rng.uniform(10, 20))
        return f"{percent}% to {target}"

    async def _etcd_leader(self) -> str | None:
        for machine in self._names:
            output = await asyncio.to_thread(self._cluster.etcdctl, machine, "endpoint status -w json")
            status = json.loads(output)[0]["Status"]
            if status.get("leader") == status["header"]["member_id"]:
                return machine
        return None

    async def _inject_delay(self, rng: random.Random) -> str:
        """Congests the link of etcd's leader, which delays packets by up to 400 ms.

        Not every kernel has netem.
        """
        machine = await self._etcd_leader() or rng.choice(self._names)
        label = await self._machine_label(machine)
        [route] = json.loads(
            await self._run_in_network_namespace(machine, "ip", "-json", "route", "show", "default")
        )
        root = ("dev", route["dev"], "root")
        shaping = ("tbf", "rate", "500kbit", "burst", "8kb", "latency", "400ms")
        await self._run_in_network_namespace(machine, "tc", "qdisc", "add", *root, *shaping)
        try:
            await asyncio.sleep(rng.uniform(10, 20))
        finally:
            await self._run_in_network_namespace(machine, "tc", "qdisc", "delete", *root)
        return label

    async def _inject_long_etcd_outage(self, rng: random.Random) -> str:
        """One API server has no etcd for longer than its watches may stay silent."""
        machine = rng.choice(self._names)
        user = int(await self._exec(machine, "id", "-u", "kube-apiserver"))
        return await self._filter_traffic(
            machine, "", f"meta skuid {user} tcp dport 2379 drop", SILENCE_LIMIT + 10
        )

    # -- processes and machines

    async def _signal_unit(self, machine: str, unit: str, name: str) -> None:
        # The unit may be between two starts, for example after it has lost its Lease.
        await self._exec(machine, "systemctl", "kill", f"--signal={name}", unit, expect=None)

    async def _pause_process(self, rng: random.Random) -> str:
        machine, unit = rng.choice(self._names), rng.choice(_UNITS)
        label = await self._machine_label(machine)
        await self._signal_unit(machine, unit, "STOP")
        try:
            await asyncio.sleep(rng.uniform(10, 25))
        finally:
            await self._signal_unit(machine, unit, "CONT")
        return f"{unit} on {label}"

    async def _kill_process(self, rng: random.Random) -> str:
        machine, units = rng.choice(self._names), rng.sample(_UNITS, 2)
        label = await self._machine_label(machine)
        for unit in units:
            await self._signal_unit(machine, unit, "KILL")
        await asyncio.sleep(3)
        return f"{' and '.join(units)} on {label}"

    async def _pause_machine(self, rng: random.Random) -> str:
        """A paused container's kernel would still respond, so its network is silenced too."""
        machine = rng.choice(self._names)
        label = await self._machine_label(machine)
        async with (
            self._apply_firewall_rules(machine, *_EVERYTHING),
            self._apply_firewall_rules(machine, "drop", "drop", "arp"),
        ):
            await _run(*podman_containers.PODMAN, "pause", self._container_name(machine))
            try:
                await asyncio.sleep(rng.uniform(10, 25))
            finally:
                await _run(*podman_containers.PODMAN, "unpause", self._container_name(machine))
        return label

    @contextlib.asynccontextmanager
    async def _powered_off(self, machine: str) -> AsyncIterator[None]:
        await asyncio.to_thread(self._cluster.power_off, machine)
        try:
            yield
        finally:
            await asyncio.to_thread(self._cluster.power_on, machine)

    async def _power_off(self, rng: random.Random) -> str:
        machine = rng.choice(self._names)
        label = await self._machine_label(machine)
        async with self._powered_off(machine):
            await asyncio.sleep(rng.uniform(5, 15))
        return label

    # -- disks

    async def _inject_slow_disk(self, rng: random.Random) -> str:
        for _ in range(10):
            await asyncio.to_thread(self._disk.stall, rng.uniform(0.3, 3))
            await asyncio.sleep(0.2)
        return await self._machine_label(self._disk_machine)

    async def _inject_full_disk(self, rng: random.Random) -> str:
        """etcd allocates its log in advance, so it is also restarted, which needs a new file."""
        with self._disk.full():
            await asyncio.sleep(8)
            await self._signal_unit(self._disk_machine, "etcd", "KILL")
            await asyncio.sleep(8)
        return await self._machine_label(self._disk_machine)

    # -- maintenance

    async def _roll_out_flag_change(self, rng: random.Random) -> str:
        """Changes a flag of the API servers, in a copy of the inventory beside the original."""
        content = yaml.safe_load(self._cluster.inventory.read_text())
        flags = content["all"]["vars"]["kubeforge"]["component_flags"]["kube-apiserver"]
        flags["event-ttl"] = f"{rng.randrange(3600, 7200)}s"
        changed = self._cluster.inventory.with_suffix(".rollout.yml")
        changed.write_text(yaml.safe_dump(content, sort_keys=False))
        try:
            await _run(*e2e.kubeforge_command(), "up", "-i", changed, seconds=1200)
        finally:
            changed.unlink()
        return "kube-apiserver"

    async def _rotate_keys(self, rng: random.Random) -> str:
        key = rng.choice(("etcd-ca", "service-accounts", "encryption"))
        await asyncio.to_thread(self._cluster.kubeforge, "rotate", key, "--yes", seconds=1800)
        return key
