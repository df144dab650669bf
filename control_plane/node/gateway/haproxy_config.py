"""Renders the routing model as HAProxy's configuration files.

Map lookups, whose cost does not grow with the map, route a request by host to a site and then by path to a
backend. Servers are slots that are updated at run time as pods change. Only a new ``Files.generation``
requires a reload.
"""

import functools
import hashlib
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence

import msgspec

from control_plane.lib.gateway import (
    budget,
    forwarded_headers,
    limits,
    mirrors,
    normalization,
    trusted_proxies,
)
from control_plane.lib.gateway.model import ANY, Backend, Endpoint, Frontend, Plan, Site
from control_plane.lib.gateway.nginx import body_limit, paths, subrequests
from control_plane.node.gateway import (
    bind_lines,
    challenges,
    frontends,
    ingress_certificates,
    ingress_port,
    owned_hosts,
)

CONFIG = "haproxy.cfg"
SOURCES = "backend-sources.list"
"""The Service port of each backend, for ``installed_servers``. HAProxy does not read it."""
DEFAULT_CERTIFICATE = f"{ingress_certificates.SELF_SIGNED}.pem"
_MIN_SLOTS = 4
_REWRITE_BYTES = 5120
type Slots = Mapping[str, tuple[Endpoint | None, ...]]
"""The server slots of each backend."""


class Settings(msgspec.Struct, frozen=True, kw_only=True):
    """Node-level HAProxy settings.

    ``timeout`` is the backend timeout in seconds, ``socket`` the admin socket, and ``authorities`` the system
    CA bundle. ``ipv6`` says whether the machine supports IPv6, and ``has_filters`` whether its
    HAProxy supports Lua filters.
    """

    http: str = "*:80"
    https: str = "*:443"
    previous_ports: tuple[int, ...] = ()
    """The ports for HTTP and HTTPS that are served too, until the gateway's Service has the new ones."""
    metrics: str = "127.0.0.1:10264"
    socket: str = "/run/gateway-haproxy/admin.sock"
    max_connections: int = 8000
    timeout: int = 60
    access_log: bool = True
    ipv6: bool = True
    authorities: str = ""
    header_bytes: int = limits.HEADER_BYTES
    password_socket: str = "/var/lib/gateway/passwords.sock"
    name_servers: tuple[str, ...] = ()
    has_filters: bool = True
    cluster_id: str = "cluster"
    """Tells this cluster's own requests from those of another cluster's gateway."""
    trusted_proxies: tuple[str, ...] = ()
    """The CIDRs whose X-Forwarded-For and X-Forwarded-Proto are believed."""
    proxy_protocol_sources: tuple[str, ...] = ()
    """The CIDRs whose connections start with a PROXY protocol header."""

    @property
    def ports(self) -> tuple[int, int]:
        return int(self.http.rpartition(":")[2]), int(self.https.rpartition(":")[2])


class Files(msgspec.Struct, frozen=True):
    """A complete set of configuration files. A different ``generation`` requires a reload."""

    generation: str
    contents: dict[str, bytes]


def assign_server_slots(
    before: Slots, backends: Sequence[Backend], caps: Mapping[str, int] | None = None
) -> Slots:
    """Assigns endpoints to slots, keeping existing assignments. Slot counts are powers of two.

    ``caps`` are those of the whole plan, if ``backends`` are only a part of it.
    """
    caps = server_caps(backends) if caps is None else caps
    return {
        backend.name: _assign_backend_slots(
            before.get(backend.name, ()), backend.endpoints[: caps.get(backend.name.partition("_")[0])]
        )
        for backend in backends
    }


def server_caps(backends: Sequence[Backend], budget_percent: int = 100) -> dict[str, int]:
    """Returns how many endpoints each backend may use, for the namespaces that have too many servers."""
    counts: dict[str, list[int]] = {}
    for backend in backends:
        counts.setdefault(backend.name.partition("_")[0], []).append(len(backend.endpoints))
    totals = (min(sum(sizes), limits.NAMESPACE_SERVERS) for sizes in counts.values())
    share = budget.fair_share(totals, budget.cluster_servers(budget_percent))
    return {
        namespace: max(budget.fair_share(sizes, share), _MIN_SLOTS)
        for namespace, sizes in counts.items()
        if sum(sizes) > share
    }


