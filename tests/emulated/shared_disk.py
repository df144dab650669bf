"""Moves a ReadWriteOnce iSCSI disk between two emulated nodes. ``test_shared_disk`` starts this program.

It runs in new mount, network and PID namespaces, with an API server, a controller manager and a tgt target.
The test acts as the scheduler and as the workload's controller.
"""

import contextlib
import json
import os
import re
import socket
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

from tests.emulated import emulated_machine
from tests.emulated.writing_node import RUNTIME_SOCKET
from tests.parity.api_server import ApiServer, api_server
from tests.parity.implementations import ROOT, Implementation, running_process
from tests.parity.kubelet.scenarios import container
from tests.support.waiting import eventually

HOST = "192.0.2.10"
IQN = "iqn.2026-01.test:shared"
PODS = "/api/v1/namespaces/default/pods"
_SECONDS = 900
_CONTROLLERS = "attachdetach,persistentvolume-binder,nodelifecycle,podgc,serviceaccount"
_NODE_SCRIPT = """
export PATH=/usr/sbin:/usr/bin:/sbin:/bin PYTHONPYCACHEPREFIX={pycache}
mkdir -p /run/lock
mount -t cgroup2 none /sys/fs/cgroup
modprobe -a virtio_net iscsi_tcp sd_mod ext4 crc32c_generic
ip link set lo up
ip link set eth0 up
ip address add 10.0.2.15/24 dev eth0
ip route add default via 10.0.2.2
/lib/systemd/systemd-udevd --daemon
echo InitiatorName=iqn.2026-01.test:{name} > /etc/iscsi/initiatorname.iscsi
iscsid
cd {root}
{python} -m tests.emulated.writing_node {flags}
"""


def run(*command: object) -> str:
    return subprocess.run(list(map(str, command)), check=True, stdout=subprocess.PIPE, text=True).stdout


def wait(condition: Callable[[], Any], description: str) -> Any:
    print(f"waiting until {description}", flush=True)
    return eventually(condition, description, _SECONDS)


class Node:
    """An emulated machine that runs ``writing_node``."""

    def __init__(self, name: str, server: ApiServer, directory: Path, stack: contextlib.ExitStack) -> None:
        directory.mkdir()
        self.name, self._log, self._monitor = name, directory / "console.log", f"/run/{name}.monitor"
        certificate, key = server.pki.issue(name, sans=("10.0.2.15",))
        config = {
            "apiVersion": "kubelet.config.k8s.io/v1beta1",
            "kind": "KubeletConfiguration",
            "containerRuntimeEndpoint": f"unix://{RUNTIME_SOCKET}",
            "tlsCertFile": str(certificate),
            "tlsPrivateKeyFile": str(key),
            "resolvConf": "",
            "cgroupsPerQOS": False,
            "enforceNodeAllocatable": [],
            "evictionHard": {"memory.available": "1Mi"},
            "imageGCHighThresholdPercent": 100,
        }
        (directory / "kubelet.json").write_text(json.dumps(config))
        kubeconfig = server.kubeconfig(f"system:node:{name}", "system:nodes")
        flags = f"--config={directory}/kubelet.json --kubeconfig={kubeconfig} --root-dir=/run/kubelet"
        flags += f" --hostname-override={name} --node-ip=10.0.2.15"
        script = _NODE_SCRIPT.format(
            name=name, root=ROOT, python=sys.executable, flags=flags, pycache=sys.pycache_prefix or ""
        )
        kernel = emulated_machine.find_kernel_with_module("iscsi_tcp")
        assert kernel is not None
        command = emulated_machine.qemu_command(kernel, script, directory, options="net.ifnames=0")
        command += ["-netdev", "user,id=link", "-device", "virtio-net-pci,netdev=link,romfile="]
        command += ["-monitor", f"unix:{self._monitor},server,nowait"]
        self._process = stack.enter_context(running_process(command, self._log))

    def counts(self, word: str, pod: str) -> list[int]:
        """Returns the numbers of blocks that a pod has reported as ``verified`` or as written."""
        console = self._log.read_text(errors="replace")
        assert "damaged " not in console, console[-2000:]
        return [int(count) for count in re.findall(rf"{word} {pod} (\d+)\r?\n", console)]

    def is_running(self) -> bool:
        return self._process.poll() is None

    def cut_off(self) -> None:
        with socket.socket(socket.AF_UNIX) as monitor:
            monitor.connect(self._monitor)
            monitor.sendall(b"set_link link off\n")
            replies = b""
            while replies.count(b"(qemu)") < 2:
                replies += monitor.recv(4096)

    def power_off(self) -> None:
        self._process.kill()
        self._process.wait()


