"""A cluster in use switches to upstream's binaries and back."""

import json

import pytest

from tests import releases
from tests.e2e import busy
from tests.e2e.cluster import Cluster


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    made = Cluster(
        tmp_path_factory.mktemp("switch"), "e2e-switch", busy.inventory("e2e-switch", "10.73.0.0/24")
    )
    try:
        made.up()
        busy.start_workloads(made)
        yield made
    finally:
        made.down()


def choose(cluster, **selection):
    binaries = {"version": releases.upstream_version(), "path": str(releases.UPSTREAM)}
    busy.configure(cluster, upstream=binaries | selection)


def running(cluster):
    machines = json.loads(cluster.kubeforge("status", "-o", "json").stdout)["machines"]
    return {one["name"]: sorted(one["upstream"]) for one in machines if one["upstream"]}


def test_one_api_server_switches_after_the_risks_are_confirmed(cluster):
    choose(cluster, machines={"cp2": ["kube-apiserver"]})
    plan = cluster.kubeforge("plan", seconds=300, expect=2).stdout
    assert "switch kube-apiserver from KubeForge to upstream" in plan and "rejects the user tokens" in plan
    assert "up --yes" in cluster.kubeforge("up", seconds=300, expect=3).stderr
    busy.unnoticed(cluster, "up", "--yes")
    assert running(cluster) == {"cp2": ["kube-apiserver"]}


def test_everything_switches_to_upstream(cluster):
    choose(cluster, components=["all"])
    busy.unnoticed(cluster, "up", "--yes")
    assert [len(names) for names in running(cluster).values()] == [5, 5, 5, 2]
    busy.assert_pods_start_and_stop(cluster)


def test_everything_switches_back(cluster):
    busy.configure(cluster, upstream={})
    busy.unnoticed(cluster, "up", "--yes")
    assert running(cluster) == {}
    busy.assert_pods_start_and_stop(cluster)
