"""On an HA cluster with S3, default copies of a busy PostgreSQL are whole, and their pause does no harm."""

import concurrent.futures
import itertools
import json
import re
from collections.abc import Iterator

import pytest

from control_plane.lib.volume_copies import records
from kubeforge.providers.local import network
from kubeforge.state import encryption
from tests.e2e.cluster import Cluster, Object, container, copy_inventory, eventually, workload
from tests.support import minio
from tests.volumes import database

pytestmark = pytest.mark.long

NAME, PREFIX = "moments", "10.90.57"
COPIES = 10
"""Of each kind."""
CHECKERS = 2


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    directory = tmp_path_factory.mktemp(NAME)
    machines = network.Network(cluster=NAME, subnet=f"{PREFIX}.0/24")
    database.write_image(directory / "postgres.tar")
    inventory = copy_inventory("single.yml", name=NAME, network=f"{PREFIX}.0/24")
    hosts = {f"cp{number}": {"ansible_host": f"{PREFIX}.1{number}"} for number in (1, 2, 3)}
    inventory["all"]["children"]["control_plane"] = {"hosts": hosts}
    inventory["all"]["vars"]["kubeforge"] |= {"datastore": "etcd", "api": {"vip": f"{PREFIX}.10"}}
    network.ensure_bridge(machines)
    with (
        minio.serve(directory / "minio", machines.gateway) as s3,
        pytest.MonkeyPatch.context() as environment,
    ):
        backup = {"schedule": "0 3 1 1 *", "target": f"s3://{minio.BUCKET}/test", "s3": s3, "volumes": True}
        images = {"archives": ["postgres.tar"]}
        inventory["all"]["vars"]["kubeforge"] |= {"backup": backup, "images": images}
        environment.setenv(encryption.PASSPHRASE_VARIABLE, "correct horse")
        new_cluster = Cluster(directory, NAME, inventory, mirror=True)
        try:
            new_cluster.up()
            yield new_cluster
        finally:
            new_cluster.down()
            network.remove_bridge(machines)


def snapshot(cluster: Cluster, name: str) -> None:
    spec = {"source": {"persistentVolumeClaimName": "data-db-0"}}
    kind = {"apiVersion": "snapshot.storage.k8s.io/v1", "kind": "VolumeSnapshot"}
    cluster.apply(kind | {"metadata": {"name": name}, "spec": spec}, namespace="default")
    ready = "jsonpath={.status.readyToUse}=true"
    cluster.wait(f"volumesnapshot/{name}", condition=ready, namespace="default", seconds=180)


def check_copy(cluster: Cluster, name: str, port: int, transactions: int) -> int:
    """Starts PostgreSQL on a snapshot or on a restored PVC, and returns its number of transactions."""
    stateful_set, service = database.objects(name, port)
    if name.startswith("snapshot"):
        source = {"apiGroup": "snapshot.storage.k8s.io", "kind": "VolumeSnapshot", "name": name}
        stateful_set["spec"]["volumeClaimTemplates"][0]["spec"]["dataSource"] = source
    cluster.apply(stateful_set, service, namespace="default")
    client = database.Client(cluster.addresses["cp1"], port)
    found = client.count_transactions()
    assert found >= transactions > 0
    client.check_balances()
    client.amcheck()
    cluster.kubectl("delete", f"statefulset/{name}", f"service/{name}", f"pvc/data-{name}-0", "--wait=false")
    print(f"{name} is whole, with {found} transactions", flush=True)
    return found


