"""Installs a cluster with kubeadm as fast as a script can: over SSH, and on all machines at once."""

import asyncio
import json
import re
import shlex
import subprocess
from pathlib import Path
from typing import Any

from control_plane.api import resources
from control_plane.client import rest
from installers import readiness
from kubeforge.config import software
from tests.e2e.machines import Servers
from tests.upstream import kubeadm

_PATCHES = "/etc/kubeadm-patches"
_WAIT_FOR_KUBE_PROXY = (
    "timeout 300 sh -c 'until iptables -t nat -S | grep -q default/kubernetes; do sleep 0.2; done'"
)
"""A CNI plugin needs the API's Service to start. If CoreDNS started before that, it would hang for 30 s."""


class KubeadmInstaller(kubeadm.Kubeadm):
    """The adoption tests' default cluster, but with the etcd that KubeForge uses on the same machines."""

    def __init__(self, servers: Servers, directory: Path) -> None:
        self.ssh_control_directory = directory
        self.kubeconfig = directory / "admin.conf"
        super().__init__(servers, None, kubespray=False, default=True)
        self.shell("cp1", f"mkdir {_PATCHES}")
        if software.parse_version(self._etcd_version) < (3, 5, 11):  # It lacks /livez and /readyz.
            probes = {
                f"{kind}Probe": {"httpGet": {"path": "/health"}}
                for kind in ("startup", "liveness", "readiness")
            }
            patch = {"spec": {"containers": [{"name": "etcd", **probes}]}}
            self.write("cp1", f"{_PATCHES}/etcd.json", json.dumps(patch))

    async def copy_software(self) -> None:
        await asyncio.gather(*(asyncio.to_thread(self.prepare_machine, name) for name in self.nodes))

    async def create_cluster(self) -> None:
        script = "kubeadm init --config /etc/kubeadm.yaml >&2; cat /etc/kubernetes/admin.conf"
        self.kubeconfig.write_text(await asyncio.to_thread(self.shell, "cp1", script))
        async with await readiness.connect(self.kubeconfig) as api:
            await api.patch(
                resources.CONFIG_MAPS, "coredns", {"data": {"Corefile": kubeadm.COREFILE}}, "kube-system"
            )
            cidrs = dict(await asyncio.gather(*(self._add_node(api, name) for name in self.nodes)))
        await asyncio.gather(*(asyncio.to_thread(self.add_pod_routes, name, cidrs) for name in self.nodes))

    async def _add_node(self, api: rest.Client, name: str) -> tuple[str, str]:
        if name != "cp1":
            await asyncio.to_thread(self.shell, name, "kubeadm join --config /etc/kubeadm.yaml")
        await asyncio.to_thread(self.shell, name, _WAIT_FOR_KUBE_PROXY)
        while True:
            nodes = (await api.list(resources.NODES, field_selector=f"metadata.name={name}")).items
            if nodes and (cidr := nodes[0]["spec"].get("podCIDR")):
                await asyncio.to_thread(self.configure_cni, name, cidr)
                return name, cidr
            await asyncio.sleep(readiness.POLL_SECONDS)

    def _exec_command(self, machine: str, script: str) -> list[str]:
        options = {
            "UserKnownHostsFile": self.servers.key.with_name("known_hosts"),
            "IdentityFile": self.servers.key,
            "BatchMode": "yes",
            "KexAlgorithms": "curve25519-sha256",
            "ControlMaster": "auto",
            "ControlPath": self.ssh_control_directory / machine,
            "ControlPersist": 60,
        }
        arguments = [f"-o{name}={value}" for name, value in options.items()]
        return ["ssh", *arguments, f"root@{self.servers.addresses[machine]}", f"sh -ec {shlex.quote(script)}"]

    def _find_etcd(self, archives: None) -> tuple[str, bytes, dict[str, bytes]]:
        def read(path: str) -> bytes:
            return subprocess.check_output(self._exec_command("cp1", f"cat {path}"))

        libraries = re.findall(r"(/\S+) \(0x", self.shell("cp1", "ldd /usr/bin/etcd"))
        version = self.shell("cp1", "etcd --version").split()[2]
        return version, read("/usr/bin/etcd"), {path: read(path) for path in libraries}

    def _kubeadm_configuration(self, name: str) -> list[dict[str, Any]]:
        documents = super()._kubeadm_configuration(name)
        if name == "cp1":
            documents[0]["patches"] = {"directory": _PATCHES}
        return documents
