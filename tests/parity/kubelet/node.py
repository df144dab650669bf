"""Prepares a private machine for a kubelet, and runs the kubelet on it.

This code runs as root in new mount, network and PID namespaces. Everything that the kubelet writes is on a
tmpfs, and kernel settings and cgroups are read-only, so the host does not change.
"""

import asyncio
import json
import os
import subprocess
from collections.abc import Sequence
from pathlib import Path

from tests.parity.api_server import ApiServer
from tests.parity.implementations import Implementation
from tests.parity.kubelet.runtime import POD_NETWORK
from tests.parity.kubelet.scenarios import NODE, NODE_IP

ROOT_DIRECTORY = Path("/var/lib/kubelet")
MANIFESTS = Path("/run/manifests")
RUNTIME_SOCKET = "/run/runtime.sock"
_RESOLV_CONF = Path("/run/resolv.conf")
#: The kubelet checks these with ``protectKernelDefaults``, and would otherwise set them.
_SYSCTLS = {
    "vm/overcommit_memory": 1,
    "vm/panic_on_oom": 0,
    "kernel/panic": 10,
    "kernel/panic_on_oops": 1,
    "kernel/keys/root_maxkeys": 1_000_000,
    "kernel/keys/root_maxbytes": 25_000_000,
}


def prepare_machine() -> None:
    assert os.getpid() == 1, "This must run in new namespaces, or it would change the host."
    for directory in ("/run", "/var/lib", "/var/log"):
        _run("mount", "-t", "tmpfs", "tmpfs", directory)
    _run("mount", "--bind", "-o", "ro", "/proc/sys", "/proc/sys")
    for name, value in _SYSCTLS.items():
        stand_in = Path("/run", name.replace("/", "."))
        stand_in.write_text(f"{value}\n")
        _run("mount", "--bind", stand_in, f"/proc/sys/{name}")
    for line in Path("/proc/self/mounts").read_text().splitlines():
        _, mount_point, kind, *_ = line.split()
        if kind in ("cgroup", "cgroup2"):
            _run("mount", "-o", "remount,bind,ro", mount_point)
    hosts = Path("/run/hosts")
    hosts.write_text("127.0.0.1\tlocalhost\n")
    _run("mount", "--bind", hosts, "/etc/hosts")
    _run("ip", "link", "set", "lo", "up")
    _run("ip", "address", "add", f"{NODE_IP}/32", "dev", "lo")
    # Pod addresses are local too, so that one server receives all probes.
    _run("ip", "route", "add", "local", POD_NETWORK, "dev", "lo")
    _RESOLV_CONF.write_text("nameserver 192.0.2.53\nsearch node.test\noptions edns0\n")
    for directory in (MANIFESTS, ROOT_DIRECTORY / "plugins_registry"):
        directory.mkdir(parents=True)


def _run(*command: str | Path) -> None:
    subprocess.run(command, check=True, timeout=60)


class Kubelet:
    """A kubelet process that can be stopped and started again. ``settings`` extend its configuration."""

    def __init__(
        self,
        implementation: Implementation,
        server: ApiServer,
        directory: Path,
        *,
        settings: dict[str, object] | None = None,
        flags: Sequence[str] = (),
    ) -> None:
        self._log = directory / "kubelet.log"
        self._process: asyncio.subprocess.Process | None = None
        certificate_file, key_file = server.pki.issue("kubelet", sans=(NODE_IP,))
        config = {
            "apiVersion": "kubelet.config.k8s.io/v1beta1",
            "kind": "KubeletConfiguration",
            "containerRuntimeEndpoint": f"unix://{RUNTIME_SOCKET}",
            "staticPodPath": str(MANIFESTS),
            "resolvConf": str(_RESOLV_CONF),
            "clusterDNS": ["10.96.0.10"],
            "clusterDomain": "cluster.local",
            "tlsCertFile": str(certificate_file),
            "tlsPrivateKeyFile": str(key_file),
            "maxPods": 500,
            "crashLoopBackOff": {"maxContainerRestartPeriod": "1s"},
            "kubeAPIQPS": 1000,
            "kubeAPIBurst": 1000,
            "eventRecordQPS": 0,
            "registryPullQPS": 0,
            "evictionHard": {"memory.available": "1Mi"},
            "imageGCHighThresholdPercent": 100,
            "localStorageCapacityIsolation": False,
            "protectKernelDefaults": True,
            "cgroupsPerQOS": False,
            "enforceNodeAllocatable": [],
            "makeIPTablesUtilChains": False,
            "failSwapOn": False,
            "failCgroupV1": False,
            "oomScoreAdj": 500,
            **(settings or {}),
        }
        if implementation.is_upstream:
            # Upstream notices the unknown state only in a periodic sync.
            config["syncFrequency"] = "5s"
        (directory / "kubelet.json").write_text(json.dumps(config))
        self._command = [
            *implementation.command("kubelet"),
            f"--config={directory / 'kubelet.json'}",
            f"--kubeconfig={server.kubeconfig(f'system:node:{NODE}', 'system:nodes')}",
            f"--hostname-override={NODE}",
            f"--node-ip={NODE_IP}",
            *flags,
            "--v=2",
        ]

    async def start(self) -> None:
        with self._log.open("ab") as log:
            self._process = await asyncio.create_subprocess_exec(*self._command, stdout=log, stderr=log)

    def assert_running(self) -> None:
        assert self._process is not None
        assert self._process.returncode is None, f"The kubelet exited:\n{self._log.read_text()[-3000:]}"

    async def stop(self) -> None:
        assert self._process is not None
        self._process.terminate()
        await self._process.wait()
