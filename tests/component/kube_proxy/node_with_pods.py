"""A node with two pods in network namespaces, and a machine outside."""

import secrets
import shutil
import subprocess
from typing import Any

from tests.component.netns import Namespace, Namespaces, Server, query_server, run
from tests.support.subnets import ReservedSubnet

POD_IPV6 = {"pod-a": "fd00:10:244:1::2", "pod-b": "fd00:10:244:1::3"}


def has_ipvs() -> bool:
    if not shutil.which("ipvsadm"):
        return False
    return subprocess.run(["ipvsadm", "-Ln"], capture_output=True, check=False).returncode == 0


class NodeWithPods:
    """A ``node`` with pod-a and pod-b.

    The test's namespace is an external machine at ``external_address``. All are dual-stack.
    """

    def __init__(self) -> None:
        self.spaces = Namespaces()
        self.subnet = ReservedSubnet()
        self.link = f"kfp{secrets.token_hex(4)}"
        ipv4, ipv6 = self.subnet.ipv4_prefix, self.subnet.ipv6_prefix
        self.external_address, self.address = f"{ipv4}.1", f"{ipv4}.2"
        self.external_address6, self.address6 = f"{ipv6}::1", f"{ipv6}::2"
        try:
            self._build_network()
        except BaseException:
            self.close()
            raise

    def _build_network(self) -> None:
        self.node = self.spaces.add("node")
        run("ip", "link", "add", self.link, "type", "veth", "peer", "name", "eth0", "netns", self.node.name)
        run("ip", "address", "add", f"{self.external_address}/24", "dev", self.link)
        run("ip", "address", "add", f"{self.external_address6}/64", "dev", self.link, "nodad")
        run("ip", "link", "set", self.link, "up")
        self.node.ip(
            f"address add {self.address}/24 dev eth0",
            f"address add {self.address6}/64 dev eth0 nodad",
            "link set eth0 up",
            f"route add default via {self.external_address}",
            f"route add default via {self.external_address6}",
            "link add cni0 type bridge",
            "address add 10.244.1.1/24 dev cni0",
            "address add fd00:10:244:1::1/64 dev cni0 nodad",
            "link set cni0 up",
        )
        bridged = ("net.bridge.bridge-nf-call-iptables", "net.bridge.bridge-nf-call-ip6tables")
        for name in ("net.ipv4.ip_forward", "net.ipv6.conf.all.forwarding", *bridged):
            self.node.exec("sysctl", "-q", "-w", f"{name}=1")
        self.pods = {
            name: self.spaces.pod(self.node, name, address, "10.244.1.1", POD_IPV6[name], "fd00:10:244:1::1")
            for name, address in (("pod-a", "10.244.1.2"), ("pod-b", "10.244.1.3"))
        }

    def serve(self, pod: str, port: int, *, udp: bool = False, answer: str = "") -> Server:
        return self.spaces.serve(self.pods[pod], port, answer or pod, udp=udp)

    def request_from(self, where: str, address: str, port: int, **options: Any) -> list[str]:
        """Sends a request from a pod, from the node or from outside."""
        if where == "outside":
            return query_server(address, port, **options)
        space: Namespace = self.node if where == "node" else self.pods[where]
        return space.call(lambda: query_server(address, port, **options))

    def close(self) -> None:
        self.spaces.close()
        subprocess.run(["ip", "link", "del", self.link], check=False, capture_output=True)
        self.subnet.close()
