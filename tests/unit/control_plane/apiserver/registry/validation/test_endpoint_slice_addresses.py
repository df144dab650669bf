"""EndpointSlice validation skips the parsing of ordinary IPv4 addresses only where it would find nothing."""

from __future__ import annotations

import itertools

from control_plane.api.errors import FieldError
from control_plane.apiserver.registry.validation import endpoint_slices


def test_ipv4_addresses_get_the_errors_of_the_full_check() -> None:
    octets = ("0", "00", "01", "10", "127", "169", "224", "254", "255", "256", "\u0661", "")
    for first, second, last in itertools.product(octets, octets, (*octets, "1\n", "1.1")):
        address = f"{first}.{second}.0.{last}"
        expected: list[FieldError] = []
        path = "endpoints[0].addresses"
        endpoint_slices._validate_ip_address(address, "IPv4", path, f"{path}[0]", expected)
        endpoint_slice = {"addressType": "IPv4", "endpoints": [{"addresses": [address]}]}
        assert endpoint_slices.validate_endpoint_slice(endpoint_slice) == expected, address
