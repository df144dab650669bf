"""A restore keeps workloads serving, and what has to stop gets its grace period. The tests run in order."""

import contextlib
import http.client
import ssl
import threading
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.e2e.cluster import (
    Cluster,
    Object,
    container,
    copy_inventory,
    eventually,
    idle_pod,
    service,
    web_deployment,
    web_server,
    workload,
)
from tests.e2e.https import HOST, https_get, tls_secret

pytestmark = pytest.mark.long
SHOP, LATER = "shop", "later"
LOG = "/var/tmp/stops"


def slow_to_stop(name: str, **spec: object) -> Object:
    """A pod on w1 that logs its starts, and its stops if it gets four seconds for them."""
    script = (
        f"trap 'sleep 4; echo stop >> /log/{name}; exit' TERM; echo start >> /log/{name}; sleep 9999 & wait"
    )
    return {
        "nodeSelector": {"kubernetes.io/hostname": "w1"},
        "containers": [container("sh", "-c", script, volumeMounts=[{"name": "log", "mountPath": "/log"}])],
        "volumes": [{"name": "log", "hostPath": {"path": LOG, "type": "DirectoryOrCreate"}}],
        **spec,
    }


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    directory = tmp_path_factory.mktemp("restore")
    inventory = copy_inventory("local.yml", name="restore", network="10.83.9.0/24")
    inventory["all"]["vars"]["kubeforge"]["datastore"] = "sqlite"
    groups = inventory["all"]["children"]
    del groups["load_balancer"]
    groups["control_plane"]["hosts"] = {"cp1": groups["control_plane"]["hosts"]["cp1"]}
    cluster = Cluster(directory, "restore", inventory)
    try:
        cluster.up()
        cluster.kubectl("create", "namespace", SHOP)
        backend = {"service": {"name": "web", "port": {"number": 80}}}
        rule = {"host": HOST, "http": {"paths": [{"path": "/", "pathType": "Prefix", "backend": backend}]}}
        claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "10Mi"}}}
        idle = {"terminationGracePeriodSeconds": 0, "containers": [container("sleep", "infinity")]}
        server = web_server(lifecycle={"preStop": {"sleep": {"seconds": 5}}})
        cluster.apply(
            web_deployment("web", 2, containers=[server], terminationGracePeriodSeconds=7),
            service("web"),
            tls_secret(directory),
            {
                "apiVersion": "networking.k8s.io/v1",
                "kind": "Ingress",
                "metadata": {"name": "web"},
                "spec": {"tls": [{"hosts": [HOST], "secretName": "web"}], "rules": [rule]},
            },
            workload(
                "StatefulSet",
                "db",
                slow_to_stop("db"),
                volumeClaimTemplates=[{"metadata": {"name": "data"}, "spec": claim}],
            ),
            workload("DaemonSet", "agent", idle),
            namespace=SHOP,
        )
        wait_for_rollouts(cluster)
        cluster.apply(idle_pod("bare"), namespace=SHOP)
        cluster.wait("pod/bare", condition="condition=Ready", namespace=SHOP, seconds=120)
        cluster.kubeforge("backup", str(backup_of(cluster)))
        yield cluster
    finally:
        cluster.down()


def backup_of(cluster: Cluster) -> Path:
    return cluster.inventory.with_name("backup.tar")


def wait_for_rollouts(cluster: Cluster) -> None:
    for name in ("deployment/web", "statefulset/db", "daemonset/agent"):
        cluster.kubectl("-n", SHOP, "rollout", "status", name, seconds=240)


def replace_pods(cluster: Cluster, selector: str) -> None:
    cluster.kubectl("-n", SHOP, "delete", "pods", "-l", selector)
    cluster.wait(
        "statefulset/db", condition="jsonpath={.status.readyReplicas}=1", namespace=SHOP, seconds=120
    )
    wait_for_rollouts(cluster)


def containers(cluster: Cluster, selector: str) -> set[str]:
    pods = cluster.get("pods", "-l", selector, namespace=SHOP)["items"]
    return {status["containerID"] for pod in pods for status in pod["status"]["containerStatuses"]}


