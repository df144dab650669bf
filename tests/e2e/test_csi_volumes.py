"""A CSI-backed PVC's disk is provisioned, expanded, moved between nodes with its pod and deleted.

The driver runs on this computer and works inside the machines. Everything else is part of the cluster.
"""

import asyncio
import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from control_plane.client.config import load_kubeconfig
from control_plane.client.rest import Client
from kubeforge.destruction import disk_cleanup
from tests.csi import driver as drivers
from tests.csi.sidecars import Sidecars
from tests.csi.storage import Storage
from tests.e2e.cluster import Cluster, Object, container, eventually, workload

WORKERS = ("w1", "w2")


@pytest.fixture
def storage(cluster: Cluster, tmp_path: Path) -> Iterator[Storage]:
    """The disks of a driver that is installed on every worker, with its default class."""
    csi_storage = Storage(tmp_path)
    nodes = [
        drivers.NodeDriver("/var/lib/kubelet", name, pid=cluster.init_pid(name), zone="one")
        for name in WORKERS
    ]
    sidecars = Sidecars(cluster.kubeconfig, csi_storage)
    settings = {"volumeBindingMode": "WaitForFirstConsumer", "allowVolumeExpansion": True}
    objects: list[Object] = [
        {"apiVersion": "storage.k8s.io/v1", "kind": "CSIDriver", "spec": {"podInfoOnMount": True}},
        {"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "provisioner": drivers.NAME, **settings},
    ]
    for obj in objects:
        obj["metadata"] = {"name": drivers.NAME}
    cluster.apply(*objects, namespace="default")
    try:
        for node in nodes:
            node.start()
        sidecars.start()
        yield csi_storage
        sidecars.stop()
    finally:
        for node in nodes:
            node.stop()
        csi_storage.close()
        cluster.kubectl("delete", "csidriver,storageclass", drivers.NAME, "--ignore-not-found")


def test_csi_volume_follows_pod_and_is_deleted_with_pvc(
    cluster: Cluster, namespace: str, storage: Storage
) -> None:
    def exec_in_pod(command: str) -> str:
        """The command's output in the pod, or nothing while the pod is not running."""
        return cluster.try_kubectl("-n", namespace, "exec", "writer-0", "--", "sh", "-c", command).stdout

    def node_of_pod() -> str:
        return str(cluster.get("pod", "writer-0", namespace=namespace)["spec"]["nodeName"])

    claim = {
        "metadata": {"name": "data"},
        "spec": {
            "storageClassName": drivers.NAME,
            "accessModes": ["ReadWriteOnce"],
            "resources": {"requests": {"storage": "16Mi"}},
        },
    }
    template = {
        "terminationGracePeriodSeconds": 0,
        "securityContext": {"runAsUser": 1000, "fsGroup": 2000},
        "containers": [container("sleep", "infinity", volumeMounts=[{"name": "data", "mountPath": "/data"}])],
    }
    writer = workload("StatefulSet", "writer", template, serviceName="writer", volumeClaimTemplates=[claim])
    cluster.apply(writer, namespace=namespace)
    rollout = ("rollout", "status", "statefulset/writer", "--timeout=90s")
    cluster.kubectl("-n", namespace, *rollout, seconds=100)
    assert exec_in_pod("echo kept > /data/file && cat /data/file") == "kept\n"
    first = node_of_pod()

    # The claim is to grow, which a kubelet sees to when it looks after the pod. This one starts anew, and the
    # pod has to move: the disk is let go on one node and attached to the other.
    larger = {"spec": {"resources": {"requests": {"storage": "32Mi"}}}}
    cluster.kubectl("-n", namespace, "patch", "pvc", "data-writer-0", "--patch", json.dumps(larger))
    cluster.on(first, "systemctl", "restart", "kubelet")
    cluster.kubectl("cordon", first)
    try:
        cluster.kubectl("-n", namespace, "delete", "pod", "writer-0")
        eventually(
            lambda: exec_in_pod("cat /data/file") == "kept\n", what="the file on another node", seconds=90
        )
    finally:
        cluster.kubectl("uncordon", first)
    assert node_of_pod() != first
    assert list(storage.attached) == storage.disks()
    grown = cluster.get("pvc", "data-writer-0", namespace=namespace)["status"]["capacity"]
    assert grown == {"storage": "32Mi"}

    # What `down` does in a cloud; the StatefulSet would have a new disk at once.
    async def release() -> dict[str, int]:
        async with Client(load_kubeconfig(str(cluster.kubeconfig))) as api:
            return await disk_cleanup.delete_provisioned_disks(api, lambda _, message: print(message))

    assert asyncio.run(release()) == {}
    assert not storage.disks()
    cluster.kubectl("delete", "namespace", namespace)
    assert not cluster.get("pv")["items"]
    assert "kubernetes.io/csi" not in cluster.on(first, "cat", "/proc/mounts")
