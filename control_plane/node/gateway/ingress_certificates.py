"""Renders the certificate and client CA of each server name on the HTTPS port of Ingresses; pure."""

from collections.abc import Iterator

from control_plane.lib.gateway import host_certificates, hosts, server_names
from control_plane.lib.gateway.model import Frontend, Plan

SELF_SIGNED = "default"


def crt_list_entries(plan: Plan, gateways: Frontend | None) -> Iterator[str]:
    """Yields the crt-list entries. The first is the default for unknown hosts."""
    default = plan.default_certificate or SELF_SIGNED
    yield f"{default}.pem {server_names.PLACEHOLDER_SERVER_NAME}"
    entries = host_certificates.by_server_name(plan, gateways, default)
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