def _assign_backend_slots(
    old_slots: Sequence[Endpoint | None], desired_endpoints: Sequence[Endpoint]
) -> tuple[Endpoint | None, ...]:
    size = (
        max(_MIN_SLOTS, 1 << (len(desired_endpoints) - 1).bit_length()) if desired_endpoints else _MIN_SLOTS
    )
    # Shrink late, because spare slots cost less than a reload.
    size = len(old_slots) if size <= len(old_slots) <= 4 * size else size
    return fill_slots(old_slots, desired_endpoints, size)


def fill_slots(
    old_slots: Sequence[Endpoint | None], desired_endpoints: Sequence[Endpoint], size: int
) -> tuple[Endpoint | None, ...]:
    """Returns ``size`` slots with as many of the endpoints as fit. Those that have a slot keep it."""
    retained_endpoints = set(desired_endpoints).intersection(old_slots[:size])
    slots = [endpoint if endpoint in retained_endpoints else None for endpoint in old_slots[:size]] + [
        None
    ] * (size - len(old_slots))
    new_endpoints = iter([endpoint for endpoint in desired_endpoints if endpoint not in retained_endpoints])
    return tuple(slot if slot is not None else next(new_endpoints, None) for slot in slots)


def render(plan: Plan, slots: Slots, settings: Settings, default_certificate: bytes) -> Files:
    """Renders all of HAProxy's files for a plan.

    Raises: ValueError for a line that HAProxy would not read as one entry.
    """
    common_files = {
        DEFAULT_CERTIFICATE: default_certificate,
        SOURCES: _encode_ascii_lines(
            f"{backend.name} {' '.join(backend.source.service)} {backend.source.port}"
            for backend in plan.backends
            if backend.source is not None
        ),
        **{f"{certificate.name}.pem": certificate.pem for certificate in plan.certificates},
        **{f"{bundle.name}.pem": bundle.pem for bundle in plan.authorities},
        **{f"{bundle.name}.crl": bundle.crl for bundle in plan.authorities if bundle.crl},
        "certificates.list": _encode_map_file(
            ingress_certificates.crt_list_entries(plan, _shared_https_frontend(plan, settings))
        ),
        "hosts.map": _encode_map_file(
            f"{site.host} {site.alias_of or site.host}" for site in plan.sites if site.host != ANY
        ),
        "secure.map": _encode_map_file(f"{site.host} 1" for site in plan.sites if site.secure),
        **{name: _encode_map_file(lines) for name, lines in _path_maps(plan)},
        **{name: _encode_map_file(lines) for name, lines in frontends.map_file_lines(plan).items()},
        **{name: _encode_map_file(lines) for name, lines in challenges.map_file_lines(plan).items()},
        **{name: _encode_map_file(lines) for name, lines in owned_hosts.map_file_lines(plan).items()},
        **{
            frontends.crt_list_name(frontend): _encode_map_file(frontends.crt_list_entries(frontend))
            for frontend in plan.frontends
            if frontend.certificates and frontend.port not in _ingress_port_protocols(settings)
        },
    }
    common_files |= {name: _encode_map_file(lines) for name, lines in _annotation_files(plan).items()}
    for name, networks in (
        (trusted_proxies.TRUSTED_FILE, settings.trusted_proxies),
        (trusted_proxies.PROXY_PROTOCOL_FILE, settings.proxy_protocol_sources),
    ):
        if networks:
            common_files[name] = _encode_map_file(networks)
    if subrequests.is_used_by_backends(plan.backends):
        common_files[subrequests.SCRIPT] = subrequests.lua_script(
            settings.socket, settings.password_socket, settings.timeout
        )
    if settings.has_filters and body_limit.is_used_by_backends(plan.backends):
        common_files[body_limit.SCRIPT] = body_limit.lua_script()
    if passthrough_hosts := ingress_port.passthrough_hosts(plan):
        common_files[ingress_port.PASSTHROUGH_MAP] = _encode_map_file(passthrough_hosts)
    if mirrors.is_used_by_backends(plan.backends):
        common_files[mirrors.SCRIPT] = mirrors.lua_script(settings.socket, settings.timeout)
    declarations = tuple(_file_declarations(common_files))
    empty_slots = {name: (None,) * len(backend_slots) for name, backend_slots in slots.items()}
    layout = hashlib.sha256()
    for name, content in sorted(common_files.items()):
        layout.update(f"{name} {len(content)}\n".encode())
        layout.update(content)
    for line in _render_config(plan, empty_slots, settings, "", declarations):
        layout.update(f"{line}\n".encode())
    digest = layout.hexdigest()[:16]
    return Files(
        digest,
        {
            **common_files,
            CONFIG: _encode_ascii_lines(_render_config(plan, slots, settings, digest, declarations)),
        },
    )


