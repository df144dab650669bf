"""The `gateway` setting: ingress through an HAProxy on each node."""

import datetime
import ipaddress
import re
from collections.abc import Iterator, Mapping
from typing import Annotated

import msgspec

from control_plane.lib.gateway import hosts, ingress_classes, trusted_proxies
from kubeforge.config import external_ips

_NAME = re.compile(r"[a-z0-9]([a-z0-9.-]{0,251}[a-z0-9])?")
_PROXY_LISTS = ("trusted_proxies", "proxy_protocol_sources")


class GatewaySettings(msgspec.Struct, frozen=True, kw_only=True):
    """Settings for serving Ingresses and Gateways of the class `kubeforge`."""

    enabled: bool = False
    """Serves [Ingresses and Gateways](ingress.md) on ports 80 and 443 of the nodes."""
    node_selector: dict[str, str] = {}
    """Runs the gateway only on the [nodes with these labels](ingress.md#gateway-nodes) in the inventory. No
    other node can read TLS keys."""
    http_port: Annotated[int, msgspec.Meta(ge=1, le=65535)] = 80
    """The nodes' [port](ingress.md#ports) for HTTP."""
    https_port: Annotated[int, msgspec.Meta(ge=1, le=65535)] = 443
    """The nodes' port for HTTPS."""
    timeout: datetime.timedelta = datetime.timedelta(seconds=60)
    """How long to wait for the next part of a pod's response."""
    max_connections: Annotated[int, msgspec.Meta(ge=1, le=500_000)] = 8000
    """The maximum number of client connections on each node."""
    access_log: bool = True
    """Logs each request to the journal of the unit `gateway-haproxy`."""
    max_header_kib: Annotated[int, msgspec.Meta(ge=16, le=256)] = 32
    """The maximum size of a request's or response's headers. Each active request uses buffers of this
    size."""
    nginx_class: bool = False
    """Also serves Ingresses of the [class `nginx`](ingress-nginx.md)."""
    classes: tuple[str, ...] = ()
    """Further IngressClasses to serve like the class `nginx`, such as `internal`."""
    default_certificate: str = ""
    """The TLS Secret, as `namespace/name`, for hosts without a certificate."""
    external_names: bool | None = None
    """With `true`, backends can be [ExternalName Services](ingress-nginx.md#externalname-services) with any
    target, including the Services of other namespaces."""
    external_name_hosts: tuple[str, ...] = ()
    """The host names and wildcards that ExternalName Services can have as their target without that."""
    shared_client_cas: tuple[str, ...] = ()
    """The Secrets, as `namespace/name`, that `auth-tls-secret` can name from any namespace."""
    exclusive_hosts: bool = True
    """A host name [belongs to the namespace](gateway-tenants.md#host-ownership) that claimed it first."""
    host_namespaces: dict[str, tuple[str, ...]] = {}
    """The namespaces that share a host name or a wildcard, such as `{api.example.com: [shop, blog]}`."""
    shared_hosts: tuple[str, ...] = ()
    """The host names that every namespace can use nevertheless. `*.example.com` shares all names below that
    domain."""
    restrict_auth_urls: bool = True
    """An [`auth-url`](ingress-nginx.md#authentication) can only name a Service of its own namespace, or one
    of `gateway.auth_url_hosts`."""
    auth_url_hosts: tuple[str, ...] = ()
    """The host names, wildcards and IPv4 addresses that every namespace's `auth-url` can name."""
    trusted_proxies: tuple[str, ...] = ()
    """The addresses and CIDRs of [proxies](ingress.md#behind-another-proxy) whose `X-Forwarded-For` and
    `X-Forwarded-Proto` are used."""
    proxy_protocol_sources: tuple[str, ...] = ()
    """The addresses and CIDRs of load balancers that must send a PROXY protocol header."""

    @property
    def ports(self) -> tuple[int, int]:
        return self.http_port, self.https_port

    @property
    def class_annotations(self) -> dict[str, str]:
        """The IngressClass annotations from which the gateways read these settings."""
        names = dict.fromkeys((*(["nginx"] if self.nginx_class else ()), *self.classes))
        allows_external_names = self.external_names or (None if self.external_name_hosts else False)
        annotations = {
            "kubeforge.io/also-serves": ",".join(names),
            "kubeforge.io/default-certificate": self.default_certificate,
            "kubeforge.io/external-names": {True: "true", False: "false", None: ""}[allows_external_names],
            ingress_classes.EXTERNAL_NAME_HOSTS: ",".join(self.external_name_hosts),
            "kubeforge.io/shared-client-cas": ",".join(self.shared_client_cas),
            ingress_classes.PORTS: "" if self.ports == PORTS else f"{self.http_port},{self.https_port}",
            ingress_classes.EXCLUSIVE_HOSTS: "true" if self.exclusive_hosts else "",
            ingress_classes.SHARED_HOSTS: ",".join((*self.shared_hosts, *self.host_namespaces)),
            ingress_classes.HOST_NAMESPACES: ",".join(
                f"{host}={'+'.join(names)}" for host, names in self.host_namespaces.items()
            ),
            ingress_classes.RESTRICT_AUTH_URLS: "true" if self.restrict_auth_urls else "",
            ingress_classes.AUTH_URL_HOSTS: ",".join(self.auth_url_hosts),
            ingress_classes.PROTECTIONS_CHECKED: "true",
        }
        return {key: value for key, value in annotations.items() if value}


