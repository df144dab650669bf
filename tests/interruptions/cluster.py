"""The development cluster of a case, in a forked process that follows the stand-in machines.

Its API server runs while the unit on `cp1` does, with that unit's datastore, certificates, encryption keys
and CIDRs. A kubelet that starts gets its certificates and registers its Node.
"""

import asyncio
import contextlib
import datetime
import gc
import importlib
import json
import logging
import pkgutil
import socket
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import prometheus_client
import uvloop

from control_plane import apiserver, scheduler
from control_plane.api import meta, resources
from control_plane.apiserver.admission.quota import status as quota_status
from control_plane.apiserver.server import listener
from control_plane.client import config, rest
from control_plane.dev import cluster as dev
from control_plane.dev import credentials, options
from control_plane.dev.simulation import behaviour, nodes, programs
from control_plane.lib.tls import certificates
from tests.interruptions import invariants, machines, processes, workloads

_FLAGS = {
    "kube-apiserver": (
        "advertise-address",
        "client-ca-file",
        "encryption-provider-config",
        "service-cluster-ip-range",
        "tls-cert-file",
        "tls-private-key-file",
    ),
    "kube-controller-manager": (
        "allocate-node-cidrs",
        "cluster-cidr",
        "root-ca-file",
        "service-cluster-ip-range",
    ),
}
"""The flags that are taken from the machine. The cluster restarts when they or their files change."""
_IDLE_TICK_SECONDS, _IDLE_CPU_SECONDS, _MAX_TICKS = 0.002, 0.0006, 2000
# The components import these when they start, which each case would repeat.
for _package in (apiserver, scheduler):
    for _module in pkgutil.walk_packages(_package.__path__, f"{_package.__name__}."):
        if not _module.name.endswith("__main__"):
            importlib.import_module(_module.name)


class Cluster:
    """Starts the process, and sends it requests from this process or its children."""

    def __init__(self, directory: Path, may_change: tuple[str, ...], server_class: type[Server]) -> None:
        with socket.create_server(("127.0.0.1", 0)) as api, socket.create_server(("127.0.0.1", 0)) as control:
            self.url, self._address = f"https://127.0.0.1:{api.getsockname()[1]}", control.getsockname()
            server = server_class(directory, api, may_change)
            self._pid = processes.start(lambda: uvloop.run(server.run(control)), directory / "cluster.log")

    def close(self) -> None:
        processes.kill(self._pid)

    def follow_machines(self) -> None:
        self.request("follow_machines")

    def settle(self, seconds: float) -> None:
        """Let `seconds` pass on the cluster's clock, and wait until it has nothing left to do."""
        self.request("settle", seconds)

    def act(self, name: str) -> None:
        """Call a function of `workloads`, as a user of the cluster."""
        self.request("act", name)

    def objects(self) -> list[meta.Object]:
        return self.request("objects")

    def forget_violations(self) -> None:
        self.request("forget_violations")

    def violations(self) -> list[str]:
        try:
            return self.request("violations")
        except ConnectionRefusedError:
            return ["the cluster has crashed, as it does if it cannot decrypt its objects"]

    def request(self, *request: object) -> Any:
        with socket.create_connection(self._address) as connection, connection.makefile("rb") as replies:
            connection.sendall(json.dumps(request).encode() + b"\n")
            reply = replies.readline()
        assert reply, "the development cluster has failed; see cluster.log"
        return json.loads(reply)


class _Running(dev.Cluster):
    """Gives access to the parts of a running cluster."""

    async def _run_components(self, api: Any, kubelet: Any, *arguments: Any) -> None:
        self.kubelet = kubelet
        self.client = rest.Client(
            config.ClientConfig(server=self.server_url),
            "tests",
            dial=lambda protocol: api.http_server.connect(protocol, self._admin_certificate),
        )
        await super()._run_components(api, kubelet, *arguments)


