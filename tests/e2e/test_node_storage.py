"""PVCs without a class are bound on the disk of their pod's node, and survive its disruptions."""

import json

from tests.e2e.cluster import Cluster, Object, container, eventually, pod, workload

FOLDER = "/var/lib/kubeforge/volumes"


def test_stateful_set_data_persists_until_pvcs_are_deleted(cluster: Cluster, namespace: str) -> None:
    def exec_in_pod(pod: str, command: str) -> str:
        """The command's output in the pod, or nothing while the pod is not running."""
        return cluster.try_kubectl("-n", namespace, "exec", pod, "--", "sh", "-c", command).stdout

    claim = {
        "metadata": {"name": "data"},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "16Mi"}}},
    }
    template = {
        "terminationGracePeriodSeconds": 0,
        "securityContext": {"runAsUser": 1000, "runAsNonRoot": True},
        "containers": [container("sleep", "infinity", volumeMounts=[{"name": "data", "mountPath": "/data"}])],
    }
    database = workload(
        "StatefulSet",
        "db",
        template,
        replicas=2,
        serviceName="db",
        podManagementPolicy="Parallel",
        volumeClaimTemplates=[claim],
    )
    cluster.apply(database, namespace=namespace)
    rollout = ("rollout", "status", "statefulset/db", "--timeout=60s")
    cluster.kubectl("-n", namespace, *rollout, seconds=70)
    bound = {
        pvc["metadata"]["name"]: pvc["spec"]["volumeName"]
        for pvc in cluster.get("pvc", namespace=namespace)["items"]
    }
    assert set(bound) == {"data-db-0", "data-db-1"}
    assert exec_in_pod("db-0", "echo kept > /data/file && cat /data/file") == "kept\n"
    node = str(cluster.get("pod", "db-0", namespace=namespace)["spec"]["nodeName"])
    directory = f"{FOLDER}/{bound['data-db-0']}"
    assert cluster.on(node, "cat", f"{directory}/file") == "kept\n"

    # What mounts the volume starts anew, and the pod comes back to it.
    cluster.on(node, "systemctl", "restart", "node-storage", "kubelet")
    cluster.kubectl("-n", namespace, "delete", "pod", "db-0")
    eventually(
        lambda: exec_in_pod("db-0", "cat /data/file") == "kept\n", what="the file in the pod's next life"
    )

    larger = {"spec": {"resources": {"requests": {"storage": "32Mi"}}}}
    cluster.kubectl("-n", namespace, "patch", "pvc", "data-db-0", "--patch", json.dumps(larger))
    eventually(
        lambda: (
            cluster.get("pvc", "data-db-0", namespace=namespace)["status"]["capacity"] == {"storage": "32Mi"}
        ),
        what="the larger claim",
    )

    cluster.kubectl("-n", namespace, "delete", "statefulset", "db")
    cluster.kubectl("-n", namespace, "delete", "pvc", *bound)
    eventually(lambda: not cluster.get("pv")["items"], what="the end of both volumes")
    assert cluster.on(node, "ls", FOLDER) == ""


def test_pvc_is_populated_from_clone_or_volume_snapshot(cluster: Cluster, namespace: str) -> None:
    def exec_in_pod(pod: str, command: str) -> str:
        return cluster.kubectl("-n", namespace, "exec", pod, "--", "sh", "-c", command)

    def claim(name: str, source: Object | None = None) -> Object:
        spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "16Mi"}}}
        spec |= {"dataSource": source} if source else {}
        return {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name}, "spec": spec}

    def user(name: str, *claims: str) -> Object:
        mounts = [{"name": claim, "mountPath": f"/{claim}"} for claim in claims]
        volumes = [{"name": claim, "persistentVolumeClaim": {"claimName": claim}} for claim in claims]
        main = container("sleep", "infinity", volumeMounts=mounts)
        return pod(name, main, volumes=volumes, securityContext={"runAsUser": 999, "runAsGroup": 2000})

    cluster.apply(claim("data"), user("writer", "data"), namespace=namespace)
    cluster.wait("pod/writer", condition="condition=Ready", namespace=namespace)
    # As a database does, a user other than root writes files that nobody else may read.
    exec_in_pod(
        "writer", "cd /data && mkdir db && echo first > file && chmod 2770 db && chmod 600 file && sync"
    )
    api = "snapshot.storage.k8s.io"
    snapshot = {
        "apiVersion": f"{api}/v1",
        "kind": "VolumeSnapshot",
        "metadata": {"name": "before"},
        "spec": {"source": {"persistentVolumeClaimName": "data"}},
    }
    cluster.apply(snapshot, namespace=namespace)
    cluster.wait("volumesnapshot/before", condition="jsonpath={.status.readyToUse}=true", namespace=namespace)
    exec_in_pod("writer", "echo second > /data/file && sync")

    # Both volumes are made where the data is, and so the pod runs there.
    restored = claim("restored", {"apiGroup": api, "kind": "VolumeSnapshot", "name": "before"})
    cloned = claim("cloned", {"kind": "PersistentVolumeClaim", "name": "data"})
    cluster.apply(restored, cloned, user("reader", "restored", "cloned"), namespace=namespace)
    cluster.wait("pod/reader", condition="condition=Ready", namespace=namespace)
    assert exec_in_pod("reader", "cat /restored/file /cloned/file") == "first\nsecond\n"
    for volume in ("restored", "cloned"):
        modes = exec_in_pod("reader", f"cd /{volume} && stat -c '%u:%g %a' db file")
        assert modes.splitlines() == ["999:2000 2770", "999:2000 600"]

    cluster.kubectl("-n", namespace, "delete", "pod", "writer", "reader")
    cluster.kubectl("-n", namespace, "delete", "pvc", "data", "restored", "cloned")
    cluster.kubectl("-n", namespace, "delete", "volumesnapshot", "before")
    assert not cluster.get("volumesnapshotcontents")["items"]
