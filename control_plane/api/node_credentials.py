"""Says which identities belong to a node, and reads the records that limit them; pure.

The installer writes two ConfigMaps in kube-system, which no node can change. ``kubeforge-revocations`` has an
entry for each node that was ever removed. The key ``gateways`` of ``kubeforge-machines`` lists the nodes that
may run the gateway, unless all may.
"""

import datetime
from collections.abc import Iterable, Mapping

import msgspec

from control_plane.api import meta

RENEWAL_FAILURE = "kubeforge.io/renewal-failure"
"""The Node annotation that says why the machine's last certificate renewal has failed."""
NAMESPACE = "kube-system"
REVOCATIONS_CONFIG_MAP = "kubeforge-revocations"
MACHINES_CONFIG_MAP = "kubeforge-machines"
GATEWAYS_KEY = "gateways"
SERVICES = ("kube-proxy", "kube-network", "node-storage", "gateway", "log-shipper", "metrics-relay")
PROXY_USER = "system:kube-proxy"
GATEWAY_USER_PREFIX = "system:gateway:"
SHARED_PROXY = "_shared-kube-proxy"
"""Stands for the node of kube-proxy certificates that name none. It is not a valid node name."""
BACKDATE_SECONDS = 300
"""How long before it was issued a certificate becomes valid, with our signers and with upstream's."""
_USER_PREFIXES = tuple(f"system:{name}:" for name in ("node", *SERVICES))


def service_identity(service: str, node: str) -> tuple[str, str]:
    """Returns the user and the group of a node's service.

    kube-proxy's group names the node. Its user is the one that the default roles of every API server know.
    """
    name = f"system:{service}:{node}"
    return (PROXY_USER, name) if service == "kube-proxy" else (name, f"system:{service}s")


def node_of(user: str, groups: Iterable[str]) -> str:
    """Returns the node whose kubelet or service has this identity, or an empty string."""
    if user == PROXY_USER:
        names = (group for group in groups if group.startswith(f"{PROXY_USER}:"))
        return next((name.split(":", 2)[2] for name in names), SHARED_PROXY)
    return user.split(":", 2)[2] if user.startswith(_USER_PREFIXES) else ""


class Revocation(msgspec.Struct, frozen=True, order=True):
    """Revokes a node's credentials that were issued until ``time``, in POSIX seconds.

    While ``is_removed``, no machine has the name, and later credentials are invalid too. Of two entries for
    one node, the greater is the newer.
    """

    time: int
    is_removed: bool

    def covers(self, issued_at: float) -> bool:
        return self.is_removed or issued_at <= self.time

    def __str__(self) -> str:
        time = meta.format_time(datetime.datetime.fromtimestamp(self.time, datetime.UTC))
        return f"{'removed' if self.is_removed else 'replaced'} {time}"


def parse_revocations(data: Mapping[str, str]) -> dict[str, Revocation]:
    """Parses the entries by node. A malformed one revokes all of its node's credentials."""
    return {node: _parse_revocation(text) for node, text in data.items()}


def _parse_revocation(text: str) -> Revocation:
    state, _, time = text.partition(" ")
    try:
        return Revocation(max(0, int(meta.parse_time(time).timestamp())), state != "replaced")
    except ValueError, OverflowError:
        return Revocation(0, True)


def format_revocations(revocations: Mapping[str, Revocation]) -> dict[str, str]:
    return {node: str(revocation) for node, revocation in sorted(revocations.items())}


def merge_revocations(
    first: Mapping[str, Revocation], second: Mapping[str, Revocation]
) -> dict[str, Revocation]:
    """Returns the newer entry of each node."""
    return {**first, **{node: max(entry, first.get(node, entry)) for node, entry in second.items()}}


def revocations_config_map(revocations: Mapping[str, Revocation]) -> meta.Object:
    return {
        "kind": "ConfigMap",
        "apiVersion": "v1",
        "metadata": {"name": REVOCATIONS_CONFIG_MAP, "namespace": NAMESPACE},
        "data": format_revocations(revocations),
    }


def parse_gateways(data: Mapping[str, str]) -> frozenset[str] | None:
    """Returns the nodes that may run the gateway, or None if all may. A malformed list allows none."""
    if GATEWAYS_KEY not in data:
        return None
    try:
        return msgspec.json.decode(data[GATEWAYS_KEY], type=frozenset[str])
    except msgspec.DecodeError:
        return frozenset()
