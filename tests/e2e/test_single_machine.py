"""A single-node cluster with the embedded datastore, installed in two attempts."""

import re
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml

from tests.e2e import two_families
from tests.e2e.cluster import IMAGE, Cluster, copy_inventory, eventually, run, service, web_deployment
from tests.e2e.restoring import restore_and_expire_watches

pytestmark = pytest.mark.long  # `test-distributions` runs these tests on other releases.

RUNTIMES = {"shim": {"path": "/usr/bin/containerd-shim-runc-v2", "overhead": {"memory": "8Mi"}}}


@pytest.fixture(scope="module")
def single_node_cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    directory = tmp_path_factory.mktemp("one")
    (directory / "shop.yaml").write_text(yaml.safe_dump(web_deployment("shop", 1)))
    inventory = copy_inventory("single.yml", name="e2e-one", network="10.82.0.0/24")
    shop = {"name": "shop", "namespace": "shop", "manifests": ["shop.yaml"]}
    inventory["all"]["vars"]["kubeforge"] |= {"addons": [shop], "runtimes": RUNTIMES}
    inventory["all"]["vars"]["kubeforge"]["metal_load_balancer"] = {"node_addresses": True}
    new_cluster = Cluster(directory, "e2e-one", inventory)
    write_custom_ca(new_cluster.state / "pki")
    try:
        yield new_cluster
    finally:
        new_cluster.down()


def write_custom_ca(directory: Path) -> None:
    """Put one of the operator's own there, as docs/certificates.md tells."""
    directory.mkdir(mode=0o700, parents=True)
    new = ("-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=Example", "-days", "3650")
    run("openssl", "req", *new, "-keyout", directory / "ca.key", "-out", directory / "ca.crt")


def wait_for_step(up: subprocess.Popen[str], count: int) -> str:
    """Reads the progress of a running `up` until it has announced this many steps on the machine."""
    assert up.stdout is not None
    output = ""
    steps = 0
    for line in up.stdout:
        output += line
        steps += "converge: node1: " in line
        if steps == count:
            return output
    pytest.fail(f"up ended before its step {count}:\n{output}")


def test_interrupted_up_is_completed_by_next_up(single_node_cluster: Cluster) -> None:
    with single_node_cluster.start_up_in_background() as first:
        wait_for_step(first, 8)
        first.send_signal(signal.SIGINT)
        assert first.stdout is not None
        remaining_output = first.stdout.read()
        assert first.wait(timeout=60) == 130, remaining_output
    assert "interrupted" in remaining_output and "Traceback" not in remaining_output
    assert "Cluster e2e-one is up at https://10.82.0.11:6443" in single_node_cluster.up()


def test_existing_custom_ca_becomes_cluster_ca(single_node_cluster: Cluster) -> None:
    ca = (single_node_cluster.state / "pki/ca.crt").read_text()
    output = run("openssl", "x509", "-noout", "-subject", text=ca).stdout
    assert output.split("=", 1)[1].replace(" ", "").strip() == "CN=Example"
    root = single_node_cluster.get("configmap", "kube-root-ca.crt", namespace="default")["data"]
    assert root["ca.crt"] == ca
    # It has all that new clusters have.
    assert "Off, because" not in single_node_cluster.kubeforge("status").stdout


def test_configured_add_on_is_installed_and_healthy(single_node_cluster: Cluster) -> None:
    assert single_node_cluster.get("deployment", "shop", namespace="shop")["status"]["availableReplicas"] == 1
    assert re.search(
        r"^shop +manifests +shop +healthy *$", single_node_cluster.kubeforge("status").stdout, re.MULTILINE
    )
    # After this, newer systemd says of every unit that its file has changed.
    single_node_cluster.on("node1", "systemctl", "enable", "--no-reload", "kubelet")
    assert "Nothing to do" in single_node_cluster.kubeforge("plan", seconds=120).stdout


def test_single_node_cluster_with_embedded_datastore_serves_node_port(single_node_cluster: Cluster) -> None:
    single_node_cluster.apply(web_deployment("web", 2), service("web", type="NodePort"), namespace="default")
    single_node_cluster.kubectl("rollout", "status", "deployment/web", "--timeout=60s", seconds=70)
    port = single_node_cluster.get("service", "web", namespace="default")["spec"]["ports"][0]["nodePort"]
    response = eventually(
        lambda: single_node_cluster.on(
            "node1", "curl", "-s", "-m", "2", f"http://10.82.0.11:{port}/", expect=None
        ),
        what="the node port",
    )
    assert response.startswith("web-")
    assert single_node_cluster.on("node1", "systemctl", "is-active", "etcd", expect=None).strip() != "active"
    assert "10.82.0.11" in single_node_cluster.kubeforge("status").stdout


def test_load_balancer_service_gets_a_port_of_the_node(single_node_cluster: Cluster) -> None:
    cluster = single_node_cluster
    for name, port in (("outside", 8080), ("ssh", 22)):
        options = (f"--name={name}", "--type=LoadBalancer", f"--port={port}", "--target-port=9376")
        cluster.kubectl("expose", "deployment", "web", *options)
    response = eventually(
        lambda: cluster.on("node1", "curl", "-s", "-m", "2", "http://10.82.0.11:8080/", expect=None),
        what="the Service on the node's address",
    )
    assert response.startswith("web-")
    eventually(lambda: "reserved for SSH" in cluster.kubectl("describe", "service", "ssh"), what="the Event")
    cluster.kubectl("delete", "service", "outside", "ssh", "--timeout=60s", seconds=70)


