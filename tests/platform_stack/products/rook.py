"""Rook with Ceph: a CephFS volume with two replicas, which outlasts the loss of either OSD.

The OSDs get loop devices as local PVs, so Rook does not search the machines for disks: they see those of this
computer. The volume is mounted with FUSE, which needs no kernel module of Ceph.
"""

import json
from typing import Any

from tests.e2e.cluster import Object, container, eventually, pod
from tests.platform_stack.products import support
from tests.platform_stack.products.support import SECONDS, resource
from tests.platform_stack.stack import WORKERS, Stack

SYSTEM = "rook-ceph"
NAMESPACE = "replicated"
#: The suite removes the last worker.
_NODES = tuple(WORKERS)[:2]
_ON_NODES = {
    "nodeAffinity": {
        "requiredDuringSchedulingIgnoredDuringExecution": {
            "nodeSelectorTerms": [
                {
                    "matchExpressions": [
                        {"key": "kubernetes.io/hostname", "operator": "In", "values": [*_NODES]}
                    ]
                }
            ]
        }
    }
}
_CEPH_API = "ceph.rook.io/v1"
_SNAPSHOT_API = "snapshot.storage.k8s.io"
_DRIVER = f"{SYSTEM}.cephfs.csi.ceph.com"
_DISK_SIZE = "6Gi"
#: On a busy computer, daemons without CPU requests starve and fail their probes, which start Python.
_RESOURCES = {"requests": {"cpu": "100m"}}
_PROBE = {"probe": {"timeoutSeconds": 60, "periodSeconds": 20}}
#: ceph-volume fails for block devices that udev's database lacks, and the machines do not run udev.
_CREATE_DISK = f"""
set -e
mkdir -p /run/udev/data
for number in $(cat /sys/block/*/dev); do touch /run/udev/data/b$number; done
truncate --size {_DISK_SIZE.removesuffix("i")} /var/lib/rook-disk
losetup --find --show /var/lib/rook-disk
"""


def addons(stack: Stack) -> list[Object]:
    operator = stack.chart("rook-ceph", repository="https://charts.rook.io/release", version="v1.20.6")
    operator["values"] = {
        "allowLoopDevices": True,
        "nodeSelector": {"kubernetes.io/hostname": _NODES[0]},
    }
    repository = "https://ceph.github.io/ceph-csi-operator"
    drivers = stack.chart("ceph-csi-drivers", repository=repository, version="1.0.4")
    no_log_files = {"rotation": {"enabled": False}}
    plugin = {"affinity": _ON_NODES, "resources": {"plugin": _RESOURCES}}
    cephfs = {
        "name": _DRIVER,
        "cephFsClientType": "autodetect",
        "snapshotPolicy": "volumeSnapshot",
        "log": no_log_files,
        "nodePlugin": plugin,
        "controllerPlugin": plugin,
    }
    defaults = {"imageSet": {"name": "rook-csi-operator-image-set-configmap"}, "log": no_log_files}
    drivers["values"] = {
        "operatorConfig": {"namespace": SYSTEM, "driverSpecDefaults": defaults},
        "drivers": {"cephfs": cephfs} | {name: {"enabled": False} for name in ("rbd", "nfs", "nvmeof")},
    }
    return [
        stack.namespace(SYSTEM),
        {"name": "rook-ceph", "namespace": SYSTEM, "chart": operator, "timeout": support.TIMEOUT},
        {"name": "ceph-csi-drivers", "namespace": SYSTEM, "chart": drivers, "timeout": support.TIMEOUT},
    ]


def use(stack: Stack) -> None:
    """Each round adds files to the same volume, and reads those of all rounds."""
    if "rook-checksums" not in stack.memory:
        _create_disks(stack)
        _create_ceph(stack)
        stack.memory["rook-checksums"] = {}
    _wait_for_two_replicas(stack)
    support.create_namespace(stack, NAMESPACE)
    if not support.find(stack, "pvc", "shared", namespace=NAMESPACE):
        stack.cluster.apply(_pvc("shared", "100Mi"), namespace=NAMESPACE)

    _share_between_nodes(stack)
    for osd in (0, 1):
        _survive_without(stack, osd)
    _restore_snapshot(stack)


