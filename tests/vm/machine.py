"""A single-node cluster on a libvirt VM, with deadlines that allow for emulation."""

import contextlib
import functools
import os
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import yaml

from kubeforge.inventory import load
from kubeforge.inventory.model import Inventory
from kubeforge.providers import interface, provisioning
from kubeforge.providers.libvirt import model
from kubeforge.providers.libvirt.virsh import Virsh
from kubeforge.state import local as states
from tests.e2e.cluster import CHEAP_LOGINS, Cluster, Object, eventually, kubeforge_command, run
from tests.support import egress
from tests.vm import cloud_image

NODE = "cp1"
SLOW = 900
"""Seconds for anything but `up`."""
KEPT = os.environ.get("VM_DIRECTORY", "")
"""A directory in which the VMs are kept, paused, from one run to the next."""
WITHOUT_LEADER_ELECTION = {
    name: {"leader-elect": "false"} for name in ("kube-controller-manager", "kube-scheduler")
}
"""`component_flags`. Under emulation, the start of the other services takes longer than a lease lasts."""


def up(cluster: Cluster, *options: str) -> None:
    """Runs `up` with its progress and times in the test's output."""
    command = [*kubeforge_command(), "up", "-i", str(cluster.inventory), *options]
    subprocess.run(command, stdin=subprocess.DEVNULL, check=True, timeout=6 * SLOW)


class VmCluster(Cluster):
    @functools.cached_property
    def _provider(self) -> interface.Provider:
        provider = provisioning.provider(load.load(self.inventory), states.ClusterState(self.state))
        assert provider is not None
        return provider

    def create(self) -> Inventory:
        """Creates or starts the VM, installs nothing, and returns the inventory with its connection."""
        inventory = load.load(self.inventory)
        machines = self._provider.ensure(provisioning.machine_specs(inventory), print)
        return provisioning.add_connection_details(inventory, machines, states.ClusterState(self.state))

    def run_shell(self, script: str, expect: int | None = 0) -> str:
        """Runs a script as root."""
        keys = self.state / "machines"
        options = (f"-i{keys}/id_ed25519", f"-oUserKnownHostsFile={keys}/known_hosts", "-oBatchMode=yes")
        options += ("-oKexAlgorithms=curve25519-sha256", "-oConnectTimeout=60", "-oServerAliveInterval=30")
        target = f"kubeforge@{self.addresses[NODE]}"
        return run(
            "ssh", *options, target, "sudo sh -e", text=script, seconds=SLOW, expect=expect
        ).stdout.strip()

    def start(self, *objects: Object) -> None:
        """Creates objects, and waits until the pods among them are ready."""
        self.apply(*objects, namespace="default")
        pods = [f"pod/{obj['metadata']['name']}" for obj in objects if obj["kind"] == "Pod"]
        self.wait(*pods, condition="condition=Ready", seconds=SLOW)

    def exec_in_pod(self, pod: str, script: str) -> str:
        return self.kubectl("exec", pod, "--", "sh", "-c", script, seconds=SLOW).strip()

    def wait_for_pod_failure(self, pod: str) -> Object:
        """Returns a pod's status once it has failed. It uses a watch, because polling slows the VM down."""
        self.wait(f"pod/{pod}", condition="jsonpath={.status.phase}=Failed", seconds=SLOW)
        return self.get("pod", pod)["status"]

    def boot_id(self) -> str:
        """Empty while the VM is unreachable."""
        return self.run_shell("cat /proc/sys/kernel/random/boot_id", expect=None)

    def wait_until_ready(self) -> None:
        """Waits until the kubelet of the current boot reports that the node is ready."""
        # While the services start, a TLS handshake can take longer than kubectl waits.
        self.run_shell("systemctl is-system-running --wait", expect=None)
        expected = f"{self.boot_id()} True"
        path = '{.status.nodeInfo.bootID} {.status.conditions[?(@.type=="Ready")].status}'
        query = ("get", "node", NODE, "--request-timeout=20s", f"--output=jsonpath={path}")
        eventually(
            lambda: self.try_kubectl(*query, seconds=SLOW).stdout == expected,
            seconds=SLOW,
            what="a ready node",
        )


@contextlib.contextmanager
def define_vm_cluster(
    virsh: Virsh, directory: Path, name: str, prefix: str, software: Object, **variables: object
) -> Iterator[VmCluster]:
    """Yields the cluster that `kubeforge init` writes, reduced to one VM, in the network ``prefix``.0/24.

    ``software`` says where the pinned releases are downloaded from.
    """
    file = directory / f"{name}.yml"
    run(*kubeforge_command(), "init", "--provider", "libvirt", "--force", file)
    inventory = yaml.safe_load(file.read_text().replace("10.78.0", prefix))
    control_plane = inventory["all"]["children"]["control_plane"]["hosts"]
    inventory["all"]["children"] = {"control_plane": {"hosts": {NODE: control_plane[NODE]}}}
    inventory["all"]["vars"] |= CHEAP_LOGINS | variables
    settings = inventory["all"]["vars"]["kubeforge"]
    settings["name"] = name
    # One machine needs no virtual IP, and a nightly backup would compete with the tests for the CPU.
    del settings["api"]
    settings["backup"] = {"schedule": "off"}
    settings["software"] = settings.get("software", {}) | software
    settings["libvirt"] |= {"uri": virsh.uri, "image": str(cloud_image.ensure_image())}
    # Emulated CPUs spend much of their time waiting for each other.
    settings["libvirt"]["sizes"] = {"control_plane": "cpu=1"}
    # Machines with more CPUs get several workers by default.
    settings["component_flags"] = WITHOUT_LEADER_ELECTION | {"kube-apiserver": {"workers": "2"}}
    vm, owner = VmCluster(directory, name, inventory), model.Owner(name, "")
    egress.restrict_egress(name, f"{prefix}.0/24", mirror_for=cloud_image.RELEASE, bridge=owner.bridge_name)
    try:
        if owner.domain_name(NODE) in virsh.output_lines(
            "list", "--name", "--state-paused", "--state-shutoff", "--all"
        ):
            vm.create()
            # A login can take half a minute. If the clock went back, `up` would restart services.
            now = int(time.time())
            vm.run_shell(f"[ $(date +%s) -ge {now} ] || date --set=@{now}")
        yield vm
    finally:
        if not KEPT:
            vm.down()
        elif owner.domain_name(NODE) in virsh.output_lines("list", "--name"):
            virsh.run("suspend", owner.domain_name(NODE))
        egress.remove_egress_rules(name, owner.bridge_name)
