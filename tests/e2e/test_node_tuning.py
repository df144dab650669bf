"""Settings for GPU, database and router users, from the inventory to the container.

The device plugin, the DRA driver, the scheduler extender and the router run on this computer.
"""

import contextlib
import http.server
import json
import os
import shutil
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.component.kubelet import claim_driver, device_plugin
from tests.component.netns import Namespaces
from tests.e2e.cluster import (
    ON_THIS_DISK,
    REPOSITORY,
    Cluster,
    Object,
    container,
    copy_inventory,
    eventually,
    idle_pod,
    pod,
    run,
    service,
    web_deployment,
)
from tests.support.bird import Bird

HERE, ROUTER, WORKER = "10.87.0.1", "10.87.0.2", "10.87.0.21"
EXTENDER_PORT = 18888
LICENCE = "example.com/licence"
SCHEDULER = {
    "plugins": ["rack-budget"],
    "config": {
        "profiles": [
            {
                "plugins": {"multiPoint": {"enabled": [{"name": "RackBudget"}]}},
                "pluginConfig": [{"name": "RackBudget", "args": {"cpus": 1}}],
            }
        ],
        "extenders": [
            {
                "urlPrefix": f"http://{HERE}:{EXTENDER_PORT}",
                "filterVerb": "filter",
                "managedResources": [{"name": LICENCE, "ignoredByScheduler": True}],
            }
        ],
    },
}
TUNED = {
    "max_pods": 77,
    "reserved_system_cpus": "0",
    "cpu_manager_policy": "static",
    "topology_manager_policy": "best-effort",
    "shutdown_grace_period": "30s",
}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    if len(os.sched_getaffinity(0)) < 2:
        pytest.skip("a processor for one container alone needs a second for all others")
    directory = tmp_path_factory.mktemp("tuned")
    shutil.copytree(REPOSITORY / "examples/scheduler-plugin", directory / "rack-budget")
    inventory = copy_inventory("single.yml", name="e2e-tuned", network="10.87.0.0/24")
    inventory["all"]["vars"]["kubeforge"] |= {
        "scheduler": SCHEDULER,
        "feature_gates": {"GenericWorkload": True},
        "component_flags": {"kube-scheduler": {"kube-api-qps": "500"}},
        "metal_load_balancer": {"addresses": ["10.87.1.0/28"]},
        "network": {
            "bgp": {
                "asn": 64512,
                "peers": [{"address": ROUTER, "asn": 64513}],
                "announce": ["load_balancers", "pods"],
            }
        },
    }
    groups = inventory["all"]["children"]
    groups["control_plane"]["hosts"]["node1"]["kubeforge_node_labels"] = {"example.com/rack": "a"}
    groups["workers"] = {"hosts": {"w1": {"ansible_host": WORKER, "kubelet": ON_THIS_DISK | TUNED}}}
    new_cluster = Cluster(directory, "e2e-tuned", inventory)
    try:
        new_cluster.up()
        yield new_cluster
    finally:
        new_cluster.down()


@pytest.fixture(autouse=True)
def no_pods_are_left(cluster: Cluster) -> Iterator[None]:
    yield
    cluster.kubectl("delete", "deployments,pods", "--all", seconds=120)


def pod_with_limits(name: str, limits: dict[str, str], **spec: object) -> Object:
    return pod(name, container("sleep", "infinity", resources={"limits": limits}), **spec)


def start_pods_and_wait(cluster: Cluster, *pods: Object) -> None:
    cluster.apply(*pods, namespace="default")
    cluster.wait(
        *(f"pod/{obj['metadata']['name']}" for obj in pods), condition="condition=Ready", seconds=120
    )


def exec_in_pod(cluster: Cluster, name: str, script: str) -> str:
    return cluster.kubectl("exec", name, "--", "sh", "-c", script).strip()


def wait_for_unschedulable_reason(cluster: Cluster, name: str, expected: str) -> None:
    def reason() -> str:
        return cluster.kubectl("get", "pod", name, "-o", "jsonpath={.status.conditions[0].message}")

    eventually(reason, lambda text: expected in text, what=f"why {name} waits")


