"""Renders how the HTTPS port of Ingresses handles TLS: certificates, client CAs and passthrough; pure."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from pathlib import Path

from control_plane.lib.gateway import hosts, server_names
from control_plane.lib.gateway.model import Frontend, Plan

SELF_SIGNED = "default"
PASSTHROUGH_MAP = "passthrough.map"


def crt_list_entries(plan: Plan, gateways: Frontend | None) -> Iterator[str]:
    """Yields the crt-list entries. The first is the default for unknown hosts."""
    default = plan.default_certificate or SELF_SIGNED
    yield f"{default}.pem {server_names.PLACEHOLDER_SERVER_NAME}"
    entries = [(certificate.name, host) for certificate in plan.certificates for host in certificate.hosts]
    if gateways is not None:
        entries = server_names.shared_port_certificates(plan, gateways)
    bundles = {bundle.name: bundle for bundle in plan.authorities}
    ca_bundle_by_host = {site.host: bundles[site.client_ca] for site in plan.sites if site.client_ca}
    by_name = {host: certificate for certificate, host in entries}
    # Names below a wildcard that asks for certificates must ask too, unless they are hosts of their own.
    site_hosts = {site.host for site in plan.sites}
    for name in by_name.keys() - site_hosts:
        if bundle := ca_bundle_by_host.get(hosts.wildcard_for(name)):
            ca_bundle_by_host[name] = bundle
    hosts_by_wildcard: dict[str, list[str]] = {}
    for name in sorted(site_hosts):
        hosts_by_wildcard.setdefault(hosts.wildcard_for(name), []).append(name)
    for host, bundle in sorted(ca_bundle_by_host.items()):
        certificate = by_name.get(host) or by_name.get(hosts.wildcard_for(host)) or default
        crl = f" crl-file {bundle.name}.crl" if bundle.crl else ""
        subdomains = [name for name in hosts_by_wildcard.get(host, ()) if name != host]
        names = " !".join((host, *subdomains))
        yield f"{certificate}.pem [ca-file {bundle.name}.pem{crl} verify optional] {names}"
        # Hosts that the wildcard no longer covers keep its certificate.
        entries += [(certificate, name) for name in subdomains if name not in by_name]
    yield from server_names.crt_list_lines(
        [entry for entry in entries if entry[1] not in ca_bundle_by_host], ca_bundle_by_host.keys()
    )


def bind_options(plan: Plan) -> str:
    """A resumed session would keep a client certificate that another host's CA has verified."""
    return " no-tls-tickets" if any(site.client_ca for site in plan.sites) else ""


def passthrough_hosts(plan: Plan) -> list[str]:
    return [f"{site.host} {site.passthrough}" for site in plan.sites if site.passthrough]


def inner_socket_address(admin: str) -> str:
    return f"unix@{Path(admin).with_name('https.sock')}"


def passthrough_frontend(bind: str, admin: str, connection_rules: Sequence[str] = ()) -> Iterator[str]:
    """Yields a frontend that reads the server name, and hands the other connections on for decryption."""
    yield from _PASSTHROUGH.format(
        bind="\n".join((bind, *connection_rules)), hosts=PASSTHROUGH_MAP, socket=inner_socket_address(admin)
    ).splitlines()


_PASSTHROUGH = """
frontend passthrough
    {bind}
    mode tcp
    no option idle-close-on-response
    timeout client 1h
    tcp-request inspect-delay 10s
    tcp-request content reject if !{{ req.ssl_hello_type 1 }}
    tcp-request content set-var(txn.backend) req.ssl_sni,lower,map_str({hosts})
    use_backend %[var(txn.backend)] if {{ var(txn.backend) -m found }}
    default_backend _decrypt

backend _decrypt
    mode tcp
    retry-on conn-failure
    timeout server 1h
    server https {socket} send-proxy-v2"""
