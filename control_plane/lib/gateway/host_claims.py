"""Collects the host names that Ingresses, listeners and routes claim, in the order of their claims; pure."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple

from control_plane.api.meta import (
    Object,
    ObjectKey,
    annotations_of,
    key_of,
    labels_of,
    name_of,
    namespace_of,
    resource_version_of,
)
from control_plane.api.resources import GroupVersionResource
from control_plane.lib.gateway import (
    acme_challenges,
    gateway_api,
    host_ownership,
    hosts,
    ingress_classes,
    ingress_selection,
    kinds,
    listener_sets,
    listeners,
)
from control_plane.lib.gateway.conditions_and_precedence import sort_key
from control_plane.lib.gateway.host_ownership import Claim, Decision, HostUse
from control_plane.lib.gateway.model import ANY
from control_plane.lib.gateway.nginx import options
from control_plane.lib.gateway.references import Owner

_ALIAS_ANNOTATIONS = (f"{options.PREFIX}server-alias", f"{options.PREFIX}from-to-www-redirect")


class _Source(NamedTuple):
    """An object's claims, which are generated when they are read, because they can be many.

    Changing an annotation does not increase the object's generation.
    """

    claims: Iterable[Claim]
    item: Object
    is_annotation: bool = False


class _Parent(NamedTuple):
    """A Gateway or an allowed ListenerSet. ``delegations`` are the wildcards of a ListenerSet's Gateway."""

    item: Object
    address: str
    delegations: frozenset[tuple[str, str]] = frozenset()


def decide(
    ingresses: Iterable[Object],
    classes: Sequence[Object],
    objects: Mapping[GroupVersionResource, list[Object]],
    namespaces: Sequence[Object],
    *,
    is_balanced: bool = False,
) -> Decision:
    """Decides who may use which host. With ``is_balanced``, each Gateway has an address of its own."""
    settings = ingress_classes.read(classes)
    if not settings.exclusive_hosts:
        return Decision()
    labels = {name_of(namespace): labels_of(namespace) for namespace in namespaces}
    parents = dict(_parents(objects, labels, is_balanced=is_balanced))
    sources = [
        *_ingress_claims(ingress_selection.managed_ingresses(ingresses, classes)),
        *_listener_claims(parents),
        *_route_claims(objects, parents, labels),
    ]
    is_recording = any(
        name_of(namespace) == "kube-system" and host_ownership.RECORDED in annotations_of(namespace)
        for namespace in namespaces
    )
    sources.sort(key=lambda source: (_edit_order(source) if is_recording else 0, sort_key(source.item)))
    claims = (
        claim for source in sources for claim in source.claims if hosts.is_valid_hostname(claim.use.host)
    )
    recorded = host_ownership.read_records(namespaces)
    return host_ownership.decide(claims, recorded, settings.shared_hosts, settings.host_namespaces)


def _edit_order(source: _Source) -> int:
    """Among the claims that are not recorded yet, one that may come from an edit is as new as that edit."""
    is_original = source.item["metadata"].get("generation", 1) == 1 and not source.is_annotation
    return 0 if is_original else int(resource_version_of(source.item) or 1)


def _ingress_claims(ingresses: Iterable[Object]) -> Iterator[_Source]:
    for ingress in ingresses:
        # An Ingress can also come from another controller's class through an annotation.
        has_legacy_class = not (ingress.get("spec") or {}).get("ingressClassName")
        yield _Source(_rule_claims(ingress), ingress, has_legacy_class)
        if not annotations_of(ingress).keys().isdisjoint(_ALIAS_ANNOTATIONS):
            yield _Source(_alias_claims(ingress), ingress, is_annotation=True)


def _rule_claims(ingress: Object) -> Iterator[Claim]:
    for rule in (ingress.get("spec") or {}).get("rules") or ():
        if rule.get("host"):
            yield Claim(ingress_selection.host_use(ingress, rule))


def _alias_claims(ingress: Object) -> Iterator[Claim]:
    namespace, annotations = namespace_of(ingress), annotations_of(ingress)
    opts, _ = options.parse(
        {key: annotations[key] for key in _ALIAS_ANNOTATIONS if key in annotations}, namespace
    )
    names = (
        claim.use.host for claim in _rule_claims(ingress) if opts.www_redirect and not claim.use.is_challenge
    )
    for name in (*opts.aliases, *(hosts.www_counterpart(name) for name in names if "*" not in name)):
        yield Claim(HostUse(namespace, name))


def _parents(
    objects: Mapping[GroupVersionResource, list[Object]],
    labels: Mapping[str, Mapping[str, str]],
    *,
    is_balanced: bool,
) -> Iterator[tuple[Owner, _Parent]]:
    sets_by_gateway = listener_sets.group_by_gateway(objects.get(kinds.LISTENER_SETS, ()))
    for gateway in gateway_api.managed_gateways(objects):
        key = key_of(gateway)
        address = "/".join(key) if is_balanced else ""
        yield Owner("Gateway", key), _Parent(gateway, address)
        names = {ANY, *map(listeners.listener_hostname, gateway["spec"].get("listeners") or ())}
        wildcards = frozenset((name, key.namespace) for name in names if name.startswith("*"))
        sets, rule = sets_by_gateway.get(key, ()), listener_sets.allowed_listener_namespaces(gateway)
        allowed = {
            namespace
            for namespace in set(map(namespace_of, sets))
            if listeners.is_namespace_allowed(rule, key.namespace, namespace, labels.get(namespace) or {})
        }
        for item in sets:
            if namespace_of(item) in allowed:
                yield listener_sets.owner_of(item), _Parent(item, address, wildcards)


def _listener_claims(parents: Mapping[Owner, _Parent]) -> Iterator[_Source]:
    for owner, parent in parents.items():
        for spec in parent.item["spec"].get("listeners") or ():
            use = HostUse(owner.key.namespace, listeners.listener_hostname(spec), owner, is_listener=True)
            yield _Source([Claim(use, parent.address, parent.delegations)], parent.item)


def _route_claims(
    objects: Mapping[GroupVersionResource, list[Object]],
    parents: Mapping[Owner, _Parent],
    labels: Mapping[str, Mapping[str, str]],
) -> Iterator[_Source]:
    """A route claims those of its hostnames that a listener which is open to its namespace covers."""
    known: dict[tuple[Owner, str], tuple[set[str], frozenset[tuple[str, str]]]] = {}

    def claims_of(route: Object) -> Iterator[Claim]:
        namespace, is_challenge = namespace_of(route), acme_challenges.is_challenge_route(route)
        for reference in route["spec"].get("parentRefs") or ():
            key = ObjectKey(reference.get("namespace") or namespace, reference["name"])
            owner = Owner(reference.get("kind", "Gateway"), key)
            if reference.get("group", kinds.GROUP) != kinds.GROUP or (parent := parents.get(owner)) is None:
                continue
            if (owner, namespace) not in known:
                names = {
                    listeners.listener_hostname(spec)
                    for spec in parent.item["spec"].get("listeners") or ()
                    if listeners.allows_routes(spec, key.namespace, namespace, labels.get(namespace) or {})
                }
                known[owner, namespace] = (
                    names,
                    parent.delegations | {(name, key.namespace) for name in names},
                )
            names, delegations = known[owner, namespace]
            for host in (str(name).lower() for name in route["spec"].get("hostnames") or ()):
                if hosts.most_specific_pattern(names, host):
                    use = HostUse(namespace, host, owner, is_challenge=is_challenge)
                    yield Claim(use, parent.address, delegations)

    for resource in kinds.ROUTES:
        yield from (_Source(claims_of(route), route) for route in objects.get(resource, ()))