def _file_declarations(files: Mapping[str, bytes]) -> Iterator[str]:
    """Yields unused ACLs that load the data files before any rule.

    HAProxy looks for a file among all the files and conditions that it has read before it.
    """
    for name, content in files.items():
        is_capture = name.startswith("data-") and re.fullmatch(rb" \\[0-9]\n", content[-4:])
        if is_capture or re.fullmatch(r"gateway-[0-9]+-[a-z]+\.map", name):
            yield f"    acl files path,map_str({name}) -m found"
        elif name.startswith(("data-", "pattern-")):
            yield f"    acl files path -f {name}"


def _regex_sites(plan: Plan) -> list[Site]:
    return [site for site in plan.sites if site.has_regex and not site.alias_of]


def _annotation_files(plan: Plan) -> dict[str, Iterable[str]]:
    guarded_backends = {backend.name for backend in plan.backends if backend.is_guarded}
    return {
        "insecure.map": (f"{backend.name} 1" for backend in plan.backends if backend.allows_http),
        normalization.GUARDED_MAP: (f"{name} 1" for name in sorted(guarded_backends)),
        **paths.regex_map_lines(_regex_sites(plan), guarded_backends),
        **plan.files,
    }


def _ingress_port_protocols(settings: Settings) -> dict[int, str]:
    """Returns the protocols of the Ingress ports, which Gateways may share."""
    return dict(zip(settings.ports, ("http", "https"), strict=True))


def _encode_map_file(lines: Iterable[str]) -> bytes:
    """A map, pattern file or certificate list. Raises: ValueError."""
    entries = list(lines)
    if len(longest_line := max(entries, key=len, default="")) > limits.MAP_LINE_BYTES:
        raise ValueError(f"the entry {longest_line[:60]!r}... is longer than {limits.MAP_LINE_BYTES} bytes")
    return _encode_ascii_lines(entries)


def _encode_ascii_lines(lines: Iterable[str]) -> bytes:
    """Joins lines into a file. Raises: ValueError unless they are printable ASCII."""
    content = bytearray()
    for line in lines:
        if not (line.isascii() and line.isprintable()):
            raise ValueError(f"the line {line[:60]!r} has characters other than printable ASCII")
        content += f"{line}\n".encode()
    return bytes(content)


def _shared_https_frontend(plan: Plan, settings: Settings) -> Frontend | None:
    """The Gateways that share the HTTPS port with Ingresses."""
    ingress_ports = _ingress_port_protocols(settings)
    return next(
        (frontend for frontend in plan.frontends if ingress_ports.get(frontend.port) == "https"), None
    )


def _max_header_bytes(plan: Plan, settings: Settings) -> int:
    has_pages = any(
        line.startswith(subrequests.ERROR_PAGE) for backend in plan.backends for line in backend.lines
    )
    return max(settings.header_bytes, plan.header_bytes, limits.ERROR_PAGE_BYTES + 4096 if has_pages else 0)


