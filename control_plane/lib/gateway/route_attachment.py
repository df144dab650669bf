"""Decides which routes attach to which listeners.

Source: sigs.k8s.io/gateway-api, apis/v1/shared_types.go (ParentReference, RouteConditionReason).
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence

import msgspec

from control_plane.api.meta import Object, ObjectKey, namespace_of
from control_plane.lib.gateway import acme_challenges, hosts
from control_plane.lib.gateway.conditions_and_precedence import ConditionState
from control_plane.lib.gateway.host_ownership import HostUse, refusal_message
from control_plane.lib.gateway.kinds import GROUP
from control_plane.lib.gateway.listeners import Listener
from control_plane.lib.gateway.model import ANY
from control_plane.lib.gateway.references import Owner


class Parent(msgspec.Struct, frozen=True):
    """A resolved ``parentRef``: the attached listeners, each with the route's hostnames on it."""

    reference: Object
    accepted: ConditionState
    listeners: tuple[tuple[Listener, tuple[str, ...]], ...] = ()


def resolve_parent_refs(
    route: Object,
    listeners: Mapping[Owner, Sequence[Listener]],
    labels: Mapping[str, Mapping[str, str]],
    decisions: dict[tuple[Owner, str, str], bool] | None = None,
    refused_hosts: Collection[HostUse] = frozenset(),
) -> list[Parent]:
    """Resolves the parentRefs to our Gateways and ListenerSets. ``labels`` has the namespace labels.

    ``decisions`` remembers which listener allows which namespace, because selectors can be large.
    """
    result, namespace = [], namespace_of(route)
    known = {} if decisions is None else decisions

    def is_allowed(listener: Listener) -> bool:
        if (key := (listener.owner, listener.name, namespace)) not in known:
            known[key] = listener.allows_route_namespace(namespace, labels.get(namespace) or {})
        return known[key]

    for reference, owner in _parent_refs(route):
        if owner in listeners:
            parent = _resolve_parent_ref(route, reference, listeners[owner], is_allowed)
            result.append(_without_refused_hosts(parent, route, refused_hosts) if refused_hosts else parent)
    return result


def unattached_parents(route: Object, listeners: Mapping[Owner, Sequence[Listener]]) -> list[Parent]:
    """Returns the parentRefs to our Gateways and ListenerSets, for the status of a route that is left out."""
    return [
        Parent(reference, ConditionState(True, "Accepted"))
        for reference, owner in _parent_refs(route)
        if owner in listeners
    ]


def _parent_refs(route: Object) -> Iterator[tuple[Object, Owner]]:
    for reference in route["spec"].get("parentRefs") or ():
        if reference.get("group", GROUP) == GROUP:
            key = ObjectKey(reference.get("namespace") or namespace_of(route), reference["name"])
            yield reference, Owner(reference.get("kind", "Gateway"), key)


def _without_refused_hosts(parent: Parent, route: Object, refused_hosts: Collection[HostUse]) -> Parent:
    """A listener's own hostname is for all routes that the listener allows."""
    namespace, is_challenge = namespace_of(route), acme_challenges.is_challenge_route(route)
    attachments, refused = [], set[str]()
    for listener, names in parent.listeners:
        uses = (HostUse(namespace, name, listener.owner, is_challenge=is_challenge) for name in names)
        lost = {use.host for use in uses if use in refused_hosts}
        lost.discard(listener.host)
        refused |= lost
        if remaining := tuple(name for name in names if name not in lost):
            attachments.append((listener, remaining))
    if not refused:
        return parent
    reason = "Accepted" if attachments else "HostnameConflict"
    accepted = ConditionState(bool(attachments), reason, refusal_message(refused))
    return Parent(parent.reference, accepted, tuple(attachments))


def _resolve_parent_ref(
    route: Object,
    reference: Object,
    listeners: Iterable[Listener],
    is_allowed: Callable[[Listener], bool],
) -> Parent:
    def rejected_parent(reason: str, message: str) -> Parent:
        return Parent(reference, ConditionState(False, reason, message))

    section, port = reference.get("sectionName"), reference.get("port")
    matching_listeners = [
        listener
        for listener in listeners
        if section in (None, listener.name) and port in (None, listener.public)
    ]
    if not matching_listeners:
        return rejected_parent("NoMatchingParent", "no listener has this name and port")
    accepting_listeners = [
        listener
        for listener in matching_listeners
        if listener.is_accepted and route["kind"] in listener.kinds and is_allowed(listener)
    ]
    if not accepting_listeners:
        return rejected_parent(
            "NotAllowedByListeners", f"no listener allows a {route['kind']} from this namespace"
        )
    route_hosts = [str(host).lower() for host in route["spec"].get("hostnames") or ()] or [ANY]
    if route["kind"] == "TCPRoute":
        route_hosts = [ANY]
    attachments = []
    for listener in accepting_listeners:
        common_hostnames = tuple(
            dict.fromkeys(
                host
                for route_host in route_hosts
                if (host := hosts.intersect_hostnames(listener.host, route_host))
            )
        )
        if common_hostnames:
            attachments.append((listener, common_hostnames))
    if not attachments:
        return rejected_parent(
            "NoMatchingListenerHostname", "no listener matches any of the route's hostnames"
        )
    return Parent(reference, ConditionState(True, "Accepted"), tuple(attachments))
