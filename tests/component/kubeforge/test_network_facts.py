"""What preflight finds out about a real network, also on a machine without `ip` and `ss`."""

import shlex
import shutil
import subprocess
import sys

from kubeforge.preflight import facts
from kubeforge.ssh import shell

NETWORK = """
mount -t sysfs sysfs /sys
ip link set lo up
ip link add eth0 mtu 1400 type veth peer name eth1
ip link set eth0 up; ip link set eth1 up
ip address add 192.0.2.11/24 dev eth0; ip address add 198.51.100.7/25 dev eth1
ip address add 2001:db8::11/64 dev eth0 nodad
ip address add 2001:db8:1::11/64 dev eth1 nodad preferred_lft 0
ip route add default via 192.0.2.1; ip route add 10.96.0.0/16 via 198.51.100.1
ip route add fd00:10::/32 via 2001:db8::1
"""
LISTEN = """
import socket, subprocess, sys
dns = socket.socket(type=socket.SOCK_DGRAM)
dns.bind(("192.0.2.11", 53))
servers = socket.create_server(("127.0.0.1", 2379)), socket.create_server(("::", 443), family=socket.AF_INET6)
for path in sys.argv[2:]:
    subprocess.run(["/bin/sh", "-c", sys.argv[1]], env={"PATH": path})
    print("the end", flush=True)
"""


def test_addresses_routes_and_ports_are_those_that_ip_and_ss_show(tmp_path):
    for name in ("awk", "sed", "head", "cat", "grep"):
        (tmp_path / name).symlink_to(shutil.which(name))
    command = shlex.join(
        [sys.executable, "-c", LISTEN, shell.render(facts.SCRIPT), "/usr/bin:/usr/sbin:/sbin", str(tmp_path)]
    )
    output = subprocess.run(
        ["unshare", "--net", "--mount", "sh", "-ec", NETWORK + command],
        capture_output=True,
        text=True,
        check=True,
    ).stdout

    def summary(found):
        return (
            {address for address in found.addresses if not address.startswith("fe80")},
            found.beside,
            found.host.mtus,
            {pair for pair in found.host.addresses if pair[0] != "lo" and not pair[1].startswith("fe80")},
            {(route.destination, route.gateway, route.interface) for route in found.host.routes},
            {(item.protocol, item.address, item.port) for item in found.listeners},
        )

    with_programs, without = output.split("the end")[:2]
    assert "proc_route=" in without and "proc_route=" not in with_programs
    assert summary(facts.parse(without)) == summary(facts.parse(with_programs))
    assert facts.parse(without).beside["192.0.2.11"] == "2001:db8::11"


def test_vpn_interface_and_wildcard_search_domain_are_found(tmp_path):
    """A hosts file stands in for the name server with the wildcard record."""
    (tmp_path / "resolv.conf").write_text(
        "nameserver 127.0.0.9\nsearch old.example\nsearch a.example b.example.\n"
    )
    name = "kubeforge-probe.default.svc.cluster.local.b.example"
    (tmp_path / "hosts").write_text(f"192.0.2.7 {name} {name}.\n")
    script = NETWORK + "ip tuntap add tailscale0 mode tun\n"
    script += "".join(f"mount --bind {tmp_path}/{name} /etc/{name}\n" for name in ("resolv.conf", "hosts"))
    command = [
        "unshare",
        "--net",
        "--mount",
        "sh",
        "-ec",
        f"{script}set +e\n{shell.render(facts.SCRIPT)}\ntrue",
    ]
    host = facts.parse(subprocess.run(command, capture_output=True, text=True, check=True).stdout).host
    assert (host.tunnels, host.wildcard_domains) == (("tailscale0",), ("b.example",))
    assert host.search_domains == ("a.example", "b.example")
