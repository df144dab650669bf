"""keepalived is started, reloaded or stopped only when the addresses to announce change."""

import json
from pathlib import Path
from typing import Any, cast

import pytest

from control_plane.api import address_ranges, meta
from control_plane.api.resources import ENDPOINT_SLICES, NODES, SERVICES
from control_plane.client.informer import Lister, SharedInformerFactory
from control_plane.client.rest import Client
from control_plane.component_base import subprocesses
from control_plane.lib.clock import FakeClock
from control_plane.node.network import keepalived, vrrp

LINKS = [{"ifname": "eth0", "addr_info": [{"local": "192.0.2.1", "prefixlen": 24}]}]


class Machine:
    """Records commands. keepalived rejects a configuration when ``refuses`` is set."""

    def __init__(self, directory: Path) -> None:
        self.folder = directory
        self.commands: list[str] = []
        self.running = False
        self.should_fail = False
        self.factory = SharedInformerFactory(cast(Client, None))
        settings = keepalived.Settings(
            node_name="n1",
            vrrp=vrrp.Settings(ranges=address_ranges.parse_all(["192.0.2.100-192.0.2.109"]), first_id=100),
            folder=str(directory),
        )
        self.announcer = keepalived.Announcer(self.factory, settings, FakeClock())
        for number in (1, 2):
            self.nodes.put(
                {
                    "metadata": {"name": f"n{number}", "uid": f"n{number}"},
                    "status": {"addresses": [{"type": "InternalIP", "address": f"192.0.2.{number}"}]},
                }
            )

    @property
    def nodes(self) -> Lister:
        return self.factory.informer(NODES).lister

    @property
    def services(self) -> Lister:
        return self.factory.informer(SERVICES).lister

    @property
    def slices(self) -> Lister:
        return self.factory.informer(ENDPOINT_SLICES, label_selector="!service.kubernetes.io/headless").lister

    async def run(self, *argv: str, **_: object) -> bytes:
        if argv[0] == "ip":
            return json.dumps(LINKS).encode()
        if argv[0] == "keepalived":
            if self.should_fail:
                raise subprocesses.CommandError(argv, 1, "no")
            return b""
        assert argv[0] == "systemctl" and argv[-1] in (keepalived.UNIT, "daemon-reload")
        if argv[1] == "is-active":
            if not self.running:
                raise subprocesses.CommandError(argv, 3, "")
            return b""
        self.commands.append(argv[1])
        self.running = argv[1] != "stop"
        return b""

    async def reconcile(self) -> list[str]:
        """Reconciles and returns the commands that were run."""
        self.commands.clear()
        await self.announcer.reconcile("sync")
        return list(self.commands)

    def file(self, name: str) -> str:
        return (self.folder / name).read_text().strip()


@pytest.fixture
def machine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Machine:
    fake = Machine(tmp_path / "run")
    monkeypatch.setattr(subprocesses, "run", fake.run)
    return fake


def service(name: str, address: str, policy: str = "Cluster") -> dict[str, Any]:
    return {
        "metadata": {"name": name, "namespace": "default", "uid": name},
        "spec": {"type": "LoadBalancer", "externalTrafficPolicy": policy},
        "status": {"loadBalancer": {"ingress": [{"ip": address}]}},
    }


def endpoints(ready: bool) -> dict[str, Any]:
    return {
        "metadata": {
            "name": "local-1",
            "namespace": "default",
            "uid": "s",
            "labels": {vrrp.SERVICE_NAME: "local"},
        },
        "endpoints": [{"nodeName": "n1", "conditions": {"ready": ready}}],
    }


async def test_keepalived_runs_while_addresses_exist_and_reloads_only_on_change(machine: Machine) -> None:
    assert await machine.reconcile() == []
    machine.services.put(service("a", "192.0.2.100"))
    assert await machine.reconcile() == ["reload-or-restart"]
    assert await machine.reconcile() == []
    machine.services.put(service("b", "192.0.2.101"))
    assert await machine.reconcile() == ["reload-or-restart"]
    machine.running = False
    assert await machine.reconcile() == ["start"]
    for name in "ab":
        machine.services.remove(meta.key_of(service(name, "")))
    assert await machine.reconcile() == ["stop"]
    assert list(machine.folder.iterdir()) == []


async def test_pod_readiness_updates_track_file_without_keepalived_reload(machine: Machine) -> None:
    machine.services.put(service("local", "192.0.2.105", "Local"))
    assert await machine.reconcile() == [], "no pod, no address"
    machine.slices.put(endpoints(ready=True))
    assert await machine.reconcile() == ["reload-or-restart"]
    assert (machine.file("local-105"), machine.file("kube-proxy")) == ("0", "-100")
    machine.slices.put(endpoints(ready=False))
    assert await machine.reconcile() == []
    assert machine.file("local-105") == "1"


async def test_config_rejected_by_keepalived_is_not_installed(machine: Machine) -> None:
    machine.services.put(service("a", "192.0.2.100"))
    await machine.reconcile()
    before = machine.file(keepalived.CONFIG_NAME)
    machine.should_fail = True
    machine.services.put(service("b", "192.0.2.101"))
    with pytest.raises(TimeoutError, match="Service addresses are not announced"):
        await machine.reconcile()
    assert machine.commands == [] and machine.file(keepalived.CONFIG_NAME) == before
    assert "exit code 1" in machine.announcer.not_ready_reason


async def test_excluded_node_stops_announcing_load_balancer_ips(machine: Machine) -> None:
    machine.services.put(service("a", "192.0.2.100"))
    await machine.reconcile()
    node = machine.nodes.get("n1")
    assert node is not None
    machine.nodes.put({**node, "metadata": {**node["metadata"], "labels": {vrrp.EXCLUDED: ""}}})
    assert await machine.reconcile() == ["stop"]


async def test_keepalived_without_vip_guard_is_restarted_once_after_upgrade(machine: Machine) -> None:
    machine.folder.mkdir()
    (machine.folder / keepalived.CONFIG_NAME).write_text("global_defs {}\n")
    machine.services.put(service("a", "192.0.2.100"))
    assert await machine.reconcile() == ["daemon-reload", "restart"]
    assert json.loads(machine.file(vrrp.GUARD_CONFIG_NAME))["witnesses"] == ["192.0.2.1", "192.0.2.2"]
    assert await machine.reconcile() == []


def test_shared_address_is_announced_once_and_until_its_last_service_is_deleted() -> None:
    settings = vrrp.Settings(ranges=address_ranges.parse_all(["192.0.2.100-192.0.2.109"]), first_id=100)
    tcp, udp = (
        {
            "metadata": {"name": name, "namespace": "default", "uid": name},
            "spec": {"type": "LoadBalancer"},
            "status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.101"}]}},
        }
        for name in ("tcp", "udp")
    )
    expected = (vrrp.Announcement(address="192.0.2.101", router_id=101),)
    assert vrrp.build_announcements([tcp, udp], {}, settings) == expected
    tcp["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z"
    assert vrrp.build_announcements([tcp, udp], {}, settings) == expected
