"""Free subnets for tests that add addresses to this computer's own network namespace."""

import errno
import ipaddress
import json
import socket
import subprocess


def _reserve_subnet() -> tuple[int, socket.socket]:
    """Returns the third octet of a free subnet, and an abstract socket that reserves it while it is open."""
    # With 0, the IPv6 addresses would not be in the canonical form that tests compare.
    for octet in range(1, 256):
        reservation = socket.socket(socket.AF_UNIX)
        try:
            reservation.bind(f"\0kubeforge-test-subnet-{octet}")
        except OSError as error:
            if error.errno != errno.EADDRINUSE:
                raise
        else:
            if not _has_address_in(ipaddress.IPv4Network(f"10.231.{octet}.0/24")):
                return octet, reservation
        reservation.close()
    raise AssertionError("All subnets of 10.231.0.0/16 are in use. `ip address` shows by which links.")


def _has_address_in(subnet: ipaddress.IPv4Network) -> bool:
    links = json.loads(subprocess.check_output(["ip", "-json", "-4", "address"]))
    addresses = (address["local"] for link in links for address in link.get("addr_info", ()))
    return any(ipaddress.IPv4Address(address) in subnet for address in addresses)


class ReservedSubnet:
    """An IPv4 /24 and an IPv6 /64 that no other test gets before ``close``.

    A subnet in which this computer has an address is skipped, because a killed test run leaves its links.
    """

    def __init__(self) -> None:
        octet, self._reservation = _reserve_subnet()
        self.ipv4_prefix, self.ipv6_prefix = f"10.231.{octet}", f"fd00:231:{octet:x}"

    def close(self) -> None:
        self._reservation.close()
