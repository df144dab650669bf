"""Decides which namespace owns each host name; pure.

An object's age does not say when it got a host, because it can be edited. So the controller manager records
the owners in an annotation of their Namespaces, which tenants cannot change, and records come first.
"""

import dataclasses
from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import NamedTuple

from control_plane.api.meta import Object, annotations_of, name_of
from control_plane.lib.gateway import hosts, limits
from control_plane.lib.gateway.conditions_and_precedence import sort_key
from control_plane.lib.gateway.references import Owner

#: The names that a Namespace owns, separated by spaces. On a Gateway's own address, ``@namespace/name``
#: follows the host.
OWNED_HOSTS = "kubeforge.io/owned-hosts"
#: On kube-system, once the hosts from before the setting have been recorded.
RECORDED = "kubeforge.io/hosts-recorded"
ANNOTATIONS = (OWNED_HOSTS, RECORDED)
_HOSTS_IN_MESSAGE = 5


class HostUse(NamedTuple):
    """A host of a namespace's Ingresses, of its routes on ``parent``, or of a listener of ``parent``."""

    namespace: str
    host: str
    parent: Owner | None = None
    is_listener: bool = False
    #: Whether it is only for an ACME challenge, which gives no ownership.
    is_challenge: bool = False


class Claim(NamedTuple):
    """A use of a host at ``address``, which is empty or names a Gateway with its own."""

    use: HostUse
    address: str = ""
    #: The hostnames of the listeners that are open to the claimant, each with its namespace.
    delegations: frozenset[tuple[str, str]] = frozenset()


@dataclasses.dataclass(frozen=True)
class Refusals(Collection[HostUse]):
    """The uses that are not served. Those beyond a namespace's limit are too many to list.

    So for a namespace in ``considered``, every other use of a host that is not shared is refused too.
    """

    listed: frozenset[HostUse]
    considered: Mapping[str, Collection[HostUse]]
    shared_hosts: frozenset[str]

    def __contains__(self, use: object) -> bool:
        return use in self.listed or (
            isinstance(use, HostUse)
            and use.namespace in self.considered
            and use not in self.considered[use.namespace]
            and hosts.is_valid_hostname(use.host)
            and not hosts.is_listed(use.host, self.shared_hosts)
        )

    def __bool__(self) -> bool:
        return bool(self.listed or self.considered)

    def __iter__(self) -> Iterator[HostUse]:
        return iter(self.listed)

    def __len__(self) -> int:
        return len(self.listed)


class Decision(NamedTuple):
    """``records`` has the names that each namespace uses and owns, as in ``OWNED_HOSTS``.

    ``users`` has, by address and name, its owner and the namespaces of the Gateways on which the owner uses
    it. A shared name has none.
    """

    refused: Collection[HostUse] = frozenset()
    records: Mapping[str, Collection[str]] = {}
    users: Mapping[str, Mapping[str, tuple[str, ...]]] = {}


def refusal_message(refused: Iterable[str]) -> str:
    names = sorted(refused)
    more = f" and {len(names) - _HOSTS_IN_MESSAGE} more" if len(names) > _HOSTS_IN_MESSAGE else ""
    return (
        f"not served for {', '.join(names[:_HOSTS_IN_MESSAGE])}{more}: another namespace owns this host or "
        "one that overlaps it, or this namespace is over its limit of host names; use another host, or have "
        "this namespace listed in the setting gateway.host_namespaces, or the host in gateway.shared_hosts"
    )


def read_records(namespaces: Iterable[Object]) -> dict[str, str]:
    """Returns the owner of each recorded name. A Namespace that was copied from an older one owns nothing."""
    owners: dict[str, str] = {}
    for namespace in sorted(namespaces, key=sort_key):
        for name in annotations_of(namespace).get(OWNED_HOSTS, "").split():
            owners.setdefault(name, name_of(namespace))
    return owners


