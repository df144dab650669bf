"""LoadBalancer Services on bare metal: an address responds, fails over and is released."""

import time
import urllib.request
from collections.abc import Iterator

import pytest

from tests.e2e.cluster import Cluster, eventually, service, web_deployment

WORKERS = ("w1", "w2")


def address_holders(cluster: Cluster, address: str) -> list[str]:
    """The machines that have an address."""
    show = ("ip", "-brief", "-4", "address", "show", "to", address)
    return [machine for machine in WORKERS if cluster.on(machine, *show).strip()]


def vrrp_priority(cluster: Cluster, machine: str, address: str) -> int:
    """A machine's VRRP priority for an address, or 0 if it does not know the address yet."""
    config = cluster.on(machine, "cat", "/run/kube-network/keepalived.conf", expect=None)
    before, separator, _ = config.partition(f" {address}/32 ")
    return int(before.rpartition("priority ")[2].split()[0]) if separator else 0


def wait_for_final_holder(cluster: Cluster, address: str) -> str:
    """The address's final holder, once the first ready machine has handed it to the preferred one."""
    priorities = {machine: vrrp_priority(cluster, machine, address) for machine in WORKERS}
    if not all(priorities.values()) or len(set(priorities.values())) < len(WORKERS):
        return ""  # one of them does not know of the other yet
    preferred = max(WORKERS, key=lambda machine: priorities[machine])
    return preferred if address_holders(cluster, address) == [preferred] else ""


def responding_pod(address: str) -> str:
    """The name of the pod that responds to this computer, or empty if none does."""
    try:
        with urllib.request.urlopen(f"http://{address}/", timeout=0.5) as response:
            return str(response.read().decode().strip())
    except OSError:
        return ""


@pytest.fixture
def address(cluster: Cluster, namespace: str) -> Iterator[str]:
    """The address of a Service with a Local traffic policy and a pod on each worker."""
    balanced = service("web", type="LoadBalancer", externalTrafficPolicy="Local")
    spread_constraint = {
        "maxSkew": 1,
        "topologyKey": "kubernetes.io/hostname",
        "whenUnsatisfiable": "DoNotSchedule",
        "labelSelector": {"matchLabels": {"app": "web"}},
    }
    web = web_deployment("web", 2, topologySpreadConstraints=[spread_constraint])
    cluster.apply(web, balanced, namespace=namespace)
    cluster.kubectl("-n", namespace, "rollout", "status", "deployment/web", "--timeout=60s", seconds=70)

    def assigned_address() -> str:
        status = cluster.get("service", "web", namespace=namespace)["status"]["loadBalancer"]
        return str(status.get("ingress", [{}])[0].get("ip", ""))

    yield eventually(assigned_address, what="an address")


def test_load_balancer_ip_fails_over_and_is_released_with_service(
    cluster: Cluster, namespace: str, address: str
) -> None:
    pods = cluster.get("pods", "-l", "app=web", namespace=namespace)["items"]
    node_by_pod = {pod["metadata"]["name"]: pod["spec"]["nodeName"] for pod in pods}
    assert sorted(node_by_pod.values()) == list(WORKERS)
    owner = eventually(lambda: wait_for_final_holder(cluster, address), what="the address at its machine")
    first = eventually(lambda: responding_pod(address), what=f"an answer from {address}", seconds=20)
    assert node_by_pod[first] == owner, "policy Local: the machine with the address answers itself"
    (other_worker,) = set(WORKERS) - {owner}

    cluster.power_off(owner)
    started = time.monotonic()
    eventually(
        lambda: responding_pod(address),
        lambda pod: node_by_pod.get(pod) == other_worker,
        what="an answer from the other machine",
    )
    print(f"the address moved in {time.monotonic() - started:.1f} s")
    cluster.power_on(owner)
    cluster.wait(f"node/{owner}", condition="condition=Ready", seconds=90)
    eventually(
        lambda: responding_pod(address),
        lambda pod: node_by_pod.get(pod) == owner,
        what="its share is the machine's again",
        seconds=180,
    )

    cluster.kubectl("-n", namespace, "delete", "service", "web")
    eventually(
        lambda: address_holders(cluster, address),
        lambda holders: not holders,
        what="no machine has the address",
    )
