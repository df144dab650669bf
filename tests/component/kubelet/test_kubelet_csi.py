"""CSI and local PersistentVolumes with a real kubelet and containerd. The test binds and attaches."""

import json
import os
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import grpc
import pytest

from control_plane.api import volume_names
from tests.component.kubelet.node_machine import NODE, Node
from tests.csi import driver as drivers
from tests.csi.storage import Storage
from tests.support.waiting import eventually

SLEEP = ["sh", "-c", "trap 'exit 0' TERM; while :; do sleep 0.2; done"]
MIB = 1 << 20
STORAGE = "/apis/storage.k8s.io/v1"
CLAIMS = "/api/v1/namespaces/default/persistentvolumeclaims"
VOLUMES = "/api/v1/persistentvolumes"


class Cluster:
    """Acts as binder, provisioner, attacher and attach/detach controller for one node."""

    def __init__(self, node: Node, storage: Storage) -> None:
        self.node = node
        self.storage = storage

    def post(self, path: str, body: dict[str, Any]) -> None:
        response = self.node.server.admin.post(path, body)
        assert response.status == 201, response.body

    def patch(self, path: str, body: dict[str, Any]) -> None:
        response = self.node.server.admin.merge_patch(path, body)
        assert response.status == 200, response.body

    def create_csi_volume(self, name: str, mode: str = "Filesystem") -> None:
        """Creates a PVC with this name, bound to a disk with the same name."""
        self.storage.create(name, 16 * MIB)
        self.create_bound_pv_and_pvc(
            name, mode, csi={"driver": drivers.NAME, "volumeHandle": name, "fsType": "ext4"}
        )

    def local(self, name: str, path: str) -> None:
        """Like volume(), but with a local directory or device."""
        node_selector = {"key": "kubernetes.io/hostname", "operator": "In", "values": [NODE]}
        affinity = {"required": {"nodeSelectorTerms": [{"matchExpressions": [node_selector]}]}}
        self.create_bound_pv_and_pvc(name, "Filesystem", local={"path": path}, nodeAffinity=affinity)

    def create_bound_pv_and_pvc(self, name: str, mode: str, **source: Any) -> None:
        shared = {"accessModes": ["ReadWriteOnce"], "volumeMode": mode, "storageClassName": "disks"}
        requests = {"requests": {"storage": "16Mi"}}
        self.post(
            CLAIMS,
            {"metadata": {"name": name}, "spec": {**shared, "volumeName": name, "resources": requests}},
        )
        uid = self.node.object(f"{CLAIMS}/{name}")["metadata"]["uid"]
        reference = {"namespace": "default", "name": name, "uid": uid}
        spec = {**shared, "capacity": {"storage": "16Mi"}, **source, "claimRef": reference}
        self.post(VOLUMES, {"metadata": {"name": name}, "spec": spec})
        status = {"phase": "Bound", "capacity": {"storage": "16Mi"}, "accessModes": ["ReadWriteOnce"]}
        self.patch(f"{CLAIMS}/{name}/status", {"status": status})

    def attach(self, name: str) -> None:
        attachment = volume_names.attachment_name(drivers.NAME, name, NODE)
        spec = {"attacher": drivers.NAME, "nodeName": NODE, "source": {"persistentVolumeName": name}}
        self.post(f"{STORAGE}/volumeattachments", {"metadata": {"name": attachment}, "spec": spec})
        status = {"attached": True, "attachmentMetadata": {"device": self.storage.attach(name)}}
        self.patch(f"{STORAGE}/volumeattachments/{attachment}/status", {"status": status})
        attached = [{"name": volume_names.unique_volume_name(drivers.NAME, name), "devicePath": ""}]
        self.patch(f"/api/v1/nodes/{NODE}/status", {"status": {"volumesAttached": attached}})

    def set_resize_status(self, name: str, size: str, state: str) -> None:
        status = {"allocatedResources": {"storage": size}, "allocatedResourceStatuses": {"storage": state}}
        self.patch(f"{CLAIMS}/{name}/status", {"status": status})

    def claim(self, name: str, predicate: Callable[[dict[str, Any]], bool]) -> dict[str, Any] | None:
        pvc = self.node.object(f"{CLAIMS}/{name}")
        return pvc if pvc is not None and predicate(pvc["status"]) else None

    def volumes_in_use(self) -> list[str]:
        node_object = self.node.object(f"/api/v1/nodes/{NODE}") or {}
        return node_object["status"].get("volumesInUse", [])  # type: ignore[no-any-return]

    def events(self, name: str) -> str:
        path = f"/api/v1/namespaces/default/events?fieldSelector=involvedObject.name={name}"
        items = (self.node.object(path) or {})["items"]
        return "\n".join(f"{event['reason']} {event['message']}" for event in items)