class Server:
    """Runs in the forked process. A request names one of its methods."""

    def __init__(self, directory: Path, api_socket: socket.socket, may_change: tuple[str, ...]) -> None:
        self._directory, self._api_socket = directory, api_socket
        self._machines = machines.all_machines(directory)
        self._invariants = invariants.Invariants(may_change)
        self._flags: list[tuple[str, str, str | None]] = []
        self._cluster: _Running | None = None
        self._stack = contextlib.AsyncExitStack()
        self._clock = dev.MovableClock()
        self._kubelet_starts = self._started_kubelets()

    async def run(self, control: socket.socket) -> int:
        gc.freeze()
        gc.enable()  # A chain restarts the cluster many times.
        gc.set_threshold(200_000, 10, 10)
        logging.basicConfig(level=logging.WARNING, force=True)
        listener.bind = lambda *arguments, **options: self._api_socket.dup()
        prometheus_client.REGISTRY.register = lambda collector: None  # A restart would register it again.
        initialize = quota_status.QuotaStatusController.__init__
        quota_status.QuotaStatusController.__init__ = lambda it, store, _: initialize(it, store, self._clock)
        behaviour.behaviour_for_pod = _with_finishing_probes(behaviour.behaviour_for_pod)
        programs.simulated_log_output = _with_probe_results(programs.simulated_log_output)
        requests = asyncio.Queue[tuple[bytes, asyncio.StreamWriter]]()

        async def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            requests.put_nowait((await reader.readline(), writer))

        async with asyncio.TaskGroup() as self._group, await asyncio.start_server(accept, sock=control):
            await self.follow_machines()
            while True:
                line, writer = await requests.get()
                if line:  # The installer may have been killed in between.
                    name, *arguments = json.loads(line)
                    reply = await getattr(self, name)(*arguments)
                    with contextlib.suppress(RuntimeError):
                        writer.write(json.dumps(reply).encode() + b"\n")
                writer.close()

    async def follow_machines(self) -> None:
        self._invariants.check_machines(self._machines)
        if (flags := self._wanted_flags()) != self._flags:
            await self._stack.aclose()
            self._flags, self._cluster = flags, None
            if flags:
                await self._start()
        if self._cluster and "kube-controller-manager" in self._machines["cp1"].running():
            started = self._started_kubelets()
            for name, machine in self._machines.items():
                if name in started and started[name] != self._kubelet_starts.get(name):
                    await self._start_kubelet(machine)
            self._kubelet_starts = started

    async def settle(self, seconds: float) -> None:
        await _until_idle()
        if self._cluster:
            await self._clock._advance_one_step(seconds)
            await _until_idle()
            self._follow_pod_cidrs()

    async def act(self, name: str) -> None:
        with self._invariants.paused():
            await getattr(workloads, name)(self._cluster.client)
            await _until_idle()

    async def objects(self) -> list[meta.Object]:
        return await invariants.list_objects(self._cluster.client) if self._cluster else []

    async def forget_violations(self) -> None:
        self._invariants.violations.clear()

    async def violations(self) -> list[str]:
        return self._invariants.violations

    def _started_kubelets(self) -> dict[str, float]:
        units = {name: machine.running() for name, machine in self._machines.items()}
        return {name: units[name]["kubelet"]["started"] for name in units if "kubelet" in units[name]}

    def _wanted_flags(self) -> list[tuple[str, str, str | None]]:
        machine = self._machines["cp1"]
        running = machine.running()
        return [
            (f"--{unit}-arg={name}", value, running[unit]["files"].get(value))
            for unit, names in _FLAGS.items()
            for name in names
            if "kube-apiserver" in running and (value := machine.flag(unit, name))
        ]

    async def _start(self) -> None:
        files, arguments = Path(tempfile.mkdtemp(dir=self._directory / "tmp")), ["--nodes=0"]
        # The components in this process have a certificate from the development cluster's own CA.
        own_ca = credentials.CertificateAuthority(self._directory / "dev/pki").certificate_pem.decode()
        for flag, value, content in self._flags:
            copy = files / flag.partition("=")[2]
            if content is not None:
                copy.write_text(content + (own_ca if "client-ca" in flag else ""))
            arguments.append(f"{flag}={value if content is None else copy}")
        cluster = _Running(options.check(options.FLAG_SET.parse(arguments)), self._directory / "dev")
        cluster._datastore_path, cluster._clock = self._machines["cp1"].path(machines.DATASTORE), self._clock
        stop, ready = asyncio.Event(), asyncio.Event()

        async def set_ready() -> None:
            ready.set()

        task = self._group.create_task(cluster.run(stop, set_ready))
        self._stack.push_async_callback(lambda: task)
        self._stack.callback(stop.set)
        await ready.wait()
        # One check of it that times out on a busy machine would keep every namespace terminating.
        await cluster.client.delete(resources.API_SERVICES, "v1beta1.metrics.k8s.io")
        self._cluster = cluster
        for work in (*await self._invariants.watches(cluster.client), workloads.reconcile(cluster.client)):
            self._stack.callback(self._group.create_task(work).cancel)

    async def _start_kubelet(self, machine: machines.Machine) -> None:
        if not machine.read("var/lib/kubelet/pki/kubelet-client-current.pem"):
            _issue_kubelet_certificates(machine, self._machines["cp1"])
        fleet, number = self._cluster.kubelet.fleet, int(machine.address.rpartition(".")[2])
        await fleet.register_nodes(
            [nodes.Machine(name=machine.name, number=number, capacity={}, labels={}, taints=())]
        )
        await _until_idle()
        await self._clock._advance_one_step(1)  # A heartbeat's time has whole seconds.
        await fleet._report_node_status(fleet._nodes[machine.name])

    def _follow_pod_cidrs(self) -> None:
        """Do the part of kube-network that the installer reads."""
        for name, node in self._cluster.kubelet.fleet._nodes.items():
            self._machines[name].write("run/pod-ranges", node.object["spec"].get("podCIDR", ""))