def decide(
    claims: Iterable[Claim],
    recorded: Mapping[str, str],
    shared_hosts: frozenset[str],
    host_namespaces: Mapping[str, tuple[str, ...]] | None = None,
) -> Decision:
    """Gives each name that has no record to the first claim that takes nothing from another namespace.

    The names in ``host_namespaces`` belong to their namespaces jointly, whatever the records say.
    """
    assigned = {
        host: names for host, names in (host_namespaces or {}).items() if hosts.is_valid_hostname(host)
    }
    claims, refused, considered = _within_limits(
        claim for claim in _challenges_last(claims) if not hosts.is_listed(claim.use.host, shared_hosts)
    )
    addresses = {address: _Address(assigned) for address in {"", *(claim.address for claim in claims)}}
    challenges = [claim for claim in claims if claim.use.is_challenge]
    claims = [claim for claim in claims if not claim.use.is_challenge]
    for claim in claims:
        addresses[claim.address].expect(claim)
    for item in addresses.values():
        for host, names in assigned.items():
            item.assign(host, names[0])
    for name, namespace in recorded.items():
        host, _, address = name.partition("@")
        is_exempt = host in assigned or hosts.is_listed(host, shared_hosts)
        if address in addresses and hosts.is_valid_hostname(host) and not is_exempt:
            addresses[address].assign(host, namespace)
    for claim in claims:
        addresses[claim.address].claim(claim)
    records: dict[str, set[str]] = {}
    for claim in claims:
        if not addresses[claim.address].allows(claim):
            refused.add(claim.use)
        elif addresses[claim.address].owners[claim.use.host] == claim.use.namespace:
            name = f"{claim.use.host}@{claim.address}" if claim.address else claim.use.host
            records.setdefault(claim.use.namespace, set()).add(name)
    refused.update(claim.use for claim in challenges if not addresses[claim.address].allows_challenge(claim))
    shared = dict.fromkeys(filter(hosts.is_valid_hostname, shared_hosts), ())
    users = {name: address.users() | shared for name, address in addresses.items() if address.owners}
    listed = frozenset(refused)
    return Decision(Refusals(listed, considered, shared_hosts) if considered else listed, records, users)


def _challenges_last(claims: Iterable[Claim]) -> Iterator[Claim]:
    """A challenge must not push a namespace's hosts over its limits."""
    challenges: dict[HostUse, Claim] = {}
    for claim in claims:
        if claim.use.is_challenge:
            challenges.setdefault(claim.use, claim)
        else:
            yield claim
    yield from challenges.values()


def _within_limits(claims: Iterable[Claim]) -> tuple[list[Claim], set[HostUse], dict[str, set[HostUse]]]:
    """Returns the claims that fit into their namespace's limits, the refused uses, and ``considered``."""
    uses = defaultdict[str, set[HostUse]](set)
    considered: dict[str, set[HostUse]] = {}
    accepted, refused = list[Claim](), set[HostUse]()
    counted: set[tuple[str, str, str]] = set()
    sizes: Counter[str] = Counter()
    wildcards: Counter[str] = Counter()
    for claim in claims:
        namespace, host = claim.use.namespace, claim.use.host
        if claim.use in uses[namespace]:
            continue
        if len(uses[namespace]) >= limits.CLAIMED_USES:
            considered[namespace] = uses[namespace]
            continue
        uses[namespace].add(claim.use)
        if (namespace, host, claim.address) not in counted:
            is_wildcard = host.startswith("*")
            if (
                sizes[namespace] + len(host) > limits.CLAIMED_HOSTS_BYTES
                or wildcards[namespace] + is_wildcard > limits.CLAIMED_WILDCARDS
            ):
                refused.add(claim.use)
                continue
            counted.add((namespace, host, claim.address))
            sizes[namespace] += len(host)
            wildcards[namespace] += is_wildcard
        accepted.append(claim)
    return accepted, refused, considered


