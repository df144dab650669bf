"""All pods reach each other across three machines in network namespaces, with real CNI plugins."""

import json
import sys
from typing import Any

import pytest

from control_plane.node.network import checksum_offload, masquerade, pod_routes
from control_plane.node.network.agent import CONFIG_NAME
from tests.component.netns import Namespace, query_server
from tests.component.network.node_machines import Machine, node_object
from tests.component.network.node_machines import machines as machines
from tests.support.waiting import eventually

NAMES = ("n1", "n2", "n3")


def request_until_reachable(space: Namespace, address: str) -> list[str]:
    if ":" not in address:
        return space.call(lambda: query_server(address, 8080))
    # The first packet of IPv6 waits for new addresses to be proven unique, which can take seconds.
    return eventually(lambda: space.call(lambda: query_server(address, 8080)), address, passing=(OSError,))


@pytest.mark.parametrize("mode", ["routes", "vxlan"])
def test_pods_reach_pods_nodes_and_external_hosts(machines: Any, mode: str) -> None:
    spaces, nodes = machines
    objects = [node_object(number) for number in (1, 2, 3)]
    pods: list[tuple[Namespace, str]] = []
    addresses: dict[str, str] = {}
    for machine in nodes:
        machine.reconcile(objects, mode, times=2)
        pod = spaces.add(f"pod-{machine.name}")
        result = machine.call_cni_plugin("ADD", pod)
        address, ipv6 = (item["address"].split("/")[0] for item in result["ips"])
        addresses[pod.name] = ipv6
        pods.append((pod, address))
        spaces.serve(pod, 8080, pod.name)
    for pod, address in pods:
        for other_pod, other_address in pods:
            if pod is other_pod:
                continue
            assert request_until_reachable(pod, other_address) == [other_pod.name, address], (
                "pods see each other's own addresses"
            )
            assert request_until_reachable(pod, addresses[other_pod.name]) == [
                other_pod.name,
                addresses[pod.name],
            ]
    # A node reaches pods of others; a pod reaches nodes and what is outside, and is seen as its node there.
    assert request_until_reachable(nodes[0].space, pods[2][1])[0] == pods[2][0].name
    spaces.serve(nodes[1].space, 8080, "n2")
    assert request_until_reachable(pods[0][0], nodes[1].address) == ["n2", nodes[0].address]
    lan = spaces.get("lan")
    spaces.serve(lan, 8080, "outside")
    assert request_until_reachable(pods[0][0], "10.232.0.254") == ["outside", nodes[0].address]
    assert request_until_reachable(pods[0][0], "fd00:232::fe") == ["outside", "fd00:232::1"]
    assert request_until_reachable(nodes[0].space, addresses[pods[2][0].name])[0] == pods[2][0].name
    for machine, (pod, _) in zip(nodes, pods, strict=True):
        machine.space.exec("ip", "-json", "link")
        assert pod.name


def test_vxlan_follows_changes_of_its_port_and_checksum_offload(machines: Any) -> None:
    spaces, (first, second, _) = machines
    objects = [node_object(1), node_object(2)]
    spaces.serve(second.space, 8080, "n2")
    for port, offload in ((8472, "false"), (4790, "false"), (4790, "true")):
        for machine in (first, second):
            machine.reconcile(objects, "vxlan", vxlan_port=port, vxlan_checksum_offload=offload)
        assert f"dstport {port} " in first.space.exec("ip", "-d", "link", "show", pod_routes.VXLAN_DEVICE)
        is_enabled = first.space.call(lambda: checksum_offload.is_enabled(pod_routes.VXLAN_DEVICE))
        assert is_enabled == (offload == "true")
        assert request_until_reachable(first.space, "10.245.2.0")[0] == "n2"


def test_pod_traffic_is_masqueraded_to_node_ip_on_multi_address_node(machines: Any) -> None:
    spaces, (first, second, _) = machines
    first.space.ip(
        "address del 10.232.0.1/24 dev eth0",
        "address add 10.232.0.91/24 dev eth0",
        "address add 10.232.0.1/24 dev eth0",
        "address add fd00:232::91/64 dev eth0 nodad",
        "route replace default via 10.232.0.254",
    )
    first.reconcile([node_object(number) for number in (1, 2, 3)], "routes", times=2)
    pod = spaces.add("pod")
    first.call_cni_plugin("ADD", pod)
    spaces.serve(second.space, 8080, "n2")
    spaces.serve(spaces.get("lan"), 8080, "outside")
    for address, name in ((second.address, "n2"), ("10.232.0.254", "outside")):
        assert request_until_reachable(pod, address) == [name, "10.232.0.1"]
    for address, name in (("fd00:232::2", "n2"), ("fd00:232::fe", "outside")):
        assert request_until_reachable(pod, address) == [name, "fd00:232::1"]


