"""No command harms a workload whose clients keep asking, and a change that fails its checks is reverted."""

import contextlib
import http.client
import json
import shutil
import sys
import threading
from collections import Counter

import pytest
import yaml

from tests.e2e.cluster import (
    REPOSITORY,
    ROLLOUT_SECONDS,
    Cluster,
    container,
    copy_inventory,
    eventually,
    run,
    service,
    web_deployment,
    workload,
)
from tests.e2e.killing import kill_at_random_step
from tests.e2e.renumbering import Network

pytestmark = pytest.mark.long

PREFIX, SHOP = "10.83.31", "shop"
ADDRESS = f"{PREFIX}.100"
TAINT = {"kubeforge_node_taints": ["dedicated=batch:NoExecute"]}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    inventory = copy_inventory("single.yml", name="changes", network=f"{PREFIX}.0/24")
    workers = {f"w{number}": {"ansible_host": f"{PREFIX}.2{number}"} for number in (1, 2)}
    inventory["all"]["children"]["workers"] = {"hosts": workers}
    inventory["all"]["vars"]["kubeforge"] |= {
        "network": {"mode": "vxlan"},
        "gateway": {"enabled": True},
        "metal_load_balancer": {"addresses": [f"{ADDRESS}-{PREFIX}.109"]},
        "metrics_server": False,
    }
    cluster = Cluster(tmp_path_factory.mktemp("changes"), "changes", inventory)
    try:
        cluster.up()
        cluster.kubectl("create", "namespace", SHOP)
        backend = {"defaultBackend": {"service": {"name": "web", "port": {"number": 80}}}}
        ingress = {"apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "metadata": {"name": "web"}}
        budget = {"apiVersion": "policy/v1", "kind": "PodDisruptionBudget", "metadata": {"name": "web"}}
        cluster.apply(
            web_deployment("web", 2),
            service("web"),
            ingress | {"spec": backend},
            budget | {"spec": {"minAvailable": 1, "selector": {"matchLabels": {"app": "web"}}}},
            namespace=SHOP,
        )
        cluster.kubectl("rollout", "status", "deployment/web", "-n", SHOP, seconds=180)
        wait_for_responses()
        yield cluster
    finally:
        cluster.down()


def request() -> str:
    try:
        with contextlib.closing(http.client.HTTPConnection(ADDRESS, timeout=5)) as connection:
            connection.request("GET", "/")
            return str(connection.getresponse().status)
    except (OSError, http.client.HTTPException) as error:
        return repr(error)


def wait_for_responses() -> None:
    eventually(lambda: {request() for _ in range(6)}, {"200"}.__eq__, seconds=120, what="the Ingress")


@contextlib.contextmanager
def no_failed_request():
    stop, responses = threading.Event(), Counter[str]()

    def ask():
        while not stop.wait(0.1):
            responses[request()] += 1

    thread = threading.Thread(target=ask)
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join()
    print(responses)
    assert list(responses) == ["200"]


@contextlib.contextmanager
def edited(cluster, hosts=(), *, keep=False, **settings):
    """Change settings, and the variables of workers."""
    original = cluster.inventory.read_text()
    content = yaml.safe_load(original)
    for name, values in settings.items():
        content["all"]["vars"]["kubeforge"][name] |= values
    for name, values in dict(hosts).items():
        content["all"]["children"]["workers"]["hosts"][name] |= values
    cluster.inventory.write_text(yaml.safe_dump(content, sort_keys=False))
    try:
        yield
    finally:
        if not keep:
            cluster.inventory.write_text(original)


def kubeforge(cluster, *arguments, expect=0, source=REPOSITORY):
    command = [sys.executable, "-P", "-m", "kubeforge", *arguments, "-i", cluster.inventory]
    result = run(*command, seconds=ROLLOUT_SECONDS, expect=expect, environment={"PYTHONPATH": str(source)})
    print(f"$ kubeforge {' '.join(arguments)}\n{result.stdout}{result.stderr}")
    return result.stdout + result.stderr


def tunnel_ports(cluster):
    links = (cluster.on(name, "ip -j -d link show kubeforge.1") for name in cluster.addresses)
    return {json.loads(text)[0]["linkinfo"]["info_data"]["port"] for text in links}


def releases(cluster):
    return {
        json.loads(cluster.on(name, "cat /etc/kubeforge/machine.json"))["release"]
        for name in cluster.addresses
    }


def next_release(directory, path, old, new):
    """Return a copy of this checkout with one change."""
    for name in run("git", "-C", REPOSITORY, "ls-files", "-z", ":!tests", ":!docs").stdout.split("\0")[:-1]:
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy2(REPOSITORY / name, directory / name)
    text = (directory / path).read_text()
    assert old in text
    (directory / path).write_text(text.replace(old, new, 1))
    return directory


def nodes_of(cluster, app):
    pods = cluster.get("pods", "-l", f"app={app}", namespace=SHOP)["items"]
    return {pod["metadata"]["name"]: pod["spec"].get("nodeName") for pod in pods}


def test_rotation_leaves_a_refused_taint_alone_and_is_not_forgotten_when_killed(cluster):
    with edited(cluster, dict.fromkeys(("w1", "w2"), TAINT)), no_failed_request():
        assert "shop/web" in kubeforge(cluster, "up", expect=4)
        kill_at_random_step(cluster, "rotate", "front-proxy-ca", steps=3, after="2 of 3")
        assert "kubeforge rotate front-proxy-ca" in kubeforge(cluster, "status", expect=8)
        assert "does not apply: the taints of w1" in kubeforge(cluster, "rotate", "front-proxy-ca")
    assert not any(cluster.get("node", name)["spec"].get("taints") for name in ("w1", "w2"))
    kubeforge(cluster, "status")


def test_new_no_execute_taint_moves_one_replica_at_a_time(cluster):
    cluster.kubectl("drain", "w2", "--timeout=60s", seconds=70)
    cluster.kubectl("rollout", "status", "deployment/web", "-n", SHOP)
    cluster.kubectl("uncordon", "w2")
    assert list(nodes_of(cluster, "web").values()) == ["w1", "w1"]
    with edited(cluster, {"w1": TAINT}), no_failed_request():
        kubeforge(cluster, "up")
    assert list(nodes_of(cluster, "web").values()) == ["w2", "w2"]
    kubeforge(cluster, "up")


def test_removal_keeps_a_quorum_and_its_cordon_ends_when_it_is_abandoned(cluster):
    probe = {"exec": {"command": ["sh", "-c", "! test -e /dev/shm/unready"]}, "periodSeconds": 1}
    main = container("sleep", "infinity", readinessProbe=probe)
    quorum = workload(
        "StatefulSet", "q", {"terminationGracePeriodSeconds": 15, "containers": [main]}, replicas=1
    )
    for count, cordoned in ((1, "w1"), (3, "w2")):  # q-0 runs on w2, and the others on w1.
        cluster.kubectl("cordon", cordoned)
        quorum["spec"]["replicas"] = count
        cluster.apply(quorum, namespace=SHOP)
        cluster.kubectl("rollout", "status", "statefulset/q", "-n", SHOP, seconds=120)
        cluster.kubectl("uncordon", cordoned)
    with no_failed_request():
        cluster.kubectl("exec", "q-0", "-n", SHOP, "--", "sh", "-c", ": > /dev/shm/unready")
        cluster.wait("pod/q-0", condition="condition=Ready=false", namespace=SHOP)
        assert "StatefulSet shop/q" in kubeforge(cluster, "remove", "w1", "--yes", expect=4)
        assert nodes_of(cluster, "q") == {"q-0": "w2", "q-1": "w1", "q-2": "w1"}
        cluster.kubectl("exec", "q-0", "-n", SHOP, "--", "rm", "/dev/shm/unready")
        cluster.wait("pod/q-0", condition="condition=Ready", namespace=SHOP)
        kubeforge(cluster, "remove", "w1", "--yes", "--timeout=2s", expect=8)
        assert "kubeforge remove w1" in kubeforge(cluster, "status", expect=8)
        kubeforge(cluster, "up")
    assert not cluster.get("node", "w1")["spec"].get("unschedulable")
    cluster.kubectl("delete", "statefulset/q", "-n", SHOP)


def test_tunnel_port_that_a_firewall_drops_is_reverted_on_all_nodes(cluster):
    rules = "add table ip outside; add chain ip outside in { type filter hook input priority -10; }"
    for name in ("w1", "w2"):
        cluster.on(name, f"nft '{rules}; add rule ip outside in udp dport 4790 drop'")
    with edited(cluster, network={"vxlan_port": 4790}):
        assert "has to reach all nodes at once" in kubeforge(cluster, "up", "--limit", "w1,node1", expect=64)
        assert "the previous configuration is restored on node1, w1, w2" in kubeforge(cluster, "up", expect=8)
    assert tunnel_ports(cluster) == {8472}
    wait_for_responses()


def test_tunnel_port_changes_on_all_nodes(cluster):
    with edited(cluster, network={"vxlan_port": 4791}, keep=True):
        assert "close_ports: done" in kubeforge(cluster, "up")
    assert tunnel_ports(cluster) == {4791}
    wait_for_responses()
    kubeforge(cluster, "plan")


def test_gateway_moves_to_another_port_without_a_failed_request(cluster):
    with edited(cluster, gateway={"http_port": 8080}, keep=True), no_failed_request():
        kubeforge(cluster, "up")
    eventually(lambda: not cluster.on("w1", "ss -Hltn sport = :80"), what="the end of the previous port")
    kubeforge(cluster, "plan")


def test_release_that_fails_a_probe_is_reverted(cluster, tmp_path):
    flags = "__kube_apiserver_flags:\n"
    broken = f"{flags}  disable-admission-plugins: ServiceAccount\n"
    source, before = (
        next_release(tmp_path, "roles/kube_apiserver/vars/main.yml", flags, broken),
        releases(cluster),
    )
    with no_failed_request():
        output = kubeforge(cluster, "up", expect=8, source=source)
    assert "a new pod gets no service account token" in output and "is restored on node1" in output
    assert releases(cluster) == before
    kubeforge(cluster, "status")


def test_rollback_returns_to_the_gateways_previous_port(cluster, tmp_path):
    source = next_release(tmp_path, "roles/gateway/defaults/main.yml", "---\n", "---\n# Changed.\n")
    with edited(cluster, gateway={"http_port": 8081}):
        with no_failed_request():
            kubeforge(cluster, "up", source=source)
        kubeforge(cluster, "rollback", "--yes", source=source)
    wait_for_responses()
    kubeforge(cluster, "up")


def test_control_plane_moves_although_a_worker_is_dead(cluster):
    network = Network(cluster)
    try:
        network.renumber(node1=31, w2=32)
        cluster.power_off("w2")
        assert "kubeforge up --limit '!w2'" in kubeforge(cluster, "up", expect=4)
        assert "Outside --limit, w2" in kubeforge(cluster, "up", "--limit", "!w2")
        cluster.wait("node/node1", "node/w1", condition="condition=Ready")
    finally:
        cluster.inventory.write_text(network.original)