def _path_maps(plan: Plan) -> Iterator[tuple[str, Iterable[str]]]:
    """Yields the maps of paths as they are written, and in their normal form."""
    for name, is_prefix in (("exact.map", False), ("prefix.map", True)):
        entries = [
            (site.host, route.path, route.backend)
            for site in plan.sites
            if not (site.has_regex or site.alias_of)
            for route in site.routes
            if route.is_prefix is is_prefix
        ]
        yield name, (f"{host}{path} {backend}" for host, path, backend in entries)
        yield f"normal-{name}", normalization.map_lines(entries)


def _render_config(
    plan: Plan, slots: Slots, settings: Settings, generation: str, declarations: Sequence[str] = ()
) -> Iterator[str]:
    has_mirrors = mirrors.is_used_by_backends(plan.backends)
    has_subrequests = subrequests.is_used_by_backends(plan.backends)
    scripts = [f"lua-load {mirrors.SCRIPT}"] if has_mirrors else []
    # Per thread, because HAProxy 2.6 does not lock the state of filters, and cannot use both kinds of state
    # for one request.
    scripts += [f"lua-load-per-thread {subrequests.SCRIPT}"] if has_subrequests else []
    if settings.has_filters and body_limit.is_used_by_backends(plan.backends):
        scripts.append(f"lua-load-per-thread {body_limit.SCRIPT}")
    yield from _GLOBAL.format(
        generation=generation,
        scripts="".join(f"\n    {line}" for line in (*_LUA_SETTINGS, *scripts) if scripts),
        buffer=_max_header_bytes(plan, settings) + _REWRITE_BYTES,
        reserve=_REWRITE_BYTES,
        socket=settings.socket,
        max_connections=settings.max_connections,
        timeout=settings.timeout,
        metrics=settings.metrics,
    ).splitlines()
    yield from declarations
    ingress_ports = _ingress_port_protocols(settings)
    for port, scheme in ingress_ports.items():
        gateways = next((frontend for frontend in plan.frontends if frontend.port == port), None)
        previous = dict(zip(("http", "https"), settings.previous_ports, strict=False)).get(scheme, 0)
        if previous in ingress_ports or any(frontend.port == previous for frontend in plan.frontends):
            previous = 0
        bind = functools.partial(bind_lines.bind_line, ipv6=settings.ipv6, other_port=previous)
        bind_line = bind(settings.http)
        connection_rules = _connection_rules(settings)
        if scheme == "https":
            clients = gateways.clients if gateways else None
            tls_options = bind_lines.tls_bind_options(
                "certificates.list", clients
            ) + ingress_port.bind_options(plan)
            bind_line = bind(settings.https, tls_options)
            if ingress_port.passthrough_hosts(plan):
                https_bind_line = bind(settings.https)
                yield from ingress_port.passthrough_frontend(
                    https_bind_line, settings.socket, connection_rules
                )
                connection_rules = []
                bind_line = (
                    f"bind {ingress_port.inner_socket_address(settings.socket)} "
                    f"mode 600 accept-proxy{tls_options}"
                )
        yield from ("", f"frontend {scheme}", f"    {bind_line}", *connection_rules)
        yield from _render_http_routing(plan, gateways, settings, scheme, port=port, ingresses=True)
    for frontend in plan.frontends:
        if frontend.port not in ingress_ports:
            yield from _render_gateway_frontend(plan, frontend, settings)
    if has_mirrors:
        yield from mirrors.frontend_lines(settings.socket)
    if has_subrequests:
        yield from subrequests.config_sections(settings.socket, settings.name_servers)
    for backend in plan.backends:
        yield from ("", f"backend {backend.name}", *(["    mode tcp"] if backend.protocol == "tcp" else ()))
        if backend.is_guarded or backend.external_name:
            # A request that an ExternalName has led back would pass allowlists as the node, or loop.
            yield "    http-request return status 508 if { var(txn.is_own) -m found }"
        yield from (
            f"    {line}" for line in backend.lines if settings.has_filters or line != body_limit.FILTER
        )
        if backend.external_name:
            yield f"    http-request add-header {normalization.LOOP_HEADER} {settings.cluster_id}"
            sni = f" sni str({backend.external_name})" if backend.protocol in ("https", "h2") else ""
            sni = "" if backend.tls else sni
            yield f"    server external 0.0.0.0:0{_server_options(backend, settings)}{sni}"
        yield from _server_lines(backend, slots[backend.name], settings)


