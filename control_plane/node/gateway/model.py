"""What HAProxy is to do, free of where it was asked for."""

from __future__ import annotations

import hashlib
from collections.abc import Iterable
from typing import Any, Literal

import msgspec

from control_plane.api.meta import Object, ObjectKey

ANY = "*"
"""The site of requests for hosts that no other site has."""


def digest(value: Any) -> str:
    """A short name for what something says."""
    return hashlib.sha256(msgspec.json.encode(value)).hexdigest()[:12]


def certificate_name(secret: ObjectKey) -> str:
    """The file name, without suffix, of a Secret's certificate. File names are limited to 255 bytes."""
    name = f"{secret.namespace}_{secret.name}"
    return name if len(name) <= 200 else f"{name[:200]}_{digest(name)}"


class Endpoint(msgspec.Struct, frozen=True, order=True):
    """Where a pod listens."""

    address: str
    port: int


Protocol = Literal["http", "h2c", "h2", "https", "tcp"]


class Tls(msgspec.Struct, frozen=True):
    """How a pod proves who it is: ``name`` is asked for, and has to be in its certificate. That is to come
    from one of the named ``Authorities``, or without from those that the machine trusts. ``certificate``:
    the name of the one that is shown to the pod, if there is one."""

    name: str
    authorities: str = ""
    certificate: str = ""


class Backend(msgspec.Struct, frozen=True):
    """A port of a Service with the pods behind it, sorted; ``protocol``: how they are spoken to, inside of
    ``tls`` where there is such.

    ``lines`` are HAProxy's, for what is done with requests on their way; some backends answer by these alone.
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


FORBIDDEN = Backend("_forbidden", lines=("http-request return status 403",), is_guarded=True)
"""The backend of Ingresses that fail closed. They keep their paths, so that no shorter prefix or default
backend passes their requests on."""


class Route(msgspec.Struct, frozen=True):
    """``path`` is percent-encoded ASCII; a prefix that ends in ``/`` matches whole elements.

    A ``pattern`` is a regular expression that replaces the path."""

    path: str
    is_prefix: bool
    backend: str
    pattern: str = ""


class Site(msgspec.Struct, frozen=True):
    """A host, ``*.`` and a host for all one label below it, or ``ANY``. ``secure``: HTTP leads to HTTPS."""

    host: str
    routes: tuple[Route, ...]
    secure: bool = False
    has_regex: bool = False
    """Whether the routes are tried in order, as regular expressions."""


class Condition(msgspec.Struct, frozen=True):
    """What of a request has to be so: its method, its path, the end of that, a header, a query parameter;
    these two by ``name``. With ``is_pattern`` a regular expression has to fit, as ``patterns`` writes it."""

    kind: Literal["method", "path", "end", "header", "query"]
    value: str
    name: str = ""
    is_pattern: bool = False


class Choice(msgspec.Struct, frozen=True):
    """A backend, or a ``Split``, for requests for which ``conditions`` hold."""

    target: str
    conditions: tuple[Condition, ...] = ()


class Path(msgspec.Struct, frozen=True):
    """``path`` as in ``Route``; the first of ``choices`` that fits has the request."""

    path: str
    is_prefix: bool
    choices: tuple[Choice, ...]


class Split(msgspec.Struct, frozen=True):
    """Requests are shared out among backends by weight."""

    name: str
    shares: tuple[tuple[str, int], ...]


class Place(msgspec.Struct, frozen=True):
    """What is behind a host, ``*.`` and a host for all below it, or ``ANY``: paths, or of streams ``target``.

    With neither its requests are nobody's, also where a less exact host has some."""

    host: str
    paths: tuple[Path, ...] = ()
    target: str = ""


class Clients(msgspec.Struct, frozen=True):
    """Whose certificates clients are asked for: those of the named ``Authorities``. Where they are not
    required, who has none or another is let in too."""

    authorities: str
    is_required: bool = True


class Frontend(msgspec.Struct, frozen=True, kw_only=True):
    """A port of Gateways. ``port`` is HAProxy's own, ``public`` the one that clients see.

    ``passthrough`` leads by the name in TLS's greeting, ``terminate`` decrypts and leads on what is inside.
    ``certificates``: their names, with the hosts that they are for; ``ANY`` for those that they name."""

    port: int
    public: int
    protocol: Literal["http", "https", "passthrough", "terminate", "tcp"]
    places: tuple[Place, ...] = ()
    certificates: tuple[tuple[str, str], ...] = ()
    clients: Clients | None = None


class Certificate(msgspec.Struct, frozen=True):
    """``pem`` has the chain and its key; Ingresses show it to those who ask for one of ``hosts``."""

    name: str
    hosts: tuple[str, ...]
    pem: bytes


class Authorities(msgspec.Struct, frozen=True):
    """Certificates that those of pods and clients are checked with."""

    name: str
    pem: bytes


def authorities(pems: Iterable[bytes]) -> Authorities:
    pem = b"".join(pems)
    return Authorities(f"authorities-{digest(pem)}", pem)


class Fault(msgspec.Struct, frozen=True):
    """What of an object cannot be done; the rest of it is."""

    about: Object
    reason: str
    message: str


class Plan(msgspec.Struct, frozen=True):
    sites: tuple[Site, ...] = ()
    backends: tuple[Backend, ...] = ()
    certificates: tuple[Certificate, ...] = ()
    faults: tuple[Fault, ...] = ()
    frontends: tuple[Frontend, ...] = ()
    splits: tuple[Split, ...] = ()
    authorities: tuple[Authorities, ...] = ()
    canaries: tuple[str, ...] = ()
    """The frontend's rules for canary Ingresses."""
    files: dict[str, tuple[str, ...]] = {}
    """The lines of the data files that rules refer to."""
    passwords: dict[str, dict[str, str]] = {}


def merged(ingresses: Plan, gateways: Plan) -> Plan:
    """Both in one HAProxy. A certificate that both have is one, and so is a backend."""
    certificates = {one.name: one for one in (*gateways.certificates, *ingresses.certificates)}
    backends = {one.name: one for one in (*gateways.backends, *ingresses.backends)}
    return msgspec.structs.replace(
        ingresses,
        backends=tuple(sorted(backends.values(), key=lambda one: one.name)),
        certificates=tuple(sorted(certificates.values(), key=lambda one: one.name)),
        frontends=gateways.frontends,
        splits=gateways.splits,
        authorities=gateways.authorities,
    )