def validate_settings(
    settings: GatewaySettings, clients: Mapping[str, str] | None = None
) -> Iterator[tuple[str, str]]:
    """Yield each error with its key below `gateway`.

    `clients` has the addresses and CIDRs from which the cluster itself connects, by description.
    """
    for name in (
        "node_selector",
        "nginx_class",
        "classes",
        "default_certificate",
        "external_names",
        "external_name_hosts",
        "shared_client_cas",
        *_PROXY_LISTS,
    ):
        if getattr(settings, name) and not settings.enabled:
            yield name, "requires gateway.enabled: true; set that, or remove this"
    if settings.http_port in (settings.https_port, 443):
        yield "http_port", f"{settings.http_port} is for HTTPS; choose another port"
    if settings.https_port == 80:
        yield "https_port", "80 is for HTTP; choose another port"
    for name in settings.classes:
        if not _NAME.fullmatch(name):
            yield "classes", f"{name!r} is not the name of an IngressClass; write one such as internal"
    if settings.default_certificate and not _is_secret_name(settings.default_certificate):
        yield "default_certificate", "expected a TLS Secret as namespace/name, such as cert-manager/wildcard"
    for name in settings.shared_client_cas:
        if not _is_secret_name(name):
            yield "shared_client_cas", f"{name!r} is not a Secret as namespace/name, such as pki/client-ca"
    yield from _exception_problems(settings)
    for name in _PROXY_LISTS:
        direct_clients = clients if clients and name == "proxy_protocol_sources" else {}
        for text in getattr(settings, name):
            if problem := _proxy_range_problem(text, direct_clients):
                yield name, problem


def _exception_problems(settings: GatewaySettings) -> Iterator[tuple[str, str]]:
    for name, switch, value in (
        ("host_namespaces", "exclusive_hosts", True),
        ("shared_hosts", "exclusive_hosts", True),
        ("auth_url_hosts", "restrict_auth_urls", True),
        ("external_name_hosts", "external_names", False),
    ):
        if getattr(settings, name) and bool(getattr(settings, switch)) != value:
            yield name, f"requires gateway.{switch}: {str(value).lower()}; set that, or remove this"
        for host in getattr(settings, name):
            if not hosts.is_valid_hostname(host):
                yield name, f"{host!r} is not a host name; write one such as a.example.com or *.example.com"
    for host, namespaces in settings.host_namespaces.items():
        if not namespaces or not all(map(external_ips.NAMESPACE.fullmatch, namespaces)):
            yield "host_namespaces", f"{host} needs a list of namespaces, such as [shop, blog]"
        if hosts.is_listed(host, frozenset(settings.shared_hosts)):
            yield (
                "host_namespaces",
                f"gateway.shared_hosts opens {host} to all namespaces; remove one of them",
            )


def _is_secret_name(text: str) -> bool:
    parts = text.split("/")
    return len(parts) == 2 and all(map(_NAME.fullmatch, parts))


def _proxy_range_problem(text: str, direct_clients: Mapping[str, str]) -> str:
    try:
        network = trusted_proxies.parse_range(text)
    except ValueError as error:
        return str(error)
    for description, address in direct_clients.items():
        try:
            overlaps = network.overlaps(ipaddress.ip_network(address))
        except ValueError:
            continue  # A machine has a host name, or no address yet.
        if overlaps:
            return (
                f"{text} overlaps {description} ({address}), whose connections have no PROXY header and "
                "would be closed; list only the load balancers"
            )
    return ""


PORTS = (80, 443)
