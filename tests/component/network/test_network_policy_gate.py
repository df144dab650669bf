"""Under NetworkPolicies, a pod gets its sandbox only if kube-network will install its rules."""

import json
import signal
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from control_plane.node.network import cni_configuration
from control_plane.node.network.agent import CONFIG_NAME
from control_plane.node.network.policy import gate
from tests.component.kube_proxy.proxy_machine import NODE, eventually
from tests.component.network.node_machines import PLUGINS
from tests.component.network.policy_machine import PolicyNode, label_selector


@pytest.fixture
def node(policies: PolicyNode) -> Iterator[PolicyNode]:
    yield policies
    if policies.network is None:
        policies.start_network()


def call_bridge(node: PolicyNode, command: str, name: str, uid: str) -> dict[str, Any]:
    """Calls the first plugin as a runtime does, and returns its result or error. It records a sandbox."""
    config = json.loads((node.directory / "net.d" / CONFIG_NAME).read_bytes())
    plugin = {**config["plugins"][0], "cniVersion": config["cniVersion"], "name": config["name"]}
    plugin["ipam"]["dataDir"] = str(node.directory / "ipam")
    plugin["ipam"]["ranges"][0][0]["rangeStart"] = "10.244.1.100"
    if name not in node.pods:
        node.pods[name] = node.spaces.add(name)
    arguments = {"IgnoreUnknown": "1", "K8S_POD_UID": uid, "K8S_POD_NAMESPACE": "shop", "K8S_POD_NAME": name}
    environment = (
        *(f"CNI_COMMAND={command}", f"CNI_CONTAINERID={name}", "CNI_IFNAME=eth0"),
        *(f"CNI_NETNS=/run/netns/{node.pods[name].name}", f"CNI_PATH={node.cni_bin_dir}"),
        "CNI_ARGS=" + ";".join(map("=".join, arguments.items())),
    )
    process = subprocess.run(
        ["ip", "netns", "exec", node.node.name, "env", *environment, node.cni_bin_dir / "bridge"],
        input=json.dumps(plugin).encode(),
        capture_output=True,
        timeout=60,
        check=False,
    )
    result: dict[str, Any] = json.loads(process.stdout or "{}")
    assert (process.returncode != 0) == ("code" in result), process.stderr
    if "ips" in result:
        record = {"ifName": "eth0", "cniArgs": list(arguments.items()), "result": result}
        (node.directory / "cni/results").mkdir(parents=True, exist_ok=True)
        (node.directory / f"cni/results/kubeforge-{name}-eth0").write_text(json.dumps(record))
    return result


def create_pod(node: PolicyNode, name: str) -> str:
    return str(node.create_pod(name, "", {"app": name})["metadata"]["uid"])


def start_server(node: PolicyNode, name: str, result: dict[str, Any]) -> str:
    node.serve(name, 8080)
    return str(result["ips"][0]["address"].partition("/")[0])


def test_pod_does_not_start_while_kube_network_is_down_and_works_afterwards(node: PolicyNode) -> None:
    node.apply_policy(podSelector=label_selector(app="b"))
    uid = create_pod(node, "free")
    # Knowing the pod is not enough, because nothing would learn its address.
    eventually(lambda: uid in (node.directory / "known-pods").read_text())
    node.stop_network(signal.SIGKILL)
    error = call_bridge(node, "ADD", "free", uid)
    assert error["code"] == 11
    assert "kube-network is not running on this node" in error["msg"]
    assert call_bridge(node, "DEL", "free", uid) == {}
    assert node.can_reach("far-c", "pod-a", timeout=10) and not node.can_reach("far-c", "pod-b")

    node.start_network()
    address = start_server(node, "free", call_bridge(node, "ADD", "free", uid))
    eventually(lambda: node.connect_from("far-c", address))


def test_pod_that_starts_during_a_restart_is_isolated_by_its_policy(node: PolicyNode) -> None:
    node.apply_policy(
        podSelector=label_selector(app="guarded"),
        ingress=[{"from": [{"podSelector": label_selector(app="a")}]}],
    )
    node.stop_network()
    uid = create_pod(node, "guarded")
    with ThreadPoolExecutor(1) as threads:
        started = threads.submit(node.start_network)
        result = call_bridge(node, "ADD", "guarded", uid)
        started.result()
    if "ips" not in result:  # On a busy machine, the restart outlasts the first attempt.
        call_bridge(node, "DEL", "guarded", uid)
        result = call_bridge(node, "ADD", "guarded", uid)
    address = start_server(node, "guarded", result)
    assert not node.connect_from("far-c", address)
    eventually(lambda: node.connect_from("pod-a", address))
    assert not node.connect_from("far-c", address)


def test_pod_that_kube_network_has_not_received_does_not_start(node: PolicyNode) -> None:
    node.apply_policy()
    assert "has not received this pod" in call_bridge(node, "ADD", "unknown", "0123-abcd")["msg"]


