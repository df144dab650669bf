"""The local machines' network: a bridge on the host, and a network namespace for each machine.

The namespaces are created here and passed to podman, bypassing its network backends. Fixed MAC addresses keep
ARP entries valid across restarts, and traffic between machines and pods is not masqueraded. A namespace is
deleted at power-off, because otherwise a stopped machine would still respond.

Only traffic to other networks is masqueraded. Bridge traffic is accepted explicitly, because Docker sets the
FORWARD policy to DROP, and firewalld gets the bridge in its trusted zone. IPv6 reaches only the machines and
the host, because enabling IPv6 forwarding could cost the host its own default route.
"""

import hashlib
import ipaddress
from collections.abc import Iterable, Mapping, Sequence

import msgspec

from kubeforge.providers import interface
from kubeforge.providers.local import command

FIRST_HOST = 11
"""The offset of the first assigned address. Lower ones are left free, for example for a VIP."""
_MIN_PREFIX_LENGTH = 8
"""The prefix length of the largest private networks, 10.0.0.0/8 and fd00::/8."""


class Port(msgspec.Struct, frozen=True, kw_only=True):
    """A machine's connection to the bridge."""

    machine: str
    namespace: str
    interface: str
    address: str
    mac: str


class Network(msgspec.Struct, frozen=True, kw_only=True):
    """A cluster's network on this computer."""

    cluster: str
    subnet: str
    second: str = ""

    @property
    def bridge_name(self) -> str:
        """The bridge's name; the kernel allows 15 characters."""
        return f"kf-{short_hash(self.cluster, 10)}"

    @property
    def gateway(self) -> str:
        """This computer's address on the bridge."""
        return str(next(ipaddress.ip_network(self.subnet).hosts()))

    @property
    def prefix_length(self) -> int:
        """The subnet's prefix length."""
        return ipaddress.ip_network(self.subnet).prefixlen

    @property
    def is_ipv6(self) -> bool:
        return ":" in self.subnet

    def secondary_address(self, address: str) -> str:
        """Return the secondary address that matches `address`, in CIDR notation, or an empty string."""
        if not self.second:
            return ""
        offset = int(ipaddress.ip_address(address)) - int(ipaddress.ip_network(self.subnet).network_address)
        network = ipaddress.ip_network(self.second)
        return f"{network[offset]}/{network.prefixlen}"

    def machine_port(self, machine: str, address: str) -> Port:
        """Return the machine's port; names and MAC follow from cluster, machine and address."""
        octets = ipaddress.ip_address(address).packed[-4:]
        return Port(
            machine=machine,
            namespace=f"kubeforge-{self.cluster}-{machine}",
            interface=f"kf-{short_hash(f'{self.cluster}/{machine}', 10)}",
            address=address,
            mac="02:4b:" + ":".join(f"{octet:02x}" for octet in octets),
        )


def short_hash(text: str, length: int) -> str:
    """Return the first characters of a hash, for names the kernel keeps short."""
    return hashlib.sha256(text.encode()).hexdigest()[:length]


def assign_addresses(
    specs: Sequence[interface.MachineSpec], network: Network, assigned: dict[str, str]
) -> dict[str, str]:
    """Give every machine an address: the one it asks for, the one it has (`assigned`), or the next free one.

    Raises: interface.ProvisionError for an address outside the subnet or asked for twice, or when none is
    left.
    """
    subnet = ipaddress.ip_network(network.subnet)
    requested_ips: dict[str, str] = {}
    for spec in specs:
        if spec.address is None:
            continue
        if ipaddress.ip_address(spec.address) not in subnet:
            raise interface.ProvisionError(
                f"address {spec.address} is not in the local network {subnet}",
                machine=spec.name,
                hint="omit ansible_host, or set local.network",
            )
        if spec.address in requested_ips or spec.address == network.gateway:
            owner = requested_ips.get(spec.address, "this computer")
            raise interface.ProvisionError(f"address {spec.address} belongs to {owner}", machine=spec.name)
        requested_ips[spec.address] = spec.name
    used_ips = set(requested_ips) | {network.gateway}
    addresses = {name: address for address, name in requested_ips.items()}
    free_addresses = (str(host) for index, host in enumerate(subnet.hosts(), 1) if index >= FIRST_HOST)
    for spec in specs:
        current_address = assigned.get(spec.name)
        if spec.name not in addresses and current_address and current_address not in used_ips:
            addresses[spec.name] = current_address
            used_ips.add(current_address)
    used_ips |= set(assigned.values())
    for spec in specs:
        if spec.name in addresses:
            continue
        address = next((candidate for candidate in free_addresses if candidate not in used_ips), None)
        if address is None:
            raise interface.ProvisionError(f"no address is left in {subnet}", machine=spec.name)
        addresses[spec.name] = address
        used_ips.add(address)
    return addresses


