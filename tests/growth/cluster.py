"""One node with every service that consumes tenants' objects, as processes in private namespaces. Needs root.

Only the container runtime is scripted.
"""

import asyncio
import collections
import contextlib
import json
import re
import shutil
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from pathlib import Path

import httpx

from control_plane.api import node_storage
from control_plane.lib.gateway.ingress_classes import CONTROLLER
from control_plane.lib.grpc.server import Server
from control_plane.lib.http import server as http
from kubeforge.config.gateway import GatewaySettings
from kubeforge.objects.gateway_api import crds
from tests.parity import implementations
from tests.parity.api_server import ApiServer, api_server
from tests.parity.kubelet import node
from tests.parity.kubelet.runtime import POD_NETWORK, PodRecord, Runtime
from tests.parity.kubelet.scenarios import NODE, NODE_IP, PROBE_PORT, Scenario
from tests.support.waiting import eventually

_STALL = re.compile(r"stalled for [\d.]+ s \(([\d.]+) s of CPU\): (.*)")
_FAILURE = re.compile(r"(?s)Traceback.{0,4000}?\n\w.{0,200}|(?:sync failed|cannot unmarshal).{0,300}")
#: Services are idle once they have wanted less than this share of a CPU for longer than any debounce delay.
_IDLE_SHARE, _IDLE_SECONDS, _BUSY_SECONDS = 0.15, 0.4, 90


def _counter_socket(service: str) -> str:
    return f"/run/{service}.calls"


def _counted(service: str, command: list[str]) -> list[str]:
    index, script = command.index("-m"), Path(__file__).with_name("counted.py")
    return [*command[:index], str(script), _counter_socket(service), *command[index:]]


class Service:
    """A process, whose use of CPU and memory is read from /proc."""

    def __init__(self, process: subprocess.Popen[bytes], log: Path) -> None:
        self._process, self._log, self._log_offset = process, log, 0
        self._proc = Path(f"/proc/{process.pid}")

    def assert_running(self) -> None:
        assert self._process.poll() is None, f"{self._log.stem} exited:\n{self._log.read_text()[-3000:]}"

    def cpu_seconds(self) -> float:
        """Includes threads and finished children, such as nft."""
        self.assert_running()
        return sum(map(int, (self._proc / "stat").read_text().rpartition(")")[2].split()[11:15])) / 100

    def calls(self) -> int:
        """How many functions the process has called, if it runs under ``counted.py``."""
        self.assert_running()
        with socket.socket(socket.AF_UNIX) as connection:
            connection.connect(_counter_socket(self._log.stem))
            return int(connection.recv(32))

    def wanted_seconds(self) -> float:
        """How long the main thread ran or waited for a CPU, which also is a sign of work."""
        return sum(map(int, (self._proc / "schedstat").read_text().split()[:2])) / 1e9

    def has_child(self) -> bool:
        return bool((self._proc / f"task/{self._process.pid}/children").read_text())

    def reset_peak(self) -> int:
        (self._proc / "clear_refs").write_text("5")
        return self.peak_bytes()

    def peak_bytes(self) -> int:
        return int(re.search(r"VmHWM:\s+(\d+)", (self._proc / "status").read_text())[1]) << 10

    def new_problems(self) -> tuple[list[tuple[float, str]], list[str]]:
        """The stalls with their CPU seconds, and the failures, that were logged since the last call."""
        text = self._log.read_bytes()[self._log_offset :]
        self._log_offset += len(text)
        text = text.decode(errors="replace")
        stalls = [(float(seconds), cause) for seconds, cause in _STALL.findall(text)]
        return stalls, _FAILURE.findall(text)[:1]


class Cluster:
    def __init__(self, admin: httpx.Client, services: dict[str, Service]) -> None:
        self.admin, self.services = admin, services

    def wait_until_idle(self) -> bool:
        """Returns False if the services keep working."""

        def wanted() -> dict[str, float]:
            return {name: item.wanted_seconds() + item.cpu_seconds() for name, item in self.services.items()}

        for _ in range(int(_BUSY_SECONDS / _IDLE_SECONDS)):
            before = wanted()
            time.sleep(_IDLE_SECONDS)
            is_busy = any(now - before[name] > _IDLE_SHARE * _IDLE_SECONDS for name, now in wanted().items())
            if not is_busy and not any(service.has_child() for service in self.services.values()):
                return True
        return False


async def _serve_runtime_and_probes() -> None:
    async def respond(_: http.Request) -> http.Response:
        return http.Response()

    pods = collections.defaultdict(lambda: PodRecord(Scenario("a", {})))
    await Server(Runtime(pods, node.ROOT_DIRECTORY).methods()).start(node.RUNTIME_SOCKET)
    await http.Server(respond).start("0.0.0.0", PROBE_PORT)
    await asyncio.Event().wait()


