"""Reads a Node's IPs and pod CIDRs: at most one per IP family, with the primary family first."""

import contextlib
import ipaddress
from collections.abc import Container, Iterable, Mapping
from itertools import islice
from typing import Any

from control_plane.api import validation_names

WIREGUARD_KEY = "kubeforge.io/wireguard-public-key"
"""The annotation with a node's WireGuard public key."""
IPSEC = "kubeforge.io/ipsec"
"""The annotation that is "true" on nodes with IPsec enabled."""
PREVIOUS_POD_CIDR = "node-restriction.kubernetes.io/kubeforge-previous-pod-cidr-"
"""The prefix of the labels with ranges in which a node still has pods, after it was given another podCIDR.

Other nodes route these ranges to it. A kubelet could set an annotation, but cannot set these labels.
"""
MAX_ADDRESSES = 1024
"""How many of a Node's addresses are read. A large AWS instance can have 750, with those of its pods."""
_IP_TYPES = ("InternalIP", "ExternalIP")


def pod_cidrs(node: Mapping[str, Any]) -> tuple[str, ...]:
    """Returns ``podCIDRs``, or ``podCIDR`` if a single-stack client set only that."""
    spec = node.get("spec") or {}
    return tuple(spec.get("podCIDRs") or ([spec["podCIDR"]] if spec.get("podCIDR") else ()))


def previous_pod_cidrs(node: Mapping[str, Any]) -> tuple[str, ...]:
    """Returns the ranges in the ``PREVIOUS_POD_CIDR`` labels. Invalid ones cannot be routed."""
    cidrs = []
    for key, value in sorted(((node.get("metadata") or {}).get("labels") or {}).items()):
        if key.startswith(PREVIOUS_POD_CIDR):
            with contextlib.suppress(ValueError):
                cidrs.append(str(ipaddress.ip_network(value.replace("-", ":").replace("_", "/"))))
    return tuple(cidrs)


def previous_pod_cidr_labels(cidrs: Iterable[str]) -> dict[str, str]:
    """Returns the labels for these ranges. A label's value can contain neither a colon nor a slash."""
    return {
        f"{PREVIOUS_POD_CIDR}{number}": ipaddress.ip_network(cidr)
        .exploded.replace(":", "-")
        .replace("/", "_")
        for number, cidr in enumerate(cidrs)
    }


def routed_pod_cidrs(node: Mapping[str, Any]) -> tuple[str, ...]:
    """Returns all ranges in which the node's pods may have addresses, possibly several of one family."""
    current = pod_cidrs(node)
    versions = {":" in cidr for cidr in current}
    previous = (cidr for cidr in previous_pod_cidrs(node) if (":" in cidr) in versions)
    return tuple(dict.fromkeys((*current, *previous)))


def internal_ips(node: Mapping[str, Any]) -> tuple[str, ...]:
    return first_ips(node, "InternalIP")


def first_ips(node: Mapping[str, Any], address_type: str) -> tuple[str, ...]:
    """Returns the first address of this type in each IP family."""
    ip_by_family: dict[bool, str] = {}
    for ip in reported_ips(node, (address_type,)):
        ip_by_family.setdefault(":" in ip, ip)
    return tuple(ip_by_family.values())


def reported_ips(node: Mapping[str, Any], types: Container[str] = _IP_TYPES) -> list[str]:
    """Returns the valid IPs among the first ``MAX_ADDRESSES`` of these types, in canonical form.

    A kubelet can report any number of addresses and any text, and other nodes use them in commands.
    """
    items = (item for item in (node.get("status") or {}).get("addresses") or () if item.get("type") in types)
    ips = (validation_names.canonical_ip(item.get("address") or "") for item in islice(items, MAX_ADDRESSES))
    return list(dict.fromkeys(filter(None, ips)))


def first_address_of_family(texts: tuple[str, ...], *, ipv6: bool) -> str:
    """The address or network of a family; "" for none."""
    return next((text for text in texts if (":" in text) == ipv6), "")
