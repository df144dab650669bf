"""A node with pods, another node and outside clients in network namespaces, and probes between them.

Nothing is connected to this computer's own network.
"""

import contextlib
import errno
import functools
import resource
import selectors
import socket
import time
from collections import defaultdict
from collections.abc import Sequence

from tests.component.netns import Namespaces
from tests.parity.kube_proxy.scenarios import PODS, TARGET_PORT

NODE_ADDRESS = "192.0.2.1"
#: Each client's namespace and address. The node's own address depends on the route.
CLIENTS = {
    "node": ("node", ""),
    "pod": ("local-a", PODS["local-a"]),
    "outside": ("outside", "192.0.2.2"),
    "stranger": ("outside", "192.0.2.200"),
}
#: Flows for each UDP probe. One of three endpoints gets none of them with a probability of 1e-8.
_FLOWS = 48
#: Seconds after which a connection counts as dropped. A rejection may be noticed only on a retransmission.
_SILENCE = 4.0
_SO_RCVBUFFORCE = 33
#: A client and the address and port that it connects to.
type Probe = tuple[str, str, int]


class Network(contextlib.ExitStack):
    def __init__(self) -> None:
        super().__init__()
        namespaces = Namespaces()
        self.callback(namespaces.close)
        self.node, outside, other_node = (namespaces.add(name) for name in ("node", "outside", "other"))
        self._spaces = {"node": self.node, "outside": outside, "remote-a": other_node, "remote-b": other_node}
        self.node.ip(
            f"link add eth0 type veth peer name eth0 netns {outside.name}",
            f"link add eth1 type veth peer name eth0 netns {other_node.name}",
            "link add cni0 type bridge",
            f"address add {NODE_ADDRESS}/24 dev eth0",
            "address add 10.244.1.1/24 dev cni0",
            "address add 10.244.2.1/24 dev eth1",
            *(f"link set {link} up" for link in ("eth0", "eth1", "cni0")),
            "route add default via 192.0.2.2",
        )
        for space, gateway, addresses in (
            (outside, NODE_ADDRESS, (CLIENTS["outside"][1], CLIENTS["stranger"][1])),
            (other_node, "10.244.2.1", (PODS["remote-a"], PODS["remote-b"])),
        ):
            lines = [f"address add {address}/24 dev eth0" for address in addresses]
            space.ip(*lines, "link set eth0 up", f"route add default via {gateway}")
            space.exec(
                "sysctl", "-qw", "net.ipv4.ip_forward=0"
            )  # A namespace inherits this computer's value.
        for pod in ("local-a", "local-b"):
            self._spaces[pod] = namespaces.pod(self.node, pod, PODS[pod], "10.244.1.1")
        settings = ("ipv4.ip_forward=1", "ipv4.icmp_ratemask=0", "bridge.bridge-nf-call-iptables=1")
        settings += tuple(f"ipv4.conf.{link}.send_redirects=0" for link in ("all", "eth0", "cni0"))
        self.node.exec("sysctl", "-qw", *(f"net.{setting}" for setting in settings))
        hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
        resource.setrlimit(resource.RLIMIT_NOFILE, (min(hard_limit, 65536), hard_limit))

    def _bind_sockets(
        self, space: str, address: tuple[str, int], kind: int, count: int, stack: contextlib.ExitStack
    ):
        def create() -> list[socket.socket]:
            sockets = [
                stack.enter_context(socket.socket(type=kind | socket.SOCK_NONBLOCK)) for _ in range(count)
            ]
            for created in sockets:
                created.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, address[1] != 0)
                created.bind(address)
            return sockets

        return self._spaces[space].call(create)

    def connect(self, probes: Sequence[Probe], silence: float = _SILENCE) -> dict[Probe, str]:
        """Returns for each probe whether a TCP connection is `accepted`, `rejected` or `dropped`."""
        results = dict.fromkeys(probes, "dropped")
        with contextlib.ExitStack() as stack, selectors.DefaultSelector() as selector:
            for pod, address in PODS.items():
                self._bind_sockets(pod, (address, TARGET_PORT), socket.SOCK_STREAM, 1, stack)[0].listen(4096)
            for client, (space, source) in CLIENTS.items():
                client_probes = [probe for probe in probes if probe[0] == client]
                sockets = self._bind_sockets(
                    space, (source, 0), socket.SOCK_STREAM, len(client_probes), stack
                )
                for probe, connection in zip(client_probes, sockets, strict=True):
                    if (code := connection.connect_ex(probe[1:])) == errno.EINPROGRESS:
                        selector.register(connection, selectors.EVENT_WRITE, probe)
                    else:
                        results[probe] = "rejected" if code else "accepted"
            deadline = time.monotonic() + silence
            while selector.get_map() and (ready := selector.select(deadline - time.monotonic())):
                for key, _ in ready:
                    selector.unregister(key.fileobj)
                    code = key.fileobj.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
                    results[key.data] = "rejected" if code else "accepted"
        self.node.exec("conntrack", "--flush")
        return results

    def send(self, probes: Sequence[Probe], flows: int = _FLOWS) -> dict[Probe, set[tuple[str, str]]]:
        """Returns for each probe the pods that its UDP flows reach, and the source address that they see."""
        arrivals = defaultdict(set)
        with contextlib.ExitStack() as stack:
            servers = {}
            for pod, address in PODS.items():
                (servers[pod],) = self._bind_sockets(pod, (address, TARGET_PORT), socket.SOCK_DGRAM, 1, stack)
                servers[pod].setsockopt(socket.SOL_SOCKET, _SO_RCVBUFFORCE, 1 << 26)
            receive = functools.partial(_receive_udp_probes, servers, probes, arrivals)
            for client, (space, source) in CLIENTS.items():
                client_probes = [
                    (b"%d" % index, probe[1:]) for index, probe in enumerate(probes) if probe[0] == client
                ]
                for sender in self._bind_sockets(space, (source, 0), socket.SOCK_DGRAM, flows, stack):
                    for payload, destination in client_probes:
                        with contextlib.suppress(PermissionError):  # The node drops its own packet.
                            sender.sendto(payload, destination)
                    receive()
                self.node.exec("conntrack", "--flush")
                receive()
        return arrivals


def _receive_udp_probes(
    servers: dict[str, socket.socket], probes: Sequence[Probe], arrivals: dict[Probe, set]
) -> None:
    for pod, server in servers.items():
        with contextlib.suppress(BlockingIOError):
            while True:
                payload, (source, _) = server.recvfrom(16)
                arrivals[probes[int(payload)]].add((pod, source))
