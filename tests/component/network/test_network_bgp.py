"""A node's BIRD, as kube-network configures it, and a router's BIRD in another network namespace."""

import asyncio
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any, cast

import pytest

from control_plane.api import address_ranges
from control_plane.api.resources import NODES, SERVICES
from control_plane.client.informer import SharedInformerFactory
from control_plane.client.rest import Client
from control_plane.component_base import subprocesses
from control_plane.lib.clock import RealClock
from control_plane.node.network import bgp, bgp_speaker
from tests.component.netns import Namespaces
from tests.support.bird import Bird
from tests.support.waiting import eventually

PASSWORD = "a # 'word' \\ with ; { signs"
ROUTER = f"""
log stderr all;
router id 192.0.2.1;
protocol device {{ }}
protocol bgp node {{
  local as 64513;
  neighbor 192.0.2.11 as 64512;
  password "{PASSWORD}";
  connect delay time 1;
  ipv4 {{ import all; export none; }};
}}
"""
NODE = {
    "metadata": {"name": "n1"},
    "spec": {"podCIDRs": ["10.244.1.0/24"]},
    "status": {"addresses": [{"type": "InternalIP", "address": "192.0.2.11"}]},
}


class Machine:
    """The node's BGP speaker, with real files and commands except systemctl, which the test fakes."""

    def __init__(self, bird: Bird) -> None:
        self.bird = bird
        self._run = subprocesses.run
        self.factory = SharedInformerFactory(cast(Client, None))
        peer = bgp.Peer(address="192.0.2.1", asn=64513, password=PASSWORD)
        settings = bgp_speaker.Settings(
            node_name="n1",
            bgp=bgp.Configuration(asn=64512, peers=(peer,), announce=("pods", "load_balancers")),
            ranges=address_ranges.parse_all(["198.51.100.0/24"]),
            folder=str(bird.folder),
        )
        self.speaker = bgp_speaker.Speaker(self.factory, settings, RealClock())
        self.speaker._kube_proxy_health.is_healthy = True
        self.factory.informer(NODES).lister.put(NODE)

    async def run(self, *argv: str, **options: Any) -> bytes:
        match argv:
            case ["systemctl", "reload-or-restart", bgp_speaker.UNIT] if self.bird.process:
                assert "Reconfigured" in self.bird.birdc("configure")
            case ["systemctl", "start" | "reload-or-restart", bgp_speaker.UNIT]:
                self.bird.start()
            case ["systemctl", "stop", bgp_speaker.UNIT]:
                self.bird.stop()
            case ["systemctl", "is-active", *_]:
                assert self.bird.process
            case _:
                return await self._run(*argv, **options)
        return b""

    def serve(self, *addresses: str) -> None:
        """Gives the cluster one Service with these addresses."""
        service = {
            "metadata": {"name": "web", "namespace": "default"},
            "spec": {"type": "LoadBalancer"},
            "status": {"loadBalancer": {"ingress": [{"ip": address} for address in addresses]}},
        }
        self.factory.informer(SERVICES).lister.put(service)
        asyncio.run(self.speaker.reconcile("sync"))
        assert self.speaker.not_ready_reason == ""


@pytest.fixture
def bgp_routers(tmp_path: Path) -> Iterator[tuple[Bird, Bird]]:
    if shutil.which("bird") is None:
        pytest.fail("BIRD is not installed (Debian package bird2)")
    spaces = Namespaces()
    created = []
    try:
        for name in ("node", "router"):
            (tmp_path / name).mkdir()
            created.append(Bird(spaces.add(name), tmp_path / name))
        node, router = created
        node.space.ip(f"link add eth0 type veth peer name eth0 netns {router.space.name}", "link set eth0 up")
        node.space.ip("address add 192.0.2.11/24 dev eth0")
        router.space.ip("address add 192.0.2.1/24 dev eth0", "link set eth0 up")
        (router.folder / "bird.conf").write_text(ROUTER)
        router.start()
        yield node, router
    finally:
        for bird in created:
            bird.stop()
        spaces.close()


def bgp_session_endpoints(router: Bird) -> list[str]:
    """Both endpoints of the BGP session. (The start time that BIRD reports varies by a millisecond.)"""
    assert "Established" in router.birdc("show", "protocols", "node")
    return eventually(
        lambda: (
            len(columns := router.space.exec("ss", "-Htn", "state", "established").split()) == 4
            and columns[2:]
        ),
        "one connection is left of those that both have begun",
    )


def test_bgp_routes_are_announced_and_withdrawn_without_session_reset(
    bgp_routers: tuple[Bird, Bird], monkeypatch: pytest.MonkeyPatch
) -> None:
    node, router = bgp_routers
    machine = Machine(node)
    monkeypatch.setattr(subprocesses, "run", machine.run)
    machine.serve("198.51.100.7")
    pods, service = "10.244.1.0/24", "198.51.100.7/32"
    eventually(lambda: router.routes() == dict.fromkeys((pods, service), "192.0.2.11"), "both are known")
    session = bgp_session_endpoints(router)

    machine.serve("198.51.100.8")
    eventually(lambda: router.routes().keys() == {pods, "198.51.100.8/32"}, "another address")
    machine.serve()
    eventually(lambda: router.routes().keys() == {pods}, "none")
    assert bgp_session_endpoints(router) == session

    asyncio.run(bgp_speaker.stop(str(node.folder)))
    eventually(lambda: not router.routes(), "nothing is left when BGP is switched off")
    assert not (node.folder / bgp_speaker.CONFIG_NAME).exists()
