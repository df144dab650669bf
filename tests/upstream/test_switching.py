"""A cluster in use switches to upstream's binaries and back."""

import json

import pytest

from tests.e2e import busy
from tests.e2e.cluster import Cluster
from tests.support import releases


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    new_cluster = Cluster(
        tmp_path_factory.mktemp("switch"), "e2e-switch", busy.ha_inventory("e2e-switch", "10.73.0.0/24")
    )
    try:
        new_cluster.up()
        busy.start_workloads(new_cluster)
        yield new_cluster
    finally:
        new_cluster.down()


def select_upstream_components(cluster, **selection):
    binaries = {"version": releases.upstream_version(), "path": str(releases.UPSTREAM)}
    busy.update_settings(cluster, upstream=binaries | selection)


def running_upstream_components(cluster):
    machines = json.loads(cluster.kubeforge("status", "-o", "json").stdout)["machines"]
    return {machine["name"]: sorted(machine["upstream"]) for machine in machines if machine["upstream"]}


def test_one_api_server_switches_to_upstream_after_confirmation(cluster):
    select_upstream_components(cluster, machines={"cp2": ["kube-apiserver"]})
    plan = cluster.kubeforge("plan", seconds=300, expect=2).stdout
    assert "switch kube-apiserver from KubeForge to upstream" in plan and "rejects the user tokens" in plan
    assert "up --yes" in cluster.kubeforge("up", seconds=300, expect=3).stderr
    busy.run_without_disruption(cluster, "up", "--yes")
    assert running_upstream_components(cluster) == {"cp2": ["kube-apiserver"]}


def test_all_components_switch_to_upstream(cluster):
    select_upstream_components(cluster, components=["all"])
    busy.run_with_upstream_kubelets(cluster, "up", "--yes")
    assert [len(names) for names in running_upstream_components(cluster).values()] == [5, 5, 5, 2]
    busy.assert_pods_start_and_stop(cluster)


def test_all_components_switch_back_from_upstream(cluster):
    busy.update_settings(cluster, upstream={})
    busy.run_without_disruption(cluster, "up", "--yes")
    assert running_upstream_components(cluster) == {}
    busy.assert_pods_start_and_stop(cluster)
