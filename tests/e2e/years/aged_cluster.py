"""What the tests of this directory share: a cluster with a volume whose data must outlive all of them."""

import functools

import yaml

from tests.e2e.cluster import container, eventually, workload


def create_volume(cluster):
    claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "10Mi"}}}
    main = container("sleep", "infinity", volumeMounts=[{"name": "data", "mountPath": "/data"}])
    pod = {"terminationGracePeriodSeconds": 0, "containers": [main]}
    templates = [{"metadata": {"name": "data"}, "spec": claim}]
    cluster.apply(workload("StatefulSet", "data", pod, volumeClaimTemplates=templates), namespace="default")
    cluster.kubectl("rollout", "status", "statefulset/data", "--timeout=120s", seconds=130)
    cluster.kubectl("exec", "data-0", "--", "sh", "-c", "head -c 99999 /dev/urandom >/data/file; sync")


def read_volume(cluster):
    return cluster.try_kubectl("exec", "data-0", "--", "sha256sum", "/data/file").stdout


def control_plane(cluster):
    return list(yaml.safe_load(cluster.inventory.read_text())["all"]["children"]["control_plane"]["hosts"])


def wait_until_healthy(cluster, checksum):
    status = functools.partial(cluster.kubeforge, "status", seconds=180, expect=None)
    eventually(status, lambda result: result.returncode == 0, seconds=420, what="a healthy status")
    eventually(lambda: read_volume(cluster), checksum.__eq__, seconds=120, what="the volume's checksum")
