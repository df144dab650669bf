"""An HA control plane as processes on loopback, with the role's HAProxy and simulated nodes.

Each of the three "machines" has an etcd member and an API server with two workers. Two also have a controller
manager and a scheduler. ``PARITY_CHECKOUT`` selects another commit for these components.
"""

import asyncio
import contextlib
import os
import signal
import subprocess
import time
from collections.abc import AsyncIterator, Iterable, Sequence
from pathlib import Path

import httpx
import jinja2
import yaml

from control_plane.client import config, rest
from control_plane.client.informer import SharedInformerFactory
from control_plane.dev.simulation import behaviour, fleet, nodes
from control_plane.lib.clock import RealClock
from tests.chaos import loopback_faults
from tests.chaos.api import Server
from tests.chaos.history import History
from tests.chaos.proxy import Network, Route
from tests.chaos.workload import run_in_background, wait_until
from tests.parity import implementations
from tests.parity.api_server import ADMIN, ApiServer, Pki, default_flags
from tests.ports import free_port

MACHINES = (1, 2, 3)
_ROLES = implementations.ROOT / "roles"
#: Shorter than the defaults, so that a short fault causes an election.
_ELECTION = {
    "leader-elect-lease-duration": "8s",
    "leader-elect-renew-deadline": "6s",
    "leader-elect-retry-period": "1s",
}


class Process:
    """A process group that is restarted when it exits, as systemd would do."""

    def __init__(self, command: Sequence[str], log: Path) -> None:
        self.log = log
        self._command = command
        self._process: subprocess.Popen[bytes] | None = None
        #: While it is cleared, the process is not restarted.
        self.enabled = asyncio.Event()
        self.enabled.set()

    @property
    def is_running(self) -> bool:
        return self._process is not None

    async def supervise(self) -> None:
        while True:
            await self.enabled.wait()
            with implementations.running_process(self._command, self.log) as self._process:
                # It is not reaped yet, so that its group ID stays valid and its workers are killed too.
                flags = os.WEXITED | os.WNOHANG | os.WNOWAIT
                while not os.waitid(os.P_PID, self._process.pid, flags):  # noqa: ASYNC110, ASYNC222
                    await asyncio.sleep(0.2)
            self._process = None
            await asyncio.sleep(1)

    def signal(self, number: signal.Signals, *, group: bool = True) -> None:
        if self._process is not None and self._process.returncode is None:
            (os.killpg if group else os.kill)(self._process.pid, number)


