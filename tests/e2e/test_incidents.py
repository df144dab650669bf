"""`status` and the dashboard on an installed single-node cluster: their data, and the causes of incidents."""

import contextlib
import json
import re
import shlex
import subprocess
import urllib.request
from collections.abc import Callable, Iterator

import pytest

from tests.e2e.cluster import (
    Cluster,
    Object,
    container,
    copy_inventory,
    eventually,
    free_network_prefix,
    kubeforge_command,
    pod,
)

_VOLUMES = "/var/lib/kubeforge/volumes"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    inventory = copy_inventory("single.yml", name="e2e-incidents", network=f"{free_network_prefix()}.0/24")
    inventory["all"]["vars"]["kubelet"] = {"config": {"volumeStatsAggPeriod": "5s"}}
    inventory["all"]["vars"]["kubeforge"]["backup"] = {"volumes": True}
    single = Cluster(tmp_path_factory.mktemp("incidents"), "e2e-incidents", inventory)
    environment = pytest.MonkeyPatch()
    environment.setenv("KUBEFORGE_PASSPHRASE", "correct horse battery staple")
    try:
        single.up()
        spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "16Mi"}}}
        claim = {
            "apiVersion": "v1",
            "kind": "PersistentVolumeClaim",
            "metadata": {"name": "data"},
            "spec": spec,
        }
        script = "head -c 5242880 /dev/urandom >/data/rows; sync; touch /data/done; exec sleep infinity"
        main = container("sh", "-c", script, volumeMounts=[{"name": "data", "mountPath": "/data"}])
        database = pod("db", main, volumes=[{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}])
        large = pod("large", container("sleep", "infinity", resources={"requests": {"cpu": "999"}}))
        single.apply(claim, database, large, namespace="default")
        eventually(lambda: single.on("node1", f"ls {_VOLUMES}/pvc-*/done", expect=None), what="the data")
        yield single
    finally:
        single.down()
        environment.undo()


@contextlib.contextmanager
def dashboard(cluster: Cluster) -> Iterator[Callable[..., Object]]:
    command = [*kubeforge_command(), "dashboard", "--no-browser", "-i", str(cluster.inventory)]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as server:
        try:
            url = server.stdout.readline().split()[-1]

            def fetch(name: str, method: str = "GET") -> Object:
                request = urllib.request.Request(url + name, method=method)
                with urllib.request.urlopen(request, timeout=30) as response:
                    return json.loads(response.read() or "{}")

            yield fetch
        finally:
            server.terminate()


def findings(cluster: Cluster, expect: int) -> list[Object]:
    return json.loads(cluster.kubeforge("status", "-o", "json", expect=expect).stdout)["findings"]


def worst_problem(cluster: Cluster) -> Object:
    """Return the first problem of an unhealthy cluster, which the dashboard must show first too."""
    with dashboard(cluster) as fetch:
        print(cluster.kubeforge("status", expect=8).stdout)
        worst = findings(cluster, expect=8)[0]
        shown = eventually(lambda: fetch("data"), lambda data: data["machines"], what="the machines")
    assert (shown["problems"][0]["cause"], shown["problems"][0]["remedy"]) == (
        worst["cause"],
        worst["remedy"],
    )
    return worst


def apply_remedy(cluster: Cluster, problem: Object) -> None:
    _, verb, *arguments = shlex.split(re.findall(r"`(.*?)`", problem["remedy"])[0])
    cluster.kubeforge(verb, *arguments)
    eventually(lambda: cluster.kubeforge("status", expect=None).returncode == 0, what="a healthy status")


def test_dashboard_shows_machines_drift_backups_volumes_and_certificates(cluster: Cluster) -> None:
    unit = "/etc/systemd/system/kube-scheduler.service"
    cluster.on("node1", f"cp -p {unit} /run/unit && echo '# drift' >>{unit}")
    with dashboard(cluster) as fetch:
        fetch("compare", "POST")
        data = eventually(
            lambda: fetch("data"),
            lambda data: data["machines"] and data["reasons"]["nodes"] and data["comparison"]["time"],
            seconds=180,
            what="machines, reasons and the comparison",
        )
        (_, load), *_ = eventually(lambda: fetch("load"), seconds=120, what="the load")
    cluster.on("node1", f"cp -p /run/unit {unit}")
    assert [node["name"] for node in data["nodes"]] == list(load) == ["node1"]
    assert (data["machines"]["node1"]["problem"], data["machines"]["node1"]["down"]) == ("", [])
    assert any("# drift" in item["diff"] for item in data["comparison"]["items"]), data["comparison"]
    assert data["backup"]["file"].startswith("node1:/") and not data["differences"]
    assert [volume["pvc"] for volume in data["backup"]["volumes"]] == ["default/data"]
    assert any("apiserver.crt" in certificate["what"] for certificate in data["certificates"])
    (reasons,) = data["reasons"]["nodes"].values()
    assert "Insufficient cpu" in reasons["node1"]
    causes = [item["cause"] for item in findings(cluster, expect=0)]
    assert causes[0].startswith("Pod large in the namespace default cannot be scheduled")
    assert [item["cause"] for item in data["problems"]] == causes


def test_list_and_metrics_have_the_volumes_own_usage(cluster: Cluster) -> None:
    (volume,) = json.loads(cluster.kubeforge("volumes list", "-o", "json").stdout)["volumes"]
    assert 5 << 20 <= volume["used_bytes"] < 6 << 20
    used = re.compile(r"^kubelet_volume_stats_used_bytes\{.*\} (\S+)$", re.MULTILINE)
    eventually(
        lambda: used.findall(cluster.kubectl("get", "--raw", "/api/v1/nodes/node1/proxy/metrics")),
        lambda values: values and 5 << 20 <= float(values[0]) < 6 << 20,
        what="the volume's usage",
    )


def test_stopped_containerd_is_named_with_the_command_that_starts_it(cluster: Cluster) -> None:
    cluster.on("node1", "systemctl stop containerd")
    worst = worst_problem(cluster)
    assert worst["cause"] == "containerd is not running on node1."
    apply_remedy(cluster, worst)


def test_missing_data_disk_is_named_and_the_driver_recovers_after_the_mount(cluster: Cluster) -> None:
    cluster.kubectl("delete", "pod", "db", "-n", "default")
    # The disk is a symlink that leads nowhere until its mount has failed, and with it the driver.
    cluster.on(
        "node1",
        f"systemctl stop node-storage && mv {_VOLUMES} /var/lib/data && mkdir {_VOLUMES} && "
        f"ln -s /nowhere/disk /var/lib/disk && echo '/var/lib/disk {_VOLUMES} none bind,nofail' >>/etc/fstab "
        "&& systemctl daemon-reload && ! systemctl start node-storage && ln -sfn /var/lib/data /var/lib/disk",
    )
    assert f"node1: {_VOLUMES} is not mounted" in cluster.kubeforge("doctor", expect=4).stderr
    worst = worst_problem(cluster)
    assert worst["cause"] == f"On node1, {_VOLUMES} is not mounted, and has the data of node-storage."
    assert worst["affects"] == ["PVC default/data"]
    apply_remedy(cluster, worst)