def _create_disks(stack: Stack) -> None:
    cluster = stack.cluster
    disks = resource(
        "storage.k8s.io/v1",
        "StorageClass",
        "ceph-disks",
        provisioner="kubernetes.io/no-provisioner",
        volumeBindingMode="WaitForFirstConsumer",
    )
    cluster.apply(disks, namespace=SYSTEM)
    for node in _NODES:
        device = cluster.on(node, _CREATE_DISK).strip()
        # Loop devices belong to this computer's kernel. One that is in use is detached when it is closed.
        stack.cleanup.callback(cluster.on, node, f"losetup --detach {device}")
        on_node = {"key": "kubernetes.io/hostname", "operator": "In", "values": [node]}
        spec = {
            "storageClassName": "ceph-disks",
            "capacity": {"storage": _DISK_SIZE},
            "accessModes": ["ReadWriteOnce"],
            "volumeMode": "Block",
            "local": {"path": device},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [on_node]}]}},
        }
        cluster.apply(resource("v1", "PersistentVolume", f"ceph-disk-{node}", spec=spec), namespace=SYSTEM)


def _ceph_cluster() -> Object:
    """The monitor's data is on `node-storage`."""
    disk = {
        "storageClassName": "ceph-disks",
        "accessModes": ["ReadWriteOnce"],
        "volumeMode": "Block",
        "resources": {"requests": {"storage": _DISK_SIZE}},
    }
    device_set = {
        "name": "disks",
        "count": len(_NODES),
        "portable": False,
        "resources": _RESOURCES,
        "volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": disk}],
    }
    settings = {
        "osd_pool_default_size": "2",
        "osd_pool_default_pg_num": "8",
        "osd_pool_default_pg_autoscale_mode": "off",
        "osd_memory_target": "1G",
    }
    spec = {
        "cephVersion": {"image": "quay.io/ceph/ceph:v20.2.4"},
        "dataDirHostPath": "/var/lib/rook",
        "mon": {"count": 1, "volumeClaimTemplate": {"spec": {"resources": {"requests": {"storage": "1Gi"}}}}},
        "mgr": {"count": 1},
        "crashCollector": {"disable": True},
        "monitoring": {"metricsDisabled": True},
        "resources": dict.fromkeys(("mon", "mgr", "osd", "prepareosd"), _RESOURCES),
        "healthCheck": {
            kind: dict.fromkeys(("mon", "mgr", "osd"), _PROBE) for kind in ("startupProbe", "livenessProbe")
        },
        "placement": {"all": _ON_NODES},
        "storage": {"useAllDevices": False, "storageClassDeviceSets": [device_set]},
        "disruptionManagement": {"managePodBudgets": True},
        "cephConfig": {"global": settings},
    }
    return resource(_CEPH_API, "CephCluster", SYSTEM, spec=spec)


def _create_ceph(stack: Stack) -> None:
    # By default, the monitor does not start if less than 5 % of this computer's disk is free.
    config = {"config": "[mon]\nmon_data_avail_warn = 1\nmon_data_avail_crit = 1\n"}
    stack.cluster.apply(resource("v1", "ConfigMap", "rook-config-override", data=config), namespace=SYSTEM)
    pool = {"failureDomain": "host", "replicated": {"size": 2}}
    filesystem = {
        "metadataPool": pool,
        "dataPools": [{"name": "data", **pool}],
        "metadataServer": {
            "activeCount": 1,
            "placement": _ON_NODES,
            "resources": _RESOURCES,
            "livenessProbe": _PROBE,
        },
    }
    for value in (
        _ceph_cluster(),
        resource(_CEPH_API, "CephFilesystem", "files", spec=filesystem),
        resource(_CEPH_API, "CephFilesystemSubVolumeGroup", "csi", spec={"filesystemName": "files"}),
    ):
        stack.cluster.apply(value, namespace=SYSTEM)
        ready = "jsonpath={.status.phase}=Ready"
        name = f"{value['kind']}/{value['metadata']['name']}"
        stack.cluster.wait(name, condition=ready, namespace=SYSTEM, seconds=3 * SECONDS)

    def secret(operation: str, user: str = "provisioner") -> dict[str, str]:
        prefix = f"csi.storage.k8s.io/{operation}-secret"
        return {f"{prefix}-name": f"rook-csi-cephfs-{user}", f"{prefix}-namespace": SYSTEM}

    parameters = {"clusterID": SYSTEM, "fsName": "files", "pool": "files-data", "mounter": "fuse"}
    parameters |= secret("provisioner") | secret("controller-publish") | secret("controller-expand")
    stack.cluster.apply(
        resource(
            "storage.k8s.io/v1",
            "StorageClass",
            "cephfs",
            provisioner=_DRIVER,
            allowVolumeExpansion=True,
            parameters=parameters | secret("node-stage", "node"),
        ),
        resource(
            f"{_SNAPSHOT_API}/v1",
            "VolumeSnapshotClass",
            "cephfs",
            driver=_DRIVER,
            deletionPolicy="Delete",
            parameters={"clusterID": SYSTEM} | secret("snapshotter"),
        ),
        namespace=SYSTEM,
    )