def _server_lines(backend: Backend, slots: Sequence[Endpoint | None], settings: Settings) -> Iterator[str]:
    options = _server_options(backend, settings)
    return (server_line(number, slot, options) for number, slot in enumerate(slots))


def server_line(number: int, endpoint: Endpoint | None, options: str) -> str:
    return f"    server s{number} {_server_address(endpoint)}{options}"


def replace_servers(files: Files, backends: Iterable[Backend], slots: Slots, settings: Settings) -> Files:
    """Returns what ``render`` would, if only these backends' slots have changed, and not their number.

    ``backends`` are in the order of the plan.
    """
    config, parts, position = files.contents[CONFIG], [], 0
    for backend in backends:
        section = config.index(f"\nbackend {backend.name}\n".encode(), max(position - 1, 0))
        start = config.index(b"\n    server s0 ", section) + 1
        parts += [config[position:start]]
        parts += [_encode_ascii_lines(_server_lines(backend, slots[backend.name], settings))]
        position = config.find(b"\n\n", start) + 1 or len(config)
    return Files(files.generation, {**files.contents, CONFIG: b"".join((*parts, config[position:]))})


def _connection_rules(settings: Settings) -> list[str]:
    return [f"    {trusted_proxies.EXPECT_PROXY_PROTOCOL}"] if settings.proxy_protocol_sources else []


def _render_gateway_frontend(plan: Plan, frontend: Frontend, settings: Settings) -> Iterator[str]:
    """Renders a frontend that only Gateways use."""
    is_http = not frontends.is_stream_frontend(frontend)
    tls_options = ""
    if frontend.certificates:
        tls_options = bind_lines.tls_bind_options(
            frontends.crt_list_name(frontend), frontend.clients, is_http=is_http
        )
    yield from ("", f"frontend gateway-{frontend.port}")
    yield f"    {bind_lines.bind_line(f'*:{frontend.port}', tls_options, ipv6=settings.ipv6)}"
    yield from _connection_rules(settings)
    if is_http:
        yield from _render_http_routing(
            plan, frontend, settings, frontend.protocol, port=frontend.public, ingresses=False
        )
        return
    yield from ("    mode tcp", "    no option idle-close-on-response")
    if settings.access_log:
        yield from ("    log global", "    option tcplog")
    yield from (f"    {line}" for line in frontends.sni_rules(frontend))
    yield from (f"    {line}" for line in frontends.backend_lookup_rules(plan, frontend))
    yield "    use_backend %[var(txn.backend)] if { var(txn.backend) -m found }"


