"""Checks of what a node's credentials can do, for tests that have a cluster with several nodes."""

import base64
from pathlib import Path

import yaml

from tests.e2e.busy import update_settings
from tests.e2e.cluster import Cluster, eventually, idle_pod
from tests.e2e.https import HOST, tls_secret

_KUBELET_CERTIFICATE = "/var/lib/kubelet/pki/kubelet-client-current.pem"
_SERVICES = ("kubelet", "kube-proxy", "kube-network", "node-storage")


def copy_kubeconfig(cluster: Cluster, machine: str, service: str, directory: Path) -> Path:
    """Saves the credentials that a service has on the machine."""
    config = yaml.safe_load(cluster.on(machine, "cat", f"/etc/kubernetes/{service}.conf"))
    if service == "kubelet":
        pem = base64.b64encode(cluster.on(machine, "cat", _KUBELET_CERTIFICATE).encode()).decode()
        config["users"][0]["user"] = {"client-certificate-data": pem, "client-key-data": pem}
    path = directory / f"{machine}-{service}.conf"
    path.write_text(yaml.safe_dump(config))
    return path


def is_accepted(cluster: Cluster, kubeconfig: Path) -> bool:
    result = cluster.try_kubectl("--kubeconfig", str(kubeconfig), "get", "--raw", "/api")
    assert result.returncode == 0 or "logged in" in result.stderr, result.stderr
    return result.returncode == 0


def check_pod_environment_is_hidden(cluster: Cluster, machine: str, directory: Path) -> None:
    pod = idle_pod("private", nodeSelector={"no": "node"})
    pod["spec"]["containers"][0]["env"] = [{"name": "PASSWORD", "value": "hunter2"}]
    cluster.apply(pod, namespace="default")
    kubeconfig = copy_kubeconfig(cluster, machine, "kube-network", directory)
    pods = cluster.kubectl("--kubeconfig", str(kubeconfig), "get", "--raw", "/api/v1/pods")
    assert '"private"' in pods and "hunter2" not in pods
    cluster.kubectl("-n", "default", "delete", "pod", "private")


def check_removal_revokes_credentials(
    cluster: Cluster, machine: str, directory: Path, *flags: str
) -> list[Path]:
    """Removes a node, and returns its kubeconfigs."""
    old = [copy_kubeconfig(cluster, machine, service, directory) for service in _SERVICES]
    assert all(is_accepted(cluster, path) for path in old)
    cluster.kubeforge("remove", machine, "--yes", *flags, seconds=600)
    assert not any(is_accepted(cluster, path) for path in old)
    return old


def replace_node_and_confine_gateway(
    cluster: Cluster, directory: Path, *, gateway: str, former_gateway: str, replaced: str
) -> list[Path]:
    """Starts with the gateway on all nodes, and returns the kubeconfigs that must stay invalid."""
    ingress = {
        "apiVersion": "networking.k8s.io/v1",
        "kind": "Ingress",
        "metadata": {"name": "web"},
        "spec": {"tls": [{"hosts": [HOST], "secretName": "web"}], "rules": [{"host": HOST}]},
    }
    cluster.apply(tls_secret(directory), ingress, namespace="default")
    old_gateway = copy_kubeconfig(cluster, former_gateway, "gateway", directory)
    old = check_removal_revokes_credentials(cluster, replaced, directory)
    assert is_accepted(cluster, old_gateway)

    content = yaml.safe_load(cluster.inventory.read_text())
    for group in content["all"]["children"].values():
        group["hosts"].get(gateway, {})["kubeforge_node_labels"] = {"gateway": "enabled"}
    cluster.inventory.write_text(yaml.safe_dump(content, sort_keys=False))
    update_settings(cluster, gateway={"enabled": True, "node_selector": {"gateway": "enabled"}})
    cluster.kubectl("label", "node", former_gateway, "gateway=enabled")  # as its kubelet could
    cluster.up()
    assert not any(is_accepted(cluster, path) for path in (*old, old_gateway))
    assert cluster.on(former_gateway, "ls -d /var/lib/gateway /etc/kubernetes/gateway.conf || true") == ""
    eventually(
        lambda: cluster.get("ingress", "web", namespace="default")["status"]["loadBalancer"],
        lambda status: status == {"ingress": [{"ip": cluster.addresses[gateway]}]},
        what="only the gateway node's address",
    )
    binding = cluster.get("rolebinding", "system:gateway", namespace="default")
    assert [subject["name"] for subject in binding["subjects"]] == [f"system:gateway:{gateway}"]
    kubeconfig = copy_kubeconfig(cluster, gateway, "gateway", directory)
    cluster.kubectl("--kubeconfig", str(kubeconfig), "get", "--raw", "/api/v1/namespaces/default/secrets/web")
    return [*old, old_gateway]