def test_default_backups_and_snapshots_of_postgresql_under_pgbench_are_whole(cluster: Cluster) -> None:
    cluster.apply(*database.objects(), namespace="default")
    client, committed, copy_ids = database.Client(cluster.addresses["cp1"]), {}, {}
    with client.pgbench():
        for number in range(COPIES):
            client.query("checkpoint")  # Then a copy cannot rely on the log to repair its tables.
            committed[f"backup-{number}"] = max(1, client.count_transactions())
            cluster.kubeforge("volumes backup", seconds=600)
            copy = records.last_copy_of(cluster.get("pv")["items"][0])
            assert copy and copy.consistency == "paused"
            copy_ids[f"backup-{number}"] = copy.id
            committed[f"snapshot-{number}"] = client.count_transactions()
            snapshot(cluster, f"snapshot-{number}")
            print(f"made the copies number {number}", flush=True)
    with concurrent.futures.ThreadPoolExecutor(CHECKERS) as pool:
        checks = {}
        for port, (name, transactions) in enumerate(committed.items(), database.NODE_PORT + 1):
            if name in copy_ids:
                options = ("--at", copy_ids[name], "--into", f"data-{name}-0", "--yes")
                cluster.kubeforge("volumes restore", database.PVC, *options, seconds=600)
            checks[name] = pool.submit(check_copy, cluster, name, port, transactions)
        found = [check.result() for check in checks.values()]
    assert found == sorted(set(found))
    cluster.kubectl("delete", "statefulset/db", "pvc/data-db-0")
    eventually(lambda: not cluster.get("pv")["items"], seconds=180, what="the deletion of the volumes")


def replicas() -> list[Object]:
    """One failed probe would restart a replica, or make it unready. Many files lengthen the pause."""
    script = "mkdir /d/many; cd /d/many; seq 10000 | xargs touch; touch /d/ready; "
    script += "while sleep 0.1; do date >/d/time; done"
    probe = {"exec": {"command": ["test", "-e", "/d/ready"]}, "periodSeconds": 1, "timeoutSeconds": 20}
    strict = probe | {"failureThreshold": 1}
    server = container(
        *("sh", "-c", script),
        volumeMounts=[{"name": "data", "mountPath": "/d"}],
        startupProbe=probe | {"failureThreshold": 180},
        livenessProbe=strict,
        readinessProbe=strict,
    )
    apart = {"topologyKey": "kubernetes.io/hostname", "labelSelector": {"matchLabels": {"app": "quorum"}}}
    pod = {
        "terminationGracePeriodSeconds": 1,
        "containers": [server],
        "affinity": {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [apart]}},
    }
    claims = database.objects()[0]["spec"]["volumeClaimTemplates"]
    spec = {"replicas": 3, "podManagementPolicy": "Parallel", "volumeClaimTemplates": claims}
    return [workload("StatefulSet", "quorum", pod, **spec)]


def test_three_replicas_stay_ready_and_pause_one_at_a_time_through_their_backups(cluster: Cluster) -> None:
    cluster.kubectl("create", "namespace", "quorum")
    cluster.apply(*replicas(), namespace="quorum")
    ready = "jsonpath={.status.readyReplicas}=3"
    cluster.wait("statefulset/quorum", condition=ready, namespace="quorum", seconds=300)

    def states() -> list[object]:
        return [pod["status"] for pod in cluster.get("pods", namespace="quorum")["items"]]

    def run_schedule(node: str) -> None:
        cluster.on(node, "systemctl start kubeforge-volume-backup", seconds=600)

    before, events = states(), cluster.kubectl("-n", "quorum", "get", "events", "-o", "name")
    with concurrent.futures.ThreadPoolExecutor(3) as pool:  # Their timers all fire in the same second.
        list(pool.map(run_schedule, cluster.addresses))
    assert states() == before
    assert cluster.kubectl("-n", "quorum", "get", "events", "-o", "name") == events
    listing = json.loads(cluster.kubeforge("volumes list", "-o", "json").stdout)["volumes"]
    volumes = [volume for volume in listing if volume["pvc"].startswith("quorum/")]
    assert [volume["last_copy"]["crash_consistent"] for volume in volumes] == [True] * 3
    pauses = []
    for volume in volumes:  # The machines share this computer's clock.
        log = cluster.on(volume["node"], "journalctl -u kubeforge-volume-backup -o short-unix")
        name = volume["directory"].rpartition("/")[2]
        ((end, seconds),) = re.findall(rf"(?m)^([\d.]+) .*{name} were paused for ([\d.]+) s", log)
        pauses.append((float(end) - float(seconds), float(end)))
    print("pauses", sorted(pauses))
    assert all(first[1] < second[0] for first, second in itertools.pairwise(sorted(pauses)))