def test_pod_runs_with_custom_runtime_class(single_node_cluster: Cluster) -> None:
    container = {"name": "c", "image": IMAGE, "command": ["sleep", "1000"]}
    spec = {"runtimeClassName": "shim", "terminationGracePeriodSeconds": 0, "containers": [container]}
    pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "other"}, "spec": spec}
    single_node_cluster.apply(pod, namespace="default")
    single_node_cluster.kubectl("wait", "--for=condition=Ready", "pod/other", "--timeout=60s", seconds=70)
    assert "8Mi" in single_node_cluster.kubectl("get", "pod", "other", "-o", "jsonpath={.spec.overhead}")
    single_node_cluster.kubectl("delete", "pod", "other")


def test_embedded_datastore_can_be_backed_up_and_restored(
    single_node_cluster: Cluster, tmp_path: Path
) -> None:
    single_node_cluster.kubectl("create", "configmap", "saved")
    single_node_cluster.kubeforge("backup", str(tmp_path / "saved.db"), seconds=120)
    single_node_cluster.kubectl("delete", "configmap", "saved")
    restore_and_expire_watches(single_node_cluster, tmp_path / "saved.db")
    single_node_cluster.kubectl("get", "configmap", "saved")


def test_embedded_datastore_survives_power_loss(single_node_cluster: Cluster) -> None:
    for number in range(20):
        single_node_cluster.kubectl("create", "configmap", f"kept-{number}")
    single_node_cluster.power_off("node1")
    single_node_cluster.power_on("node1")
    eventually(
        lambda: single_node_cluster.try_kubectl("get", "--raw", "/readyz", seconds=10).returncode == 0,
        what="the API after the power cut",
    )
    config_maps = single_node_cluster.kubectl("get", "configmaps", "-o", "name").split()
    assert {f"configmap/kept-{number}" for number in range(20)} <= set(config_maps)
    single_node_cluster.kubectl("rollout", "restart", "deployment/web")
    single_node_cluster.kubectl("rollout", "status", "deployment/web", "--timeout=90s", seconds=100)


def test_machine_lost_during_up_is_reported_and_next_up_completes(single_node_cluster: Cluster) -> None:
    single_node_cluster.on("node1", "systemctl", "stop", "kubelet")
    with single_node_cluster.start_up_in_background() as first:
        output = wait_for_step(first, 4)
        single_node_cluster.power_off("node1")
        assert first.stdout is not None
        output += first.stdout.read()
        assert first.wait(timeout=120) in (4, 7), output
    assert "error: node1" in output and "Traceback" not in output
    assert "Cluster e2e-one is up" in single_node_cluster.up()
    single_node_cluster.kubeforge("status")


def test_running_cluster_switches_to_dual_stack_and_other_proxy_mode(single_node_cluster: Cluster) -> None:
    before = single_node_cluster.get("service", "web", namespace="default")["spec"]
    content = yaml.safe_load(single_node_cluster.inventory.read_text())
    content["all"]["vars"]["kubeforge"] |= {
        "pod_cidr": "10.244.0.0/16,fd00:10:244::/56",
        "service_cidr": "10.96.0.0/12,fd00:10:96::/112",
        "proxy_mode": "iptables",
    }
    single_node_cluster.inventory.write_text(yaml.safe_dump(content))
    assert "a pod reaches a pod by IPv6" in single_node_cluster.up("-v")
    assert single_node_cluster.get("service", "web", namespace="default")["spec"] == before
    node = single_node_cluster.get("node", "node1")
    assert [":" in cidr for cidr in node["spec"]["podCIDRs"]] == [False, True]
    addresses = [entry["address"] for entry in node["status"]["addresses"] if entry["type"] == "InternalIP"]
    assert [":" in address for address in addresses] == [False, True]

    single_node_cluster.kubectl(
        "patch", "service", "web", "-p", '{"spec": {"ipFamilyPolicy": "RequireDualStack"}}'
    )
    single_node_cluster.kubectl("rollout", "restart", "deployment/web")
    single_node_cluster.kubectl("rollout", "status", "deployment/web", "--timeout=90s", seconds=100)
    after = single_node_cluster.get("service", "web", namespace="default")["spec"]
    assert after["clusterIPs"][0] == before["clusterIP"] and ":" in after["clusterIPs"][1]
    targets = (f"[{after['clusterIPs'][1]}]:80", f"[{addresses[1]}]:{after['ports'][0]['nodePort']}")
    for target in targets:
        response = eventually(
            lambda target=target: single_node_cluster.on(
                "node1", "curl", "-gs", "-m", "2", f"http://{target}/", expect=None
            ),
            what=target,
        )
        assert response.startswith("web-")
    for program in ("iptables-save", "ip6tables-save"):
        assert '"default/web cluster IP"' in single_node_cluster.on("node1", program)
    assert "kube-proxy" not in single_node_cluster.on("node1", "nft", "list", "tables")
    single_node_cluster.settings = content["all"]["vars"]["kubeforge"]
    two_families.check_dual_stack_addresses(single_node_cluster)
    two_families.check_traffic(single_node_cluster)


def test_missing_custom_container_runtime_socket_is_reported(single_node_cluster: Cluster) -> None:
    content = yaml.safe_load(single_node_cluster.inventory.read_text())
    settings = content["all"]["vars"]["kubeforge"]
    del settings["runtimes"]
    settings |= {"container_runtime": {"endpoint": "unix:///run/crio/crio.sock"}, "images": {"test": IMAGE}}
    single_node_cluster.inventory.write_text(yaml.safe_dump(content))
    result = single_node_cluster.kubeforge("up", seconds=600, expect=None)
    assert result.returncode != 0
    assert "there is no socket unix:///run/crio/crio.sock: install and start" in result.stdout + result.stderr
