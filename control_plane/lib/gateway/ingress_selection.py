"""Selects the Ingresses to compile and the Secrets to watch, within the limits and budgets; pure."""

from collections.abc import Collection, Container, Iterable, Iterator, Mapping, Sequence

import msgspec

from control_plane.api.meta import Object, ObjectKey, annotations_of, key_of, namespace_of
from control_plane.lib.gateway import acme_challenges, budget, ingress_budget, ingress_classes, limits
from control_plane.lib.gateway.endpoint_selection import SlicesOf
from control_plane.lib.gateway.host_ownership import HostUse, refusal_message
from control_plane.lib.gateway.model import ANY, Fault
from control_plane.lib.gateway.nginx import options

LEGACY_CLASS_ANNOTATION = "kubernetes.io/ingress.class"


class Cluster(msgspec.Struct, frozen=True):
    """The API objects from which Ingresses are compiled.

    ``rejected`` has the UIDs of the Ingresses that must not be served. The protected ones fail closed.
    """

    ingresses: tuple[Object, ...]
    classes: tuple[Object, ...]
    services: Mapping[ObjectKey, Object]
    secrets: dict[ObjectKey, Object]
    slices_of: SlicesOf
    rejected: frozenset[str] = frozenset()
    refused_hosts: Collection[HostUse] = frozenset()
    budget_percent: int = 100


def managed_ingresses(ingresses: Iterable[Object], classes: Iterable[Object]) -> list[Object]:
    """The Ingresses of this controller's classes, the oldest first."""
    names = ingress_classes.read(classes).served
    managed_ingresses = [ingress for ingress in ingresses if ingress_class_name(ingress) in names]
    return sorted(
        managed_ingresses, key=lambda item: (str(item["metadata"].get("creationTimestamp")), key_of(item))
    )


def ingress_class_name(ingress: Object) -> str:
    spec = ingress.get("spec") or {}
    return str(spec.get("ingressClassName") or annotations_of(ingress).get(LEGACY_CLASS_ANNOTATION) or "")


def rule_hosts(ingress: Object) -> list[str]:
    rules = (ingress.get("spec") or {}).get("rules") or ()
    return list(dict.fromkeys(str(rule.get("host") or ANY) for rule in rules))


def host_use(ingress: Object, rule: Object) -> HostUse:
    is_challenge = acme_challenges.is_challenge_rule(ingress, rule)
    return HostUse(namespace_of(ingress), str(rule.get("host")), is_challenge=is_challenge)


def host_paths(ingress: Object) -> Iterator[tuple[str, Object]]:
    for rule in (ingress.get("spec") or {}).get("rules") or ():
        for path in (rule.get("http") or {}).get("paths") or ():
            yield str(rule.get("host") or ANY), path


def referenced_secrets(ingress: Object, shared_client_cas: Container[str] = ()) -> list[ObjectKey]:
    """The Secrets with its certificates and passwords."""
    namespace = ingress["metadata"]["namespace"]
    tls = (ingress.get("spec") or {}).get("tls") or ()
    names = dict.fromkeys(entry["secretName"] for entry in tls if entry.get("secretName"))
    shared = []
    for get_secret_name in (
        options.basic_auth_secret_name,
        options.client_ca_secret_name,
        options.backend_secret_name,
    ):
        name = get_secret_name(annotations_of(ingress), namespace)
        if "/" in name and name in shared_client_cas:
            shared.append(options.secret_key(name, namespace))
        elif name and "/" not in name:
            names[name] = None
    return [] if exceeded_limit(ingress) else [ObjectKey(namespace, name) for name in names] + shared


def all_secrets(ingresses: Iterable[Object], classes: Sequence[Object]) -> set[ObjectKey]:
    """The Secrets of this controller's Ingresses, and the default certificate."""
    managed = managed_ingresses(ingresses, classes)
    refusals = _over_secret_budget(managed)
    settings = ingress_classes.read(classes)
    keys = {
        key
        for item in managed
        if key_of(item) not in refusals
        for key in referenced_secrets(item, settings.shared_client_cas)
    }
    default = settings.default_certificate
    return keys | {default} if default else keys


def _over_secret_budget(ingresses: Iterable[Object]) -> dict[ObjectKey, str]:
    demands = (
        budget.Demand(key_of(item), namespace_of(item), 0, dict.fromkeys(referenced_secrets(item), 1))
        for item in ingresses
    )
    return budget.over_budget(demands, budget.secret_budget())


def exceeded_limit(ingress: Object) -> str:
    """The limit that an Ingress exceeds, or "" if there is none."""
    spec = ingress.get("spec") or {}
    rules, tls = spec.get("rules") or (), spec.get("tls") or ()
    count = sum(len((rule.get("http") or {}).get("paths") or ()) for rule in rules)
    if len(rules) + count + sum(len(entry.get("hosts") or rules) for entry in tls) > limits.INGRESS_ENTRIES:
        return f"{limits.INGRESS_ENTRIES} rules, paths and TLS hosts"
    if len({entry.get("secretName") for entry in tls}) > limits.INGRESS_SECRETS:
        return f"{limits.INGRESS_SECRETS} Secrets"
    if len(annotations_of(ingress)) > limits.INGRESS_ANNOTATIONS:
        return f"{limits.INGRESS_ANNOTATIONS} annotations"
    return ""


def apply_budget(cluster: Cluster) -> tuple[Cluster, dict[ObjectKey, Fault]]:
    """Returns the objects to compile, and the errors of the Ingresses that exceed a budget."""
    ingresses = managed_ingresses(cluster.ingresses, cluster.classes)
    too_large = {key_of(item) for item in ingresses if exceeded_limit(item)}
    refusals = _over_secret_budget(ingresses)
    admission = ingress_budget.admit(
        ingresses, cluster.secrets, too_large | refusals.keys(), cluster.budget_percent
    )
    refusals, closed_namespaces = refusals | admission.refusals, admission.closed_namespaces
    closed_reason = "its namespace is far over its budget, with Ingresses that restrict access; remove some"
    errors = {
        key_of(item): Fault(item, "Refused", f"not served: {refusals.get(key_of(item), closed_reason)}")
        for item in ingresses
        if key_of(item) in refusals or namespace_of(item) in closed_namespaces
    }
    remaining = tuple(item for item in ingresses if namespace_of(item) not in closed_namespaces)
    return msgspec.structs.replace(cluster, ingresses=remaining), errors


def drop_refused_rules(cluster: Cluster) -> tuple[Cluster, list[Fault]]:
    """Removes the rules for other namespaces' hosts, and the Ingresses that have no other."""
    if not cluster.refused_hosts:
        return cluster, []
    remaining, faults = [], []
    for ingress in managed_ingresses(cluster.ingresses, cluster.classes):
        rules = (ingress.get("spec") or {}).get("rules") or ()
        refused = {use for rule in rules if (use := host_use(ingress, rule)) in cluster.refused_hosts}
        if not refused:
            remaining.append(ingress)
            continue
        faults.append(Fault(ingress, "HostConflict", refusal_message({use.host for use in refused})))
        # Without any rule, its default backend would serve all unknown hosts.
        if own_rules := [rule for rule in rules if host_use(ingress, rule) not in refused]:
            remaining.append({**ingress, "spec": {**ingress["spec"], "rules": own_rules}})
    return msgspec.structs.replace(cluster, ingresses=tuple(remaining)), faults
