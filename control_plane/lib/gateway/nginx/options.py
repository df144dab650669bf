"""Parses the ingress-nginx annotations of an Ingress; pure.

An annotation that is unknown, invalid or without effect is returned as unread, and ``gateway.annotations``
decides whether the Ingress then fails closed.
"""

import re
from collections.abc import Callable, Mapping

import msgspec

from control_plane.api import memo
from control_plane.api.meta import ObjectKey
from control_plane.lib.gateway.annotations import PARTLY_HONORED, https_only_keys
from control_plane.lib.gateway.model import Protocol
from control_plane.lib.gateway.nginx import paths, snippets, values, variables
from control_plane.lib.gateway.nginx.values import choice_parser, number_parser, parse_boolean

PREFIX = "nginx.ingress.kubernetes.io/"

_PROTOCOLS: dict[str, Protocol] = {"HTTP": "http", "HTTPS": "https", "GRPC": "h2c", "GRPCS": "h2"}
_CORS_METHODS = "GET, PUT, POST, DELETE, PATCH, OPTIONS"
_CORS_HEADERS = (
    "DNT,Keep-Alive,User-Agent,X-Requested-With,If-Modified-Since,Cache-Control,Content-Type,Range,"
    "Authorization"
)
_ALL_NETWORKS = frozenset(values.parse_networks("0.0.0.0/0,::/0"))
_PARSE_COUNT = number_parser(0, 1_000_000)
_PARSE_SECONDS = number_parser(0, 2**31 - 1)
_PARSE_OBJECT_NAME = values.pattern_parser(
    re.compile(r"[a-z0-9][a-z0-9.-]{0,252}", re.ASCII), "an object in the namespace of the Ingress"
)
_PARSE_SECRET_REFERENCE = values.pattern_parser(
    re.compile(r"([a-z0-9-]{1,63}/)?[a-z0-9][a-z0-9.-]{0,252}", re.ASCII), "a Secret as namespace/name"
)

#: Annotations that need no rule: they describe what HAProxy always does, or size buffers for bodies, which
#: it streams.
_BUILT_IN: dict[str, Callable[[str], object]] = {
    "client-body-buffer-size": values.parse_size,
    "enable-global-auth": choice_parser("false"),
    "load-balance": choice_parser("round_robin"),
    "preserve-trailing-slash": choice_parser("true"),
    "proxy-buffering": choice_parser("on", "off"),
    "proxy-buffers-number": _PARSE_COUNT,
    "proxy-busy-buffers-size": values.parse_size,
    "proxy-http-version": choice_parser("1.1"),
    "proxy-max-temp-file-size": values.parse_size,
    "proxy-request-buffering": choice_parser("on", "off"),
    "ssl-prefer-server-ciphers": choice_parser("true"),
}


class BasicAuth(msgspec.Struct, frozen=True):
    """Basic authentication against the password hashes in a Secret."""

    secret: str
    is_map: bool
    realm: str


class ExternalAuth(msgspec.Struct, frozen=True):
    """Authentication by a subrequest to ``auth-url``."""

    url: values.Url
    method: str
    sign_in: str
    request_redirect: str
    response_headers: tuple[str, ...]
    always_set_cookie: bool
    headers: tuple[snippets.Header, ...] = ()
    """The request headers of ``auth-snippet``."""
    variable_headers: tuple[str, ...] = ()
    """Response headers that only a snippet reads."""
    address: str = ""
    """The IPv4 address to connect to, instead of resolving the URL's host."""


class Access(msgspec.Struct, frozen=True):
    """Source ranges and authentication. It is false if nothing is restricted."""

    allowed: tuple[str, ...] = ()
    denied: tuple[str, ...] = ()
    basic: BasicAuth | None = None
    external: ExternalAuth | None = None
    satisfy_any: bool = False

    def __bool__(self) -> bool:
        return bool(self.allowed or self.denied or self.basic or self.external)


