"""Longhorn serves a volume over iSCSI to an emulated node. The tests depend on each other, in this order."""

from collections.abc import Iterator

import pytest

from tests.e2e.cluster import Cluster, Object, container, eventually, pod
from tests.platform_stack.longhorn.longhorn_site import SECONDS, SYSTEM, VM, prepare_stack
from tests.platform_stack.products.support import resource

NAMESPACE = "default"
_SNAPSHOT_API = "snapshot.storage.k8s.io"
_WRITE = "head -c 4194304 /dev/urandom >file && sha256sum file >sum && sync && echo written"
_VERIFY = "sha256sum -c sum"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with prepare_stack(tmp_path_factory.mktemp("longhorn")) as stack:
        yield stack.cluster


def pvc(name: str, size: str, **spec: object) -> Object:
    spec |= {"storageClassName": "longhorn", "accessModes": ["ReadWriteOnce"]}
    return resource(
        "v1", "PersistentVolumeClaim", name, spec=spec | {"resources": {"requests": {"storage": size}}}
    )


def run_pod(cluster: Cluster, name: str, claim: str, script: str) -> str:
    """Starts a pod that runs a script in the volume and stays. Returns the script's output."""
    mounts = [{"name": "data", "mountPath": "/data"}]
    main = container("sh", "-c", f"cd /data; {script}; echo finished; sleep infinity", volumeMounts=mounts)
    volumes = [{"name": "data", "persistentVolumeClaim": {"claimName": claim}}]
    manifest = pod(name, main, volumes=volumes, nodeSelector={"kubernetes.io/hostname": VM})
    manifest["metadata"]["annotations"] = {"cluster-autoscaler.kubernetes.io/safe-to-evict": "true"}
    cluster.apply(manifest, namespace=NAMESPACE)
    cluster.wait(f"pod/{name}", condition="condition=Ready", seconds=SECONDS)
    return eventually(
        lambda: cluster.try_kubectl("logs", name).stdout,
        lambda output: "finished" in output,
        seconds=SECONDS,
        what=f"the output of {name}",
    )


def delete(cluster: Cluster, *objects: str) -> None:
    cluster.kubectl("delete", *objects, seconds=SECONDS)


def wait_for_volume(cluster: Cluster, claim: str, field: str, value: str) -> None:
    name = cluster.get("pvc", claim)["spec"]["volumeName"]
    condition = f"jsonpath={{.status.{field}}}={value}"
    cluster.wait(f"volumes.longhorn.io/{name}", condition=condition, namespace=SYSTEM, seconds=SECONDS)


def test_pod_writes_to_a_volume_with_two_replicas(cluster: Cluster) -> None:
    cluster.apply(pvc("data", "64Mi"), namespace=NAMESPACE)
    output = run_pod(cluster, "writer", "data", f"grep /data /proc/mounts; {_WRITE}")
    assert "/dev/longhorn/pvc-" in output and "written" in output
    wait_for_volume(cluster, "data", "robustness", "healthy")


def test_new_pod_reads_the_data_after_the_volume_was_detached(cluster: Cluster) -> None:
    delete(cluster, "pod/writer")
    wait_for_volume(cluster, "data", "state", "detached")
    assert "file: OK" in run_pod(cluster, "reader", "data", _VERIFY)


def test_mounted_volume_is_expanded(cluster: Cluster) -> None:
    cluster.apply(pvc("data", "128Mi"), namespace=NAMESPACE)
    cluster.wait("pvc/data", condition="jsonpath={.status.capacity.storage}=128Mi", seconds=SECONDS)
    usage = cluster.kubectl("exec", "reader", "--", "df", "-Pm", "/data", seconds=SECONDS)
    assert int(usage.splitlines()[1].split()[1]) > 64


def test_snapshot_is_restored_and_deleted(cluster: Cluster) -> None:
    version = f"{_SNAPSHOT_API}/v1"
    settings = {"driver": "driver.longhorn.io", "deletionPolicy": "Delete", "parameters": {"type": "snap"}}
    spec = {"volumeSnapshotClassName": "longhorn", "source": {"persistentVolumeClaimName": "data"}}
    cluster.apply(
        resource(version, "VolumeSnapshotClass", "longhorn", **settings),
        resource(version, "VolumeSnapshot", "saved", spec=spec),
        namespace=NAMESPACE,
    )
    cluster.wait("volumesnapshot/saved", condition="jsonpath={.status.readyToUse}=true", seconds=SECONDS)
    source = {"apiGroup": _SNAPSHOT_API, "kind": "VolumeSnapshot", "name": "saved"}
    cluster.apply(pvc("restored", "128Mi", dataSource=source), namespace=NAMESPACE)
    assert "file: OK" in run_pod(cluster, "restored", "restored", _VERIFY)

    delete(cluster, "pod/restored", "pvc/restored", "volumesnapshot/saved")
    eventually(
        lambda: [len(cluster.get(kind, namespace=SYSTEM)["items"]) for kind in ("pv", "volumes.longhorn.io")],
        lambda counts: counts == [1, 1],
        seconds=SECONDS,
        what="the restored volume is deleted",
    )


def test_node_is_removed_once_longhorn_lifts_its_pdb(cluster: Cluster) -> None:
    wait_for_volume(cluster, "data", "robustness", "healthy")
    cluster.kubeforge("remove", VM, "--yes", seconds=2 * SECONDS)
    assert VM not in cluster.kubectl("get", "nodes", "-o", "name")
    wait_for_volume(cluster, "data", "state", "detached")