def route_overlaps_subnet(
    route: Mapping[str, object], subnet: ipaddress.IPv4Network | ipaddress.IPv6Network
) -> bool:
    """Return whether an entry of `ip -json route` already leads to a part of the subnet.

    Default routes do not count, nor the wide routes such as 0.0.0.0/1 with which VPN clients replace them.
    """
    if route.get("dst", "default") == "default":
        return False
    routed_network = ipaddress.ip_network(str(route["dst"]), strict=False)
    return routed_network.prefixlen >= _MIN_PREFIX_LENGTH and routed_network.overlaps(subnet)


def conflicting_route(network: Network, routes: Iterable[dict[str, object]]) -> str:
    """Return the route that overlaps a subnet and is not our bridge's, "" if there is none."""
    subnets = [ipaddress.ip_network(subnet) for subnet in (network.subnet, network.second) if subnet]
    for route in routes:
        if route.get("dev") != network.bridge_name and any(
            route_overlaps_subnet(route, subnet) for subnet in subnets
        ):
            return f"{route['dst']} dev {route.get('dev')}"
    return ""


def bridge_commands(network: Network) -> list[str]:
    """Return the `ip` commands that make the bridge."""
    bridge = network.bridge_name
    return [
        f"link add {bridge} type bridge",
        (
            f"address add {network.gateway}/{network.prefix_length} dev {bridge}"
            f"{' nodad' if network.is_ipv6 else ''}"
        ),
        f"link set {bridge} up",
    ]


def port_commands(network: Network, port: Port) -> list[str]:
    """Return the `ip` commands, run on this computer, that give an existing namespace its port."""
    name = port.interface
    return [
        f"link add {name} type veth peer name eth0 address {port.mac} netns {port.namespace}",
        f"link set {name} master {network.bridge_name} up",
    ]


def namespace_commands(network: Network, port: Port) -> list[str]:
    """Return the `ip` commands, run in the machine's namespace, that configure its side of the port."""
    return [
        "link set lo up",
        (
            f"address add {port.address}/{network.prefix_length} dev eth0"
            f"{' nodad' if network.is_ipv6 else ' brd +'}"
        ),
        "link set eth0 up",
        f"route add default via {network.gateway}",
    ]


def secondary_address_commands(network: Network, port: Port) -> list[str]:
    """Return the `ip` commands, run in the machine's namespace, that give it its second address."""
    secondary_address = network.secondary_address(port.address)
    if not secondary_address:
        return []
    # Without a default route, the kernel would not send packets to a Service's address.
    gateway = network.secondary_address(network.gateway).partition("/")[0]
    return [
        f"address replace {secondary_address} dev eth0{' nodad' if ':' in secondary_address else ''}",
        f"route replace default via {gateway} dev eth0",
    ]


def firewall_rules(network: Network, *, ipv6: bool = False) -> list[tuple[str, str, list[str]]]:
    """Return (table, chain, rule) for iptables, or ip6tables; each rule carries the cluster's name as a
    comment."""
    comment = ["-m", "comment", "--comment", f"kubeforge {network.cluster}"]
    accept_rules = [
        ("filter", "FORWARD", [direction, network.bridge_name, *comment, "-j", "ACCEPT"])
        for direction in ("-i", "-o")
    ]
    subnet = network.second if network.is_ipv6 else network.subnet
    if ipv6 or not subnet:
        return accept_rules
    masquerade_rule = ["-s", subnet, "!", "-o", network.bridge_name, *comment, "-j", "MASQUERADE"]
    return [*accept_rules, ("nat", "POSTROUTING", masquerade_rule)]


