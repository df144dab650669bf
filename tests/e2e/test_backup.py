"""A running cluster is backed up, and restored after data loss."""

import base64
import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from kubeforge.providers.local import network
from kubeforge.state import encryption
from tests.component.cloud_controller_manager import aws_world
from tests.e2e.cluster import Cluster, copy_inventory, eventually, names, run, service, web_deployment
from tests.e2e.restoring import restore_and_expire_watches

NAME, NETWORK = "e2e-backup", "10.90.43.0/24"


def test_restore_recovers_deleted_objects(cluster: Cluster, namespace: str, tmp_path: Path) -> None:
    saved = tmp_path / "saved.tar"
    cluster.apply(web_deployment("web", 2), service("web"), namespace=namespace)
    cluster.kubectl("-n", namespace, "rollout", "status", "deployment/web", "--timeout=60s", seconds=70)
    before = names(cluster.get("pods", namespace=namespace)["items"])
    output = cluster.kubeforge("backup", str(saved), seconds=120).stdout
    assert "Saved" in output and saved.stat().st_mode & 0o777 == 0o600

    cluster.kubectl("-n", namespace, "create", "configmap", "later")
    cluster.kubectl("-n", namespace, "delete", "service/web", "deployment/web", "--wait=false")
    # Pods that are still terminating would get successors with other names.
    eventually(lambda: not cluster.get("pods", namespace=namespace)["items"], what="the deletion of the pods")
    assert "before-restore" in restore_and_expire_watches(cluster, saved)

    assert cluster.try_kubectl("-n", namespace, "get", "configmap", "later").returncode != 0
    cluster.kubectl("-n", namespace, "rollout", "status", "deployment/web", "--timeout=120s", seconds=130)
    eventually(
        lambda: names(cluster.get("pods", namespace=namespace)["items"]),
        lambda now: sorted(now) == sorted(before),
        what="the pods of the backup",
    )
    address = cluster.get("service", "web", namespace=namespace)["spec"]["clusterIP"]
    eventually(
        lambda: cluster.on("w1", "curl", "-s", "-m", "2", f"http://{address}/", expect=None),
        lambda response: response.startswith("web-"),
        what="the Service of the backup",
    )
    cluster.kubeforge("status")
    cluster.kubeforge("plan", seconds=300)


def test_every_control_plane_machine_has_a_backup_and_status_notices_its_loss(cluster: Cluster) -> None:
    cluster.on("cp2", "rm /var/backups/kubeforge/*.tar")
    assert "no backup in /var/backups/kubeforge on cp2" in cluster.kubeforge("status", expect=8).stdout
    cluster.up()
    files = json.loads(cluster.kubeforge("status", "-o", "json").stdout)["backups"]
    assert sorted(file.partition(":")[0] for file in files) == ["cp1", "cp2", "cp3"]
    assert "is intact" in cluster.kubeforge("backup", "--verify", files[1]).stdout


def test_restore_rejects_invalid_backup_without_stopping_cluster(cluster: Cluster, tmp_path: Path) -> None:
    invalid_file = tmp_path / "wrong.db"
    invalid_file.write_text("not a snapshot")
    rejected = cluster.kubeforge("restore", str(invalid_file), "--yes", seconds=120, expect=7)
    assert "Traceback" not in rejected.stderr and "wrong.db is not an intact backup" in rejected.stderr
    assert cluster.kubectl("get", "--raw", "/readyz") == "ok"


@pytest.fixture
def store(tmp_path: Path) -> Iterator[aws_world.AwsServer]:
    """An S3 server at this computer's address in the machines' network, which must already exist."""
    machines = network.Network(cluster=NAME, subnet=NETWORK)
    network.ensure_bridge(machines)
    server = aws_world.AwsServer(tmp_path, host=machines.gateway)
    try:
        bucket_config = {"LocationConstraint": aws_world.REGION}
        server.client("s3").create_bucket(Bucket="backups", CreateBucketConfiguration=bucket_config)
        yield server
    finally:
        server.stop()
        network.remove_bridge(machines)