class ClientTls(msgspec.Struct, frozen=True):
    """The ``auth-tls-`` annotations. ``subject`` is a regular expression for the certificate's subject."""

    secret: str
    is_required: bool
    subject: str
    error_page: str
    passes_certificate: bool
    depth: int | None = None
    """The most intermediate CAs that a chain may have."""


class BackendTls(msgspec.Struct, frozen=True):
    """The ``proxy-ssl-`` annotations. ``secret`` has the CA, and optionally a client certificate."""

    secret: str = ""
    verifies: bool = False
    depth: int | None = None
    name: str = ""
    ciphers: str = ""
    versions: tuple[str, ...] = ()


def secret_key(reference: str, namespace: str) -> ObjectKey:
    """Return the Secret that an Ingress of ``namespace`` means by ``name`` or ``namespace/name``."""
    other_namespace, _, name = reference.rpartition("/")
    return ObjectKey(other_namespace or namespace, name)


class RateLimits(msgspec.Struct, frozen=True):
    """Connection and request limits per client address."""

    connections: int
    per_second: int
    per_minute: int
    burst: int
    exempt: tuple[str, ...]


class Cors(msgspec.Struct, frozen=True):
    """The allowed CORS origins and the response headers to send them."""

    origins: tuple[str, ...]
    headers: tuple[tuple[str, str], ...]


class Affinity(msgspec.Struct, frozen=True):
    """The cookie for session affinity."""

    cookie: str
    path: str
    attributes: tuple[str, ...]


class Canary(msgspec.Struct, frozen=True):
    """Selects a canary's requests by header, cookie or weight."""

    header: str
    value: str
    pattern: str
    cookie: str
    weight: int
    total: int
    is_sticky: bool


class Options(msgspec.Struct, frozen=True, kw_only=True):
    """An Ingress's parsed annotations. Timeouts are in seconds and sizes in bytes; zero means unset."""

    access: Access = Access()
    rate_limits: RateLimits | None = None
    cors: Cors | None = None
    affinity: Affinity | None = None
    canary: Canary | None = None
    redirect: tuple[int, str] | None = None
    ssl_redirect: bool = True
    force_ssl_redirect: bool = False
    www_redirect: bool = False
    app_root: str = ""
    aliases: tuple[str, ...] = ()
    use_regex: bool = False
    rewrite: str = ""
    forwarded_prefix: str = ""
    vhost: str = ""
    protocol: Protocol | None = None
    body_size: int = 0
    connect_timeout: int = 0
    timeout: int = 0
    header_bytes: int = 0
    snippet: snippets.Snippet = snippets.EMPTY
    host_snippet: snippets.Snippet = snippets.EMPTY
    client_tls: ClientTls | None = None
    backend_tls: BackendTls | None = None
    error_codes: tuple[int, ...] = ()
    default_backend: str = ""
    location_rewrite: tuple[str, str] | None = None
    passthrough: bool = False
    service_upstream: bool = False
    access_log: bool = True

    @property
    def restricts_path_access(self) -> bool:
        return bool(
            self.access or self.rate_limits or self.snippet.restricts_access or self.restricts_host_access
        )

    @property
    def needs_backend_tls(self) -> bool:
        """Whether an unencrypted connection to the backend would break what the annotations ask for."""
        tls = self.backend_tls
        return bool(tls and (tls.verifies or tls.ciphers or tls.versions))

    @property
    def path_captures(self) -> list[str]:
        """The groups of the path's regular expression that annotations use."""
        templates = f"{self.rewrite} {self.forwarded_prefix} {self.redirect[1] if self.redirect else ''}"
        return sorted(values.capture_groups(templates))

    @property
    def restricts_host_access(self) -> bool:
        return bool(self.client_tls or self.host_snippet.restricts_access)


DEFAULTS = Options()


class _AnnotationReader:
    def __init__(self, annotations: Mapping[str, str]) -> None:
        self._annotations = annotations
        self.unread_annotations = dict.fromkeys(annotations, "")

    def __call__[T, D](self, name: str, parse: Callable[[str], T], default: D) -> T | D:
        value = self._annotations.get(PREFIX + name, "").strip()
        try:
            parsed_value = parse(value) if value else default
        except ValueError as error:
            self.unread_annotations[PREFIX + name] = str(error)
            return default
        self.unread_annotations.pop(PREFIX + name, None)
        return parsed_value