def _with_finishing_probes(behaviour_for_pod: Callable[..., behaviour.Behaviour]) -> Callable[..., Any]:
    """Let the installer's test clients succeed."""
    return lambda pod, rules: (
        behaviour.Behaviour(run=0.0)
        if "probe" in pod["spec"]["containers"][0].get("command", ())
        else behaviour_for_pod(pod, rules)
    )


def _with_probe_results(log_output: Callable[[meta.Object, str], str]) -> Callable[[meta.Object, str], str]:
    """The installer takes a test client without a result in its log for a broken runtime."""
    return lambda container, image: (
        "OK simulated\n" if "probe" in container.get("command", ()) else log_output(container, image)
    )


def _issue_kubelet_certificates(machine: machines.Machine, control_plane: machines.Machine) -> None:
    signer = control_plane.running()["kube-controller-manager"]["files"]
    pair = (signer[f"/etc/kubernetes/pki/ca.{suffix}"].encode() for suffix in ("crt", "key"))
    ca, now = certificates.load_ca(certificates.Pair(*pair)), datetime.datetime.now(datetime.UTC)
    for usage in ("client", "server"):
        subject = certificates.Subject(
            common_name=f"system:node:{machine.name}", usages=(usage,), sans=(machine.address,)
        )
        issued = certificates.issue_key_pair(subject, ca, "ecdsa-p256", datetime.timedelta(days=365), now)
        machine.write(f"var/lib/kubelet/pki/kubelet-{usage}-current.pem", issued.certificate.decode())


async def _until_idle() -> None:
    """Return once this process has used almost no CPU time for a few ticks."""
    idle_ticks = 0
    for _ in range(_MAX_TICKS):
        used_before = time.process_time()
        await asyncio.sleep(_IDLE_TICK_SECONDS)
        idle_ticks = idle_ticks + 1 if time.process_time() - used_before < _IDLE_CPU_SECONDS else 0
        if idle_ticks == 3:
            return
