"""Moves servers to sites behind NAT, from where a WireGuard VPN leads to a hub that stays where it is.

admin host --- hub ---+--- router (NAT) --- server
                      +--- router (NAT) --- server
"""

import contextlib
import ipaddress
import subprocess
from collections.abc import Iterator, Mapping
from pathlib import Path

from kubeforge.providers.local import network
from tests.component.netns import Namespace, Namespaces
from tests.e2e import machines
from tests.e2e.cluster import eventually, run

MTU = 1280
"""That of Tailscale."""
_PORT = 51999


def namespace_of(servers: machines.Servers, name: str) -> Namespace:
    return Namespace(_network(servers).machine_port(name, servers.addresses[name]).namespace)


def interface_of(name: str) -> str:
    """wireguard-go names its control socket after the interface, so each has its own name."""
    return f"kfvpn-{name}"


def _network(servers: machines.Servers) -> network.Network:
    subnet = ipaddress.ip_network(f"{next(iter(servers.addresses.values()))}/24", strict=False)
    return network.Network(cluster=servers.name, subnet=str(subnet))


def _move_behind_nat(servers: machines.Servers, name: str, router: Namespace) -> None:
    """The router takes over the server's interface and address. All sites use the same private network."""
    server = namespace_of(servers, name)
    server.ip(
        f"link set eth0 netns {router.name}", f"link add eth0 type veth peer name lan netns {router.name}"
    )
    router.ip(
        *(f"address add {servers.addresses[name]}/24 dev eth0", "link set eth0 up"),
        *("address add 192.168.1.1/24 dev lan", "link set lan up"),
    )
    server.ip("address add 192.168.1.20/24 dev eth0", "link set eth0 up", "route add default via 192.168.1.1")
    router.exec("sysctl", "-qw", "net.ipv4.ip_forward=1")
    chain = "chain out { type nat hook postrouting priority srcnat; oifname eth0 masquerade random; }"
    router.exec("nft", f"table ip site {{ {chain}; }}")


@contextlib.contextmanager
def _wireguard(space: Namespace, interface: str) -> Iterator[None]:
    command = ["ip", "netns", "exec", space.name, "wireguard-go", "--foreground", interface]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as process:
        try:
            eventually(Path(f"/run/wireguard/{interface}.sock").exists, what="wireguard-go's socket")
            yield
        finally:
            process.terminate()


@contextlib.contextmanager
def connect(servers: machines.Servers, hub: str, addresses: Mapping[str, str]) -> Iterator[None]:
    """Gives the servers these `addresses` of one /24. The admin host gets a route to the hub's only."""
    keys = {name: run("wg", "genkey").stdout for name in addresses}
    public = {name: run("wg", "pubkey", text=key).stdout.strip() for name, key in keys.items()}
    sites = [name for name in addresses if name != hub]
    with contextlib.ExitStack() as stack:
        routers = stack.enter_context(contextlib.closing(Namespaces()))
        for name in sites:
            _move_behind_nat(servers, name, routers.add(name))
        for name, address in addresses.items():
            space, interface = namespace_of(servers, name), interface_of(name)
            stack.enter_context(_wireguard(space, interface))
            if name == hub:
                peers = " ".join(f"peer {public[site]} allowed-ips {addresses[site]}/32" for site in sites)
            else:
                vpn = ipaddress.ip_network(f"{address}/24", strict=False)
                endpoint = f"{servers.addresses[hub]}:{_PORT}"
                peers = f"peer {public[hub]} allowed-ips {vpn} endpoint {endpoint} persistent-keepalive 5"
            options = f"listen-port {_PORT} private-key /dev/stdin {peers}"
            space.exec("wg", "set", interface, *options.split(), stdin=keys[name])
            space.ip(f"address add {address}/24 dev {interface}", f"link set {interface} mtu {MTU} up")
        namespace_of(servers, hub).exec("sysctl", "-qw", "net.ipv4.ip_forward=1")
        run("ip", "route", "add", addresses[hub], "via", servers.addresses[hub])
        stack.callback(run, "ip", "route", "delete", addresses[hub])
        yield
