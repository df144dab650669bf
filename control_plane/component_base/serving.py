"""A component's HTTPS server for health checks, metrics and debugging.

/healthz, /livez and /readyz are public. /metrics, /configz, /statusz, /flagz and /debug/pprof/ use
``DelegatedAuth``. As upstream, a self-signed certificate is generated in memory if none is configured.

Source: k8s.io/apiserver/pkg/server/healthz, pkg/server/options/serving_with_loopback.go.
"""

import asyncio
import datetime
import ipaddress
import socket
import ssl
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence

from prometheus_client.core import Metric
lazy from cryptography import x509
lazy from cryptography.hazmat.primitives import hashes, serialization
lazy from cryptography.hazmat.primitives.asymmetric import ec

from control_plane.api.errors import StatusError
from control_plane.api.meta import Object
from control_plane.client import metrics as client_metrics
from control_plane.client import rest
from control_plane.component_base import ciphers, debug, metrics, slis, zpages
from control_plane.component_base import client_ca as client_cas
from control_plane.component_base.delegated_auth import DelegatedAuth
from control_plane.component_base.flags import UsageError, Values
from control_plane.lib.http import server as http
from control_plane.lib.tls import chain as tls_chain
from control_plane.lib.tls import openssl as tls_openssl
lazy from control_plane.api import certificate_names

# A process that serves metrics counts its requests.
rest.observers.append(client_metrics.observe_request)

_PATHS = ("/configz", "/healthz", "/livez", "/metrics", "/readyz")
#: TLS 1.2 sessions that clients can resume.
_SESSIONS = 64

#: Returns an error message, or an empty string if healthy.
type Check = Callable[[], Awaitable[str] | str]
#: Returns additional metrics. The result is iterated in another thread.
type MetricsCollector = Callable[[], Iterable[Metric]]


def generate_self_signed_certificate(host: str) -> tuple[bytes, bytes]:
    """A fresh self-signed certificate and its key (one year, ECDSA P-256), as PEM."""
    key = ec.generate_private_key(ec.SECP256R1())
    name = certificate_names.build_subject(f"{host}@self-signed")
    now = datetime.datetime.now(datetime.UTC)
    names: list[x509.GeneralName] = [
        x509.DNSName(host),
        x509.DNSName("localhost"),
        x509.IPAddress(ipaddress.ip_address("127.0.0.1")),
    ]
    certificate = (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - datetime.timedelta(hours=1))
        .not_valid_after(now + datetime.timedelta(days=365))
        .add_extension(x509.SubjectAlternativeName(names), critical=False)
        .sign(key, hashes.SHA256())
    )
    secret = key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    return certificate.public_bytes(serialization.Encoding.PEM), secret


def self_signed_context(host: str) -> ssl.SSLContext:
    """Returns a server context with an in-memory self-signed certificate."""
    context = _server_context()
    tls_chain.load(context, b"".join(generate_self_signed_certificate(host)))
    return context


#: Go's names for the minimum TLS version.
TLS_VERSIONS = {
    "": ssl.TLSVersion.TLSv1_2,
    "VersionTLS12": ssl.TLSVersion.TLSv1_2,
    "VersionTLS13": ssl.TLSVersion.TLSv1_3,
}


def _server_context() -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    tls_openssl.speed_up_handshakes(context)
    context.set_ciphersuites(ciphers.TLS13_SUITES)
    context.set_ciphers(ciphers.openssl_ciphers(ciphers.GCM_SUITES))
    # A TLS 1.2 ticket would lose the client's intermediate certificates, which every request needs.
    context.options |= ssl.OP_NO_TICKET | ssl.OP_NO_RENEGOTIATION
    context.num_tickets = 0
    tls_openssl.limit_session_cache(context, _SESSIONS)
    return context


def tls_context(
    certificate: str, key: str, client_ca: str = "", host: str = "", front_proxy_ca: str = ""
) -> ssl.SSLContext:
    """Server context from files, or self-signed without them; client certificates are optional.

    Raises:
        UsageError: a file cannot be used.
    """
    try:
        if certificate:
            context = _server_context()
            context.load_cert_chain(certificate, key)
        else:
            context = self_signed_context(host or socket.gethostname())
        for ca_file in (client_ca, front_proxy_ca):
            if ca_file:
                context.load_verify_locations(ca_file)
                context.verify_mode = ssl.CERT_OPTIONAL
    except (OSError, ssl.SSLError) as error:
        raise UsageError(f"cannot use the serving certificate files: {error}") from error
    client_cas.use_ca_file(context, client_ca)
    return context


