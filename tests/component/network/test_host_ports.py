"""hostPorts come back after a firewall flush, with the real CNI plugins in network namespaces."""

import asyncio
import base64
import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from control_plane.lib.clock import FakeClock
from control_plane.node.network import cni_configuration
from control_plane.node.network.host_ports import HostPorts
from tests.component.netns import Namespace, Namespaces, query_server
from tests.support.waiting import eventually

PLUGINS = "/usr/lib/cni"
CAPABILITIES = {"portMappings": [{"HostPort": 8000, "ContainerPort": 80, "Protocol": "tcp", "HostIP": ""}]}


@pytest.fixture
def spaces() -> Iterator[Namespaces]:
    namespaces = Namespaces()
    yield namespaces
    namespaces.close()


def create_sandbox(node: Namespace, pod: Namespace, directory: Path, *, multus: bool) -> Path:
    """Calls the plugins and caches the result, as containerd does."""
    config = cni_configuration.cni_config(["10.245.1.0/24", "fd00:245::/64"], 1500)
    network = json.loads(config)
    network["plugins"][0]["ipam"]["dataDir"] = str(directory / "ipam")
    environment = (
        *("CNI_COMMAND=ADD", f"CNI_CONTAINERID={pod.name}", f"CNI_NETNS=/run/netns/{pod.name}"),
        *("CNI_IFNAME=eth0", f"CNI_PATH={PLUGINS}"),
    )
    result: dict[str, Any] | None = None
    for plugin in network["plugins"]:
        common = {"name": network["name"], "cniVersion": network["cniVersion"], "prevResult": result}
        stdin = json.dumps({**plugin, **common, "runtimeConfig": CAPABILITIES})
        result = json.loads(node.exec("env", *environment, f"{PLUGINS}/{plugin['type']}", stdin=stdin))
    if multus:
        meta_network = {
            "cniVersion": "1.0.0",
            "name": "multus-cni-network",
            "plugins": [{"type": "multus-shim"}],
        }
        config = json.dumps(meta_network).encode()
    record = {
        "kind": "cniCacheV1",
        "containerId": pod.name,
        "config": base64.b64encode(config).decode(),
        "ifName": "eth0",
        "capabilityArgs": CAPABILITIES,
        "result": result,
    }
    path = directory / "results" / f"kubeforge-{pod.name}-eth0"
    path.parent.mkdir()
    path.write_text(json.dumps(record))
    return path


@pytest.mark.parametrize("multus", [False, True], ids=["direct", "through Multus"])
def test_host_ports_are_restored_for_running_pods_only(
    spaces: Namespaces, tmp_path: Path, caplog: pytest.LogCaptureFixture, multus: bool
) -> None:
    node, pod = spaces.add("node"), spaces.add("pod")
    record = create_sandbox(node, pod, tmp_path, multus=multus)
    (record.parent / "empty-after-a-power-cut").touch()
    spaces.serve(pod, 80, "pod")
    host_ports = HostPorts(str(record.parent), PLUGINS, FakeClock())

    def sync() -> None:
        node.call(lambda: asyncio.run(host_ports.sync()))

    sync()
    assert "restoring" not in caplog.text
    node.exec("nft", "flush", "ruleset")
    with pytest.raises(ConnectionRefusedError):
        node.call(lambda: query_server("10.245.1.1", 8000))
    sync()
    sync()
    assert caplog.text.count("restoring") == 1
    for address in ("10.245.1.1", "fd00:245::1"):
        eventually(
            lambda target=address: node.call(lambda: query_server(target, 8000))[0] == "pod",
            address,
            passing=(OSError,),
        )
    # The record stays, as after a reboot.
    pod.ip("link del eth0")
    sync()
    assert "8000" not in node.exec("iptables", "-t", "nat", "-S")
