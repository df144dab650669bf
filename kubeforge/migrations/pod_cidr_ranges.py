"""Decides which Nodes need another range when the pod CIDR or the mask size changes, and which. No I/O."""

import ipaddress
from collections.abc import Iterable, Sequence

import msgspec

from control_plane.api import meta, node_addresses
from control_plane.api.meta import Object
from kubeforge import errors
from kubeforge.config import families, schema
from kubeforge.inventory import node_cidrs
from kubeforge.migrations import interface

CIDR = "pod_cidr"
MASKS = {4: "node_cidr_mask_size", 6: "node_cidr_mask_size_ipv6"}


def contains(outer: families.Network, inner: families.Network) -> bool:
    return inner[0] in outer and inner[-1] in outer


def overlaps(first: families.Network, second: families.Network) -> bool:
    return first.version == second.version and first.overlaps(second)


def is_growth(change: interface.Change, settings: schema.ClusterSettings) -> bool:
    """Return whether every node can keep its range."""
    old, new = Target.of(change.old, settings), Target.of(change.new, settings)
    return all(
        contains(new_cidr, old_cidr)
        and (not new.resizes or old.masks[new_cidr.version] == new.masks[new_cidr.version])
        for old_cidr, new_cidr in zip(old.cidrs, new.cidrs, strict=True)
    )


def pod_addresses(pod: Object) -> list[families.Address]:
    """Return a pod's addresses in the pod network."""
    if pod["spec"].get("hostNetwork"):
        return []
    status = pod.get("status") or {}
    texts = [entry["ip"] for entry in status.get("podIPs") or ()] or [status.get("podIP")]
    return [ipaddress.ip_address(text) for text in texts if text]


def node_ranges(node: Object) -> list[families.Network]:
    return _parse(node_addresses.pod_cidrs(node))


def _parse(texts: Iterable[str]) -> list[families.Network]:
    return [ipaddress.ip_network(text, strict=False) for text in texts]


class Target(msgspec.Struct, frozen=True, kw_only=True):
    """The ranges that Nodes are to have. `masks` is by IP version."""

    cidrs: tuple[families.Network, ...]
    masks: dict[int, int]
    resizes: bool

    @classmethod
    def of(cls, values: interface.Values, settings: schema.ClusterSettings) -> Target:
        return cls(
            cidrs=families.parse(values[CIDR]).all_networks,
            masks={version: int(values[name]) for version, name in MASKS.items()},
            resizes=node_cidrs.can_be_resized(settings),
        )

    def has_address(self, address: families.Address) -> bool:
        return any(address in cidr for cidr in self.cidrs)

    def accepts(self, node_range: families.Network) -> bool:
        has_size = not self.resizes or node_range.prefixlen == self.masks[node_range.version]
        return has_size and any(contains(cidr, node_range) for cidr in self.cidrs)

    def is_due(self, node: Object) -> bool:
        return not all(map(self.accepts, node_ranges(node)))

    def choose_ranges(self, node: Object, nodes: Sequence[Object]) -> list[str]:
        """Return a Node's next podCIDRs. They overlap no range in which one of `nodes` may have pods.

        It keeps what fits, and takes a previous range back if the change is being reversed.

        Raises: errors.VerifyError.
        """
        own = list(filter(self.accepts, _parse(node_addresses.routed_pod_cidrs(node))))
        taken = _parse(text for other in nodes for text in node_addresses.routed_pod_cidrs(other))
        chosen = []
        for cidr in self.cidrs:
            mask = self.masks[cidr.version]
            kept = next((network for network in own if network.version == cidr.version), None)
            if not (network := kept or _first_free(cidr, mask, taken)):
                raise errors.VerifyError(
                    f"pod_cidr {cidr} has no free /{mask} for {meta.name_of(node)}, which needs its old and "
                    "its new range at the same time",
                    hint="use a larger pod_cidr, or one that does not overlap the old one",
                )
            chosen.append(str(network))
        return chosen

    def capacity_problems(self, nodes: Sequence[Object]) -> list[str]:
        """Go through the nodes as the migration will, and return an error if one would get no range."""
        by_name = {meta.name_of(node): node for node in nodes}
        for name in sorted(name for name, node in by_name.items() if self.is_due(node)):
            try:
                cidrs = self.choose_ranges(by_name[name], list(by_name.values()))
            except errors.VerifyError as error:
                return [f"{error.message}; {error.hint}"]
            by_name[name] = {"metadata": {"name": name}, "spec": {"podCIDRs": cidrs}}
        return []


def _first_free(
    cidr: families.Network, mask: int, taken: Iterable[families.Network]
) -> families.Network | None:
    size = 1 << (cidr.max_prefixlen - mask)
    start = int(cidr[0])
    for first, last in sorted((int(other[0]), int(other[-1])) for other in taken if overlaps(other, cidr)):
        if start + size <= first:
            break
        start = max(start, (last // size + 1) * size)
    return type(cidr)((start, mask)) if start + size - 1 <= int(cidr[-1]) else None
