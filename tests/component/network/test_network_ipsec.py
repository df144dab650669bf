"""Pod traffic between two machines over IPsec, with real strongSwan configured by the agent.

The kernel does not need IPsec, because strongSwan's kernel-libipsec plugin encrypts. That plugin cannot
tunnel the machines' own addresses, so only `make test-emulated` tests node-to-pod traffic.
"""

import asyncio
import datetime
import os
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any, cast

import pytest

from control_plane.client.rest import Client
from control_plane.component_base import subprocesses
from control_plane.lib.tls import certificates
from control_plane.node.network import ipsec
from control_plane.node.network.agent import CONFIG_NAME
from tests.component.netns import Namespace, query_server
from tests.component.network.encrypted_traffic import Api, reconcile, request_with_packet_capture
from tests.component.network.ipsec_config import CONFIG, PLUGINS, node_client_config
from tests.component.network.node_machines import (
    Machine,
    machines,  # noqa: F401  (a fixture)
    node_object,
)
from tests.support.waiting import eventually

_PROGRAM = "/usr/sbin/charon-systemd"
_NAT_TRAVERSAL = (4500).to_bytes(2, "big")


class StrongSwan:
    """One machine's strongSwan, run without systemd and with its own files."""

    def __init__(self, machine: Machine, ca: certificates.CertificateAuthority, api: Api) -> None:
        self.machine = machine
        self.folder = machine.folder / "swanctl"
        self.folder.mkdir(parents=True)
        config = CONFIG.format(
            folder=self.folder, socket=self.folder / "vici", plugins=f"kernel-libipsec {PLUGINS}"
        )
        (self.folder / "strongswan.conf").write_text(config)
        (self.folder / "swanctl.conf").write_text("include conf.d/*.conf\n")
        client_config = node_client_config(machine.name, ca)
        self.encrypted = ipsec.Ipsec(cast(Client, api), machine.name, lambda: client_config, str(self.folder))
        self._process: subprocess.Popen[bytes] | None = None
        self._run = subprocesses.run

    async def run(self, *argv: str, **options: Any) -> bytes:
        """Runs commands unchanged, except those that control the service."""
        match argv:
            case ["systemctl", "is-active", *_]:
                if self._process is None:
                    raise subprocesses.CommandError(argv, 3, "inactive")
                return b""
            case ["systemctl", "start", ipsec.UNIT]:
                self._start()
                argv = ("swanctl", "--load-all", "--noprompt")
        if argv[0] == "swanctl":
            options["environment"] = self._environment()
        return await self._run(*argv, **options)

    def _environment(self) -> dict[str, str]:
        overrides = {"STRONGSWAN_CONF": str(self.folder / "strongswan.conf"), "SWANCTL_DIR": str(self.folder)}
        return {**os.environ, **overrides}

    def _start(self) -> None:
        command = ["ip", "netns", "exec", self.machine.space.name, _PROGRAM]
        self._process = subprocess.Popen(command, env=self._environment(), stderr=subprocess.DEVNULL)
        eventually((self.folder / "vici").exists, "strongSwan's socket")

    def stop(self) -> None:
        if self._process is not None:
            self._process.terminate()
            self._process.wait(60)
            self._process = None

    def call(self, work: Any, monkeypatch: pytest.MonkeyPatch) -> None:
        with monkeypatch.context() as patched:
            patched.setattr(subprocesses, "run", self.run)
            work()

    def installed_tunnel_count(self) -> int:
        """The installed tunnels."""
        command = ["ip", "netns", "exec", self.machine.space.name, "swanctl", "--list-sas"]
        result = subprocess.run(command, env=self._environment(), capture_output=True, text=True, check=True)
        return result.stdout.count("INSTALLED")


@pytest.fixture
def strong_swans(machines: Any) -> Iterator[tuple[list[StrongSwan], Api]]:  # noqa: F811
    if not Path(_PROGRAM).exists() or shutil.which("swanctl") is None:
        pytest.fail("strongSwan is not installed (Debian packages charon-systemd, strongswan-swanctl)")
    _, nodes = machines
    lifetime = datetime.timedelta(days=2)
    now = datetime.datetime.now(datetime.UTC)
    ca = certificates.create_ca("cluster", "ecdsa-p256", lifetime, now)
    api = Api([node_object(number) for number in (1, 2)])
    created = [StrongSwan(machine, ca, api) for machine in nodes[:2]]
    yield created, api
    for swan in created:
        swan.stop()


@pytest.mark.parametrize("mode", ["routes", "vxlan"])
def test_ipsec_encrypts_all_pod_traffic_once_both_nodes_enable_it(
    machines: Any,  # noqa: F811
    strong_swans: tuple[list[StrongSwan], Api],
    monkeypatch: pytest.MonkeyPatch,
    mode: str,
) -> None:
    (first, second), api = strong_swans
    spaces, _ = machines
    pods: list[tuple[Namespace, str]] = []
    for swan in (first, second):
        swan.machine.reconcile(list(api.nodes.values()), mode)
        pod = spaces.add(f"pod-{swan.machine.name}")
        pods.append((pod, swan.machine.call_cni_plugin("ADD", pod)["ips"][0]["address"].split("/")[0]))
        spaces.serve(pod, 8080, pod.name)
    (pod, client_ip), (server_pod, address) = pods
    wire = first.machine.space

    def ensure(swan: StrongSwan) -> None:
        swan.call(lambda: reconcile(swan.machine, api, swan.encrypted, mode), monkeypatch)

    ensure(first)
    response, captured = request_with_packet_capture(wire, pod, address)
    assert response == [server_pod.name, client_ip] and server_pod.name.encode() in captured, (
        "the second does not take part yet"
    )
    ensure(second)
    ensure(first)
    eventually(lambda: first.installed_tunnel_count() and second.installed_tunnel_count(), "a tunnel")
    response, captured = request_with_packet_capture(wire, pod, address)
    assert response == [server_pod.name, client_ip]
    assert server_pod.name.encode() not in captured and _NAT_TRAVERSAL in captured
    assert '"mtu": 1435' in (first.machine.folder / CONFIG_NAME).read_text()
    first.stop()
    with pytest.raises(OSError):
        pod.call(lambda: query_server(address, 8080))
    for swan in (first, second):
        swan.call(
            lambda swan=swan: swan.machine.space.call(lambda: asyncio.run(swan.encrypted.remove())),
            monkeypatch,
        )
    assert not list(first.folder.glob("*/kubeforge*"))
    assert pod.call(lambda: query_server(address, 8080)) == [server_pod.name, client_ip]
