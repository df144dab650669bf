"""`up` enables, changes and disables encryption between the machines of a running cluster.

Local machines share this computer's kernel. If it lacks WireGuard or IPsec, wireguard-go and strongSwan's
kernel-libipsec plugin stand in, and the modules appear loaded to the machines.
"""

import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml

from tests.e2e.cluster import Cluster, copy_inventory, eventually, idle_pod, service, web_deployment

pytestmark = pytest.mark.long
_INSTALL = (
    "apt-get update -qq && DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends"
)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    inventory = copy_inventory("single.yml", name="e2e-encrypted", network="10.73.0.0/24")
    inventory["all"]["children"]["workers"] = {"hosts": {"w1": {"ansible_host": "10.73.0.21"}}}
    new_cluster = Cluster(tmp_path_factory.mktemp("encrypted"), "e2e-encrypted", inventory, mirror=True)
    try:
        new_cluster.up()
        web = web_deployment("web", 1, nodeName="w1")
        new_cluster.apply(web, service("web"), idle_pod("client", nodeName="node1"), namespace="default")
        new_cluster.wait("pod/client", condition="condition=Ready", namespace="default")
        yield new_cluster
    finally:
        new_cluster.down()


def lacks_kernel_module(cluster: Cluster, module: str) -> bool:
    """Whether the kernel lacks the module. If so, fakes it so that `up` does not notice."""
    if shutil.which("modprobe"):
        subprocess.run(["modprobe", "--quiet", module], check=False)
    if Path("/sys/module", module).exists():
        return False
    cover = "names=$(ls /sys/module) && mount -t tmpfs tmpfs /sys/module"
    for machine in cluster.addresses:
        cluster.on(machine, f"{cover} && cd /sys/module && mkdir $names {module}")
    return True


def set_encryption(cluster: Cluster, encryption: str, *skip_checks: str) -> None:
    inventory = yaml.safe_load(cluster.inventory.read_text())
    inventory["all"]["vars"]["kubeforge"]["network"] = {"encryption": encryption}
    inventory["all"]["vars"]["kubeforge"]["upgrade"] = {"skip_checks": list(skip_checks)}
    cluster.inventory.write_text(yaml.safe_dump(inventory))
    cluster.up()


def is_traffic_plaintext(cluster: Cluster) -> bool:
    """Whether a pod's request to a Service on the other machine arrives there unencrypted."""
    chain = "add chain netdev wire in { type filter hook ingress device eth0 priority 0; }"
    rules = f"add table netdev wire; {chain}; add rule netdev wire in tcp dport 9376 counter"
    cluster.on("w1", f"nft '{rules}'")
    request = ("exec", "client", "--", "wget", "-q", "-T", "2", "-O", "-", "http://web")
    eventually(lambda: cluster.try_kubectl(*request).stdout.startswith("web-"), what="the Service's answer")
    return "packets 0 " not in cluster.on("w1", "nft list table netdev wire; nft delete table netdev wire")


def test_pod_traffic_is_plaintext_without_encryption(cluster: Cluster) -> None:
    assert is_traffic_plaintext(cluster)


def test_wireguard_encrypts_pod_traffic(cluster: Cluster) -> None:
    if lacks_kernel_module(cluster, "wireguard"):
        for machine in cluster.addresses:
            cluster.on(machine, f"{_INSTALL} wireguard-go >/dev/null", seconds=180)
            cluster.on(machine, "systemd-run wireguard-go -f kubeforge-wg0")
    set_encryption(cluster, "wireguard")
    assert not is_traffic_plaintext(cluster)
    assert "latest handshake" in cluster.on("w1", "wg show")


def test_ipsec_replaces_wireguard(cluster: Cluster) -> None:
    skip_checks = []
    if lacks_kernel_module(cluster, "esp4"):
        # kernel-libipsec cannot tunnel the machines' own addresses. `make test-emulated` covers these paths.
        skip_checks = ["node-ports", "api-to-pod"]
        for machine in cluster.addresses:
            cluster.on(machine, f"{_INSTALL} libcharon-extra-plugins >/dev/null", seconds=180)
            cluster.on(
                machine, "sed -i 's/load = no/load = yes/' /etc/strongswan.d/charon/kernel-libipsec.conf"
            )
    set_encryption(cluster, "ipsec", *skip_checks)
    assert not is_traffic_plaintext(cluster)
    assert "INSTALLED" in cluster.on("w1", "swanctl --list-sas")
    assert "kubeforge-wg0" not in cluster.on("w1", "ip link")


def test_disabling_encryption_removes_ipsec_rules(cluster: Cluster) -> None:
    set_encryption(cluster, "none")
    assert is_traffic_plaintext(cluster)
    assert "kubeforge-ipsec" not in cluster.on("w1", "nft list tables")