def _ceph(stack: Stack, *command: str) -> Any:
    """Runs Ceph's client in the operator's pod, as Rook's kubectl plugin does."""
    options = (f"--conf=/var/lib/rook/{SYSTEM}/{SYSTEM}.config", "--format=json")
    in_operator = ("-n", SYSTEM, "exec", "deployment/rook-ceph-operator", "--")
    return json.loads(stack.cluster.kubectl(*in_operator, "ceph", *command, *options))


def _wait_for_placement_groups(stack: Stack, state: str, osds: set[int]) -> None:
    """Waits until all placement groups are in this state, and served by exactly these OSDs."""
    eventually(
        lambda: {
            (group["state"].removesuffix("+degraded"), frozenset(group["acting"]))
            for group in _ceph(stack, "pg", "ls").get("pg_stats", [])
        },
        lambda groups: groups == {(state, frozenset(osds))},
        seconds=SECONDS,
        what=f"{state} placement groups on the OSDs {osds}",
    )


def _wait_for_two_replicas(stack: Stack) -> None:
    _wait_for_placement_groups(stack, "active+clean", {0, 1})
    osds = stack.cluster.get("pods", "-l", "app=rook-ceph-osd", namespace=SYSTEM)["items"]
    assert {osd["spec"]["nodeName"] for osd in osds} == set(_NODES)


def _pvc(name: str, size: str, **fields: object) -> Object:
    spec = {
        "storageClassName": "cephfs",
        "accessModes": ["ReadWriteMany"],
        "resources": {"requests": {"storage": size}},
    }
    return resource("v1", "PersistentVolumeClaim", name, spec=spec | fields)


def _start_clients(stack: Stack, pvc: str, *nodes: str) -> None:
    """Starts a pod on each node, with the node's name."""
    mounts = [{"name": "data", "mountPath": "/data"}]
    clients = [
        pod(
            node,
            container("sleep", "infinity", securityContext=support.RESTRICTED, volumeMounts=mounts),
            nodeSelector={"kubernetes.io/hostname": node},
            # With ceph-fuse, a supplementary group does not grant access.
            securityContext={"fsGroup": 1000, "runAsGroup": 1000},
            volumes=[{"name": "data", "persistentVolumeClaim": {"claimName": pvc}}],
        )
        for node in nodes
    ]
    stack.cluster.apply(*clients, namespace=NAMESPACE)
    stack.cluster.wait("pods", *nodes, condition="condition=Ready", namespace=NAMESPACE, seconds=SECONDS)


def _stop_clients(stack: Stack) -> None:
    """Waits until no node has a volume mounted, so that the next client cannot read from a cache."""
    support.delete(stack, "pods", "--all", namespace=NAMESPACE)
    eventually(
        lambda: [item["spec"] for item in stack.cluster.get("volumeattachments")["items"]],
        lambda attachments: all(spec["attacher"] != _DRIVER for spec in attachments),
        seconds=SECONDS,
        what="detached volumes",
    )


def _shell(stack: Stack, node: str, script: str) -> str:
    command = ("-n", NAMESPACE, "exec", node, "--", "sh", "-ec", f"cd /data; {script}")
    return stack.cluster.kubectl(*command, seconds=SECONDS)