def parse(annotations: Mapping[str, str], namespace: str) -> tuple[Options, dict[str, str]]:
    """Return the options, and the keys of all unread annotations with the reason, if there is one."""
    nginx_items = tuple((key, value) for key, value in annotations.items() if key.startswith(PREFIX))
    options, unread_annotations = (
        _parse_annotations_cached(nginx_items, namespace) if nginx_items else (DEFAULTS, {})
    )
    if https_only := https_only_keys(annotations):
        options = msgspec.structs.replace(options, force_ssl_redirect=True)
    honored_keys = https_only - PARTLY_HONORED
    other_keys = (key for key in annotations if not key.startswith(PREFIX) and key not in honored_keys)
    return options, dict.fromkeys(other_keys, "") | unread_annotations


@memo.bounded_cache(8192)
def _parse_annotations_cached(
    annotations: tuple[tuple[str, str], ...], namespace: str
) -> tuple[Options, dict[str, str]]:
    """Cached, because all Ingresses are compiled again whenever one of them changes."""
    read_annotation = _AnnotationReader(dict(annotations))
    for name, check in _BUILT_IN.items():
        read_annotation(name, check, None)
    access_options, snippet = _read_configuration_snippet(
        read_annotation, _read_access(read_annotation, namespace)
    )
    host_snippet = read_annotation("server-snippet", snippets.snippet_parser("server"), snippets.EMPTY)
    options = Options(
        access=access_options,
        rate_limits=_read_rate_limits(read_annotation),
        cors=_read_cors(read_annotation),
        affinity=_read_affinity(read_annotation),
        canary=_read_canary(read_annotation),
        redirect=_read_redirect(read_annotation),
        ssl_redirect=read_annotation("ssl-redirect", parse_boolean, True),
        force_ssl_redirect=read_annotation("force-ssl-redirect", parse_boolean, False),
        www_redirect=read_annotation("from-to-www-redirect", parse_boolean, False),
        app_root=read_annotation(
            "app-root", values.pattern_parser(re.compile(r"/[!-#%-~]+", re.ASCII), "a path other than /"), ""
        ),
        aliases=read_annotation("server-alias", values.parse_list, ()),
        use_regex=read_annotation("use-regex", parse_boolean, False),
        rewrite=read_annotation("rewrite-target", values.parse_template, ""),
        forwarded_prefix=read_annotation("x-forwarded-prefix", values.parse_template, ""),
        vhost=read_annotation("upstream-vhost", values.parse_host_template, ""),
        protocol=_PROTOCOLS.get(read_annotation("backend-protocol", choice_parser(*_PROTOCOLS), "")),
        body_size=read_annotation("proxy-body-size", values.parse_size, 0) or snippet.body_size,
        connect_timeout=read_annotation("proxy-connect-timeout", _PARSE_SECONDS, 0),
        timeout=max(_read_timeout(read_annotation), snippet.timeout),
        header_bytes=max(
            read_annotation("proxy-buffer-size", values.parse_size, 0),
            snippet.header_bytes,
            host_snippet.header_bytes,
        ),
        snippet=snippet,
        host_snippet=host_snippet,
        client_tls=_read_client_tls(read_annotation, namespace),
        backend_tls=_read_backend_tls(read_annotation, namespace),
        error_codes=read_annotation("custom-http-errors", _parse_error_codes, ()),
        default_backend=read_annotation("default-backend", _PARSE_OBJECT_NAME, ""),
        location_rewrite=_read_proxy_redirect(read_annotation),
        passthrough=read_annotation("ssl-passthrough", parse_boolean, False),
        service_upstream=read_annotation("service-upstream", parse_boolean, False),
        access_log=read_annotation("enable-access-log", parse_boolean, True),
    )
    return options, read_annotation.unread_annotations


