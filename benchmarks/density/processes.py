"""Runs one side's whole control plane and KWOK as processes on loopback."""

import argparse
import contextlib
import io
import json
import os
import shlex
import signal
import subprocess
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

import compare
import private_server
from comparison import client, cluster
from comparison.api import create_requests
from comparison.side import Failure

from tests.component.apiserver.running_server import RunningServer

COMPONENTS = ("etcd", "kube-apiserver", "kube-controller-manager", "kube-scheduler")
#: With fewer garbage collections, the load tools leave more of the CPUs to the control plane.
LOAD_TOOL_PREFIX = ("env", "GOGC=400")
PY_SPY = Path(sys.executable).with_name("py-spy")
#: The stages that KWOK's own installation uses.
KWOK_STAGES = (
    "node/fast/node-initialize.yaml",
    "node/heartbeat-with-lease/node-heartbeat-with-lease.yaml",
    "pod/fast/pod-ready.yaml",
    "pod/fast/pod-delete.yaml",
)
LEASE_RENEWAL_SECONDS = 10
_TTL_BY_CLUSTER_SIZE = ((100, 0), (500, 15), (1000, 30), (2000, 60))
_KWOK_OPTIONS = {
    "manageAllNodes": True,
    "nodeLeaseDurationSeconds": 4 * LEASE_RENEWAL_SECONDS,
    # Kubelets do not wait for each other. With its default of four workers, KWOK would be the bottleneck.
    "podPlayStageParallelism": 64,
    "nodePlayStageParallelism": 32,
    "podsOnNodeSyncParallelism": 32,
}


class Setup(NamedTuple):
    """``client_qps`` limits upstream's scheduler and each of its controllers. Ours ignore it."""

    side: str
    nodes: int
    client_qps: int


class Processes:
    """The running programs by name. Their logs are in ``directory``."""

    def __init__(self, server: RunningServer, directory: Path, stack: contextlib.ExitStack) -> None:
        self.server, self.directory, self._stack = server, directory, stack
        self.pids = {"kube-apiserver": server.process.pid}
        self._services = {"kube-apiserver": server.process}

    def start(self, name: str, command: Sequence[str], stop: int = signal.SIGKILL) -> subprocess.Popen[bytes]:
        # The load tools read settings, including other clusters' addresses, from variables and from HOME.
        environment = {"PATH": os.environ["PATH"], "HOME": str(self.directory)}
        with (self.directory / f"{name}.log").open("wb") as log:
            process = subprocess.Popen(command, stdout=log, stderr=log, env=environment)
        self._stack.callback(process.wait)
        self._stack.callback(process.send_signal, stop)
        return process

    def start_service(self, name: str, command: Sequence[str]) -> None:
        self._services[name] = self.start(name, command)
        self.pids[name] = self._services[name].pid

    def log(self, name: str) -> str:
        if name == "kube-apiserver":
            return self.server.log
        return (self.directory / f"{name}.log").read_text(errors="replace")

    def check(self) -> None:
        """Raises: Failure if a service has exited."""
        for name, process in self._services.items():
            if process.poll() is not None:
                raise Failure(f"{name} exited with {process.returncode}:\n{self.log(name)[-2000:]}")

    def profile(self) -> None:
        """Records the stacks of our components until they are stopped."""
        command = [str(PY_SPY), "record", "--format=raw", "--nonblocking"]
        for name in COMPONENTS[1:]:
            target = [f"--pid={self.pids[name]}", f"-o{self.directory / name}.stacks"]
            self.start(f"py-spy-{name}", [*command, "--function", "--rate=40", *target], signal.SIGINT)


def _command(name: str, setup: Setup, options: argparse.Namespace) -> list[str]:
    if setup.side == "peer":
        return [compare.find_peer_binary(name, options.programs)]
    # Without the variable, the API server has the default number of workers for this machine.
    settings = ["-u", "KUBEFORGE_APISERVER_WORKERS", f"PYTHONPATH={options.source.resolve()}"]
    return ["env", *settings, str(Path(sys.executable).with_name(name))]


@contextlib.contextmanager
def running(setup: Setup, options: argparse.Namespace, directory: Path) -> Iterator[Processes]:
    """Runs etcd, the API server and KWOK. As root, they get their own network namespace."""
    program = shlex.join(_command("kube-apiserver", setup, options))
    settings = argparse.Namespace(start="etcd", workers=0, program=program)
    with contextlib.ExitStack() as stack:
        if os.geteuid() == 0:
            stack.enter_context(cluster.isolated_namespaces())
        with contextlib.redirect_stdout(io.StringIO()):
            # A rate-limited controller would need minutes to remove this plugin's taints from the new nodes.
            server, pids = stack.enter_context(
                private_server.start_server(settings, disable_admission_plugins="TaintNodesByCondition")
            )
        stack.callback(lambda: (directory / "kube-apiserver.log").write_text(server.log))
        stack.callback(server.process.kill)  # etcd would wait for its connections.
        processes = Processes(server, directory, stack)
        processes.pids["etcd"] = pids["etcd"]
        _start_kwok(processes, setup.nodes, options)
        yield processes


def start_controllers_and_scheduler(processes: Processes, setup: Setup, options: argparse.Namespace) -> None:
    server = processes.server
    controller_flags = [
        f"--service-account-private-key-file={server.folder / 'sa.key'}",
        f"--root-ca-file={server.authority.cafile}",
        f"--flex-volume-plugin-dir={processes.directory / 'flex'}",
        "--use-service-account-credentials=true",
    ]
    for name, flags in (("kube-controller-manager", controller_flags), ("kube-scheduler", [])):
        common = [
            f"--kubeconfig={server.kubeconfig(f'system:{name}', 'bench')}",
            *(f"--kube-api-qps={setup.client_qps}", f"--kube-api-burst={setup.client_qps}"),
            *("--leader-elect=false", "--secure-port=0"),
        ]
        processes.start_service(name, [*_command(name, setup, options), *common, *flags])


def _start_kwok(processes: Processes, nodes: int, options: argparse.Namespace) -> None:
    # Renewals keep their pace until each takes two seconds, so a slow server cannot reduce its own load.
    settings = {**_KWOK_OPTIONS, "nodeLeaseParallelism": 2 * nodes // LEASE_RENEWAL_SECONDS}
    configuration = processes.directory / "kwok.json"
    header = {"apiVersion": "config.kwok.x-k8s.io/v1alpha1", "kind": "KwokConfiguration"}
    configuration.write_text(json.dumps({**header, "options": settings}))
    files = [configuration, *(options.kwok_stages / stage for stage in KWOK_STAGES)]
    flags = [f"--kubeconfig={processes.server.kubeconfig('kwok')}", *(f"--config={file}" for file in files)]
    program = compare.find_peer_binary("kwok", options.programs)
    processes.start_service("kwok", [*LOAD_TOOL_PREFIX, program, "--v=WARN", *flags])


def create_nodes(send: client.Send, numbers: range, total: int) -> None:
    """Creates nodes that become Ready when KWOK reports their status."""
    # With this annotation, the TTL controller has no backlog when the test starts.
    ttl = next((seconds for limit, seconds in _TTL_BY_CLUSTER_SIZE if total <= limit), 300)
    nodes = []
    for number in numbers:
        node = cluster.build_node(number)
        node["metadata"]["annotations"] = {"node.alpha.kubernetes.io/ttl": str(ttl)}
        del node["status"]["conditions"]
        nodes.append({**node, "spec": {"podCIDR": f"10.{128 + number // 256}.{number % 256}.0/24"}})
    send(client.Job(create_requests(nodes), clients=8))
