"""A cluster with Longhorn's chart: a control plane in a container, and a worker in an emulated VM.

Both nodes keep replicas. Only the VM can attach volumes, so Longhorn's controllers run on the other node,
where they are not emulated. PLATFORM_SOURCES must have `charts/longhorn` and the images.
"""

import contextlib
import json
import os
from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml

from kubeforge.providers.local import network, podman_containers
from tests.e2e import machines
from tests.e2e.cluster import REPOSITORY, Cluster, Object, eventually, run
from tests.platform_stack.longhorn import emulated_node
from tests.platform_stack.mirror import Mirror
from tests.platform_stack.platform_site import timed
from tests.platform_stack.stack import CONTROL_PLANE, PREFIX, Stack

SYSTEM = "longhorn-system"
VM = "w1"
SECONDS = 1200
_NAME, _MIRROR_PORT = "longhorn", 15000
_ADDRESSES = CONTROL_PLANE | {VM: f"{PREFIX}.21"}
BRIDGE = network.Network(cluster=f"{_NAME}-servers", subnet=f"{PREFIX}.0/24")
_VALUES = {
    "longhornUI": {"replicas": 0},
    "longhornGlobalManager": {"replicas": 1},
    "persistence": {"defaultClassReplicaCount": 2},
    "csi": {f"{name}ReplicaCount": 1 for name in ("attacher", "provisioner", "resizer", "snapshotter")},
    "defaultSettings": {
        "upgradeChecker": False,
        "allowCollectingLonghornUsageMetrics": False,
        # The container's disk is that of this computer, which may be nearly full.
        "storageMinimalAvailablePercentage": 1,
        "storageReservedPercentageForDefaultDisk": 0,
        # Under emulation, starting a probe takes seconds.
        "engineImagePodLivenessProbePeriod": 60,
        "engineImagePodLivenessProbeTimeout": 59,
        "instanceManagerPodLivenessProbeTimeout": 60,
    },
}


def create_cluster(stack: Stack, servers: machines.Servers) -> None:
    """Installs the cluster and the VM's kernel, while the package mirror is reachable."""
    mirror = {"mirrors": [f"http://{stack.host_address}:{_MIRROR_PORT}"], "fallback": False}
    settings = {
        "name": _NAME,
        "cgroup_driver": "cgroupfs",
        "hardening": "baseline",
        "volume_tools": ["iscsi"],
        "registries": {"*": mirror},
    }
    hosts: Object = {name: {"ansible_host": address} for name, address in _ADDRESSES.items()}
    groups = {
        "control_plane": {"hosts": {"cp1": hosts["cp1"] | {"kubeforge_node_taints": []}}},
        "workers": {"hosts": {VM: hosts[VM]}},
    }
    inventory = servers.add_connection_settings(
        {"all": {"vars": {"kubeforge": settings}, "children": groups}}
    )
    stack.cluster = Cluster(stack.directory, _NAME, inventory)
    with timed("kernel"):
        container = podman_containers.container_name(servers.name, VM)
        script = emulated_node.INSTALL_KERNEL
        run(*podman_containers.PODMAN, "exec", container, "sh", "-ec", script, seconds=SECONDS)
    with timed("up"):
        stack.cluster.up()


def install_longhorn(stack: Stack) -> None:
    cluster = stack.cluster
    chart = stack.chart("longhorn", repository="https://charts.longhorn.io", version="1.13.1")
    addon = {"name": "longhorn", "namespace": SYSTEM, "chart": chart | {"values": _VALUES}, "timeout": "15m"}
    inventory = yaml.safe_load(cluster.inventory.read_text())
    inventory["all"]["vars"]["kubeforge"]["addons"] = [stack.namespace(SYSTEM), addon]
    cluster.inventory.write_text(yaml.safe_dump(inventory, sort_keys=False))
    cluster.kubectl("cordon", VM)
    with timed("up with Longhorn"):
        cluster.up()
        eventually(
            lambda: "csi-snapshotter" in cluster.kubectl("-n", SYSTEM, "get", "pods"),
            seconds=SECONDS,
            what="Longhorn deploys its CSI driver",
        )
    cluster.kubectl("uncordon", VM)
    # The chart's readiness probe has one second, which is too short for a TLS handshake under emulation.
    probe = {"timeoutSeconds": 60, "periodSeconds": 20, "failureThreshold": 20}
    pod = {"spec": {"containers": [{"name": "longhorn-manager", "readinessProbe": probe}]}}
    manager = ("daemonset/longhorn-manager", f"--namespace={SYSTEM}")
    cluster.kubectl("patch", *manager, "--patch", json.dumps({"spec": {"template": pod}}))
    cluster.kubectl("rollout", "status", *manager, seconds=SECONDS)
    wait_for_longhorn(cluster)


def wait_for_longhorn(cluster: Cluster) -> None:
    def unready_pods() -> list[str]:
        pods = cluster.get("pods", namespace=SYSTEM)["items"]
        names = [pod["metadata"]["name"] for pod in pods]
        return ["an instance manager"] * (2 - sum(name.startswith("instance-manager") for name in names)) + [
            name
            for name, pod in zip(names, pods, strict=True)
            if not all(
                status["ready"] for status in pod["status"].get("containerStatuses", [{"ready": False}])
            )
        ]

    eventually(unready_pods, lambda names: not names, seconds=SECONDS, what="Longhorn's pods are ready")


def wait_for_vm(cluster: Cluster) -> None:
    with timed("the VM's boot"):
        eventually(
            lambda: "cloud-amd64" in cluster.get("node", VM)["status"]["nodeInfo"]["kernelVersion"],
            seconds=SECONDS,
            what="the node reports the VM's kernel",
        )
        cluster.wait(f"node/{VM}", condition="condition=Ready", seconds=SECONDS)


@contextlib.contextmanager
def prepare_stack(directory: Path) -> Iterator[Stack]:
    sources = Path(os.environ.get("PLATFORM_SOURCES", "")).resolve()
    assert (sources / "charts/longhorn").is_dir(), "set PLATFORM_SOURCES to a directory with charts/longhorn"
    with contextlib.ExitStack() as cleanup:
        servers = cleanup.enter_context(
            machines.provision_servers(directory, BRIDGE.cluster, BRIDGE.subnet, _ADDRESSES, mirror=True)
        )
        stack = Stack(directory, sources, cleanup)
        (directory / "helm").symlink_to(REPOSITORY / ".cache/bin/helm-4.3")
        cleanup.enter_context(pytest.MonkeyPatch.context()).setenv("PATH", str(directory), prepend=os.pathsep)
        create_cluster(stack, servers)
        cleanup.enter_context(emulated_node.private_network(servers, BRIDGE))
        cleanup.callback(Mirror(sources / "images", stack.host_address, _MIRROR_PORT, pulls=False).close)
        install_longhorn(stack)
        cleanup.enter_context(emulated_node.reboot_as_vm(servers, BRIDGE, VM, directory))
        wait_for_vm(stack.cluster)
        yield stack