class HealthServer:
    """Serves health, metrics and configuration of one component.

    Args:
        checks: named checks; all run for /healthz and /readyz, ``live`` ones for /livez.
        ready: further checks for /readyz alone.
        auth: None leaves /metrics and /configz open (for servers that listen on loopback only).
        config: what /configz shows, e.g. ``{"kubeletconfig": {...}}``.
        texts: additional paths with their text responses.
        figures: additional paths with their metrics.
        open_paths: paths that need no authorization; a trailing ``*`` matches a prefix.
        name, flags: shown at /statusz and /flagz. The metrics flags are applied here.
        profiling: serves /debug/pprof/ and /debug/flags/v.
        relay: may answer an authorized request for /metrics with the metrics of another component.
    """

    def __init__(
        self,
        *,
        checks: Mapping[str, Check] | None = None,
        ready: Mapping[str, Check] | None = None,
        live: Mapping[str, Check] | None = None,
        auth: DelegatedAuth | None = None,
        config: Object | None = None,
        texts: Mapping[str, str] | None = None,
        figures: Mapping[str, MetricsCollector] | None = None,
        open_paths: Sequence[str] = zpages.HEALTH_PATHS,
        name: str,
        flags: Values,
        profiling: bool = False,
        relay: Callable[[http.Request], Awaitable[http.Response | None]] | None = None,
    ) -> None:
        self._zpages = zpages.Pages(
            name, flags.formatted_values(), (*_PATHS, *(texts or ()), *(figures or ()))
        )
        self._health_checks = dict(checks or {})
        self._readiness_checks = {**self._health_checks, **(ready or {})}
        self._liveness_checks = dict(live or {})
        self._delegated_auth = auth
        self._config = config or {}
        self._text_by_path = dict(texts or {})
        self._health_check_results = slis.Results()
        self._collectors: dict[str, MetricsCollector] = {
            slis.PATH: self._health_check_results.collect,
            **(figures or {}),
        }
        self._relay_metrics_request = relay
        self._always_allow_paths = tuple(open_paths)
        self._debug_handler = debug.Debug() if profiling else None
        self._filtered_registry = metrics.FilteredRegistry(flags) if "disabled-metrics" in flags else None
        self._server = http.Server(self.handle)

    async def start(
        self, host: str, port: int, context: ssl.SSLContext | None, *, shared: bool = False
    ) -> int:
        """Listens; returns the port (useful with port 0). ``shared``: other processes may have it too.

        Raises:
            UsageError: the address cannot be bound.
        """
        try:
            return await self._server.start(host, port, context, shared=shared)
        except OSError as error:
            raise UsageError(f"cannot listen on {host}:{port}: {error.strerror or error}") from error

    async def stop(self) -> None:
        await self._server.stop()

    async def handle(self, request: http.Request) -> http.Response:
        is_profiling = self._debug_handler is not None and request.path.startswith(debug.PREFIX)
        if request.method not in ("GET", "HEAD") and not is_profiling:
            return http.Response(b"", 405, headers=(("Allow", "GET, HEAD"),))
        name, _, check = request.path.removeprefix("/").partition("/")
        health = {
            "healthz": self._health_checks,
            "readyz": self._readiness_checks,
            "livez": self._liveness_checks,
        }.get(name)
        known_paths = ("/metrics", "/configz", *self._text_by_path, *self._collectors, *zpages.PATHS)
        if health is None and not is_profiling and request.path not in known_paths:
            return http.text_response("404 page not found\n", 404)
        if self._delegated_auth is not None and not _matches_any_pattern(
            request.path, self._always_allow_paths
        ):
            attributes = {"nonResourceAttributes": {"path": request.path, "verb": request.method.lower()}}
            try:
                caller = await self._delegated_auth.authenticate(request.peer, request.headers)
                await self._delegated_auth.authorize(caller, attributes)
            except StatusError as error:
                return http.json_response(error.status, error.code)
        if health is not None:
            return await _serve_health_endpoint(request, name, check, health, self._health_check_results)
        if request.path in zpages.PATHS:
            page = self._zpages.render_page(request.path, request.headers.get("accept", ""))
            return http.Response(page.body, page.status, page.content_type, page.headers)
        if request.path == "/configz":
            return http.json_response(self._config)
        if request.path in self._text_by_path:
            return http.text_response(self._text_by_path[request.path])
        if is_profiling and self._debug_handler is not None:
            response = await self._debug_handler.handle_request(
                request.method, request.path, request.query, request.body
            )
            return http.Response(response.body, response.status, response.content_type, response.headers)
        if (
            self._relay_metrics_request
            and request.path == "/metrics"
            and (relayed_response := await self._relay_metrics_request(request))
        ):
            return relayed_response
        if request.path in self._collectors:
            families = self._collectors[request.path]()
            body = await asyncio.to_thread(metrics.render_families, families)
        else:
            body = await asyncio.to_thread(self._render_metrics)
        return http.Response(body, content_type=metrics.CONTENT_TYPE)

    def _render_metrics(self) -> bytes:
        return (
            metrics.render()
            if self._filtered_registry is None
            else metrics.render_families(self._filtered_registry.collect())
        )


def _matches_any_pattern(path: str, patterns: Sequence[str]) -> bool:
    return any(
        path.startswith(pattern[:-1]) if pattern.endswith("*") else path == pattern for pattern in patterns
    )


async def _serve_health_endpoint(
    request: http.Request, name: str, requested_check: str, checks: Mapping[str, Check], results: slis.Results
) -> http.Response:
    if requested_check and requested_check not in checks and requested_check != "ping":
        return http.text_response("404 page not found\n", 404)
    excluded_checks = set(request.query.get("exclude", ()))
    lines, has_failed = ["[+]ping ok"], False
    results.record("ping", name, passed=True)
    for check_name, check in checks.items():
        if requested_check and check_name != requested_check:
            continue
        if check_name in excluded_checks:
            lines.append(f"[+]{check_name} excluded: ok")
            continue
        result = check()
        problem = result if isinstance(result, str) else await result
        has_failed = has_failed or bool(problem)
        results.record(check_name, name, passed=not problem)
        lines.append(f"[-]{check_name} failed: reason withheld" if problem else f"[+]{check_name} ok")
    if has_failed:
        return http.text_response("\n".join([*lines, f"{name} check failed", ""]), 500)
    if "verbose" in request.query:
        return http.text_response("\n".join([*lines, f"{name} check passed", ""]))
    return http.text_response("ok")
