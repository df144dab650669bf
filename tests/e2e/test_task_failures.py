"""In every installed service, each kind of long-lived task fails once, and none stays dead."""

import base64
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.e2e.cluster import Cluster, container, copy_inventory, eventually, pod
from tests.support import task_failures

pytestmark = pytest.mark.long

NODE, RECORDS = "node1", "/var/lib/task-failures"
SERVICES = (
    *("kube-apiserver", "kube-controller-manager", "kube-scheduler", "cloud-controller-manager", "kubelet"),
    *("kube-proxy", "kube-network", "cluster-dns", "metrics-server", "metrics-relay", "node-storage"),
    *("gateway", "log-shipper"),
)
_SETTINGS = {
    "datastore": "etcd",
    "gateway": {"enabled": True},
    "monitoring": {"enabled": True},
    "metal_load_balancer": {"addresses": ["10.83.8.200-10.83.8.201"]},
    "logs": {"store": "loki", "url": "http://127.0.0.1:1"},
}


def _install(cluster: Cluster) -> None:
    source = base64.b64encode(Path(task_failures.__file__).read_bytes()).decode()
    hook = f"import task_failures; task_failures.install('{RECORDS}')"
    drop_in = f"[Service]\\nReadWritePaths={RECORDS}\\nRestartSec=100ms\\n"
    cluster.on(
        NODE,
        f"""set -e; mkdir {RECORDS}; cd /opt/kubeforge/venv/lib/python3*/site-packages
        echo {source} | base64 -d >task_failures.py; echo "{hook}" >zz_task_failures.pth
        for unit in {" ".join(SERVICES)}; do
          mkdir -p /run/systemd/system/$unit.service.d
          printf '{drop_in}' >/run/systemd/system/$unit.service.d/failures.conf
        done
        systemctl daemon-reload""",
    )


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    inventory = copy_inventory("single.yml", name="tasks", network="10.83.8.0/24")
    inventory["all"]["vars"]["kubeforge"] |= _SETTINGS
    new_cluster = Cluster(tmp_path_factory.mktemp("tasks"), "tasks", inventory)
    try:
        new_cluster.up()
        probed = container(
            "sleep",
            "infinity",
            readinessProbe={"exec": {"command": ["true"]}, "periodSeconds": 2},
            envFrom=[{"configMapRef": {"name": "kube-root-ca.crt"}}],
        )
        new_cluster.apply(pod("probed", probed), namespace="default")
        new_cluster.wait("pod/probed", condition="condition=Ready", namespace="default", seconds=120)
        _install(new_cluster)
        yield new_cluster
    finally:
        new_cluster.down()


@pytest.mark.parametrize("service", SERVICES)
def test_no_task_stays_dead_in_a_running_service(cluster: Cluster, service: str) -> None:
    record = f"{RECORDS}/{service}"
    cluster.on(NODE, f"install -m 666 /dev/null {record}; systemctl restart {service}", seconds=120)
    failed, dead, _ = eventually(
        lambda: task_failures.read(cluster.on(NODE, f"cat {record}")),
        lambda result: result[2],
        seconds=900,
        what="every kind of task has failed",
    )
    print(f"{service}: {len(failed)} kinds of tasks")
    assert failed and not dead


def test_pod_has_not_noticed(cluster: Cluster) -> None:
    cluster.wait("pod/probed", condition="condition=Ready", namespace="default", seconds=60)
    [status] = cluster.get("pod", "probed", namespace="default")["status"]["containerStatuses"]
    assert status["restartCount"] == 0