def test_per_machine_kubelet_settings_apply_and_exclusive_cpu_is_kept(cluster: Cluster) -> None:
    def allowed_cpus(name: str) -> str:
        return exec_in_pod(cluster, name, "grep Cpus_allowed_list /proc/self/status").split()[-1]

    max_pods = [cluster.get("node", name)["status"]["allocatable"]["pods"] for name in ("node1", "w1")]
    assert max_pods == ["110", "77"]
    start_pods_and_wait(cluster, idle_pod("shares"), pod_with_limits("alone", {"cpu": "1", "memory": "32Mi"}))
    exclusive_cpus = allowed_cpus("alone")
    assert exclusive_cpus.isdigit() and exclusive_cpus != "0"
    cluster.on("w1", "systemctl", "restart", "kubelet")
    start_pods_and_wait(cluster, idle_pod("later"))
    state = json.loads(cluster.on("w1", "cat", "/var/lib/kubelet/cpu_manager_state"))
    assert [entry["main"] for entry in state["entries"].values()] == [exclusive_cpus]
    assert allowed_cpus("alone") == exclusive_cpus
    assert allowed_cpus("later") == allowed_cpus("shares") == state["defaultCpuSet"] != exclusive_cpus


def test_pod_gets_device_from_device_plugin(cluster: Cluster) -> None:
    directory = Path(f"/proc/{cluster.init_pid('w1')}/root/var/lib/kubelet/device-plugins")
    plugin = device_plugin.DevicePlugin(directory, {"card0": "Healthy"}, Path("/etc/kubeforge"))
    plugin.start()
    try:
        start_pods_and_wait(cluster, pod_with_limits("renders", {device_plugin.RESOURCE: "1"}))
        script = f"echo ${device_plugin.VARIABLE}; ls /tools/machine.json; head -c 3 /dev/card0 | wc -c"
        assert exec_in_pod(cluster, "renders", script).split() == ["card0", "/tools/machine.json", "3"]
        cluster.apply(pod_with_limits("second", {device_plugin.RESOURCE: "1"}), namespace="default")
        wait_for_unschedulable_reason(cluster, "second", f"Insufficient {device_plugin.RESOURCE}")
    finally:
        plugin.stop()


def test_resource_claim_is_created_allocated_prepared_and_released(cluster: Cluster) -> None:
    def resource(kind: str, **spec: object) -> Object:
        return {"apiVersion": "resource.k8s.io/v1", "kind": kind, "metadata": {"name": "cards"}, "spec": spec}

    name = claim_driver.NAME
    devices = [{"name": f"card{n}", "attributes": {"memory": {"int": 80 - 70 * n}}} for n in (1, 0)]
    selector = {"cel": {"expression": f"device.attributes['{name}'].memory > 40"}}
    request = {"name": "big", "exactly": {"deviceClassName": "cards", "selectors": [selector]}}
    pool = {"name": "p", "generation": 1, "resourceSliceCount": 1}
    painter = pod(
        "painter",
        container("sleep", "infinity", resources={"claims": [{"name": "gpu"}]}),
        resourceClaims=[{"name": "gpu", "resourceClaimTemplateName": "cards"}],
    )
    driver = claim_driver.ClaimDriver(Path("/var/lib/kubelet"), f"/proc/{cluster.init_pid('w1')}/root")
    driver.start()
    try:
        eventually(
            lambda: driver.registration_statuses and driver.registration_statuses[-1].plugin_registered,
            what="the driver's registration",
        )
        cluster.apply(
            resource("DeviceClass"),
            resource("ResourceSlice", driver=name, nodeName="w1", pool=pool, devices=devices),
            resource("ResourceClaimTemplate", spec={"devices": {"requests": [request]}}),
            namespace="default",
        )
        start_pods_and_wait(cluster, painter)
        (claim,) = cluster.get("resourceclaims", namespace="default")["items"]
        assert [entry["device"] for entry in claim["status"]["allocation"]["devices"]["results"]] == ["card0"]
        cluster.kubectl("delete", "pod", "painter")
        eventually(lambda: not cluster.get("resourceclaims")["items"], what="the claim's end")
        calls = [(method, claim["metadata"]["name"]) for method in ("prepare", "unprepare")]
        eventually(lambda: driver.calls, lambda actual: actual == calls, what="the driver's calls")
    finally:
        driver.stop()


class Extender(http.server.BaseHTTPRequestHandler):
    """A scheduler extender that rejects every node for lack of a license."""

    def do_POST(self) -> None:
        request = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        failed = {node["metadata"]["name"]: "no licence is left" for node in request["Nodes"]["items"]}
        response = json.dumps({"Nodes": {"items": []}, "FailedNodes": failed}).encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(response)))
        self.end_headers()
        self.wfile.write(response)