class Loopback:
    """Processes are named ``etcd1``, ``api1``, ``controllers1`` and ``scheduler1``, after their machine."""

    def __init__(self, directory: Path) -> None:
        self.network = Network()
        self.processes: dict[str, Process] = {}
        self.faults = loopback_faults.Faults(self).kinds()
        self._directory = directory
        self._implementation = implementations.our_implementation()
        self._pki = Pki(directory / "pki")
        self._load_balancer = ApiServer("127.0.0.1", free_port(), self._pki, directory / "haproxy.log")
        self._port = free_port()
        self._addresses = {machine: f"127.0.0.1{machine}" for machine in MACHINES}
        self.url = self._load_balancer.url
        self.server_urls = {f"api{m}": f"https://{self._addresses[m]}:{self._port}" for m in MACHINES}
        self.tls = self._pki.client_context(*ADMIN)
        self._servers = [Server(name, url, self.tls, History()) for name, url in self.server_urls.items()]

    @contextlib.asynccontextmanager
    async def start(self) -> AsyncIterator[None]:
        async with contextlib.AsyncExitStack() as stack:
            load_balancer = Server("front", self.url, self.tls, History())
            for server in (load_balancer, *self._servers):
                stack.push_async_callback(server.http.aclose)
            self._etcd_ports = self._add_etcd()
            for machine in MACHINES:
                self._add_api_server(machine, self._etcd_ports)
            self._add_haproxy()
            for machine in MACHINES[:2]:
                self._add_leader_elected_components(machine)
            stack.enter_context(self.network.started())
            await stack.enter_async_context(
                run_in_background(process.supervise() for process in self.processes.values())
            )
            for server in (*self._servers, load_balancer):
                ready = await wait_until(server.is_ready, time.monotonic() + 300)
                assert ready, f"{server.name} did not start; see the logs in {self._directory}"
            await stack.enter_async_context(self._run_simulated_nodes())
            yield

    async def settle(self) -> None:
        async def etcd_is_healthy() -> bool:
            for port in self._etcd_ports.values():
                try:
                    (await self._servers[0].http.get(f"http://127.0.0.1:{port}/health")).raise_for_status()
                except httpx.HTTPError:
                    return False
            return True

        deadline = time.monotonic() + 300
        assert await wait_until(etcd_is_healthy, deadline), "etcd does not recover"
        for server in self._servers:
            assert await wait_until(server.is_ready, deadline), f"{server.name} does not recover"

    async def audit_log(self) -> Iterable[str]:
        return [line for log in self._directory.glob("audit*.log") for line in log.read_text().splitlines()]

    def _add_process(self, name: str, command: Sequence[str], flags: dict[str, object]) -> None:
        arguments = [f"--{flag}={value}" for flag, value in flags.items()]
        self.processes[name] = Process([*command, *arguments], self._directory / f"{name}.log")

    def _add_proxy(self, client: str, target: str, target_port: int) -> int:
        port = free_port()
        self.network.routes.append(Route(port, client, target, target_port))
        return port

    def _add_etcd(self) -> dict[str, int]:
        """Returns each member's client port."""
        advertised = {f"etcd{machine}": free_port() for machine in MACHINES}
        members = {port: name for name, port in advertised.items()}
        client_ports = {name: free_port() for name in advertised}
        for name, port in advertised.items():
            peer_port = free_port()
            self.network.routes.append(Route(port, members, name, peer_port))
            flags = {
                "name": name,
                "data-dir": self._directory / name,
                "listen-client-urls": f"http://127.0.0.1:{client_ports[name]}",
                "advertise-client-urls": f"http://127.0.0.1:{client_ports[name]}",
                "listen-peer-urls": f"http://127.0.0.1:{peer_port}",
                "initial-advertise-peer-urls": f"http://127.0.0.1:{port}",
                "initial-cluster": ",".join(f"{n}=http://127.0.0.1:{p}" for n, p in advertised.items()),
                "logger": "zap",
                "pre-vote": "true",  # The default since etcd 3.5.
            }
            self._add_process(name, ["etcd"], flags)
        return client_ports

    def _add_api_server(self, machine: int, client_ports: dict[str, int]) -> None:
        name = f"api{machine}"
        members = sorted(client_ports, key=lambda member: member != f"etcd{machine}")
        ports = [self._add_proxy(name, member, client_ports[member]) for member in members]
        sans = ("kubernetes", "127.0.0.1", *self._addresses.values())
        certificate, key = self._pki.issue("kube-apiserver", sans=sans)
        flags = default_flags(self._load_balancer, ",".join(f"http://127.0.0.1:{port}" for port in ports)) | {
            "bind-address": self._addresses[machine],
            "secure-port": self._port,
            "tls-cert-file": certificate,
            "tls-private-key-file": key,
            "workers": 2,
            "shutdown-delay-duration": "2s",
            "audit-policy-file": next(_ROLES.glob("kube_apiserver/*/audit-policy.yaml*")),
            "audit-log-path": self._directory / f"audit{machine}.log",
        }
        self._add_process(name, self._implementation.command("kube-apiserver"), flags)

    def _add_haproxy(self) -> None:
        variables = yaml.safe_load((_ROLES / "haproxy/defaults/main.yml").read_text()) | {
            "haproxy_maxconn": 400,
            "haproxy_bind_address": "127.0.0.1",
            "haproxy_bind_port": self._load_balancer.port,
            "haproxy_server_port": self._port,
            "haproxy_servers": [{"name": f"api{m}", "address": self._addresses[m]} for m in MACHINES],
        }
        template = jinja2.Template(
            (_ROLES / "haproxy/templates/haproxy.cfg.j2").read_text(), trim_blocks=True
        )
        text = template.render(variables).replace("/etc/haproxy/kubernetes-ca.crt", str(self._pki.ca_file))
        path = self._directory / "haproxy.cfg"
        path.write_text(text.replace("/run/haproxy/", f"{self._directory}/"))
        self._add_process("haproxy", ["haproxy", "-db", "-f", str(path)], {})

    def _add_leader_elected_components(self, machine: int) -> None:
        controller_flags = {
            "allocate-node-cidrs": "true",
            "cluster-cidr": "10.244.0.0/20",  # Only 16 subnets, so that they are reused.
            "use-service-account-credentials": "true",
            "service-account-private-key-file": self._pki.service_account_key_file,
            "root-ca-file": self._pki.ca_file,
        }
        for name, component, flags in (
            (f"controllers{machine}", "kube-controller-manager", controller_flags),
            (f"scheduler{machine}", "kube-scheduler", {}),
        ):
            port = self._add_proxy(name, "haproxy", self._load_balancer.port)
            # The group gives each process its own certificate, which identifies it in the audit log.
            kubeconfig = ApiServer("127.0.0.1", port, self._pki, self._load_balancer.log).kubeconfig(
                f"system:{component}", name
            )
            common = {"kubeconfig": kubeconfig, "bind-address": "127.0.0.1", "secure-port": free_port()}
            self._add_process(name, self._implementation.command(component), flags | common | _ELECTION)

    @contextlib.asynccontextmanager
    async def _run_simulated_nodes(self) -> AsyncIterator[None]:
        clock = RealClock()
        machines = nodes.expand_pools([nodes.Pool(count=2)])
        async with rest.Client(
            config.load_kubeconfig(str(self._load_balancer.kubeconfig())), "kubelet"
        ) as client:
            informers = SharedInformerFactory(client, clock)
            kubelets = fleet.Fleet(
                client,
                informers,
                clock,
                [behaviour.Rule(lambda labels: "job-name" in labels, {"run": 1.0})],
                manages=lambda node: node["metadata"]["name"].startswith("node-"),
            )
            await kubelets.register_nodes(machines)
            async with run_in_background([kubelets.run(), informers.run()]):
                yield
