"""Validation of network policies.

Source: kubernetes/kubernetes pkg/apis/networking/validation/validation.go (ValidateNetworkPolicy).
"""

import ipaddress
from typing import Final

from control_plane.api import errors, validation_names
from control_plane.api.errors import FieldError
from control_plane.api.meta import Object
from control_plane.apiserver.registry.validation import common
from control_plane.apiserver.registry.validation.common import FieldErrors

type Network = ipaddress.IPv4Network | ipaddress.IPv6Network
_PROTOCOLS: Final = ("TCP", "UDP", "SCTP")


def _validate_ports(ports: list[Object], path: str, field_errors: FieldErrors) -> None:
    for index, port in enumerate(ports):
        item_path = f"{path}[{index}]"
        common.validate_optional_enum(port.get("protocol"), _PROTOCOLS, f"{item_path}.protocol", field_errors)
        port_number, end = port.get("port"), port.get("endPort")
        if end is not None and not isinstance(port_number, int):
            reason = "not specified" if port_number is None else "non-numeric"
            text = f"may not be specified when `port` is {reason}"
            field_errors.append(errors.field_invalid(f"{item_path}.endPort", end, text))
        if port_number is None:
            continue
        common.validate_port_number_or_name(port_number, f"{item_path}.port", field_errors)
        if end is not None and isinstance(port_number, int):
            if end < port_number:
                text = "must be greater than or equal to `port`"
                field_errors.append(errors.field_invalid(f"{item_path}.endPort", end, text))
            for message in validation_names.is_port_number(end):
                field_errors.append(errors.field_invalid(f"{item_path}.endPort", end, message))


def _is_strict_subnet(inner_network: Network, outer_network: Network) -> bool:
    if inner_network.version != outer_network.version or inner_network.prefixlen <= outer_network.prefixlen:
        return False
    return inner_network.network_address in outer_network


def _validate_ip_block(block: Object, path: str, field_errors: FieldErrors) -> None:
    text = block.get("cidr") or ""
    if not text:
        field_errors.append(errors.field_required(f"{path}.cidr"))
        return
    common.validate_cidr(text, f"{path}.cidr", field_errors)
    network = validation_names.parse_cidr(text)
    for index, item in enumerate(block.get("except") or ()) if network is not None else ():
        item_path = f"{path}.except[{index}]"
        common.validate_cidr(item, item_path, field_errors)
        except_network = validation_names.parse_cidr(item)
        if (
            except_network is not None
            and network is not None
            and not _is_strict_subnet(except_network, network)
        ):
            field_errors.append(errors.field_invalid(item_path, item, "must be a strict subset of `cidr`"))


def _validate_peers(peers: list[Object], path: str, field_errors: FieldErrors) -> None:
    for index, peer in enumerate(peers):
        item_path = f"{path}[{index}]"
        set_fields = [
            name for name in ("podSelector", "namespaceSelector", "ipBlock") if peer.get(name) is not None
        ]
        for name in set_fields:
            if name == "ipBlock":
                _validate_ip_block(peer[name], f"{item_path}.ipBlock", field_errors)
            else:
                common.validate_label_selector(peer[name], f"{item_path}.{name}", field_errors)
        if not set_fields:
            field_errors.append(errors.field_required(item_path, "must specify a peer"))
        elif "ipBlock" in set_fields and len(set_fields) > 1:
            text = "may not specify both ipBlock and another peer"
            field_errors.append(errors.field_forbidden(item_path, text))


def validate_network_policy(obj: Object) -> list[FieldError]:
    field_errors: FieldErrors = []
    spec = obj.get("spec") or {}
    common.validate_label_selector(spec.get("podSelector"), "spec.podSelector", field_errors)
    for direction, peers in (("ingress", "from"), ("egress", "to")):
        for index, rule in enumerate(spec.get(direction) or ()):
            path = f"spec.{direction}[{index}]"
            _validate_ports(rule.get("ports") or [], f"{path}.ports", field_errors)
            _validate_peers(rule.get(peers) or [], f"{path}.{peers}", field_errors)
    types = spec.get("policyTypes") or ()
    if len(types) > 2:
        text = "may not specify more than two policyTypes"
        field_errors.append(errors.field_invalid("spec.policyTypes", types, text))
        return field_errors
    for index, policy_type in enumerate(types):
        common.validate_optional_enum(
            policy_type, ("Ingress", "Egress"), f"spec.policyTypes[{index}]", field_errors
        )
    return field_errors