def log_of(cluster: Cluster, name: str) -> list[str]:
    return cluster.on("w1", "cat", f"{LOG}/{name}").split()


def restore(cluster: Cluster) -> str:
    output = cluster.kubeforge("restore", str(backup_of(cluster)), "--yes", seconds=600).stdout
    print(output)
    return output


@contextlib.contextmanager
def no_failed_requests(cluster: Cluster) -> Iterator[None]:
    """Send requests to the Ingress's address and to the gateway of each worker."""
    context = ssl.create_default_context(cafile=str(cluster.inventory.with_name("ca.crt")))
    status = cluster.get("ingress", "web", namespace=SHOP)["status"]
    addresses = [status["loadBalancer"]["ingress"][0]["ip"], cluster.addresses["w1"], cluster.addresses["w2"]]
    stop, responses = threading.Event(), Counter[str]()

    def request(address: str) -> str:
        try:
            response = https_get(address, context)
        except (OSError, http.client.HTTPException) as error:
            response = repr(error)
        return "ok" if response.startswith("web-") else f"{address}: {response}"

    def load() -> None:
        while not stop.wait(0.1):
            responses.update(map(request, addresses))

    eventually(lambda: set(map(request, addresses)), lambda results: results == {"ok"}, what="the Ingress")
    thread = threading.Thread(target=load)
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join()
    print(responses)
    assert responses.keys() == {"ok"}, responses


def test_restore_loses_no_request_and_stops_new_workloads_one_pod_at_a_time(cluster: Cluster) -> None:
    cluster.kubectl("-n", SHOP, "set", "env", "deployment/web", "VERSION=2")
    cluster.kubectl("create", "namespace", LATER)
    cluster.apply(workload("Deployment", "extra", slow_to_stop("extra"), replicas=2), namespace=LATER)
    replace_pods(cluster, "app in (db,agent)")
    cluster.kubectl("-n", LATER, "rollout", "status", "deployment/extra", seconds=120)
    before = containers(cluster, "app!=web")
    with no_failed_requests(cluster):
        output = restore(cluster)
        wait_for_rollouts(cluster)
    assert "rolls back  Deployment shop/web" in output and "stops       Deployment later/extra" in output
    assert "VERSION" not in cluster.kubectl("-n", SHOP, "get", "deployment/web", "-o", "yaml")
    assert containers(cluster, "app!=web") == before
    assert log_of(cluster, "extra") == ["start", "start", "stop", "stop"]
    cluster.wait(f"namespace/{LATER}", condition="delete", seconds=120)


def test_restore_keeps_the_pods_while_the_api_is_down(cluster: Cluster) -> None:
    before = containers(cluster, "app!=web")
    with no_failed_requests(cluster):
        cluster.on("cp1", "systemctl", "stop", "kube-apiserver")
        restore(cluster)
    assert containers(cluster, "app!=web") == before


def test_without_the_present_data_a_pod_stops_gracefully_before_its_successor_starts(
    cluster: Cluster,
) -> None:
    earlier = log_of(cluster, "db")
    cluster.on("cp1", "systemctl stop kube-apiserver && rm /var/lib/kube-apiserver/state.db*")
    assert "the datastore is down or lost" in restore(cluster)
    log = eventually(
        lambda: log_of(cluster, "db")[len(earlier) :], lambda lines: len(lines) > 1, what="the backup's db-0"
    )
    assert log == ["stop", "start"]
    wait_for_rollouts(cluster)


def test_restore_goes_ahead_without_a_dead_worker_which_catches_up(cluster: Cluster) -> None:
    cluster.power_off("w2")
    assert "w2 is unreachable" in restore(cluster)
    cluster.power_on("w2")
    eventually(
        lambda: cluster.kubeforge("status", expect=None),
        lambda status: status.returncode == 0,
        seconds=240,
        what="a healthy cluster",
    )
    wait_for_rollouts(cluster)