def _render_http_routing(
    plan: Plan, gateways: Frontend | None, settings: Settings, scheme: str, *, port: int, ingresses: bool
) -> Iterator[str]:
    """Renders HTTP routing: Ingresses with a host first, then Gateways, then catch-all Ingresses."""
    if settings.access_log:
        yield from ("    log global", "    option httplog")
    if settings.trusted_proxies:
        yield from (f"    {line}" for line in trusted_proxies.client_address_rules())
    yield "    acl has_backend var(txn.backend) -m found"
    yield from (f"    {line}" for line in normalization.frontend_rules())
    is_own = f"{{ req.hdr({normalization.LOOP_HEADER}) -m str {settings.cluster_id} }}"
    yield f"    http-request set-var(txn.is_own) bool(1) if {is_own}"
    if ingresses:
        yield from _SITE.splitlines()
    if gateways is not None:
        yield from (f"    {line}" for line in frontends.redirect_variable_rules(gateways))
        lookup_rules = frontends.backend_lookup_rules(plan, gateways, unless="has_site" if ingresses else "")
        yield from (f"    {line}" for line in lookup_rules)
    if ingresses:
        yield from (f"    {line}" for line in owned_hosts.catch_all_rules(plan))
        yield from _ROUTING.splitlines()
        checks = normalization.same_backend_rules(
            "txn.site", "normal-exact.map", "normal-prefix.map", "has_site"
        )
        yield from (f"    {line}" for line in checks)
        if regex_sites := _regex_sites(plan):
            yield from (f"    {line}" for line in paths.map_lookup_rules(regex_sites))
        if any(backend.is_guarded for backend in plan.backends):
            parameter_rules = normalization.parameter_rules(
                "normal-exact.map", "normal-prefix.map", tuple(paths.bare_lookup_rules(regex_sites))
            )
            yield from (f"    {line}" for line in parameter_rules)
        yield from (f"    {line}" for line in plan.canaries)
    yield from (f"    {line}" for line in challenges.lookup_rules(plan, gateways, ingresses=ingresses))
    yield _NOT_FOUND
    # Behind a load balancer or another proxy, clients still use the standard port, and their Host has none.
    standard_port = _STANDARD_PORTS[scheme] if ingresses else port
    is_direct = f"{{ req.fhdr(host) -m end :{port} }}"
    yield from (f"    {line}" for line in forwarded_headers.sanitizing_rules(scheme, standard_port))
    if port != standard_port:
        yield f"    http-request set-header X-Forwarded-Port {port} if {is_direct}"
    if settings.trusted_proxies:
        yield from (f"    {line}" for line in trusted_proxies.offloaded_scheme_rules())
    if ingresses:
        yield _REQUEST_ID
    yield from _RETRIES.splitlines()
    if gateways is not None and gateways.clients is not None:
        yield _CLIENT
    if ingresses and scheme == "http":
        https_port = settings.https.rpartition(":")[2]
        if (port, int(https_port)) != tuple(_STANDARD_PORTS.values()):
            yield f"    http-request set-var(txn.https_port) str(:{https_port}) if {is_direct}"
            location = "https://%[var(txn.host)]%[var(txn.https_port)]%[pathq]"
            yield f"    http-request redirect location {location} code 308 if {_NEEDS_HTTPS} {is_direct}"
        yield f"    http-request redirect scheme https code 308 if {_NEEDS_HTTPS}"
    yield "    use_backend %[var(txn.backend)]"


def _server_address(endpoint: Endpoint | None) -> str:
    if endpoint is None:
        return "127.0.0.1:1 disabled"
    address = f"[{endpoint.address}]" if ":" in endpoint.address else endpoint.address
    return f"{address}:{endpoint.port}"


def _server_options(backend: Backend, settings: Settings) -> str:
    """Returns a backend's protocol and TLS options.

    Without a system CA bundle, the default certificate is the CA. It has signed nothing, so verification
    fails.
    """
    if backend.tls is None:
        return _PROTOCOLS[backend.protocol]
    ca_file = settings.authorities or DEFAULT_CERTIFICATE
    file = f"{backend.tls.authorities}.pem" if backend.tls.authorities else ca_file
    crt_option = f" crt {backend.tls.certificate}.pem" if backend.tls.certificate else ""
    name, versions = backend.tls.name, backend.tls.versions
    options = f"required ca-file {file} sni str({name}) verifyhost {name}"
    options = options if backend.tls.verifies else f"none sni str({name})"
    options += f" ciphers {backend.tls.ciphers}" if backend.tls.ciphers else ""
    options += f" ssl-min-ver {versions[0]} ssl-max-ver {versions[-1]}" if versions else ""
    return f" ssl verify {options}{crt_option}{_ALPN_OPTIONS[backend.protocol]}"


def runtime_api_commands(before: Slots | None, after: Slots) -> list[str]:
    """Returns the Runtime API commands that change the slots to ``after``.

    All slots are set if ``before`` is unknown. Additions come first so that a backend is never empty.
    """
    enable_commands, maint_commands = [], []
    for name, backend_slots in after.items():
        if before is not None and before[name] is backend_slots:
            continue
        old_slots = before[name] if before is not None else (None,) * len(backend_slots)
        for number, endpoint in enumerate(backend_slots):
            server = f"set server {name}/s{number}"
            if endpoint is None:
                if before is None or old_slots[number] is not None:
                    maint_commands.append(f"{server} state maint")
            elif endpoint != old_slots[number]:
                enable_commands += [
                    f"{server} addr {endpoint.address} port {endpoint.port}",
                    f"{server} state ready",
                ]
    return enable_commands + maint_commands