@pytest.mark.parametrize("mode", ["routes", "vxlan"])
def test_deleted_node_routes_are_removed_and_foreign_routes_kept(machines: Any, mode: str) -> None:
    _, nodes = machines
    objects = [node_object(number) for number in (1, 2, 3)]
    machine = nodes[0]
    machine.space.ip("route add 10.245.9.0/24 via 10.232.0.9")
    machine.reconcile(objects, mode)
    assert {"10.245.2.0/24", "10.245.3.0/24"} <= set(routes(machine))
    machine.reconcile(objects[:2], mode)
    assert "10.245.3.0/24" not in routes(machine)
    assert {"10.245.2.0/24", "10.245.9.0/24"} <= set(routes(machine))
    if mode == "vxlan":
        deleted_peer = pod_routes.Peer("10.245.3.0/24", "10.232.0.3")
        fdb = machine.space.exec("bridge", "fdb", "show", "dev", pod_routes.VXLAN_DEVICE)
        assert deleted_peer.tunnel_mac not in fdb and pod_routes.tunnel_mac("10.232.0.2") in fdb
        assert deleted_peer.tunnel_address not in machine.space.exec("ip", "neigh", "show")


@pytest.mark.parametrize("mode", ["routes", "vxlan"])
def test_network_cleanup_removes_all_devices_and_rules(machines: Any, mode: str) -> None:
    _, nodes = machines
    machine: Machine = nodes[0]
    machine.reconcile([node_object(number) for number in (1, 2, 3)], mode)
    command = [
        sys.executable,
        "-m",
        "control_plane.node.network",
        "--cleanup",
        f"--cni-conf-dir={machine.folder}",
        f"--known-pods-file={machine.folder}/known-pods",
    ]
    machine.space.exec(*command)
    assert not (machine.folder / CONFIG_NAME).exists()
    assert set(routes(machine)) == {"default", "10.232.0.0/24"}
    assert masquerade.TABLE not in machine.space.exec("nft", "list", "tables")
    assert pod_routes.VXLAN_DEVICE not in machine.space.exec("ip", "link")
    machine.space.exec(*command)


def routes(machine: Machine) -> list[str]:
    return [route["dst"] for route in json.loads(machine.space.exec("ip", "-j", "route"))]


def test_chained_cni_plugin_works_after_sync_and_after_reboot(machines: Any) -> None:
    spaces, nodes = machines
    machine: Machine = nodes[0]
    machine.reconcile([node_object(1)], "routes")
    path = machine.folder / CONFIG_NAME
    config = json.loads(path.read_bytes())
    config["plugins"].append({"type": "tuning", "mtu": 1333, "dataDir": str(machine.folder / "tuning")})
    path.write_text(json.dumps(config))
    machine.reconcile([node_object(1)], "routes")
    path.unlink()
    machine.reconcile([node_object(1)], "routes")
    pod = spaces.add("pod")
    machine.call_cni_plugin("ADD", pod)
    assert "mtu 1333" in pod.exec("ip", "link", "show", "eth0")


def test_masquerade_rules_are_restored_after_nft_flush(machines: Any) -> None:
    _, nodes = machines
    machine: Machine = nodes[0]
    machine.reconcile([node_object(1)], "routes")
    machine.space.exec("nft", "flush", "ruleset")
    machine.reconcile([node_object(1)], "routes")
    assert "masquerade" in machine.space.exec("nft", "list", "ruleset")


def test_pod_routes_are_installed_despite_unreachable_peer_node(machines: Any) -> None:
    _, nodes = machines
    machine: Machine = nodes[0]
    unreachable = node_object(3)
    unreachable["status"]["addresses"][0]["address"] = "192.0.2.77"
    with pytest.raises(TimeoutError, match="the network is not set up"):
        machine.reconcile([node_object(1), node_object(2), unreachable], "routes")
    assert (machine.folder / CONFIG_NAME).exists()
    assert "10.245.2.0/24" in routes(machine)


def test_pod_mtu_follows_the_interface_and_stays_while_its_address_is_gone(machines: Any) -> None:
    _, (machine, *_) = machines
    changes = ["link set eth0 mtu 1420", f"address del {machine.address}/24 dev eth0", "link set lo up"]
    mtus = []

    def record_and_change() -> None:
        mtus.append(json.loads((machine.folder / CONFIG_NAME).read_bytes())["plugins"][0]["mtu"])
        machine.space.ip(changes.pop(0))

    machine.reconcile([node_object(1)], "vxlan", times=3, after_each=record_and_change)
    assert mtus == [1450, 1370, 1370]
