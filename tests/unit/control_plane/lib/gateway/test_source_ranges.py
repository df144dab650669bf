"""The shortcut for IPv4 ranges accepts and returns what the standard library does."""

import ipaddress
import random

import pytest

from control_plane.lib.gateway.nginx import values


def test_ipv4_ranges_are_parsed_as_by_ipaddress():
    generator = random.Random(1)
    for _ in range(2000):
        text = ".".join(generator.choices(["0", "1", "128", "255", "256", "01"], [9, 3, 3, 3, 1, 1], k=4))
        text += generator.choice(["", "/0", "/1", "/8", "/08", "/24", "/31", "/32", "/33"])
        try:
            expected = str(ipaddress.ip_network(text, strict=False))
        except ValueError:
            with pytest.raises(ValueError, match="not an IP address"):
                values.parse_networks(text)
        else:
            assert values.parse_networks(text) == (expected,)
