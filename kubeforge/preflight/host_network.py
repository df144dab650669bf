"""A machine's interfaces, routes and name servers, as part of its facts."""

from collections.abc import Iterable

import msgspec

MAX_ROUTES = 5000
"""How many routes of each IP family are read. A router may have a million."""
OWN_ROUTE_PROTOCOLS = ("157", "158")
"""They mark the routes of kube-network and kube-proxy, which are not read: there is one for each node."""
_NO_LINK_LAYER = 65534
"""ARPHRD_NONE, the type of WireGuard and TUN interfaces."""
_IGNORED_ROUTES = f"^(local|broadcast|multicast|anycast|throw) | proto ({'|'.join(OWN_ROUTE_PROTOCOLS)})( |$)"
SCRIPT = rt"""
ip -o link show 2>/dev/null | awk '{{sub("[@:].*", "", $2); print "link=" $2, $5}}'
ip -o addr show 2>/dev/null | awk '{{print "link_address=" $2, $4}}'
for family in -4 -6; do
  ip -o $family route show table all 2>/dev/null |
    grep -Ev {_IGNORED_ROUTES} |
    head -n {MAX_ROUTES} | sed 's/^/route=/'
done
awk '$1 == "nameserver" {{print "name_server=" $2}}' /etc/resolv.conf 2>/dev/null
awk '$1 == "nameserver" {{print "name_server=" $2}}' /run/systemd/resolve/resolv.conf 2>/dev/null
sed -nE 's/^ *--mtu=([0-9]+).*/pod_mtu=\1/p' /etc/systemd/system/kube-network.service 2>/dev/null
grep -lx {_NO_LINK_LAYER} /sys/class/net/*/type 2>/dev/null | awk -F / '{{print "tunnel_interface=" $5}}'
domains=$(awk '$1 == "search" {{list = $2 " " $3 " " $4}} END {{print list}}' /etc/resolv.conf 2>/dev/null)
for domain in $domains; do
  case $domain in .* | *[!A-Za-z0-9._-]*) continue ;; esac
  echo "search_domain=$domain"
  timeout 2 getent hosts "kubeforge-probe.default.svc.cluster.local.${{domain%.}}." >/dev/null 2>&1 &&
    echo "wildcard_domain=$domain" &
done; wait
"""
_MAX_MTU_DIGITS = 10
_MAX_NAME_LENGTH, _MAX_SEARCH_DOMAINS = 254, 3
_ROUTE_TYPES = ("unicast", "blackhole", "unreachable", "prohibit")
_POD_INTERFACE_PREFIXES = (
    *("kubeforge", "cni0", "kube-ipvs", "kube-bridge", "kube-dummy-if", "nodelocaldns"),
    *("flannel", "cali", "tunl0", "vxlan.calico", "vxlan-v6.calico", "wireguard.cali", "wg-v6.cali"),
    *("cilium_", "lxc_health", "weave", "antrea-", "ovn0"),
)


class Route(msgspec.Struct, frozen=True):
    """A route of any table, in the words of `ip route`. With several next hops, it has the first."""

    destination: str
    interface: str = ""
    gateway: str = ""
    protocol: str = ""


class HostNetwork(msgspec.Struct, frozen=True, kw_only=True):
    """`mtus` are by interface, and `addresses` are pairs of an interface and an address with its prefix.

    `pod_mtu` is the `--mtu` that kube-network is installed with, or 0. `tunnels` are the interfaces of
    VPNs. `wildcard_domains` are the `search_domains` in which any name resolves.
    """

    mtus: dict[str, int] = {}
    addresses: tuple[tuple[str, str], ...] = ()
    routes: tuple[Route, ...] = ()
    name_servers: tuple[str, ...] = ()
    pod_mtu: int = 0
    tunnels: tuple[str, ...] = ()
    search_domains: tuple[str, ...] = ()
    wildcard_domains: tuple[str, ...] = ()

    def interface_of(self, address: str) -> str:
        """Return the interface that has an address, or an empty string."""
        return next((name for name, cidr in self.addresses if cidr.partition("/")[0] == address), "")


def is_pod_interface(name: str) -> bool:
    """Return whether KubeForge, kube-proxy or a common CNI plugin creates interfaces with this name."""
    return name.startswith(_POD_INTERFACE_PREFIXES)


def parse(lines: Iterable[str]) -> HostNetwork:
    """Parse the script's output, ignoring other lines."""
    mtus, addresses, routes, name_servers, pod_mtu = {}, [], [], [], 0
    names: dict[str, list[str]] = {"tunnel_interface": [], "search_domain": [], "wildcard_domain": []}
    for line in lines:
        key, _, value = line.partition("=")
        match key, value.split():
            case "link", [name, mtu] if _is_mtu(mtu):
                mtus[name] = int(mtu)
            case "link_address", [name, address]:
                addresses.append((name, address))
            case "route", [_, _, *_] as words:
                routes.append(_parse_route(words))
            case "name_server", [address]:
                name_servers.append(address.partition("%")[0])
            case "pod_mtu", [mtu] if _is_mtu(mtu):
                pod_mtu = int(mtu)
            case _, [name] if key in names and len(name) <= _MAX_NAME_LENGTH:
                names[key].append(name.removesuffix(".").lower() if key.endswith("domain") else name)
    return HostNetwork(
        mtus=mtus,
        addresses=tuple(addresses),
        routes=tuple(dict.fromkeys(routes)),
        name_servers=tuple(dict.fromkeys(name_servers)),
        pod_mtu=pod_mtu,
        tunnels=tuple(names["tunnel_interface"]),
        search_domains=tuple(names["search_domain"][:_MAX_SEARCH_DOMAINS]),
        wildcard_domains=tuple(sorted(names["wildcard_domain"][:_MAX_SEARCH_DOMAINS])),
    )


def _is_mtu(text: str) -> bool:
    return text.isdecimal() and len(text) <= _MAX_MTU_DIGITS


def _parse_route(words: list[str]) -> Route:
    words = [word for word in words if word not in (*_ROUTE_TYPES, "inet", "inet6")]

    def value_of(key: str) -> str:
        return words[words.index(key) + 1] if key in words[:-1] else ""

    return Route(words[0] if words else "", value_of("dev"), value_of("via"), value_of("proto"))
