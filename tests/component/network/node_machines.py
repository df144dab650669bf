"""Network namespaces that act as nodes."""

import asyncio
import json
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, cast

import pytest

from control_plane.api.resources import NODES
from control_plane.client.informer import SharedInformerFactory
from control_plane.client.rest import Client
from control_plane.lib.clock import RealClock
from control_plane.node.network.agent import CONFIG_NAME, NetworkAgent, Settings
from tests.component.netns import Namespace, Namespaces

CLUSTER_CIDRS = ("10.245.0.0/16", "fd00:245::/56")
PLUGINS = "/usr/lib/cni"


def node_object(number: int) -> dict[str, Any]:
    return {
        "metadata": {"name": f"n{number}", "uid": f"u{number}"},
        "spec": {"podCIDRs": [f"10.245.{number}.0/24", f"fd00:245:0:{number}::/64"]},
        "status": {
            "addresses": [
                {"type": "InternalIP", "address": f"10.232.0.{number}"},
                {"type": "InternalIP", "address": f"fd00:232::{number}"},
            ]
        },
    }


class Machine:
    """A namespace with the agent's state kept between reconciliations."""

    def __init__(self, space: Namespace, number: int, directory: Path) -> None:
        self.space, self.name, self.folder = space, f"n{number}", directory
        self.address = f"10.232.0.{number}"

    def reconcile(
        self,
        nodes: list[dict[str, Any]],
        mode: str,
        *,
        times: int = 1,
        after_each: Callable[[], None] = lambda: None,
        **options: Any,
    ) -> None:
        async def work() -> None:
            client = cast(Client, None)
            factory = SharedInformerFactory(client)
            clock = RealClock()
            settings = Settings(
                node_name=self.name,
                mode=mode,
                cni_conf_dir=str(self.folder),
                cni_cache_dir=str(self.folder / "cache"),
                **{"cluster_cidrs": CLUSTER_CIDRS, **options},
            )
            may_start_pods = asyncio.Event()
            may_start_pods.set()
            agent = NetworkAgent(factory, settings, clock, may_start_pods)
            for node in nodes:
                factory.informer(NODES).lister.put(node)
            for _ in range(times):
                await agent.reconcile("sync")
                after_each()
            assert agent.not_ready_reason == ""

        self.space.call(lambda: asyncio.run(work()))

    def call_cni_plugin(self, command: str, pod: Namespace, plugins: Path = Path(PLUGINS)) -> dict[str, Any]:
        """Calls the first plugin in the generated configuration, as a container runtime does."""
        config = json.loads((self.folder / CONFIG_NAME).read_bytes())
        result: dict[str, Any] = {}
        for plugin in config["plugins"]:
            plugin = {**plugin, "cniVersion": config["cniVersion"], "name": config["name"]}
            if "ipam" in plugin:
                plugin["ipam"] = {**plugin["ipam"], "dataDir": str(self.folder / "ipam")}
            if result:
                plugin["prevResult"] = result
            output = self.space.exec(
                "env",
                f"CNI_COMMAND={command}",
                f"CNI_CONTAINERID={pod.name}",
                f"CNI_NETNS=/run/netns/{pod.name}",
                "CNI_IFNAME=eth0",
                f"CNI_PATH={plugins}",
                f"{PLUGINS}/{plugin['type']}",
                stdin=json.dumps(plugin),
            )
            result = json.loads(output) if output.strip() else {}
        return result


@pytest.fixture
def machines(tmp_path: Path) -> Iterator[tuple[Namespaces, list[Machine]]]:
    if not Path(PLUGINS, "bridge").exists():
        pytest.fail("the CNI plug-ins are not installed (Debian package containernetworking-plugins)")
    spaces = Namespaces()
    try:
        lan = spaces.add("lan")
        lan.ip(
            "link add lan0 type bridge",
            "address add 10.232.0.254/24 dev lan0",
            "address add fd00:232::fe/64 dev lan0 nodad",
            "link set lan0 up",
        )
        for name in ("iptables", "ip6tables"):
            lan.exec("sysctl", "-q", "-w", f"net.bridge.bridge-nf-call-{name}=0")
        created = []
        for number in (1, 2, 3):
            space = spaces.add(f"n{number}")
            lan.ip(
                f"link add port{number} type veth peer name eth0 netns {space.name}",
                f"link set port{number} master lan0 up",
            )
            space.ip(
                f"address add 10.232.0.{number}/24 dev eth0",
                f"address add fd00:232::{number}/64 dev eth0 nodad",
                "link set eth0 up",
                "route add default via 10.232.0.254",
                "route add default via fd00:232::fe",
            )
            directory = tmp_path / f"n{number}"
            created.append(Machine(space, number, directory))
        yield spaces, created
    finally:
        spaces.close()
