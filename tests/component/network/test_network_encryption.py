"""Pod traffic between two machines cannot be read on the wire.

The kernel does not need WireGuard: wireguard-go creates the devices, and the agent does everything else.
"""

import os
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any, cast

import pytest

from control_plane.client.rest import Client
from control_plane.node.network import wireguard
from tests.component.network.encrypted_traffic import Api, reconcile, request_with_packet_capture
from tests.component.network.node_machines import (
    Machine,
    machines,  # noqa: F401  (a fixture)
    node_object,
)
from tests.support.waiting import eventually


def wireguard_device_name(machine: Machine) -> str:
    """Each device has a unique name here, because wireguard-go's sockets share one directory."""
    return f"kf{os.getpid() % 10000}-{machine.name}"


def reconcile_with_wireguard(machine: Machine, api: Api, monkeypatch: pytest.MonkeyPatch, mode: str) -> None:
    monkeypatch.setattr(wireguard, "DEVICE", wireguard_device_name(machine))
    reconcile(machine, api, wireguard.Tunnel(cast(Client, api), machine.name), mode)


@pytest.fixture
def devices(machines: Any) -> Iterator[list[Machine]]:  # noqa: F811
    if shutil.which("wireguard-go") is None or shutil.which("wg") is None:
        pytest.fail("wireguard-go and wg are not installed (Debian packages wireguard-go, wireguard-tools)")
    _, nodes = machines
    environment = {**os.environ, "WG_I_PREFER_BUGGY_USERSPACE_TO_POLISHED_KMOD": "1", "LOG_LEVEL": "silent"}
    running = []
    try:
        for machine in nodes:
            command = [
                "ip",
                "netns",
                "exec",
                machine.space.name,
                "wireguard-go",
                "-f",
                wireguard_device_name(machine),
            ]
            running.append(subprocess.Popen(command, env=environment, stdout=subprocess.DEVNULL))
            socket_path = Path(f"/var/run/wireguard/{wireguard_device_name(machine)}.sock")
            eventually(socket_path.exists, "wireguard-go's device")
        yield nodes
    finally:
        for process in running:
            process.terminate()
            process.wait(60)


@pytest.mark.parametrize("mode", ["routes", "vxlan"])
def test_wireguard_encrypts_pod_traffic_between_nodes(
    machines: Any,  # noqa: F811
    devices: list[Machine],
    monkeypatch: pytest.MonkeyPatch,
    mode: str,
) -> None:
    spaces, _ = machines
    api = Api([node_object(number) for number in (1, 2, 3)])
    for machine in devices[:2]:
        reconcile_with_wireguard(machine, api, monkeypatch, mode)
    pods = []
    for machine in devices[:2]:
        pod = spaces.add(f"pod-{machine.name}")
        addresses = [item["address"].split("/")[0] for item in machine.call_cni_plugin("ADD", pod)["ips"]]
        pods.append((pod, addresses[0]))
        spaces.serve(pod, 8080, pod.name)
    (client_pod, client_ip), (server_pod, server_ip) = pods
    # The first machine does not know the second one's key yet, and reaches it all the same.
    reconcile_with_wireguard(devices[0], api, monkeypatch, mode)
    response, captured = request_with_packet_capture(devices[0].space, client_pod, server_ip)
    assert response == [server_pod.name, client_ip], "pods see each other's own addresses"
    assert server_pod.name.encode() not in captured
    assert wireguard.PORT.to_bytes(2, "big") in captured
    # A machine's own programs, such as the API server that calls a webhook, are no exception.
    response, captured = request_with_packet_capture(devices[0].space, devices[0].space, server_ip)
    assert response[0] == server_pod.name
    assert server_pod.name.encode() not in captured
    link = client_pod.exec("ip", "-o", "link", "show", "dev", "eth0")
    assert "mtu 1440 " in link


def test_node_without_wireguard_key_is_reached_unencrypted(
    machines: Any,  # noqa: F811
    devices: list[Machine],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    spaces, _ = machines
    api = Api([node_object(number) for number in (1, 2)])
    reconcile_with_wireguard(devices[0], api, monkeypatch, "routes")
    devices[1].reconcile(list(api.nodes.values()), "routes")
    pod = spaces.add("pod-plain")
    address = devices[1].call_cni_plugin("ADD", pod)["ips"][0]["address"].split("/")[0]
    spaces.serve(pod, 8080, pod.name)
    response, captured = request_with_packet_capture(devices[0].space, devices[0].space, address)
    assert response[0] == pod.name
    assert pod.name.encode() in captured, "this is how the other test would notice"
