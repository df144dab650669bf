"""Brings the subsets of an Endpoints object into their canonical form.

Source: k8s.io/kubernetes/pkg/api/v1/endpoints (RepackSubsets).
"""

from collections.abc import Iterable, Sequence

from control_plane.api import v1
from control_plane.controller_manager.empty_fields import omit_empty

#: An address's IP and the UID of its target.
type _AddressKey = tuple[str, str]
#: A port's fields, sorted by name.
type _PortKey = tuple[tuple[str, object], ...]


def repack_subsets(subsets: Iterable[v1.EndpointSubset]) -> list[v1.EndpointSubset]:
    """Lists each port once with all its addresses, and merges the ports that have the same addresses.

    An address that is listed as both ready and not ready for a port is not ready.
    """
    subsets = list(subsets)
    addresses: dict[_AddressKey, v1.EndpointAddress] = {}
    for subset in subsets:
        for address, _ in addresses_with_readiness(subset):
            addresses.setdefault(_address_key(address), address)
    ports_by_members: dict[tuple[tuple[_AddressKey, bool], ...], list[v1.EndpointPort]] = {}
    ports_by_indexes: dict[tuple[int, ...], list[v1.EndpointPort]] = {}
    for port, indexes in _subsets_of_ports(subsets):
        if indexes not in ports_by_indexes:
            members: dict[_AddressKey, bool] = {}
            for index in indexes:
                for address, is_ready in addresses_with_readiness(subsets[index]):
                    key = _address_key(address)
                    members[key] = is_ready and members.get(key, True)
            ports_by_indexes[indexes] = ports_by_members.setdefault(tuple(sorted(members.items())), [])
        if port:
            ports_by_indexes[indexes].append(port.copy())
    repacked_subsets = []
    for group, ports in ports_by_members.items():
        fields: v1.EndpointSubset = {
            "addresses": [addresses[key] for key, is_ready in group if is_ready],
            "notReadyAddresses": [addresses[key] for key, is_ready in group if not is_ready],
            "ports": ports,
        }
        omit_empty(fields, "addresses", "notReadyAddresses", "ports")
        if group:
            repacked_subsets.append(fields)
    return repacked_subsets


def repacked_size(subsets: Sequence[v1.EndpointSubset]) -> int:
    """An upper bound for the addresses of ``repack_subsets``, which can be the product of two lists."""
    sizes = [len(addresses_with_readiness(subset)) for subset in subsets]
    distinct_indexes = {indexes for _, indexes in _subsets_of_ports(subsets)}
    return sum(sizes[index] for indexes in distinct_indexes for index in indexes)


def addresses_with_readiness(subset: v1.EndpointSubset) -> list[tuple[v1.EndpointAddress, bool]]:
    """Returns a subset's addresses with their readiness, the ready ones first."""
    groups = ((subset.get("addresses"), True), (subset.get("notReadyAddresses"), False))
    return [(address, is_ready) for addresses, is_ready in groups for address in addresses or ()]


def _address_key(address: v1.EndpointAddress) -> _AddressKey:
    return address["ip"], (address.get("targetRef") or {}).get("uid", "")


def _subsets_of_ports(subsets: Sequence[v1.EndpointSubset]) -> list[tuple[v1.EndpointPort, tuple[int, ...]]]:
    """Returns each distinct port with the indexes of the subsets that have it."""
    by_key: dict[_PortKey, tuple[v1.EndpointPort, list[int]]] = {}
    for index, subset in enumerate(subsets):
        for port in subset.get("ports") or [{}]:
            by_key.setdefault(tuple(sorted(port.items())), (port, []))[1].append(index)
    return [(port, tuple(indexes)) for port, indexes in by_key.values()]