class Cluster:
    def __init__(self, server: ApiServer, stack: contextlib.ExitStack) -> None:
        self.api = stack.enter_context(server.client())

    def create(self, path: str, name: str, spec: dict[str, Any]) -> None:
        self.api.post(path, json={"metadata": {"name": name}, "spec": spec}).raise_for_status()

    def create_volume(self) -> None:
        common = {"accessModes": ["ReadWriteOnce"], "storageClassName": ""}
        source = {"targetPortal": HOST, "iqn": IQN, "lun": 1}
        self.create(
            "/api/v1/persistentvolumes", "disk", {**common, "capacity": {"storage": "64Mi"}, "iscsi": source}
        )
        claims = "/api/v1/namespaces/default/persistentvolumeclaims"
        self.create(claims, "disk", {**common, "resources": {"requests": {"storage": "64Mi"}}})
        wait(lambda: self.api.get(f"{claims}/disk").json()["status"]["phase"] == "Bound", "the PVC is bound")

    def create_pod(self, name: str, node: Node) -> None:
        spec = {
            "nodeName": node.name,
            "automountServiceAccountToken": False,
            "containers": [container(volumeMounts=[{"name": "data", "mountPath": "/data"}])],
            "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "disk"}}],
        }
        self.create(PODS, name, spec)

    def node_status(self, node: Node) -> dict[str, Any]:
        response = self.api.get(f"/api/v1/nodes/{node.name}")
        return {} if response.status_code == 404 else response.json()["status"]

    def is_ready(self, node: Node) -> bool:
        assert node.is_running(), f"{node.name} has powered off"
        conditions = self.node_status(node).get("conditions", ())
        return any((item["type"], item["status"]) == ("Ready", "True") for item in conditions)

    def assert_disk_is_refused(self, pod: str, node: Node) -> None:
        """Waits until the node wants the disk and the controller says no. The node must not log in."""
        events = f"/api/v1/namespaces/default/events?fieldSelector=involvedObject.name={pod}"
        wait(lambda: "FailedAttachVolume" in self.api.get(events).text, f"{pod} is refused the disk")
        wait(lambda: self.node_status(node).get("volumesInUse"), f"{node.name} wants the disk")
        self.assert_not_logged_in(pod, node)

    def assert_not_logged_in(self, pod: str, node: Node) -> None:
        assert f"test:{node.name}" not in run("tgtadm", "--lld", "iscsi", "--op", "show", "--mode", "target")
        assert not node.counts("verified", pod)


def serve_disk(directory: Path, stack: contextlib.ExitStack) -> None:
    disk = directory / "disk"
    disk.touch()
    os.truncate(disk, 64 << 20)
    stack.enter_context(running_process(["tgtd", "--foreground"], directory / "tgtd.log"))
    target = ("tgtadm", "--lld", "iscsi", "--tid", "1")
    create = (*target, "--op", "new", "--mode", "target", "--targetname", IQN)
    wait(lambda: subprocess.run(create, check=False, capture_output=True).returncode == 0, "tgtd responds")
    run(*target, "--op", "new", "--mode", "logicalunit", "--lun", 1, "--backing-store", disk)
    run(*target, "--op", "bind", "--mode", "target", "--initiator-address", "ALL")


def wait_for_writes(node: Node, pod: str) -> None:
    before = len(node.counts("wrote", pod))
    wait(lambda: len(node.counts("wrote", pod)) >= before + 5, f"{pod} has written more blocks")


def roll_out(cluster: Cluster, first: Node, second: Node) -> None:
    """As in a rolling update, the new pod is created on another node while the old one still writes."""
    cluster.create_pod("old", first)
    wait_for_writes(first, "old")
    cluster.create_pod("new", second)
    cluster.assert_disk_is_refused("new", second)
    wait_for_writes(first, "old")
    cluster.assert_not_logged_in("new", second)
    cluster.api.delete(f"{PODS}/old").raise_for_status()
    wait_for_writes(second, "new")
    assert second.counts("verified", "new") == first.counts("wrote", "old")[-1:]


def fail_over(cluster: Cluster, lost: Node, survivor: Node) -> None:
    """A node that is cut off keeps the disk until the administrator declares it out of service."""
    lost.cut_off()
    cluster.api.delete(f"{PODS}/new").raise_for_status()
    cluster.create_pod("replacement", survivor)
    cluster.assert_disk_is_refused("replacement", survivor)
    wait(lambda: not cluster.is_ready(lost), f"{lost.name} is not Ready")
    cluster.assert_not_logged_in("replacement", survivor)
    lost.power_off()
    taint = {"key": "node.kubernetes.io/out-of-service", "effect": "NoExecute"}
    cluster.api.patch(
        f"/api/v1/nodes/{lost.name}",
        json={"spec": {"taints": [taint]}},
        headers={"Content-Type": "application/merge-patch+json"},
    ).raise_for_status()
    wait_for_writes(survivor, "replacement")
    assert survivor.counts("verified", "replacement") >= lost.counts("wrote", "new")[-1:]


def main(directory: Path) -> None:
    assert os.getpid() == 1, "This must run in new namespaces, or it would change the host."
    run("mount", "-t", "tmpfs", "tmpfs", "/run")
    run("ip", "link", "set", "lo", "up")
    run("ip", "address", "add", f"{HOST}/32", "dev", "lo")
    ours = Implementation("ours", ROOT)
    with contextlib.ExitStack() as stack:
        server = stack.enter_context(api_server(ours, directory, host=HOST))
        first, second = (Node(name, server, directory / name, stack) for name in ("first", "second"))
        flags = [
            f"--kubeconfig={server.kubeconfig()}",
            f"--controllers={_CONTROLLERS}",
            "--leader-elect=false",
        ]
        controllers = [*ours.command("kube-controller-manager"), *flags]
        stack.enter_context(running_process(controllers, directory / "kube-controller-manager.log"))
        serve_disk(directory, stack)
        cluster = Cluster(server, stack)
        cluster.create_volume()
        wait(lambda: cluster.is_ready(first) and cluster.is_ready(second), "both nodes are Ready")
        roll_out(cluster, first, second)
        fail_over(cluster, second, first)
        print(f"blocks: {second.counts('verified', 'new')} and {first.counts('verified', 'replacement')}")


if __name__ == "__main__":
    main(Path(sys.argv[1]))
