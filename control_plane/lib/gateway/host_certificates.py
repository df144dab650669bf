"""Decides which certificate serves each server name on the HTTPS port of Ingresses; pure."""

import msgspec

from control_plane.lib.gateway import host_ownership, hosts, server_names
from control_plane.lib.gateway.model import Frontend, Plan


def by_server_name(plan: Plan, gateways: Frontend | None, default: str) -> server_names.Entries:
    """Returns the certificate for each name. With exclusive hosts, only a name's users can choose it."""
    users_by_host = plan.host_users.get("", {})
    listener_namespaces: dict[str, set[str]] = {}
    for certificate, namespace in gateways.certificate_users if gateways else ():
        listener_namespaces.setdefault(certificate, set()).add(namespace)

    def may_serve(certificate: str, host: str) -> bool:
        users = host_ownership.users_of(users_by_host, host) if users_by_host else ()
        return (
            not users
            or certificate == default
            or server_names.certificate_namespace(certificate) in users
            or not listener_namespaces.get(certificate, set()).isdisjoint(users)
        )

    certificates = tuple(
        msgspec.structs.replace(item, hosts=tuple(host for host in item.hosts if may_serve(item.name, host)))
        for item in plan.certificates
    )
    entries = [(certificate.name, host) for certificate in certificates for host in certificate.hosts]
    if gateways is not None:
        own_plan = msgspec.structs.replace(plan, certificates=certificates)
        entries = [
            entry
            for entry in server_names.shared_port_certificates(own_plan, gateways, may_serve)
            if may_serve(*entry)
        ]
    by_name = {host: certificate for certificate, host in entries}
    # HAProxy would take another namespace's wildcard for these.
    return entries + [
        (default, host)
        for host in sorted(users_by_host.keys() - by_name.keys())
        if not may_serve(by_name.get(hosts.wildcard_for(host), default), host)
    ]
