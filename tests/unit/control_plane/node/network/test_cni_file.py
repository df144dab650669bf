"""kube-network shares its CNI configuration file with the installers of chained plugins."""

import asyncio
import json
from pathlib import Path
from typing import Any

import pytest

from control_plane.lib.clock import FakeClock
from control_plane.node.network import cni_configuration, cni_file

OWN = cni_configuration.cni_config(["10.244.1.0/24"], 1500)
BRIDGE, PORTMAP = json.loads(OWN)["plugins"]
ISTIO = {"type": "istio-cni", "name": "istio-cni", "exclude_namespaces": ["kube-system"]}
LINKERD = {"type": "linkerd-cni", "linkerd": {"incoming-proxy-port": 4143}}


class Node:
    """A node's CNI directories, with both meshes' executables installed."""

    def __init__(self, root: Path) -> None:
        self.path, self.state, self.bin = root / "net.d/10-kubeforge.conflist", root / "state", root / "bin"
        self.bin.mkdir()
        for plugin in (ISTIO, LINKERD):
            (self.bin / str(plugin["type"])).touch()
        self.clock = FakeClock()
        self.file = cni_file.ConfigFile(self.path, self.state, self.bin, self.clock)

    def reboot(self) -> None:
        self.path.unlink()
        self.file = cni_file.ConfigFile(self.path, self.state, self.bin, self.clock)

    def install(self, *plugins: dict[str, Any]) -> None:
        """Rewrites the file as Istio does, with sorted keys and its own indentation."""
        self.path.write_text(json.dumps({**json.loads(OWN), "plugins": plugins}, sort_keys=True, indent=4))

    def plugins(self) -> list[dict[str, Any]]:
        return list(json.loads(self.path.read_bytes())["plugins"])


@pytest.fixture
async def node(tmp_path: Path) -> Node:
    node = Node(tmp_path)
    await node.file.sync(OWN)
    return node


async def test_new_node_gets_only_builtin_cni_configuration(node: Node) -> None:
    assert node.path.read_bytes() == OWN
    assert node.path.stat().st_mode & 0o777 == 0o644
    assert not node.state.exists()


async def test_cni_config_with_chained_plugins_is_not_rewritten(node: Node) -> None:
    node.install(BRIDGE, PORTMAP, ISTIO, LINKERD)
    multus = node.path.with_name("00-multus.conf")
    multus.write_text("{}")
    before = node.path.stat().st_ino, node.path.read_bytes()
    await node.file.sync(OWN)
    assert (node.path.stat().st_ino, node.path.read_bytes()) == before
    assert sorted(node.path.parent.iterdir()) == [multus, node.path]


async def test_mtu_change_keeps_chained_cni_plugins_order_and_file_mode(node: Node) -> None:
    node.install(BRIDGE, LINKERD, PORTMAP, ISTIO)
    node.path.chmod(0o600)
    await node.file.sync(cni_configuration.cni_config(["10.244.1.0/24"], 1400))
    assert node.plugins() == [{**BRIDGE, "mtu": 1400}, LINKERD, PORTMAP, ISTIO]
    assert node.path.stat().st_mode & 0o777 == 0o600


@pytest.mark.parametrize("left", [[ISTIO], [BRIDGE, ISTIO], [PORTMAP, ISTIO]])
async def test_removed_builtin_cni_plugins_are_restored_before_chained_ones(
    node: Node, left: list[Any]
) -> None:
    node.install(*left)
    await node.file.sync(OWN)
    assert node.plugins() == [BRIDGE, PORTMAP, ISTIO]


async def test_chained_plugins_survive_a_reboot_unless_they_were_uninstalled(node: Node) -> None:
    node.install(BRIDGE, PORTMAP, ISTIO, LINKERD)
    node.path.chmod(0o600)
    await node.file.sync(OWN)
    # Linkerd's installer removes its plugin when the node shuts down.
    (node.bin / "linkerd-cni").unlink()
    node.reboot()
    await node.file.sync(OWN)
    assert node.plugins() == [BRIDGE, PORTMAP, ISTIO]
    assert node.path.stat().st_mode & 0o777 == 0o600


async def test_chained_plugin_removed_from_cni_file_is_not_restored(node: Node) -> None:
    for plugins in ((BRIDGE, PORTMAP, ISTIO), (BRIDGE, PORTMAP)):
        node.install(*plugins)
        await node.file.sync(OWN)
    node.reboot()
    await node.file.sync(OWN)
    assert node.path.read_bytes() == OWN


async def test_half_written_cni_file_is_not_overwritten(node: Node) -> None:
    node.path.write_text('{"cniVersion": "1.0.0", "plug')
    sync = asyncio.create_task(node.file.sync(OWN))
    await asyncio.sleep(0)
    assert node.path.read_text().endswith("plug")
    node.install(BRIDGE, PORTMAP, LINKERD)
    await node.clock.advance(cni_file.SETTLE_SECONDS)
    await sync
    assert node.plugins() == [BRIDGE, PORTMAP, LINKERD]


@pytest.mark.parametrize(
    "content", [b"", b"[]", b"{}", b'{"plugins": [1]}', b'{"plugins": [{}]}', b'{"\xff": 1}']
)
async def test_invalid_cni_file_is_replaced_with_last_valid_one(node: Node, content: bytes) -> None:
    node.install(BRIDGE, PORTMAP, ISTIO)
    await node.file.sync(OWN)
    node.path.write_bytes(content)
    sync = asyncio.create_task(node.file.sync(OWN))
    await asyncio.sleep(0)
    await node.clock.advance(cni_file.SETTLE_SECONDS)
    await sync
    assert node.plugins() == [BRIDGE, PORTMAP, ISTIO]