@pytest.fixture(scope="module")
def driver(node: Node) -> Iterator[drivers.NodeDriver]:
    new_driver = drivers.NodeDriver(str(node.folder / "kubelet"), NODE, limit=7)
    tokens = [{"audience": "disks", "expirationSeconds": 3600}]
    spec = {
        "podInfoOnMount": True,
        "volumeLifecycleModes": ["Persistent", "Ephemeral"],
        "tokenRequests": tokens,
    }
    body = {"metadata": {"name": drivers.NAME}, "spec": spec}
    assert node.server.admin.post(f"{STORAGE}/csidrivers", body).status == 201
    new_driver.start()
    eventually(
        lambda: new_driver.registration_statuses and new_driver.registration_statuses[-1].plugin_registered,
        "the driver is registered",
    )
    yield new_driver
    new_driver.stop()


@pytest.fixture(scope="module")
def cluster(node: Node, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    storage = Storage(tmp_path_factory.mktemp("disks"))
    fake_cluster = Cluster(node, storage)
    settings = {"provisioner": drivers.NAME, "allowVolumeExpansion": True}
    fake_cluster.post(f"{STORAGE}/storageclasses", {"metadata": {"name": "disks"}, **settings})
    yield fake_cluster
    storage.close()


def pod_spec_with_pvc(claim: str, **container: Any) -> dict[str, Any]:
    container.setdefault("volumeMounts", [{"name": "d", "mountPath": "/data"}])
    return {
        "containers": [{"name": "c", "command": SLEEP, **container}],
        "volumes": [{"name": "d", "persistentVolumeClaim": {"claimName": claim}}],
    }


def test_csi_driver_is_published_in_csinode_and_node_annotation(
    node: Node, driver: drivers.NodeDriver
) -> None:
    csi_node = node.object(f"{STORAGE}/csinodes/{NODE}") or {}
    assert csi_node["spec"]["drivers"] == [
        {
            "name": drivers.NAME,
            "nodeID": f"id-of-{NODE}",
            "topologyKeys": [drivers.ZONE],
            "allocatable": {"count": 7},
        }
    ]
    node_metadata = (node.object(f"/api/v1/nodes/{NODE}") or {})["metadata"]
    assert csi_node["metadata"]["ownerReferences"][0]["uid"] == node_metadata["uid"]
    assert node_metadata["labels"][drivers.ZONE] == "a"
    assert json.loads(node_metadata["annotations"]["csi.volume.kubernetes.io/nodeid"]) == {
        drivers.NAME: f"id-of-{NODE}"
    }


def test_csi_volume_is_mounted_expanded_and_survives_kubelet_restart(
    node: Node, driver: drivers.NodeDriver, cluster: Cluster
) -> None:
    cluster.create_csi_volume("disk")
    mounts = [{"name": "d", "mountPath": "/data"}, {"name": "d", "mountPath": "/sub", "subPath": "below"}]
    node.create(
        "first", {**pod_spec_with_pvc("disk", volumeMounts=mounts), "securityContext": {"fsGroup": 4242}}
    )
    name = volume_names.unique_volume_name(drivers.NAME, "disk")
    eventually(lambda: cluster.volumes_in_use() == [name], "the volume is in use before it is attached")
    assert not driver.requests("NodeStageVolume")
    cluster.attach("disk")
    uid = node.wait_ready("first")["metadata"]["uid"]
    output = node.server.kubectl(
        "exec", "first", "--", "sh", "-c", "echo kept > /sub/file; ls -ldn /data; id -G"
    )
    assert output.split()[0] == "drwxrwsr-x" and output.split()[3] == output.split()[-1] == "4242"
    published = driver.requests("NodePublishVolume")[-1]
    assert published.target_path == f"{node.folder}/kubelet/pods/{uid}/volumes/kubernetes.io~csi/disk/mount"
    assert published.staging_target_path.endswith("/globalmount")
    assert published.volume_context["csi.storage.k8s.io/pod.uid"] == uid

    node.stop()
    node.start()
    cluster.patch(f"{CLAIMS}/disk", {"spec": {"resources": {"requests": {"storage": "32Mi"}}}})
    cluster.set_resize_status("disk", "32Mi", "ControllerResizeInProgress")
    cluster.storage.create("disk", 32 * MIB)
    cluster.patch(f"{VOLUMES}/disk", {"spec": {"capacity": {"storage": "32Mi"}}})
    cluster.set_resize_status("disk", "32Mi", "NodeResizePending")
    node.create("second", pod_spec_with_pvc("disk"))
    node.wait_ready("second")
    claim = eventually(
        lambda: cluster.claim("disk", lambda status: status["capacity"]["storage"] == "32Mi"),
        "the claim has its new size",
    )
    assert "allocatedResourceStatuses" not in claim["status"]
    grown = driver.requests("NodeExpandVolume")
    assert [request.capacity_range.required_bytes for request in grown] == [32 * MIB]

    node.delete("first")
    node.wait_until_deleted("first")
    assert node.server.kubectl("exec", "second", "--", "cat", "/data/below/file") == "kept\n"
    assert cluster.volumes_in_use() == [name]
    assert not driver.requests("NodeUnstageVolume")
    node.delete("second")
    node.wait_until_deleted("second")
    eventually(lambda: not cluster.volumes_in_use(), "the volume may be detached")
    assert len(driver.requests("NodeUnstageVolume")) == 1
    assert not list((node.folder / "kubelet/plugins/kubernetes.io/csi" / drivers.NAME).iterdir())


def test_pod_gets_raw_block_volume(node: Node, driver: drivers.NodeDriver, cluster: Cluster) -> None:
    cluster.create_csi_volume("raw", "Block")
    cluster.attach("raw")
    node.create(
        "raw",
        pod_spec_with_pvc("raw", volumeMounts=[], volumeDevices=[{"name": "d", "devicePath": "/dev/raw"}]),
    )
    node.wait_ready("raw")
    script = "printf whole > /dev/raw; test -b /dev/raw && head -c 5 /dev/raw"
    assert node.server.kubectl("exec", "raw", "--", "sh", "-c", script) == "whole"
    assert Path(cluster.storage.attached["raw"]).read_bytes()[:5] == b"whole"
    node.delete("raw")
    node.wait_until_deleted("raw")
    eventually(lambda: not cluster.volumes_in_use(), "the device may be detached")


def test_local_device_pv_is_formatted_and_shared_by_pods_on_its_node(
    node: Node, cluster: Cluster, tmp_path: Path
) -> None:
    cluster.storage.create("ssd", 16 * MIB)
    cluster.local("ssd", cluster.storage.attach("ssd"))
    mounts = [{"name": "d", "mountPath": "/data"}, {"name": "d", "mountPath": "/sub", "subPath": "below"}]
    node.create(
        "owner", {**pod_spec_with_pvc("ssd", volumeMounts=mounts), "securityContext": {"fsGroup": 4242}}
    )
    node.wait_ready("owner")
    script = "echo kept > /sub/file; ls -ldn /data; grep ' /data ' /proc/mounts"
    output = node.server.kubectl("exec", "owner", "--", "sh", "-c", script).split()
    assert (output[0], output[3]) == ("drwxrwsr-x", "4242")
    assert output[output.index("/data") + 1 :][:3] == [cluster.storage.attached["ssd"], "/data", "ext4"]
    node.create("guest", {**pod_spec_with_pvc("ssd"), "securityContext": {"fsGroup": 77}})
    node.wait_ready("guest")
    text = "AlreadyMountedVolume The requested fsGroup is 77, but the volume ssd has GID 4242."
    eventually(lambda: text in cluster.events("guest"), "the event")
    node.delete("owner")
    node.wait_until_deleted("owner")
    assert node.server.kubectl("exec", "guest", "--", "cat", "/data/below/file") == "kept\n"
    node.delete("guest")
    node.wait_until_deleted("guest")
    staged = node.folder / "kubelet/plugins/kubernetes.io/local-volume/mounts"
    eventually(lambda: not list(staged.iterdir()), "the device is free")


def test_local_directory_volume_honors_fs_group_and_outlives_pods(
    node: Node, cluster: Cluster, tmp_path: Path
) -> None:
    (tmp_path / "old").write_text("data")
    cluster.local("folder", str(tmp_path))
    group = {"securityContext": {"fsGroup": 4242}}
    node.create("writer", {**pod_spec_with_pvc("folder"), **group})
    node.wait_ready("writer")
    assert (tmp_path / "old").stat().st_gid == 4242
    cluster.patch(f"{VOLUMES}/folder", {"spec": {"capacity": {"storage": "32Mi"}}})
    node.create("later", {**pod_spec_with_pvc("folder"), **group})
    eventually(
        lambda: cluster.claim("folder", lambda status: status["capacity"]["storage"] == "32Mi"),
        "the claim has the volume's new size",
    )
    for name in ("writer", "later"):
        node.delete(name)
        node.wait_until_deleted(name)
    assert (tmp_path / "old").read_text() == "data"


def test_nfs_volume_is_mounted_with_host_mount_command(
    node: Node, cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The kernel may lack NFS, so `mount` calls are recorded and a directory stands in for the export."""
    tools, share = tmp_path / "tools", tmp_path / "share"
    (share / "below").mkdir(parents=True)
    (share / "below/file").write_text("kept")
    tools.mkdir()
    fake = f"""#!/bin/sh
[ "$1 $2" = "-t nfs" ] || exec {shutil.which("mount")} "$@"
echo "$@" >> {tmp_path}/told
for target; do :; done
exec {shutil.which("mount")} --bind {share} "$target"
"""
    for name in ("mount", "mount.nfs"):
        (tools / name).write_text(fake)
        (tools / name).chmod(0o755)
    with monkeypatch.context() as patch:
        patch.setenv("PATH", f"{tools}:{os.environ['PATH']}")
        node.stop()
        node.start()
    source = {"server": "files.test", "path": "/data"}
    cluster.create_bound_pv_and_pvc("share", "Filesystem", nfs=source, mountOptions=["nfsvers=4.2"])
    mount = {"name": "d", "mountPath": "/data", "subPath": "below"}
    node.create("reader", pod_spec_with_pvc("share", volumeMounts=[mount]))
    node.wait_ready("reader")
    assert node.server.kubectl("exec", "reader", "--", "cat", "/data/file") == "kept"
    uid = node.pod("reader")["metadata"]["uid"]
    target = node.folder / f"kubelet/pods/{uid}/volumes/kubernetes.io~nfs/share"
    mount_arguments = f"-t nfs -o nfsvers=4.2 files.test:/data {target}\n"
    assert (tmp_path / "told").read_text() == mount_arguments
    node.delete("reader")
    node.wait_until_deleted("reader")
    assert (share / "below/file").exists() and str(target) not in Path("/proc/mounts").read_text()


def test_inline_csi_volume_gets_pod_info_and_mount_failure_is_reported(
    node: Node, driver: drivers.NodeDriver, cluster: Cluster
) -> None:
    driver.refuse["NodePublishVolume"] = grpc.StatusCode.INTERNAL
    source = {"driver": drivers.NAME, "volumeAttributes": {"color": "red"}}
    spec = {**pod_spec_with_pvc(""), "volumes": [{"name": "d", "csi": source}]}
    node.create("inline", spec)
    reason = "rpc error: code = Internal desc = NodePublishVolume is refused"
    text = f'FailedMount MountVolume.SetUp failed for volume "d" : {reason}'
    eventually(lambda: text in cluster.events("inline"), "the event")
    del driver.refuse["NodePublishVolume"]
    node.wait_ready("inline")
    volume_context = json.loads(node.server.kubectl("exec", "inline", "--", "cat", "/data/told"))
    tokens = json.loads(volume_context.pop("csi.storage.k8s.io/serviceAccount.tokens"))
    assert tokens["disks"]["token"].count(".") == 2
    assert volume_context.pop("csi.storage.k8s.io/pod.uid")
    assert volume_context == {
        "color": "red",
        "csi.storage.k8s.io/ephemeral": "true",
        "csi.storage.k8s.io/pod.name": "inline",
        "csi.storage.k8s.io/pod.namespace": "default",
        "csi.storage.k8s.io/serviceAccount.name": "default",
    }
    node.delete("inline")
    node.wait_until_deleted("inline")
    assert len(driver.requests("NodeUnpublishVolume")) >= 1


def test_stopped_csi_driver_is_removed_from_csinode(node: Node, driver: drivers.NodeDriver) -> None:
    driver.stop()
    eventually(
        lambda: not (node.object(f"{STORAGE}/csinodes/{NODE}") or {})["spec"]["drivers"],
        "the node has no drivers",
    )
    driver.start()
    eventually(lambda: (node.object(f"{STORAGE}/csinodes/{NODE}") or {})["spec"]["drivers"], "it is back")


def test_volume_can_be_mounted_inside_config_map_mount(node: Node) -> None:
    settings = {"metadata": {"name": "nested"}, "data": {"key": "value"}}
    assert node.server.admin.post("/api/v1/namespaces/default/configmaps", settings).status == 201
    mounts = [{"name": "settings", "mountPath": "/app"}, {"name": "cache", "mountPath": "/app/cache"}]
    container = {"name": "c", "command": ["cp", "/app/key", "/app/cache"], "volumeMounts": mounts}
    volumes = [{"name": "settings", "configMap": {"name": "nested"}}, {"name": "cache", "emptyDir": {}}]
    node.create("nested", {"restartPolicy": "Never", "containers": [container], "volumes": volumes})
    node.wait("nested", lambda pod: pod["status"].get("phase") == "Succeeded", "it succeeds")
    node.delete("nested")
    node.wait_until_deleted("nested")