def test_scheduler_uses_configured_plugin_extender_and_flags(cluster: Cluster) -> None:
    in_the_rack = {"nodeSelector": {"example.com/rack": "a"}, "tolerations": [{"operator": "Exists"}]}
    with http.server.ThreadingHTTPServer((HERE, EXTENDER_PORT), Extender) as extender:
        threading.Thread(target=extender.serve_forever, daemon=True).start()
        try:
            pods = (
                pod_with_limits("hungry", {"cpu": "1100m"}, **in_the_rack),
                pod_with_limits("licensed", {LICENCE: "1"}),
            )
            cluster.apply(*pods, namespace="default")
            wait_for_unschedulable_reason(cluster, "hungry", "racks whose budget is used up")
            wait_for_unschedulable_reason(cluster, "licensed", "no licence is left")
        finally:
            extender.shutdown()
    assert "--kube-api-qps" in cluster.on("node1", "journalctl", "--unit", "kube-scheduler")


def test_pod_group_is_scheduled_only_when_gang_is_complete(cluster: Cluster) -> None:
    spec = {"schedulingPolicy": {"gang": {"minCount": 2}}}
    group = {"apiVersion": "scheduling.k8s.io/v1beta1", "kind": "PodGroup", "metadata": {"name": "pair"}}
    first, second = (idle_pod(name, schedulingGroup={"podGroupName": "pair"}) for name in ("first", "second"))
    cluster.apply(group | {"spec": spec}, first, namespace="default")
    start_pods_and_wait(cluster, idle_pod("alone"))
    assert "nodeName" not in cluster.get("pod", "first")["spec"]
    start_pods_and_wait(cluster, first, second)


@contextlib.contextmanager
def bgp_router(directory: Path) -> Iterator[Bird]:
    """An extra machine on the cluster's network that only has the routes it learns over BGP."""
    spaces = Namespaces()
    bird = Bird(spaces.add("router"), directory)
    (directory / "bird.conf").write_text(
        f"router id {ROUTER}; protocol device {{ }} protocol kernel {{ ipv4 {{ export all; }}; }}\n"
        f"protocol bgp {{ local as 64513; neighbor {WORKER} as 64512;\n"
        "  ipv4 { import all; export none; }; }\n"
    )
    bridge = json.loads(run("ip", "-json", "route", "get", WORKER).stdout)[0]["dev"]
    try:
        pair = ("type", "veth", "peer", "name", "eth0", "netns", bird.space.name)
        run("ip", "link", "add", "e2e-router", "master", bridge, "up", *pair)
        bird.space.ip(f"address add {ROUTER}/24 dev eth0", "link set eth0 up")
        bird.start()
        yield bird
    finally:
        bird.stop()
        spaces.close()


def test_bgp_router_learns_routes_to_pods_and_services(cluster: Cluster, tmp_path: Path) -> None:
    cluster.apply(web_deployment("web", 1), service("web", type="LoadBalancer"), namespace="default")
    cluster.kubectl("rollout", "status", "deployment/web", "--timeout=90s", seconds=100)
    cluster.wait("service/web", condition="jsonpath={.status.loadBalancer.ingress[0].ip}")
    address = cluster.get("service", "web")["status"]["loadBalancer"]["ingress"][0]["ip"]
    (web,) = cluster.get("pods")["items"]
    expected = dict.fromkeys((f"{address}/32", cluster.get("node", "w1")["spec"]["podCIDR"]), WORKER)
    with bgp_router(tmp_path) as bird:
        eventually(bird.routes, lambda routes: routes == expected, seconds=120, what="the router's routes")
        curl = ("ip", "netns", "exec", bird.space.name, "curl", "-s", "--noproxy", "*", "-m", "2")
        for target in (address, f"{web['status']['podIP']}:9376"):
            response = eventually(lambda target=target: run(*curl, target, expect=None).stdout, what=target)
            assert response.strip() == web["metadata"]["name"]


def test_graceful_node_shutdown_terminates_pods_cleanly(cluster: Cluster) -> None:
    script = "trap 'echo saved > /dev/termination-log; exit 0' TERM; while :; do sleep 0.2; done"
    start_pods_and_wait(
        cluster, pod("database", container("sh", "-c", script), terminationGracePeriodSeconds=20)
    )
    cluster.on("w1", "systemd-run", "systemctl", "poweroff")
    status = eventually(
        lambda: cluster.get("pod", "database")["status"],
        lambda status: status["phase"] != "Running",
        what="the pod's end",
    )
    assert status["phase"] == "Succeeded"
    assert "DisruptionTarget" in {condition["type"] for condition in status["conditions"]}
    assert status["containerStatuses"][0]["state"]["terminated"]["message"] == "saved\n"
