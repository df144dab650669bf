"""Gives each TLS server name on a shared port to one owner; pure.

If several certificates are listed for a name, HAProxy chooses by key type, and then prefers an exact name
to a wildcard. One namespace could so replace another's certificate without serving the host.
"""

import itertools
from collections.abc import Callable, Iterator, Mapping, Sequence, Set

import msgspec

from control_plane.api.meta import ObjectKey
from control_plane.lib.gateway import certificate_validation, hosts, limits
from control_plane.lib.gateway.listeners import Listener
from control_plane.lib.gateway.model import ANY, Frontend, Plan, certificate_name

#: No client asks for this name. It keeps a certificate first in its list, and so the default.
PLACEHOLDER_SERVER_NAME = "kubeforge.invalid"
_NAMES_PER_LINE = 50

type Entries = list[tuple[str, str]]
"""Pairs of a certificate's file name and a server name."""


def _server_names_for_host(host: str, pem: bytes) -> list[str]:
    return (
        [host]
        if host != ANY
        else list(filter(hosts.is_valid_hostname, certificate_validation.certificate_host_names(pem)))
    )


def listener_certificates(
    listeners: Sequence[Listener],
    pems: Mapping[ObjectKey, bytes],
    owned_hosts: Mapping[str, Set[str]] | None = None,
) -> Entries:
    """Returns the certificates of the listeners on one port, which are in order of precedence.

    Among namespaces, a listener's hostname comes before the names in a certificate, and then the oldest wins.
    ``owned_hosts`` has the hosts of the routes on each namespace's listeners, which count as their hostnames.
    """
    listener_certs = [(listener, key) for listener in listeners for key in listener.certificates]
    if len({listener.owner.key.namespace for listener, _ in listener_certs}) < 2:
        unique_certificates = {(certificate_name(key), listener.host) for listener, key in listener_certs}
        return sorted(unique_certificates, key=lambda entry: (entry[1] != ANY, entry))
    default = min(listener_certs, key=lambda pair: pair[0].host != ANY)[1]
    entries = [(certificate_name(default), PLACEHOLDER_SERVER_NAME)]
    owners: dict[str, str] = {}
    by_name: dict[tuple[str, str], list[str]] = {}
    for namespace, names in (owned_hosts or {}).items():
        for host in sorted(names):
            for name in {host, hosts.wildcard_for(host)}:
                by_name.setdefault((namespace, name), []).append(host)
    listener_certs += [
        (msgspec.structs.replace(listener, host=host), key)
        for listener, key in listener_certs
        if by_name and listener.host == ANY
        for name in _server_names_for_host(ANY, pems[key])
        for host in by_name.pop((listener.owner.key.namespace, name), ())
    ]
    for listener, key in sorted(listener_certs, key=lambda pair: pair[0].host == ANY):
        namespace = listener.owner.key.namespace
        for name in _server_names_for_host(listener.host, pems[key]):
            inherited_namespace = (
                owners.get(hosts.wildcard_for(name), namespace) if listener.host == ANY else namespace
            )
            if owners.get(name, inherited_namespace) == namespace:
                owners[name] = namespace
                entries.append((certificate_name(key), name))
    return list(dict.fromkeys(entries))


def shared_port_certificates(
    plan: Plan, gateways: Frontend, may_serve: Callable[[str, str], bool] = lambda certificate, host: True
) -> Entries:
    """Returns the certificates of the port that Ingresses and Gateways share.

    As for requests, the hosts of Ingress rules come first, then Gateways, and then other names of Ingresses.
    """
    ingress_certs = {
        host: certificate.name for certificate in plan.certificates for host in certificate.hosts
    }
    site_certs = {
        site.host: certificate
        for site in plan.sites
        if (certificate := ingress_certs.get(site.host) or ingress_certs.get(hosts.wildcard_for(site.host)))
        and may_serve(certificate, site.host)
    }
    site_certs |= {
        host: name for host, name in ingress_certs.items() if _covers_host(site_certs.keys(), host)
    }
    pems = {certificate.name: certificate.pem for certificate in plan.certificates}
    gateway_certs = [
        (certificate, name)
        for certificate, host in gateways.certificates
        for name in _server_names_for_host(host, pems[certificate])
        if name != PLACEHOLDER_SERVER_NAME and not _covers_host(site_certs.keys(), name)
    ]
    gateway_hosts = {name for _, name in gateway_certs}
    uncovered_hosts = {
        host: name for host, name in ingress_certs.items() if not _covers_host(gateway_hosts, host)
    }
    return [
        *((certificate, host) for host, certificate in (uncovered_hosts | site_certs).items()),
        *gateway_certs,
    ]


def crt_list_lines(entries: Entries, separate: Set[str] = frozenset()) -> Iterator[str]:
    """Yields the lines of a crt-list. ``ANY`` stands for the names in the certificate.

    A wildcard excludes the hosts that have another namespace's certificate or a line of their own
    (``separate``), as many as fit on its line.
    """
    hosts_by_wildcard: dict[str, list[tuple[str, str]]] = {}
    for certificate, name in (*(("", name) for name in sorted(separate)), *entries):
        if not name.startswith(ANY):
            hosts_by_wildcard.setdefault(hosts.wildcard_for(name), []).append(
                (certificate_namespace(certificate), name)
            )
    for certificate, group in itertools.groupby(entries, key=lambda entry: entry[0]):
        plain_names = []
        for _, name in group:
            foreign_hosts = [
                host
                for namespace, host in hosts_by_wildcard.get(name, ())
                if namespace != certificate_namespace(certificate)
            ]
            if name == ANY:
                yield f"{certificate}.pem"
            elif foreign_hosts:
                line = f"{certificate}.pem {name} !{' !'.join(foreign_hosts)} "
                yield line[: line.rindex(" ", 0, limits.MAP_LINE_BYTES)]
            else:
                plain_names.append(name)
        for start in range(0, len(plain_names), _NAMES_PER_LINE):
            yield f"{certificate}.pem {' '.join(plain_names[start : start + _NAMES_PER_LINE])}"


def certificate_namespace(certificate: str) -> str:
    return certificate.partition("_")[0]


def _covers_host(names: Set[str], host: str) -> bool:
    return host in names or hosts.wildcard_for(host) in names
