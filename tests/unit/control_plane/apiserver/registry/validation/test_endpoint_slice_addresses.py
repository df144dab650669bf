"""EndpointSlice validation skips the parsing of ordinary addresses only where it would find nothing."""

import itertools

from control_plane.api import validation_names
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


def test_ipv6_addresses_get_the_errors_of_the_full_check() -> None:
    prefixes = ("2001", "3fff", "fc00", "fd00", "FD00", "fe80", "ff02", "200", "0")
    skipped = 0
    for prefix, zeros in itertools.product(prefixes, itertools.product("0a", repeat=7)):
        full = ":".join((prefix, *zeros))
        # Each way to shorten it, valid or not.
        shortened = {full.replace(":0" * count + ":", "::", 1) for count in range(1, 7)}
        shortened |= {"::".join(full.rsplit(":0" * count + ":", 1)) for count in range(1, 7)}
        shortened |= {full.rstrip(":0") + "::", full.replace("a", "0a"), f"{full}\n", f"{full}%eth0"}
        for address in {full, *shortened}:
            expected: list[FieldError] = []
            path = "endpoints[0].addresses"
            endpoint_slices._validate_ip_address(address, "IPv6", path, f"{path}[0]", expected)
            endpoint_slice = {"addressType": "IPv6", "endpoints": [{"addresses": [address]}]}
            assert endpoint_slices.validate_endpoint_slice(endpoint_slice) == expected, address
            skipped += validation_names.ordinary_ip_family(address) == "IPv6"
    assert skipped > 500


def test_an_ordinary_address_of_the_other_family_is_rejected() -> None:
    for address_type, address in (("IPv4", "fd00::1"), ("IPv6", "10.0.0.1")):
        endpoint_slice = {"addressType": address_type, "endpoints": [{"addresses": [address]}]}
        (error,) = endpoint_slices.validate_endpoint_slice(endpoint_slice)
        assert f"must be an {address_type} address" in str(error)