class _Address:
    """The owners of the hosts at one address. A wildcard covers its domain at any depth."""

    def __init__(self, joint_owners: Mapping[str, tuple[str, ...]]) -> None:
        self._joint_owners = joint_owners
        self.owners: dict[str, str] = {}
        self._covered: dict[str, dict[str, list[str]]] = {}
        """By wildcard and namespace, the owned hosts that it covers, if another namespace claims it."""
        self._claimants: dict[str, set[str]] = {}
        """By wildcard, the namespaces that claim it."""
        self._delegators: dict[tuple[str, str], set[str]] = {}
        """By host and namespace, the namespaces on whose Gateways it uses the host."""
        self._tried: set[Claim] = set()

    def assign(self, host: str, namespace: str) -> None:
        self.owners[host] = namespace
        for wildcard in hosts.covering_wildcards(host) if self._claimants else ():
            claimants = self._claimants.get(wildcard, ())
            if len(claimants) > (namespace in claimants):
                self._covered.setdefault(wildcard, {}).setdefault(namespace, []).append(host)

    def users(self) -> dict[str, tuple[str, ...]]:
        return {host: self._users_of(host) for host in self.owners}

    def _users_of(self, host: str) -> tuple[str, ...]:
        owners = self._owners_of(host)
        delegators = {name for owner in owners for name in self._delegators.get((host, owner), ())}
        users = (*owners, *sorted(delegators.difference(owners)))
        # Joint owners that exceed the limit would lose their certificates and fallbacks.
        return () if owners[1:] and len(users) > limits.HOST_USERS else users[: limits.HOST_USERS]

    def _owners_of(self, host: str) -> tuple[str, ...]:
        return self._joint_owners.get(host) or (self.owners[host],)

    def expect(self, claim: Claim) -> None:
        """Takes note of a claim. All come before the first assignment."""
        if claim.use.host.startswith("*"):
            self._claimants.setdefault(claim.use.host, set()).add(claim.use.namespace)
        if claim.delegations:
            delegators = self._delegators.setdefault((claim.use.host, claim.use.namespace), set())
            delegators.update(namespace for _, namespace in claim.delegations)

    def claim(self, claim: Claim) -> None:
        host, namespace = claim.use.host, claim.use.namespace
        if host in self.owners or claim in self._tried:
            return
        self._tried.add(claim)
        # The hostname of a listener is the listener's to claim.
        if any(name == host and owner != namespace for name, owner in claim.delegations):
            return
        wildcard = next((name for name in hosts.covering_wildcards(host) if name in self.owners), None)
        if wildcard is not None and not self._is_available(wildcard, claim):
            return
        covered = self._covered.get(host, {})
        if all(
            self._is_delegator(claim, name)
            for owner, names in covered.items()
            if owner != namespace
            for name in names
        ):
            self.assign(host, namespace)

    def allows(self, claim: Claim) -> bool:
        host = claim.use.host
        return host in self.owners and (self._is_available(host, claim) or self._is_delegator(claim, host))

    def allows_challenge(self, claim: Claim) -> bool:
        """A Gateway's namespace holds its tenants' certificates, so it may answer their hosts' challenges."""
        use = claim.use
        names = (use.host, *hosts.covering_wildcards(use.host))
        if (host := next((name for name in names if name in self.owners), None)) is None:
            return True
        is_own_gateway = use.parent is not None and use.parent.key.namespace == use.namespace
        return self._is_available(host, claim) or (is_own_gateway and self._is_entrusted(host, use.namespace))

    def _is_available(self, host: str, claim: Claim) -> bool:
        return any(
            owner == claim.use.namespace or (host, owner) in claim.delegations
            for owner in self._owners_of(host)
        )

    def _is_delegator(self, claim: Claim, host: str) -> bool:
        """Whether it is a listener's claim, in a namespace to which the host's owner entrusts the host."""
        return claim.use.is_listener and self._is_entrusted(host, claim.use.namespace)

    def _is_entrusted(self, host: str, namespace: str) -> bool:
        return any(namespace in self._delegators.get((host, owner), ()) for owner in self._owners_of(host))


def users_of(users_by_host: Mapping[str, tuple[str, ...]], host: str) -> tuple[str, ...]:
    """Returns the entry of ``Decision.users`` that applies to a host. It is empty if anybody may serve it."""
    if host in users_by_host:
        return users_by_host[host]
    return next((users_by_host[name] for name in hosts.covering_wildcards(host) if name in users_by_host), ())