def basic_auth_secret_name(annotations: Mapping[str, str], namespace: str) -> str:
    """Return the name of the Secret for basic authentication, if there is one."""
    basic_auth = (
        _read_basic_auth(_AnnotationReader(annotations), namespace)
        if f"{PREFIX}auth-secret" in annotations
        else None
    )
    return basic_auth.secret if basic_auth else ""


def client_ca_secret_name(annotations: Mapping[str, str], namespace: str) -> str:
    """Return the name of the Secret with the CA for client certificates, if there is one.

    It is ``namespace/name`` if the Secret is in another namespace.
    """
    client = (
        _read_client_tls(_AnnotationReader(annotations), namespace)
        if f"{PREFIX}auth-tls-secret" in annotations
        else None
    )
    return client.secret if client else ""


def backend_secret_name(annotations: Mapping[str, str], namespace: str) -> str:
    """Return the name of the Secret for TLS to the backends, if there is one."""
    if f"{PREFIX}proxy-ssl-secret" not in annotations:
        return ""
    return _read_secret_name(_AnnotationReader(annotations), "proxy-ssl-secret", namespace)


def _read_secret_name(read_annotation: _AnnotationReader, annotation: str, namespace: str) -> str:
    return read_annotation(
        annotation, lambda value: _PARSE_OBJECT_NAME(value.removeprefix(f"{namespace}/")), ""
    )


def _read_configuration_snippet(
    read_annotation: _AnnotationReader, access_options: Access
) -> tuple[Access, snippets.Snippet]:
    """Read the configuration-snippet, which can ask for more headers of the authentication response."""
    external_auth = access_options.external
    first_index = len(external_auth.response_headers) + 1 if external_auth else 1
    snippet = read_annotation(
        "configuration-snippet", snippets.snippet_parser("location", first_index), snippets.EMPTY
    )
    if snippet.sources and access_options.satisfy_any:
        read_annotation.unread_annotations[f"{PREFIX}configuration-snippet"] = (
            "allow and deny cannot be combined with satisfy: any"
        )
    if external_auth and snippet.auth_headers:
        external_auth = msgspec.structs.replace(external_auth, variable_headers=snippet.auth_headers)
    return msgspec.structs.replace(access_options, external=external_auth), snippet


def _read_client_tls(read_annotation: _AnnotationReader, namespace: str) -> ClientTls | None:
    secret = read_annotation(
        "auth-tls-secret", lambda value: _PARSE_SECRET_REFERENCE(value).removeprefix(f"{namespace}/"), ""
    )
    if not secret:
        return None
    mode = read_annotation("auth-tls-verify-client", choice_parser("on", "off", "optional"), "on")
    client = ClientTls(
        secret,
        mode == "on",
        read_annotation("auth-tls-match-cn", paths.validate_pattern, ""),
        read_annotation("auth-tls-error-page", values.parse_host_template, ""),
        read_annotation("auth-tls-pass-certificate-to-upstream", parse_boolean, False),
        read_annotation("auth-tls-verify-depth", _PARSE_COUNT, None),
    )
    return client if mode != "off" or client.subject else None


def _read_backend_tls(read_annotation: _AnnotationReader, namespace: str) -> BackendTls | None:
    read_annotation("proxy-ssl-server-name", choice_parser("on", "off"), "")  # The name is always sent.
    tls = BackendTls(
        _read_secret_name(read_annotation, "proxy-ssl-secret", namespace),
        read_annotation("proxy-ssl-verify", choice_parser("on", "off"), "off") == "on",
        read_annotation("proxy-ssl-verify-depth", _PARSE_COUNT, None),
        read_annotation("proxy-ssl-name", values.parse_domain, "").lower(),
        read_annotation("proxy-ssl-ciphers", values.parse_ciphers, ""),
        read_annotation("proxy-ssl-protocols", values.parse_tls_versions, ()),
    )
    return tls if tls.secret or tls.verifies or tls.name or tls.ciphers or tls.versions else None


