"""Restricts an ``auth-url`` to the Services of its namespace and to the administrator's list; pure."""

import re
from collections.abc import Mapping

from msgspec.structs import replace

from control_plane.api.meta import Object, ObjectKey
from control_plane.lib.gateway import hosts, references
from control_plane.lib.gateway.nginx.directives import Location

_SERVICE_HOST = re.compile(r"([^.]+)\.([^.]+)\.svc(?:\..+)?")
_HINT = "or list the host in the setting gateway.auth_url_hosts"


class MissingService(ValueError):
    """An ``auth-url`` names a Service of its namespace that does not exist."""


def restrict(
    location: Location, namespace: str, allowed_hosts: frozenset[str], services: Mapping[ObjectKey, Object]
) -> Location:
    """Returns the location with the address of the Service that its ``auth-url`` names.

    The gateway does not ask DNS for it, because the Service could become an ExternalName after this check.

    Raises: ValueError if the URL leads anywhere else than to such a Service or an allowed host.
    """
    access = location.options.access
    if access.external is None:
        return location
    host = access.external.url.host or location.host
    if hosts.is_listed(host, allowed_hosts):
        return location
    if not is_in_namespace(host, namespace):
        raise ValueError(
            f"auth-url names {host}; use a Service of this namespace as NAME.{namespace}.svc, {_HINT}"
        )
    name = host.partition(".")[0]
    address = _cluster_ip(services.get(ObjectKey(namespace, name)), name, access.external.url.port)
    access = replace(access, external=replace(access.external, address=address))
    return replace(location, options=replace(location.options, access=access))


def is_in_namespace(host: str, namespace: str) -> bool:
    """Whether a host is the name of a Service in the namespace."""
    match = _SERVICE_HOST.fullmatch(host)
    return match is not None and match[2] == namespace


def _cluster_ip(service: Object | None, name: str, port: int) -> str:
    if service is None:
        raise MissingService(f"auth-url names the Service {name}, which does not exist")
    if references.leads_to_gateway(service):
        raise ValueError(f"auth-url names the Service {name}, which leads back to the gateway")
    spec = service.get("spec") or {}
    addresses = [text for text in spec.get("clusterIPs") or [spec.get("clusterIP") or ""] if "." in text]
    if not addresses or spec.get("type") == "ExternalName":
        raise ValueError(f"auth-url names the Service {name}; give that an IPv4 cluster IP, {_HINT}")
    # With IPVS, the other ports of a cluster IP are the node's.
    if not any(
        item["port"] == port and item.get("protocol", "TCP") == "TCP" for item in spec.get("ports") or ()
    ):
        raise ValueError(f"auth-url names the Service {name}, which has no TCP port {port}")
    return str(addresses[0])