def _write_file(stack: Stack, node: str, label: str) -> None:
    """The file spans two of Ceph's objects, which have 4 MiB. Small writes through FUSE are slow."""
    name = f"round-{stack.round}-{label}"
    script = f"dd if=/dev/urandom of={name} bs=1M count=5 conv=fsync; sha256sum {name}"
    stack.memory["rook-checksums"][name] = _shell(stack, node, script).split()[0]


def _check_files(stack: Stack, node: str) -> None:
    lines = _shell(stack, node, "sha256sum *").splitlines()
    assert {name: checksum for checksum, name in map(str.split, lines)} == stack.memory["rook-checksums"]


def _share_between_nodes(stack: Stack) -> None:
    """One node reads what the other writes, and the volume is expanded while both use it."""
    writer, reader = _NODES
    _start_clients(stack, "shared", *_NODES)
    _write_file(stack, writer, "shared")
    _check_files(stack, reader)

    mebibytes = 100 * (stack.round + 1)
    stack.cluster.apply(_pvc("shared", f"{mebibytes}Mi"), namespace=NAMESPACE)
    expanded = f"jsonpath={{.status.capacity.storage}}={mebibytes}Mi"
    stack.cluster.wait("pvc/shared", condition=expanded, namespace=NAMESPACE, seconds=SECONDS)
    eventually(
        lambda: int(_shell(stack, reader, "df -Pk .").splitlines()[1].split()[1]),
        lambda kibibytes: kibibytes == mebibytes * 1024,
        seconds=SECONDS,
        what="the new size in the pod",
    )
    _stop_clients(stack)


def _survive_without(stack: Stack, osd: int) -> None:
    """The other OSD alone serves all files, and accepts a new one."""
    deployment = f"deployment/rook-ceph-osd-{osd}"
    paused = "ceph.rook.io/do-not-reconcile"
    stack.cluster.kubectl("-n", SYSTEM, "label", deployment, f"{paused}=true")
    stack.cluster.kubectl("-n", SYSTEM, "scale", deployment, "--replicas=0")
    _wait_for_placement_groups(stack, "active+undersized", {1 - osd})

    node = _NODES[osd]
    _start_clients(stack, "shared", node)
    _check_files(stack, node)
    _write_file(stack, node, f"without-osd-{osd}")
    _stop_clients(stack)

    stack.cluster.kubectl("-n", SYSTEM, "scale", deployment, "--replicas=1")
    stack.cluster.kubectl("-n", SYSTEM, "label", deployment, f"{paused}-")
    _wait_for_two_replicas(stack)


def _restore_snapshot(stack: Stack) -> None:
    """KubeForge's snapshot controller works with the driver's sidecar, from creation to deletion."""
    cluster, name = stack.cluster, f"round-{stack.round}"
    spec = {"volumeSnapshotClassName": "cephfs", "source": {"persistentVolumeClaimName": "shared"}}
    cluster.apply(resource(f"{_SNAPSHOT_API}/v1", "VolumeSnapshot", name, spec=spec), namespace=NAMESPACE)
    ready = "jsonpath={.status.readyToUse}=true"
    cluster.wait(f"volumesnapshot/{name}", condition=ready, namespace=NAMESPACE, seconds=SECONDS)

    size = support.status(stack, "volumesnapshot", name, namespace=NAMESPACE)["restoreSize"]
    source = {"apiGroup": _SNAPSHOT_API, "kind": "VolumeSnapshot", "name": name}
    cluster.apply(_pvc(name, size, dataSource=source), namespace=NAMESPACE)
    _start_clients(stack, name, _NODES[0])
    _check_files(stack, _NODES[0])
    _stop_clients(stack)

    support.delete(stack, f"pvc/{name}", f"volumesnapshot/{name}", namespace=NAMESPACE)
    eventually(
        lambda: _ceph(stack, "fs", "subvolume", "ls", "files", "csi"),
        lambda subvolumes: len(subvolumes) == 1,
        seconds=SECONDS,
        what="the deletion of the restored volume in Ceph",
    )
