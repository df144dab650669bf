"""Network namespaces in which the firewall's program runs."""

import contextlib
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import jinja2
import yaml

from tests.component.netns import Namespace, Namespaces, query_server

ROLE = Path(__file__).parents[3] / "roles/base"
PODS, PODS_IPV6 = "10.244.1.0/24", "fd00:1::/64"
PROGRAMS = ("nft", "iptables", "iptables-restore", "ip6tables", "ip6tables-restore")
METADATA = ("169.254.169.254", "168.63.129.16", "100.100.100.200", "fd00:ec2::254", "fd20:ce::254")
"""Where AWS, Azure, Google and others, Azure, Alibaba, AWS and Google have it."""
ELSEWHERE = ("192.0.2.1", "2001:db8::1")


class Machines:
    """A node, one of its pods, and the external network that both reach."""

    def __init__(self, namespaces: Namespaces, directory: Path) -> None:
        self.node, self.cloud = namespaces.add("node"), namespaces.add("cloud")
        self.node.ip(
            f"link add eth0 type veth peer name eth0 netns {self.cloud.name}",
            "link add cni0 type bridge",
            "addr add 198.51.100.1/24 dev eth0",
            "addr add fd00:9::1/64 dev eth0 nodad",
            "addr add 10.244.1.1/24 dev cni0",
            "addr add fd00:1::1/64 dev cni0 nodad",
            "link set eth0 up",
            "link set cni0 up",
            "route add default via 198.51.100.2",
            "route add default via fd00:9::2",
        )
        self.cloud.ip(
            "addr add 198.51.100.2/24 dev eth0",
            "addr add fd00:9::2/64 dev eth0 nodad",
            "link set eth0 up",
            f"route add {PODS} via 198.51.100.1",
            f"route add {PODS_IPV6} via fd00:9::1",
            *(f"addr add {address} dev lo" for address in (*METADATA, *ELSEWHERE)),
        )
        self.node.exec("sysctl", "-qw", "net.ipv4.ip_forward=1", "net.ipv6.conf.all.forwarding=1")
        self.pod = namespaces.pod(self.node, "pod", "10.244.1.5", "10.244.1.1", "fd00:1::5", "fd00:1::1")
        for port in (53, 80):
            namespaces.serve(self.cloud, port, "cloud")
        for port in (22, 6443, 10250):
            namespaces.serve(self.node, port, "node")
        # The program must not see a firewalld of this computer.
        bin_dir = directory / "bin"
        bin_dir.mkdir()
        for name in PROGRAMS:
            (bin_dir / name).symlink_to(shutil.which(name) or name)
        source = (ROLE / "files/firewall.py").read_text()
        (directory / "firewall.py").write_text(source.replace("/etc/firewalld", str(directory / "firewalld")))
        self._configuration = directory / "firewall.json"
        self._command = (
            "env",
            f"PATH={bin_dir}",
            sys.executable,
            "-IS",
            str(directory / "firewall.py"),
            str(self._configuration),
        )

    def firewall(self, action: str, **variables: object) -> str:
        settings = {
            **yaml.safe_load((ROLE / "defaults/main.yml").read_text()),
            "base_firewall_groups": {"machines": ["198.51.100.9"], "pods": [PODS, PODS_IPV6]},
            "base_firewall_rules": [
                {"protocol": "tcp", "ports": "6443", "sources": ["machines", "pods"], "public": True},
                {"protocol": "tcp", "ports": "10250", "sources": ["machines", "pods"]},
                {"protocol": "icmp", "sources": ["machines", "pods"]},
                {"protocol": "112", "sources": ["machines"]},
                {"protocol": "all", "sources": ["pods"], "destination": "10.96.0.0/12"},
            ],
            "base_firewall_pods": f"{PODS},{PODS_IPV6}",
            **variables,
        }
        template = jinja2.Template((ROLE / "templates/firewall.json.j2").read_text(), trim_blocks=True)
        self._configuration.write_text(template.render(settings))
        return self.node.exec(*self._command, action)

    def iptables(self, *rules: str) -> None:
        for rule in rules:
            self.node.exec("iptables", *rule.split())

    def open_ports(self, client: Namespace) -> list[int]:
        return [port for port in (22, 6443, 10250) if reachable_addresses(client, "198.51.100.1", port=port)]

    @contextlib.contextmanager
    def watching(self) -> Iterator[None]:
        """Runs the unit's main process, with a short period."""
        script = (*self._command, "watch", "0.1")
        process = subprocess.Popen(["ip", "netns", "exec", self.node.name, *script], start_new_session=True)
        try:
            yield
        finally:
            os.killpg(process.pid, signal.SIGTERM)
            process.wait(10)


def reachable_addresses(space: Namespace, *addresses: str, port: int = 80) -> list[str]:
    def try_all() -> list[str]:
        reachable = []
        for address in addresses:
            try:
                query_server(address, port, timeout=1)
            except OSError:
                continue
            reachable.append(address)
        return reachable

    return space.call(try_all)
