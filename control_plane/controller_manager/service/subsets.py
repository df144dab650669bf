"""Brings the subsets of an Endpoints object into their canonical form.

Source: k8s.io/kubernetes/pkg/api/v1/endpoints (RepackSubsets).
"""

from __future__ import annotations

from collections.abc import Iterable

from control_plane.api import v1
from control_plane.controller_manager.empty_fields import omit_empty

#: An address's IP and the UID of its target.
_AddressKey = tuple[str, str]
#: A port's fields, sorted by name.
_PortKey = tuple[tuple[str, object], ...]


def repack_subsets(subsets: Iterable[v1.EndpointSubset]) -> list[v1.EndpointSubset]:
    """Lists each port once with all its addresses, and merges the ports that have the same addresses.

    An address that is listed as both ready and not ready for a port is not ready.
    """
    addresses: dict[_AddressKey, v1.EndpointAddress] = {}
    ports_by_key: dict[_PortKey, v1.EndpointPort] = {}
    readiness: dict[_PortKey, dict[_AddressKey, bool]] = {}
    for subset in subsets:
        for port in subset.get("ports") or [{}]:
            port_fields = tuple(sorted(port.items()))
            ports_by_key.setdefault(port_fields, port)
            members = readiness.setdefault(port_fields, {})
            for subset_addresses, is_ready in (
                (subset.get("addresses"), True),
                (subset.get("notReadyAddresses"), False),
            ):
                for address in subset_addresses or ():
                    key = address["ip"], (address.get("targetRef") or {}).get("uid", "")
                    addresses.setdefault(key, address)
                    members[key] = is_ready and members.get(key, True)
    ports_by_members: dict[tuple[tuple[_AddressKey, bool], ...], list[v1.EndpointPort]] = {}
    for port_fields, members in readiness.items():
        ports = ports_by_members.setdefault(tuple(sorted(members.items())), [])
        if port_fields:
            ports.append(ports_by_key[port_fields].copy())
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
