"""Pods in an old and a new pod CIDR reach each other with their own addresses, and policies apply to both."""

from typing import Any

import pytest

from control_plane.api import node_addresses
from control_plane.node.network.agent import CONFIG_NAME
from tests.component.kube_proxy.proxy_machine import NODE, POD_CIDR, eventually
from tests.component.netns import Namespace, query_server
from tests.component.network.node_machines import CLUSTER_CIDRS, Machine, node_object
from tests.component.network.node_machines import machines as machines
from tests.component.network.policy_machine import PolicyNode

NEW_CIDRS = ("172.20.0.0/16", "fd00:172::/56")


def moved(node: dict[str, Any], number: int, *, has_old_pods: bool) -> dict[str, Any]:
    labels = node_addresses.previous_pod_cidr_labels(node["spec"]["podCIDRs"] if has_old_pods else ())
    cidrs = [f"172.20.{number}.0/24", f"fd00:172:0:{number}::/64"]
    return {**node, "metadata": {**node["metadata"], "labels": labels}, "spec": {"podCIDRs": cidrs}}


def ask(space: Namespace, address: str) -> list[str]:
    return eventually(lambda: space.call(lambda: query_server(address, 8080, timeout=2)), address)


@pytest.mark.parametrize("mode", ["routes", "vxlan"])
def test_pods_in_old_and_new_ranges_reach_each_other(machines: Any, mode: str) -> None:
    spaces, (first, second, _) = machines
    spaces.serve(spaces.get("lan"), 8080, "outside")
    pods: dict[str, tuple[Namespace, list[str], Machine]] = {}

    def add_pod(name: str, machine: Machine) -> list[str]:
        space = spaces.add(name)
        ips = [item["address"].split("/")[0] for item in machine.call_cni_plugin("ADD", space)["ips"]]
        spaces.serve(space, 8080, name)
        pods[name] = (space, ips, machine)
        return ips

    def sync(nodes: list[dict[str, Any]], cidrs: tuple[str, ...]) -> None:
        for machine in (first, second):
            machine.reconcile(nodes, mode, cluster_cidrs=cidrs)

    def assert_connected() -> None:
        for source, (space, ips, machine) in pods.items():
            assert ask(space, "10.232.0.254") == ["outside", machine.address]
            for family, ip in enumerate(ips):
                assert [ask(node.space, ip)[0] for node in (first, second)] == [source, source]
                for target in pods.keys() - {source}:
                    assert ask(space, pods[target][1][family]) == [target, ip]

    one, two = node_object(1), node_object(2)
    sync([one, two], CLUSTER_CIDRS)
    add_pod("old-1", first)
    add_pod("old-2", second)

    both = (*CLUSTER_CIDRS, *NEW_CIDRS)
    sync([moved(one, 1, has_old_pods=True), two], both)
    assert add_pod("new-1", first) == ["172.20.1.2", "fd00:172:0:1::2"]
    assert_connected()

    first.call_cni_plugin("DEL", pods.pop("old-1")[0])
    sync([moved(one, 1, has_old_pods=False), two], both)
    add_pod("later-1", first)
    assert_connected()

    second.call_cni_plugin("DEL", pods.pop("old-2")[0])
    sync([moved(one, 1, has_old_pods=False), moved(two, 2, has_old_pods=False)], NEW_CIDRS)
    add_pod("new-2", second)
    assert_connected()
    for machine in (first, second):
        state = machine.space.exec("sh", "-c", "ip address; ip -4 route; ip -6 route; nft list ruleset")
        assert "10.245." not in state and "fd00:245" not in state


def _add_pod_in_new_range(node: PolicyNode) -> str:
    config = node.directory / "net.d" / CONFIG_NAME
    eventually(lambda: "172.20.1.0/24" in config.read_text())
    eventually(lambda: "172.20.1.1/24" in node.node.exec("ip", "address", "show", "cni0"))
    node.pods["pod-new"] = space = node.spaces.add("pod-new")
    result = Machine(node.node, 1, config.parent).call_cni_plugin("ADD", space, node.cni_bin_dir)
    node.serve("pod-new", 8080)
    return str(result["ips"][0]["address"].split("/")[0])


def test_policies_and_services_work_across_both_ranges(policies: PolicyNode) -> None:
    node = policies
    node.stop_network()
    node.start_network(f"{POD_CIDR},{NEW_CIDRS[0]}")
    friends = [{"podSelector": {"matchLabels": {"app": app}}} for app in ("a", "new")]
    node.apply_policy(ingress=[{"from": friends}])
    old = node.server.admin.get(f"/api/v1/nodes/{NODE}").json
    assert node.server.admin.request("DELETE", f"/api/v1/nodes/{NODE}").status == 200
    labels = node_addresses.previous_pod_cidr_labels(["10.244.1.0/24"])
    spec = {"podCIDRs": ["172.20.1.0/24", old["spec"]["podCIDRs"][1]]}
    node.post(
        "/api/v1/nodes", {"metadata": {"name": NODE, "labels": labels}, "spec": spec, "status": old["status"]}
    )
    address = _add_pod_in_new_range(node)
    assert not node.connect_from("pod-b", address), "a pod is isolated until it is known"
    node.create_pod("pod-new", address, {"app": "new"})

    to_old, to_new = (node.create_service(name)["spec"]["clusterIP"] for name in ("old", "new"))
    node.set_endpoints("old", "pod-a")
    node.set_endpoints("new", "pod-a", addresses=[address])
    for node.mode in ("nftables", "iptables"):
        node.stop()
        node.start(detectLocalMode="BridgeInterface", detectLocal={"bridgeInterface": "cni0"})
        # It is healthy as soon as it finds the earlier process's rules, which masquerade the new range.
        eventually(
            lambda: node.connect_from("pod-new", to_old, 80) == ["pod-a", address], "the pod's address"
        )
        assert eventually(lambda: node.connect_from("pod-a", to_new, 80)) == ["pod-new", "10.244.1.2"]
        paths = {
            f"{source} to {target}": (source, target)
            for source in ("pod-b", "far-c")
            for target in (address, "10.244.1.2")
        }
        assert node.reachable_paths(paths, set()) == set()
        assert node.reachable_paths({ip: ("pod-b", ip) for ip in (to_old, to_new)}, set(), 80) == set()
