"""Validation of network policies.

Source: kubernetes/kubernetes pkg/apis/networking/validation/validation.go (ValidateNetworkPolicy).
"""

from __future__ import annotations

import ipaddress
from typing import Final

from control_plane.api import errors, validation_names
from control_plane.api.errors import FieldError
from control_plane.api.meta import Object
from control_plane.apiserver.registry.validation import common
from control_plane.apiserver.registry.validation.common import Found

Network = ipaddress.IPv4Network | ipaddress.IPv6Network
_PROTOCOLS: Final = ("TCP", "UDP", "SCTP")


def _ports(ports: list[Object], path: str, found: Found) -> None:
    for index, port in enumerate(ports):
        base = f"{path}[{index}]"
        common.optional_one_of(port.get("protocol"), _PROTOCOLS, f"{base}.protocol", found)
        number, end = port.get("port"), port.get("endPort")
        if end is not None and not isinstance(number, int):
            why = "not specified" if number is None else "non-numeric"
            text = f"may not be specified when `port` is {why}"
            found.append(errors.field_invalid(f"{base}.endPort", end, text))
        if number is None:
            continue
        common.port_number_or_name(number, f"{base}.port", found)
        if end is not None and isinstance(number, int):
            if end < number:
                text = "must be greater than or equal to `port`"
                found.append(errors.field_invalid(f"{base}.endPort", end, text))
            for message in validation_names.is_port_number(end):
                found.append(errors.field_invalid(f"{base}.endPort", end, message))


def _strictly_inside(inner: Network, outer: Network) -> bool:
    if inner.version != outer.version or inner.prefixlen <= outer.prefixlen:
        return False
    return inner.network_address in outer


def _ip_block(block: Object, path: str, found: Found) -> None:
    text = block.get("cidr") or ""
    if not text:
        found.append(errors.field_required(f"{path}.cidr"))
        return
    common.cidr(text, f"{path}.cidr", found)
    network = validation_names.parse_cidr(text)
    for index, item in enumerate(block.get("except") or ()) if network is not None else ():
        base = f"{path}.except[{index}]"
        common.cidr(item, base, found)
        inner = validation_names.parse_cidr(item)
        if inner is not None and network is not None and not _strictly_inside(inner, network):
            found.append(errors.field_invalid(base, item, "must be a strict subset of `cidr`"))


def _peers(peers: list[Object], path: str, found: Found) -> None:
    for index, peer in enumerate(peers):
        base = f"{path}[{index}]"
        given = [
            name for name in ("podSelector", "namespaceSelector", "ipBlock") if peer.get(name) is not None
        ]
        for name in given:
            if name == "ipBlock":
                _ip_block(peer[name], f"{base}.ipBlock", found)
            else:
                common.label_selector(peer[name], f"{base}.{name}", found)
        if not given:
            found.append(errors.field_required(base, "must specify a peer"))
        elif "ipBlock" in given and len(given) > 1:
            text = "may not specify both ipBlock and another peer"
            found.append(errors.field_forbidden(base, text))


def network_policy(obj: Object) -> list[FieldError]:
    found: Found = []
    spec = obj.get("spec") or {}
    common.label_selector(spec.get("podSelector"), "spec.podSelector", found)
    for direction, peers in (("ingress", "from"), ("egress", "to")):
        for index, rule in enumerate(spec.get(direction) or ()):
            path = f"spec.{direction}[{index}]"
            _ports(rule.get("ports") or [], f"{path}.ports", found)
            _peers(rule.get(peers) or [], f"{path}.{peers}", found)
    types = spec.get("policyTypes") or ()
    if len(types) > 2:
        text = "may not specify more than two policyTypes"
        found.append(errors.field_invalid("spec.policyTypes", types, text))
        return found
    for index, kind in enumerate(types):
        common.optional_one_of(kind, ("Ingress", "Egress"), f"spec.policyTypes[{index}]", found)
    return found