def test_static_pod_starts_with_the_uid_in_its_mirror_pod(node: PolicyNode) -> None:
    node.apply_policy()
    metadata = {"name": "static", "annotations": {"kubernetes.io/config.hash": "0123abcd"}}
    spec = {"nodeName": NODE, "containers": [{"name": "c", "image": "i"}]}
    node.post("/api/v1/namespaces/shop/pods", {"metadata": metadata, "spec": spec})
    assert "ips" in call_bridge(node, "ADD", "static", "0123abcd")


def test_without_policies_pods_start_while_kube_network_is_down(node: PolicyNode) -> None:
    node.apply_policy()
    eventually((node.directory / "known-pods").exists)
    node.delete_policy()
    eventually(lambda: not (node.directory / "known-pods").exists())
    node.stop_network(signal.SIGKILL)
    address = start_server(node, "plain", call_bridge(node, "ADD", "plain", create_pod(node, "plain")))
    assert node.connect_from("far-c", address, timeout=10)


@pytest.mark.parametrize("event", ["admission", "last-policy-deleted", "rollback"])
def test_waiting_pod_gets_its_address_without_a_new_attempt(tmp_path: Path, event: str) -> None:
    """After a rollback, only a copy of the configuration calls the script, and nothing updates the list."""
    config_file = tmp_path / CONFIG_NAME
    pod_gate = gate.Gate(tmp_path / "known-pods", tmp_path, config_file)
    (tmp_path / "host-local").symlink_to(f"{PLUGINS}/host-local")
    config_file.write_bytes(
        cni_configuration.cni_config(["10.244.1.0/24"], 1500, ipam=pod_gate.install_plugin())
    )
    pod_gate.require()
    config = json.loads(config_file.read_bytes())
    config["ipam"] = {**config["plugins"][0]["ipam"], "dataDir": str(tmp_path / "ipam")}
    environment = {
        "CNI_COMMAND": "ADD",
        "CNI_CONTAINERID": "a",
        "CNI_NETNS": "/unused",
        "CNI_IFNAME": "eth0",
        "CNI_PATH": str(tmp_path),
        "CNI_ARGS": "IgnoreUnknown=1;K8S_POD_UID=uid",
    }
    with subprocess.Popen(
        [tmp_path / gate.PLUGIN], stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=environment
    ) as process:
        children = ("ps", "-o", "comm=", "--ppid", str(process.pid))
        eventually(lambda: b"sleep" in subprocess.run(children, capture_output=True, check=False).stdout)
        if event == "admission":
            pod_gate.admit(["uid"])
        elif event == "last-policy-deleted":
            pod_gate.remove()
        else:
            config_file.write_bytes(cni_configuration.cni_config(["10.244.1.0/24"], 1500))
        output, _ = process.communicate(json.dumps(config).encode(), timeout=60)
    pod_gate.release()
    assert "ips" in json.loads(output)


def test_pods_start_as_before_if_the_gate_cannot_write_its_files(tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    broken = gate.Gate(tmp_path / "file/known-pods", tmp_path / "file", tmp_path / CONFIG_NAME)
    broken.require()
    broken.admit(["uid"])
    assert broken.install_plugin() == "host-local"


@pytest.mark.parametrize(
    ("text", "plugin"),
    [
        pytest.param('[crio.network]\nplugin_dirs = ["/usr/lib/cni"]\n', "host-local", id="cri-o-elsewhere"),
        pytest.param('    bin_dir = "/usr/lib/cni"\n', "host-local", id="containerd-elsewhere"),
        pytest.param('plugin_dirs = [\n\t"/usr/lib/cni",\n\t"OURS/",\n]\n', gate.PLUGIN, id="both"),
        pytest.param("bin_dir = ''\nbin_dirs = ['OURS']\n", gate.PLUGIN, id="containerd-2"),
        pytest.param('# plugin_dirs = ["/usr/lib/cni"]\n', gate.PLUGIN, id="default"),
    ],
)
def test_plugin_is_used_only_if_the_runtime_finds_it(tmp_path: Path, text: str, plugin: str) -> None:
    (tmp_path / "runtime.conf").write_text(text.replace("OURS", str(tmp_path)))
    pod_gate = gate.Gate(tmp_path / "known-pods", tmp_path, tmp_path / CONFIG_NAME, [f"{tmp_path}/*.conf"])
    assert pod_gate.install_plugin() == plugin


def test_deleted_plugin_and_list_are_written_again(tmp_path: Path) -> None:
    pod_gate = gate.Gate(tmp_path / "known-pods", tmp_path, tmp_path / CONFIG_NAME)
    for _ in range(2):
        pod_gate.require()
        pod_gate.admit(["uid"])
        assert (tmp_path / "known-pods").read_text() == "uid\n"
        (tmp_path / pod_gate.install_plugin()).unlink()
        (tmp_path / "known-pods").unlink()
    pod_gate.release()
