"""Finds the hosts that need several namespaces, before hosts become exclusive. No I/O."""

from collections.abc import Iterator

import msgspec

from control_plane.lib.gateway import host_certificates, hosts, server_names
from control_plane.lib.gateway.model import ANY, Plan
from kubeforge.config.gateway import GatewaySettings
from kubeforge.protections.model import Findings, Routes

_ROUNDS = 16
"""An exception for one namespace shows the others of that host, and one for a wildcard the hosts below it."""


def check(routes: Routes, settings: GatewaySettings, findings: Findings) -> GatewaySettings:
    """Add the exceptions that keep all hosts as they are, and return the settings with them."""
    wanted, reasons = settings, dict[str, str]()
    for _ in range(_ROUNDS):
        refused = routes.decide_hosts(wanted).refused
        needs = [(use.host, use.namespace, "") for use in refused] or [
            *_borrowed(routes.compile(wanted).plan, wanted)
        ]
        if not needs:
            break
        namespaces, shared = dict(wanted.host_namespaces), set(wanted.shared_hosts)
        for host, namespace, reason in needs:
            reasons[host] = reasons.get(host) or reason
            if namespace in wanted.host_namespaces.get(host, ()) and not reason:
                shared.add(host)  # The namespace is over its limit of host names.
            namespaces[host] = tuple(sorted({*namespaces.get(host, ()), namespace}))
        namespaces = {
            host: names for host, names in namespaces.items() if not hosts.is_listed(host, frozenset(shared))
        }
        wanted = msgspec.structs.replace(
            wanted, host_namespaces=namespaces, shared_hosts=tuple(sorted(shared))
        )
    for host, reason in sorted(reasons.items()):
        names = wanted.host_namespaces.get(host, ())
        if names[1:]:
            reason = reason or f"is used by the namespaces {', '.join(names)}, and only one would keep it"
        elif names:
            reason = reason or f"of the namespace {names[0]} overlaps a host of another namespace"
        findings.problems.append(
            f"the host {host} {reason or 'exceeds the limit of names for its namespace'}"
        )
    if wanted.host_namespaces != settings.host_namespaces:
        entries = {host: list(names) for host, names in wanted.host_namespaces.items()}
        findings.allow_in_gateway("host_namespaces", entries)
    if set(wanted.shared_hosts) != set(settings.shared_hosts):
        findings.allow_in_gateway("shared_hosts", list(wanted.shared_hosts))
    return wanted


def _borrowed(plan: Plan, settings: GatewaySettings) -> Iterator[tuple[str, str, str]]:
    """Yield each host that loses another namespace's certificate or routes, that namespace, and why."""
    https = next((item for item in plan.frontends if item.port == settings.https_port), None)
    default, unrestricted = plan.default_certificate, msgspec.structs.replace(plan, host_users={})
    before, after = (
        {host: name for name, host in host_certificates.by_server_name(item, https, default)}
        for item in (unrestricted, plan)
    )
    for host, users in plan.host_users.get("", {}).items():
        old, new = (
            names.get(host, names.get(hosts.wildcard_for(host), default)) for names in (before, after)
        )
        if old != new == default:
            namespace = server_names.certificate_namespace(old)
            # One of the host's users loses only a certificate for a wildcard that has another owner.
            name = hosts.wildcard_for(host) if namespace in users else host
            yield name, namespace, f"would lose the certificate of the namespace {namespace}"
    ingress_hosts = {site.host for site in plan.sites}
    for frontend in plan.frontends:
        if frontend.public not in (80, 443, *settings.ports):
            continue
        names = {place.host for place in frontend.places}
        for host, users in plan.host_users.get(frontend.address, {}).items():
            fallback = hosts.most_specific_pattern(names, host)
            if not users or host in ingress_hosts or fallback == host or not fallback.startswith(ANY):
                continue
            owners = {place.namespace for place in frontend.places if place.host == fallback} - {""}
            for namespace in owners if owners.isdisjoint(users) else ():
                yield (
                    host,
                    namespace,
                    f"would lose the routes of the namespace {namespace} on port {frontend.public}",
                )