def _parse_error_codes(value: str) -> tuple[int, ...]:
    return tuple(sorted(set(map(number_parser(300, 599), values.parse_list(value)))))


def _read_proxy_redirect(read_annotation: _AnnotationReader) -> tuple[str, str] | None:
    parse_literal = values.pattern_parser(
        re.compile(r"(?!~)[!-#%-~]+", re.ASCII), "text without variables or patterns"
    )
    redirect_from = read_annotation("proxy-redirect-from", parse_literal, "off")
    if redirect_from in ("off", "default"):
        return None
    redirect_to = read_annotation("proxy-redirect-to", parse_literal, "off")
    return None if redirect_to == "off" else (redirect_from, redirect_to)


def _read_timeout(read_annotation: _AnnotationReader) -> int:
    """HAProxy has one timeout for both directions. A send timeout must not shorten the default for reads."""
    read_timeout, send_timeout = (
        read_annotation(f"proxy-{name}-timeout", _PARSE_SECONDS, 0) for name in ("read", "send")
    )
    return max(read_timeout or 60, send_timeout) if send_timeout else read_timeout


def _read_redirect(read_annotation: _AnnotationReader) -> tuple[int, str] | None:
    for name, code in (("temporal", 302), ("permanent", 301)):
        if location := read_annotation(f"{name}-redirect", values.parse_template, ""):
            return read_annotation(f"{name}-redirect-code", number_parser(300, 308), code), location
    return None


def _read_access(read_annotation: _AnnotationReader, namespace: str) -> Access:
    allowlist, whitelist = (
        read_annotation(f"{name}list-source-range", values.parse_networks, ()) for name in ("allow", "white")
    )
    allowed_networks = allowlist or whitelist
    satisfy_any = read_annotation("satisfy", choice_parser("all", "any"), "all") == "any"
    is_open = _ALL_NETWORKS.issubset(allowed_networks) and not satisfy_any
    denied_networks = read_annotation("denylist-source-range", values.parse_networks, ())
    return Access(
        () if is_open else allowed_networks,
        denied_networks,
        _read_basic_auth(read_annotation, namespace),
        _read_external_auth(read_annotation),
        satisfy_any,
    )


def _read_basic_auth(read_annotation: _AnnotationReader, namespace: str) -> BasicAuth | None:
    if not read_annotation("auth-type", choice_parser("basic"), ""):
        return None
    secret = _read_secret_name(read_annotation, "auth-secret", namespace)
    is_map = read_annotation("auth-secret-type", choice_parser("auth-file", "auth-map"), "") == "auth-map"
    realm = read_annotation(
        "auth-realm",
        values.pattern_parser(re.compile(r"[^\x00-\x1f\x7f]{1,256}", re.ASCII), "one short line"),
        "",
    )
    if not secret:
        read_annotation.unread_annotations[f"{PREFIX}auth-type"] = "it requires a valid auth-secret"
    return BasicAuth(secret, is_map, realm) if secret else None


def _read_external_auth(read_annotation: _AnnotationReader) -> ExternalAuth | None:
    url = read_annotation("auth-url", values.parse_url, None)
    if url is None:
        return None
    snippet = read_annotation("auth-snippet", snippets.snippet_parser("auth"), snippets.EMPTY)
    sign_in = read_annotation(
        "auth-signin",
        lambda value: values.parse_host_template(
            variables.remove_variables(value, snippet.assigned_variables)
        ),
        "",
    )
    parameter = read_annotation("auth-signin-redirect-param", values.parse_token, "rd")
    if sign_in and f"&{parameter}=" not in sign_in.replace("?", "&"):
        sign_in += f"{'&' if '?' in sign_in else '?'}{parameter}=$scheme://$http_host$escaped_request_uri"
    return ExternalAuth(
        url,
        read_annotation(
            "auth-method", choice_parser("GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"), "GET"
        ),
        sign_in,
        read_annotation("auth-request-redirect", values.parse_request_template, "$request_uri"),
        read_annotation("auth-response-headers", values.parse_header_names, ()),
        read_annotation("auth-always-set-cookie", parse_boolean, False),
        snippet.headers,
    )