def _commands(server: ApiServer, directory: Path) -> dict[str, list[str]]:
    def module(name: str, *flags: str) -> list[str]:
        python = ("env", f"PYTHONPATH={implementations.our_implementation().directory}", sys.executable, "-P")
        return [*python, "-m", f"control_plane.{name}", f"--kubeconfig={server.kubeconfig()}", *flags]

    for name in ("/var/lib/gateway", "/run/gateway-haproxy", "/run/cni", "/var/log/pods", "/run/volumes"):
        Path(name).mkdir()
    store = directory / "log-store.json"
    store.write_text(
        json.dumps({"store": "loki", "url": f"http://127.0.0.1:{PROBE_PORT}", "pod_labels": ["app"]})
    )
    here, pods = f"--hostname-override={NODE}", f"--cluster-cidr={POD_NETWORK}"
    alone = ("--leader-elect=false", "--secure-port=0")
    return {
        "controllers": module("controller_manager", *alone, pods, "--allocate-node-cidrs", "--gateway=nodes"),
        "scheduler": module("scheduler", *alone),
        "kubelet": node.Kubelet(implementations.our_implementation(), server, directory)._command[:-1],
        "kube-proxy": module("node.kube_proxy", here, pods, "--conntrack-max-per-core=0"),
        "kube-network": module(
            "node.network", here, pods, "--cni-conf-dir=/run/cni", "--cni-bin-dir=/run/cni", "--mtu=1400"
        ),
        "cluster-dns": module(
            "services.cluster_dns", here, pods, f"--bind-address={NODE_IP}", "--upstream-servers=127.0.0.9"
        ),
        "gateway": module("node.gateway", "--max-connections=500", "--name-servers=127.0.0.9"),
        "node-storage": module("node.storage", here, "--path=/run/volumes"),
        "log-shipper": module("node.log_shipper", here, f"--store-config={store}"),
    }


@contextlib.contextmanager
def running_cluster(directory: Path, *, count_calls: bool) -> Iterator[Cluster]:
    """Must run as PID 1 of new mount, network and PID namespaces."""
    subprocess.run(["mount", "--bind", "/proc/sys/net", "/mnt"], check=True)
    node.prepare_machine()
    # These settings belong to the private network namespace.
    subprocess.run(["mount", "--bind", "/mnt", "/proc/sys/net"], check=True)
    if iscsiadm := shutil.which("iscsiadm"):  # It would write to the host's database of targets.
        subprocess.run(["mount", "--bind", "/bin/false", iscsiadm], check=True)
    threading.Thread(target=asyncio.run, args=(_serve_runtime_and_probes(),), daemon=True).start()
    with contextlib.ExitStack() as stack:
        server = stack.enter_context(api_server(implementations.our_implementation(), directory))
        admin = stack.enter_context(server.client())
        for crd in crds.build_crds():
            admin.post("/apis/apiextensions.k8s.io/v1/customresourcedefinitions", json=crd).raise_for_status()
        storage_class = {"metadata": {"name": "node-storage"}, "provisioner": node_storage.DRIVER}
        admin.post("/apis/storage.k8s.io/v1/storageclasses", json=storage_class).raise_for_status()
        # These are the settings that `kubeforge init` writes.
        annotations = GatewaySettings(exclusive_hosts=True, restrict_auth_urls=True).class_annotations
        metadata, spec = {"name": "kubeforge", "annotations": annotations}, {"controller": CONTROLLER}
        ingress_class = {"metadata": metadata, "spec": spec}
        admin.post("/apis/networking.k8s.io/v1/ingressclasses", json=ingress_class).raise_for_status()

        def start(name: str, command: list[str]) -> Service:
            log = directory / f"{name}.log"
            return Service(stack.enter_context(implementations.running_process(command, log)), log)

        services = {
            name: start(name, _counted(name, command) if count_calls else command)
            for name, command in _commands(server, directory).items()
        }
        cluster = Cluster(admin, services)

        current = Path("/var/lib/gateway/current")

        def have_started() -> bool:
            for service in cluster.services.values():
                service.assert_running()
            paths = (f"/api/v1/nodes/{NODE}", "/apis/gateway.networking.k8s.io/v1/gatewayclasses/kubeforge")
            return (current / "haproxy.cfg").exists() and all(admin.get(path).is_success for path in paths)

        eventually(have_started, "the services", 180)
        master = "/run/gateway-haproxy/master.sock,mode,600"
        start("haproxy", ["haproxy", "-W", "-S", master, "-C", current, "-f", f"{current}/haproxy.cfg"])
        eventually(
            lambda: not admin.get(f"/api/v1/nodes/{NODE}").json()["spec"].get("taints"), "the node", 180
        )
        yield cluster