_PROTOCOLS = {
    "http": "",
    "tcp": "",
    "h2c": " proto h2",
    "https": " ssl verify none alpn http/1.1",
    "h2": " ssl verify none alpn h2",
}
_ALPN_OPTIONS = {
    "http": " alpn http/1.1",
    "https": " alpn http/1.1",
    "h2c": " alpn h2",
    "h2": " alpn h2",
    "tcp": "",
}

_LUA_SETTINGS = (".if version_atleast(3.2)", "tune.lua.bool-sample-conversion normal", ".endif")
"""Newer versions warn unless this precedes all scripts, and older ones reject it."""

_GLOBAL = """\
# Written by KubeForge's gateway; it writes it again.
global
    default-path config{scripts}
    description {generation}
    log stdout format raw daemon info
    stats socket {socket} mode 600 level admin expose-fd listeners
    maxconn {max_connections}
    # Fewer file descriptors than connections and listeners could need must not prevent a start.
    no strict-limits
    # A process that a reload has replaced ends with its last connection, at the latest then.
    hard-stop-after 1h
    ssl-default-bind-options ssl-min-ver TLSv1.2
    # Room for headers that are set here beside a buffer full of a request: a client's certificate is one.
    tune.bufsize {buffer}
    tune.maxrewrite {reserve}
    tune.ssl.default-dh-param 2048
    # The cache is all ports' together: a session of one that asks for no certificate would open the others.
    # Tickets, by which clients resume sessions too, hold for one port.
    tune.ssl.cachesize 0

defaults
    mode http
    option dontlognull
    # A reload ends connections after an answer, never between two requests.
    option idle-close-on-response
    option http-keep-alive
    option redispatch 1
    retries 3
    # A pod that has just ended was asked in vain: another one is.
    retry-on conn-failure empty-response
    timeout connect 2s
    timeout queue 10s
    timeout http-request 30s
    timeout http-keep-alive 30s
    timeout client {timeout}s
    timeout server {timeout}s
    timeout client-fin 10s
    timeout tunnel 1h

frontend metrics
    bind {metrics}
    http-request use-service prometheus-exporter if {{ path /metrics }}
    http-request return status 404"""

_SITE = """\
    acl has_site var(txn.site) -m found
    http-request set-var(txn.site) var(txn.host),map_str(hosts.map)
    http-request set-var(txn.site) var(txn.host),regsub(^[^.]*,*),map_str(hosts.map) if !has_site"""

_ROUTING = """\
    # Catch-all Ingresses get no requests for the hosts of Gateways.
    http-request set-var(txn.site) str(*) if !has_site !has_backend !{ var(txn.named) -m found }
    http-request set-var(txn.backend) var(txn.site),concat(,txn.path),map_str(exact.map) if !has_backend
    http-request set-var(txn.backend) var(txn.site),concat(,txn.path,/),map_beg(prefix.map) if !has_backend"""

_NOT_FOUND = (
    '    http-request return status 404 content-type text/plain string "404 page not found" if !has_backend'
)

_REQUEST_ID = (
    "    http-request set-header X-Request-ID %[uuid,regsub(-,,g)] if !{ req.fhdr(x-request-id) -m found }"
)

_RETRIES = """\
    # Only what may be done twice is asked of another pod once the first has read it.
    http-request disable-l7-retry if !{ method GET HEAD OPTIONS }"""

_CLIENT = "    http-request set-header Client-Cert :%[ssl_c_der,base64]: if { ssl_c_used } { ssl_c_verify 0 }"
"""Passes a verified client certificate to the backend.

Source: RFC 9440, 2.2.
"""

_STANDARD_PORTS = {"http": 80, "https": 443}
_NEEDS_HTTPS = (
    "{ var(txn.site),map_str(secure.map) -m found }"
    f" !{{ var(txn.backend),map_str(insecure.map) -m found }} !{trusted_proxies.IS_OFFLOADED}"
)