def ensure_bridge(network: Network) -> None:
    """Create the bridge and its firewall rules if they are missing.

    Raises: interface.ProvisionError, also when the subnet is in use on this computer.
    """
    versions = sorted({":" in subnet for subnet in (network.subnet, network.second) if subnet})
    routes: list[dict[str, object]] = []
    for is_ipv6 in versions:
        family = "-6" if is_ipv6 else "-4"
        routes += msgspec.json.decode(command.run(["ip", "-json", family, "route", "show"]))
    if route := conflicting_route(network, routes):
        raise interface.ProvisionError(
            f"network {network.subnet} is in use on this computer ({route})",
            hint=(
                "set local.network to an unused subnet, or run `kubeforge down` for the cluster that uses it"
            ),
        )
    if not bridge_exists(network):
        run_ip_batch(bridge_commands(network))
    if second_ip := network.secondary_address(network.gateway):
        run_ip_batch(
            [f"address replace {second_ip} dev {network.bridge_name}{' nodad' if ':' in second_ip else ''}"]
        )
    for program in ("ip6tables" if is_ipv6 else "iptables" for is_ipv6 in versions):
        for table, chain, rule in firewall_rules(network, ipv6=program == "ip6tables"):
            if not command.succeeds([program, "-w", "-t", table, "-C", chain, *rule]):
                command.run([program, "-w", "-t", table, "-I", chain, *rule])
    # firewalld has a table of its own, in which our rules cannot prevent a rejection.
    if command.succeeds(["firewall-cmd", "--state"]):
        command.run(["firewall-cmd", "--zone=trusted", f"--change-interface={network.bridge_name}"])


def bridge_exists(network: Network) -> bool:
    """Return whether the bridge exists."""
    return command.succeeds(["ip", "link", "show", "dev", network.bridge_name])


def remove_bridge(network: Network) -> None:
    """Remove the bridge and its firewall rules."""
    for program in ("iptables", "ip6tables"):
        for table, chain, rule in firewall_rules(network, ipv6=program == "ip6tables"):
            while command.succeeds([program, "-w", "-t", table, "-D", chain, *rule]):
                pass
    if bridge_exists(network):
        command.succeeds(["firewall-cmd", "--zone=trusted", f"--remove-interface={network.bridge_name}"])
        command.run(["ip", "link", "delete", network.bridge_name])


def connect_port(network: Network, port: Port) -> None:
    """Recreate a stopped machine's namespace and port, discarding any leftovers."""
    disconnect(port)
    command.run(["ip", "netns", "add", port.namespace], machine=port.machine)
    run_ip_batch(port_commands(network, port), machine=port.machine)
    run_ip_batch(namespace_commands(network, port), machine=port.machine, namespace=port.namespace)
    ensure_secondary_address(network, port)


def ensure_secondary_address(network: Network, port: Port) -> None:
    """Add the secondary address, even to a running machine, because a cluster can become dual-stack."""
    if network.second:
        run_ip_batch(
            secondary_address_commands(network, port), machine=port.machine, namespace=port.namespace
        )


def disconnect(port: Port) -> None:
    """Remove the machine's namespace and port, if they are there."""
    command.succeeds(["ip", "link", "delete", port.interface])
    command.succeeds(["ip", "netns", "delete", port.namespace])


def leftover_ports(network: Network) -> list[Port]:
    """Return the ports that the cluster's machines still have, such as after `podman rm`."""
    prefix = network.machine_port("", network.gateway).namespace
    names = (line.split()[0] for line in command.run(["ip", "netns", "list"]).splitlines())
    machines = [name.removeprefix(prefix) for name in names if name.startswith(prefix)]
    ports = [network.machine_port(machine, network.gateway) for machine in machines]
    # The prefix also matches clusters with a longer name, but their interfaces have other names.
    return [port for port in ports if command.succeeds(["ip", "link", "show", "dev", port.interface])]


def run_ip_batch(commands: Sequence[str], *, machine: str = "", namespace: str = "") -> None:
    """Run `ip` commands in one process."""
    prefix = ["ip", "-n", namespace] if namespace else ["ip"]
    command.run([*prefix, "-batch", "-"], stdin="\n".join(commands).encode(), machine=machine)