def _read_rate_limits(read_annotation: _AnnotationReader) -> RateLimits | None:
    connections, per_second, per_minute = (
        read_annotation(f"limit-{suffix}", _PARSE_COUNT, 0) for suffix in ("connections", "rps", "rpm")
    )
    if not (connections or per_second or per_minute):
        return None
    exempt_networks = read_annotation("limit-allowlist", values.parse_networks, ()) or read_annotation(
        "limit-whitelist", values.parse_networks, ()
    )
    return RateLimits(
        connections,
        per_second,
        per_minute,
        read_annotation("limit-burst-multiplier", number_parser(1, 1000), 5),
        exempt_networks,
    )


def _read_cors(read_annotation: _AnnotationReader) -> Cors | None:
    if not read_annotation("enable-cors", parse_boolean, False):
        return None
    origins = read_annotation("cors-allow-origin", values.parse_origins, ("*",))
    headers = {
        "Allow-Credentials": "true" if read_annotation("cors-allow-credentials", parse_boolean, True) else "",
        "Allow-Methods": read_annotation("cors-allow-methods", values.parse_header_list, _CORS_METHODS),
        "Allow-Headers": read_annotation("cors-allow-headers", values.parse_header_list, _CORS_HEADERS),
        "Expose-Headers": read_annotation("cors-expose-headers", values.parse_header_list, ""),
        "Max-Age": str(read_annotation("cors-max-age", _PARSE_SECONDS, 1728000)),
    }
    # The defaults allow more than an invalid value meant to.
    if any(
        reason and key.startswith(f"{PREFIX}cors-allow-")
        for key, reason in read_annotation.unread_annotations.items()
    ):
        read_annotation.unread_annotations[f"{PREFIX}enable-cors"] = "a cors-allow annotation is invalid"
        return None
    return Cors(origins, tuple((name, value) for name, value in headers.items() if value))


def _read_affinity(read_annotation: _AnnotationReader) -> Affinity | None:
    if not read_annotation("affinity", choice_parser("cookie"), ""):
        return None
    read_annotation("affinity-mode", choice_parser("persistent"), "")
    read_annotation("session-cookie-change-on-failure", choice_parser("true"), "")
    expires = read_annotation("session-cookie-expires", _PARSE_SECONDS, 0)
    cookie_attrs = {
        "Domain": read_annotation("session-cookie-domain", values.parse_domain, ""),
        "Max-Age": read_annotation("session-cookie-max-age", _PARSE_SECONDS, expires),
        "SameSite": read_annotation("session-cookie-samesite", choice_parser("None", "Lax", "Strict"), ""),
    }
    attributes = ["HttpOnly", *(f"{name}={value}" for name, value in cookie_attrs.items() if value)]
    if read_annotation("session-cookie-secure", parse_boolean, False):
        attributes.append("Secure")
    cookie = read_annotation("session-cookie-name", values.parse_token, "INGRESSCOOKIE")
    return Affinity(
        cookie, read_annotation("session-cookie-path", values.parse_cookie_path, ""), tuple(attributes)
    )


def _read_canary(read_annotation: _AnnotationReader) -> Canary | None:
    is_sticky = (
        read_annotation("affinity-canary-behavior", choice_parser("sticky", "legacy"), "sticky") == "sticky"
    )
    if not read_annotation("canary", parse_boolean, False):
        return None
    return Canary(
        read_annotation("canary-by-header", values.parse_token, ""),
        read_annotation("canary-by-header-value", values.parse_printable, ""),
        read_annotation("canary-by-header-pattern", paths.validate_pattern, ""),
        read_annotation("canary-by-cookie", values.parse_token, ""),
        read_annotation("canary-weight", _PARSE_COUNT, 0),
        max(read_annotation("canary-weight-total", _PARSE_COUNT, 100), 100),
        is_sticky,
    )
