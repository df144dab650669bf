"""The routing model, which is the same for Ingresses and Gateways."""

import hashlib
from collections.abc import Iterable, Mapping
from typing import Any, Literal, NamedTuple

import msgspec

from control_plane.api.meta import Object, ObjectKey

ANY = "*"
"""The catch-all host."""


def short_hash(value: Any) -> str:
    """Returns a short hash of a value, for names that users see. A tenant can find collisions."""
    return content_hash(value)[:12]


def content_hash(value: Any) -> str:
    """Returns a collision-resistant hash of a value, for names that all namespaces share."""
    return hashlib.sha256(msgspec.json.encode(value)).hexdigest()[:40]


def certificate_name(secret: ObjectKey) -> str:
    """The file name, without suffix, of a Secret's certificate. File names are limited to 255 bytes."""
    name = f"{secret.namespace}_{secret.name}"
    return name if len(name) <= 200 else f"{name[:200]}_{content_hash(name)}"


class Endpoint(msgspec.Struct, frozen=True, order=True):
    """Where a pod listens."""

    address: str
    port: int


type Protocol = Literal["http", "h2c", "h2", "https", "tcp"]


class Tls(msgspec.Struct, frozen=True):
    """TLS settings for connections to a backend.

    ``name`` is sent as SNI and must be in the backend's certificate. ``authorities`` names the CA bundle, or
    is empty for the system's. ``certificate`` names an optional client certificate.
    """

    name: str
    authorities: str = ""
    certificate: str = ""
    verifies: bool = True
    ciphers: str = ""
    versions: tuple[str, ...] = ()
    """The allowed versions of TLS, the oldest first, if they are restricted."""


class ServicePort(NamedTuple):
    """The origin of a backend's endpoints."""

    service: ObjectKey
    port: int


class Backend(msgspec.Struct, frozen=True):
    """A Service port with its sorted endpoints, their protocol and optional TLS.

    ``lines`` are HAProxy directives that process requests. Some backends respond through these alone.
    """

    name: str
    endpoints: tuple[Endpoint, ...] = ()
    protocol: Protocol = "http"
    lines: tuple[str, ...] = ()
    tls: Tls | None = None
    is_guarded: bool = False
    """Whether it restricts access, so that another spelling of its paths must not lead elsewhere."""
    allows_http: bool = False
    """Whether it is exempt from its host's redirect to HTTPS."""
    external_name: str = ""
    """The host to which ``lines`` direct the requests, instead of to endpoints."""
    source: ServicePort | None = None
    """The Service port whose EndpointSlices provide ``endpoints``. Nothing else in a plan depends on them."""


FORBIDDEN = Backend("_forbidden", lines=("http-request return status 403",), is_guarded=True)
"""The backend of Ingresses that fail closed. They keep their paths, so that no shorter prefix or default
backend passes their requests on."""
UNPROTECTED = Backend("_unprotected", lines=("http-request return status 500",))
"""The backend of a route's rules that have an unsupported filter, which may be their authentication."""


class Route(msgspec.Struct, frozen=True):
    """Routes an Ingress path to a backend.

    ``path`` is percent-encoded ASCII, and a prefix that ends in ``/`` matches whole segments. ``pattern`` is
    a regular expression to use instead of the path.
    """

    path: str
    is_prefix: bool
    backend: str
    pattern: str = ""


class Site(msgspec.Struct, frozen=True):
    """An Ingress host (exact, single-label wildcard or ``ANY``). ``secure`` redirects HTTP to HTTPS."""

    host: str
    routes: tuple[Route, ...]
    secure: bool = False
    has_regex: bool = False
    """Whether the routes are tried in order, as regular expressions."""
    client_ca: str = ""
    """The CA bundle for client certificates, if the handshake asks for one."""
    passthrough: str = ""
    """The backend that receives the TLS connections without decryption."""
    alias_of: str = ""
    """The host whose map entries it uses."""


class Condition(msgspec.Struct, frozen=True):
    """A match on a request's method, path, path suffix, or the header or query parameter ``name``.

    With ``is_pattern``, the value is a regular expression from ``regex_validation``.
    """

    kind: Literal["method", "path", "end", "header", "query"]
    value: str
    name: str = ""
    is_pattern: bool = False


class Choice(msgspec.Struct, frozen=True):
    """A backend, or a ``Split``, for requests for which ``conditions`` hold."""

    target: str
    conditions: tuple[Condition, ...] = ()

    @property
    def tests_path(self) -> bool:
        return any(condition.kind in ("path", "end") for condition in self.conditions)


class Path(msgspec.Struct, frozen=True):
    """A Gateway path, encoded as in ``Route``. The first matching choice gets the request."""

    path: str
    is_prefix: bool
    choices: tuple[Choice, ...]


