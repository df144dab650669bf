"""The pod CIDR and the mask size change on an installed cluster under load."""

import ipaddress
import json
import shlex
from collections.abc import Iterator

import pytest

from kubeforge import errors
from tests.e2e.cluster import container, eventually
from tests.migration.loaded_cluster import FLAG, LoadedCluster, running

pytestmark = pytest.mark.long

_STATIC_POD = "/etc/kubernetes/manifests/static.json"


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LoadedCluster]:
    with running(tmp_path_factory.mktemp("pod-cidr"), pod_cidr="10.244.0.0/16") as site:
        yield site


def assert_all_in(site: LoadedCluster, cidr: str, mask: int) -> None:
    nodes = site.cluster.get("nodes")["items"]
    ranges = {node["metadata"]["name"]: ipaddress.ip_network(node["spec"]["podCIDR"]) for node in nodes}
    assert len(set(ranges.values())) == len(nodes) and not any(
        node["spec"].get("unschedulable") for node in nodes
    )
    assert all(net.subnet_of(ipaddress.ip_network(cidr)) and net.prefixlen == mask for net in ranges.values())
    for pod in site.pods().values():
        assert ipaddress.ip_address(pod["status"]["podIP"]) in ranges[pod["spec"]["nodeName"]]


def test_pod_cidr_grows_without_restarts(site: LoadedCluster) -> None:
    pods = site.pods().keys()
    site.change(pod_cidr="10.244.0.0/15")
    with site.undisturbed():
        site.up_killed_in_each_step()
    assert site.pods().keys() == pods
    assert "10.244.0.0/15" in site.cluster.on("w1", "nft list table inet kubeforge-network")


def test_pod_cidr_moves(site: LoadedCluster) -> None:
    cluster = site.cluster
    script = "trap 'sleep 2; touch /results/graceful; exit' TERM; while true; do sleep 1; done"
    spec = {
        "containers": [container("sh", "-c", script, volumeMounts=[{"name": "r", "mountPath": "/results"}])],
        "volumes": [{"name": "r", "hostPath": {"path": "/var/tmp/results", "type": "DirectoryOrCreate"}}],
    }
    pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "static", "namespace": "kube-system"}}
    manifest = shlex.quote(json.dumps(pod | {"spec": spec}))
    cluster.on("w1", f"mkdir -p $(dirname {_STATIC_POD}); echo {manifest} >{_STATIC_POD}")

    def static_address() -> str:
        arguments = ("-n", "kube-system", "get", "pod", "static-w1", "-o", "jsonpath={.status.podIP}")
        return cluster.try_kubectl(*arguments).stdout

    eventually(static_address, seconds=120, what="the static pod")
    cluster.kubectl("label", "node", "w1", "example.com/kept=yes")
    uid = cluster.get("node", "w1")["metadata"]["uid"]
    site.change(pod_cidr="172.20.0.0/16")
    assert "pod_cidr, step 3 of 3" in cluster.kubeforge("plan", expect=2, seconds=600).stdout
    refused = cluster.kubeforge("up", expect=errors.MachineError.exit_code, seconds=600)
    assert FLAG in refused.stdout + refused.stderr
    with site.undisturbed():
        site.up_killed_in_each_step(FLAG)
    assert_all_in(site, "172.20.0.0/16", 24)
    assert static_address().startswith("172.20.")
    assert cluster.get("node", "w1")["metadata"]["labels"]["example.com/kept"] == "yes"
    assert cluster.get("node", "w1")["metadata"]["uid"] == uid
    assert "graceful" in cluster.on("w1", "ls /var/tmp/results")
    assert cluster.get("csinode", "w1")["spec"]["drivers"]
    for name in cluster.addresses:
        assert "10.244." not in cluster.on(
            name, "ip address; ip route; nft list table inet kubeforge-network"
        )


def test_mask_size_reaches_existing_nodes_only_with_the_flag(site: LoadedCluster) -> None:
    pods = site.pods().keys()
    site.change(node_cidr_mask_size=25)
    assert "applies only to new nodes" in site.up()
    assert site.pods().keys() == pods
    with site.undisturbed():
        site.up(FLAG)
    assert_all_in(site, site.settings["pod_cidr"], 25)