@pytest.fixture
def single_node_cluster(store: aws_world.AwsServer, tmp_path: Path) -> Iterator[Cluster]:
    """A single-node cluster with etcd, whose backups go to object storage."""
    inventory = copy_inventory("single.yml", name=NAME, network=NETWORK)
    credentials = {"access_key": "testing", "secret_key": "testing"}
    inventory["all"]["vars"]["kubeforge"] |= {
        "datastore": "etcd",
        "backup": {
            "schedule": "1d",
            "target": "s3://backups/e2e",
            "s3": {"endpoint": store.url, "region": aws_world.REGION, **credentials},
        },
    }
    new_cluster = Cluster(tmp_path, NAME, inventory)
    try:
        yield new_cluster
    finally:
        new_cluster.down()


@pytest.mark.long
def test_s3_backup_restores_applications_into_new_cluster_with_new_keys(
    single_node_cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv(encryption.PASSPHRASE_VARIABLE, "correct horse")
    single_node_cluster.up()
    token = {
        "apiVersion": "v1",
        "kind": "Secret",
        "type": "kubernetes.io/service-account-token",
        "metadata": {"name": "token", "annotations": {"kubernetes.io/service-account.name": "default"}},
    }
    single_node_cluster.kubectl("create", "secret", "generic", "word", "--from-literal=is=kept")
    single_node_cluster.apply(web_deployment("web", 2), service("web"), token, namespace="default")
    single_node_cluster.kubectl("rollout", "status", "deployment/web", "--timeout=60s", seconds=70)
    term = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": ["node7"]}]}
    local = {
        "capacity": {"storage": "1Gi"},
        "accessModes": ["ReadWriteOnce"],
        "local": {"path": "/data"},
        "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}},
    }
    volume = {"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": "local"}, "spec": local}
    single_node_cluster.apply(volume, namespace="default")
    single_node_cluster.on("node1", "systemctl start cluster-backup")  # as its timer does
    _, saved = single_node_cluster.kubeforge("backup", "--list").stdout.split()  # `up` took the first.
    assert f"by node1, {saved}" in single_node_cluster.kubeforge("status").stdout
    proved = eventually(
        lambda: json.loads(single_node_cluster.kubeforge("status", "-o", "json").stdout)["backup_proofs"][-1],
        lambda proof: proof["outcome"] != "pending",
        what="the proof of the backup",
        seconds=120,
    )
    assert (proved["file"], proved["outcome"]) == (saved, "passed") and proved["objects"] > 100, proved
    credentials_path = "/etc/kubernetes/pki/backup-store.json"
    assert single_node_cluster.on("node1", f"stat -c %a:%U {credentials_path}").strip() == "600:root"
    checked = single_node_cluster.kubeforge("backup", "--verify", saved).stdout
    assert "cluster e2e-backup" in checked and "can be decrypted with the keys in the backup" in checked

    single_node_cluster.down()
    single_node_cluster.up()
    ca = (single_node_cluster.state / "pki/ca.crt").read_text()
    restored = single_node_cluster.kubeforge(
        "restore", saved, "--yes", seconds=300
    )  # it verifies the cluster as `up` does
    assert "belong to node7, which this cluster lacks" in restored.stdout

    single_node_cluster.kubectl("rollout", "status", "deployment/web", "--timeout=60s", seconds=70)
    address = single_node_cluster.get("service", "web", namespace="default")["spec"]["clusterIP"]
    eventually(
        lambda: single_node_cluster.on("node1", "curl", "-s", "-m", "2", f"http://{address}/", expect=None),
        lambda response: response.startswith("web-"),
        what="the application in the new cluster",
    )
    word = single_node_cluster.get("secret", "word", namespace="default")["data"]["is"]
    assert base64.b64decode(word) == b"kept"
    data = eventually(
        lambda: single_node_cluster.get("secret", "token", namespace="default")["data"],
        lambda listing: "token" in listing,
        what="a token that the new cluster signed",
    )
    assert base64.b64decode(data["ca.crt"]).decode() == ca
    bearer = f"Authorization: Bearer {base64.b64decode(data['token']).decode()}"
    reviews = "https://10.90.43.11:6443/apis/authentication.k8s.io/v1/selfsubjectreviews"
    review = '{"apiVersion":"authentication.k8s.io/v1","kind":"SelfSubjectReview"}'
    options = ("--cacert", single_node_cluster.state / "pki/ca.crt", "-H", "Content-Type: application/json")
    review_result = run("curl", "-s", *options, "-H", bearer, "-d", review, reviews)
    assert "system:serviceaccount:default:default" in review_result.stdout
    single_node_cluster.kubeforge("status")