class Split(msgspec.Struct, frozen=True):
    """A weighted traffic split between backends."""

    name: str
    shares: tuple[tuple[str, int], ...]


class VirtualHost(msgspec.Struct, frozen=True):
    """A Gateway host (exact, wildcard or ``ANY``) with its paths, or a ``target`` for TLS and TCP.

    With neither, its requests are not routed, even if a less specific host would match.
    """

    host: str
    paths: tuple[Path, ...] = ()
    target: str = ""
    namespace: str = ""
    """With exclusive hosts, the namespace of all routes of a wildcard or ``ANY``, if they have only one."""
    is_part: bool = False
    """Whether it is that namespace's part of another ``VirtualHost``, and serves only owned hosts."""


class ClientValidation(msgspec.Struct, frozen=True):
    """Client certificate validation against the named CA bundle.

    Unless ``is_required``, clients with a missing or invalid certificate are accepted too.
    """

    authorities: str
    is_required: bool = True


class Challenge(msgspec.Struct, frozen=True):
    """The path of an ACME challenge, which takes precedence over all other routing of its host."""

    host: str
    path: str
    backend: str


class Frontend(msgspec.Struct, frozen=True, kw_only=True):
    """A Gateway port. HAProxy binds ``port``, and clients connect to ``public``.

    ``passthrough`` routes by SNI, and ``terminate`` decrypts the stream before forwarding it.
    ``certificates`` pairs certificate names with hosts, where ``ANY`` means the names in the certificate.
    """

    port: int
    public: int
    protocol: Literal["http", "https", "passthrough", "terminate", "tcp"]
    places: tuple[VirtualHost, ...] = ()
    certificates: tuple[tuple[str, str], ...] = ()
    clients: ClientValidation | None = None
    address: str = ""
    """The Gateway, if it has a dedicated address."""
    certificate_users: tuple[tuple[str, str], ...] = ()
    """Each certificate's name with the namespace of a listener that has it."""
    challenges: tuple[Challenge, ...] = ()


class Certificate(msgspec.Struct, frozen=True):
    """A certificate chain with its key, and the Ingress hosts for which it is served."""

    name: str
    hosts: tuple[str, ...]
    pem: bytes


class CABundle(msgspec.Struct, frozen=True):
    """A CA bundle for verifying backend or client certificates, with an optional revocation list."""

    name: str
    pem: bytes
    crl: bytes = b""


def build_ca_bundle(pems: Iterable[bytes]) -> CABundle:
    pem = b"".join(pems)
    return CABundle(f"authorities-{content_hash(pem)}", pem)


class Fault(msgspec.Struct, frozen=True):
    """An error in an object. The rest of it is still served, unless the error makes it fail closed."""

    about: Object
    reason: str
    message: str


class Plan(msgspec.Struct, frozen=True):
    """Everything that HAProxy should serve, and the errors found while compiling it."""

    sites: tuple[Site, ...] = ()
    backends: tuple[Backend, ...] = ()
    certificates: tuple[Certificate, ...] = ()
    faults: tuple[Fault, ...] = ()
    frontends: tuple[Frontend, ...] = ()
    splits: tuple[Split, ...] = ()
    authorities: tuple[CABundle, ...] = ()
    canaries: tuple[str, ...] = ()
    """The frontend's rules for canary Ingresses and default backends."""
    files: dict[str, tuple[str, ...]] = {}
    """The lines of the data files that rules refer to."""
    passwords: dict[str, dict[str, str]] = {}
    default_certificate: str = ""
    """The certificate for hosts without their own, instead of the self-signed one."""
    header_bytes: int = 0
    """The size of headers that Ingresses ask for."""
    host_users: Mapping[str, Mapping[str, tuple[str, ...]]] = {}
    """With exclusive hosts, ``Decision.users`` of ``host_ownership``."""
    catch_all_namespace: str = ""
    """The namespace of all Ingresses that serve requests for unknown hosts, if they have only one."""
    challenges: tuple[Challenge, ...] = ()
    """Those of Ingresses."""


def merge_plans(ingresses: Plan, gateways: Plan) -> Plan:
    """Merges the Ingress and Gateway plans, deduplicating certificates and backends."""
    certificates = {
        certificate.name: certificate for certificate in (*gateways.certificates, *ingresses.certificates)
    }
    backends = {backend.name: backend for backend in (*gateways.backends, *ingresses.backends)}
    return msgspec.structs.replace(
        ingresses,
        backends=tuple(sorted(backends.values(), key=lambda item: item.name)),
        certificates=tuple(sorted(certificates.values(), key=lambda item: item.name)),
        frontends=gateways.frontends,
        splits=gateways.splits,
        authorities=tuple({ca.name: ca for ca in (*gateways.authorities, *ingresses.authorities)}.values()),
    )
