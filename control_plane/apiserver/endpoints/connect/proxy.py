"""The ``proxy`` subresource of nodes, pods and Services, with support for connection upgrades.

Source: k8s.io/apimachinery/pkg/util/proxy/upgradeaware.go, pkg/registry/core/{node,pod,service}
(ResourceLocation).
"""

import asyncio
import ipaddress
import random
import socket
import ssl
from urllib.parse import unquote

import msgspec

from control_plane.api import errors
from control_plane.api.endpoint_slices import usable_ports
from control_plane.api.meta import Object
from control_plane.apiserver import http, offloading
from control_plane.apiserver.endpoints.connect import content_types, kubelet, links, streams, upstream
from control_plane.apiserver.request import RequestContext
from control_plane.apiserver.storage.interface import Store

HOP_BY_HOP = frozenset(
    (
        "connection",
        "host",
        "keep-alive",
        "proxy-authenticate",
        "proxy-authorization",
        "proxy-connection",
        "te",
        "trailer",
        "transfer-encoding",
        "upgrade",
        "authorization",
        "expect",
    )
)
_PRIVATE_PREFIXES = ("impersonate-", "x-remote-")
_TOKEN_PROTOCOL = "base64url.bearer.authorization.k8s.io."
_CHUNKED = ("Transfer-Encoding", "chunked")
_CONNECT_TIMEOUT = 30.0
_BROADCAST = ipaddress.ip_address("255.255.255.255")


class Destination(msgspec.Struct, frozen=True):
    """The backend of a proxy request."""

    host: str
    port: int
    context: ssl.SSLContext | None
    #: The checked addresses of ``host``, so that a second DNS lookup cannot lead elsewhere.
    addresses: tuple[str, ...] = ()


def split_scheme_name_port(name: str) -> tuple[str, str, str]:
    """Splits ``[scheme:]name[:port]`` into its parts.

    Raises: StatusError 400.
    """
    parts = name.split(":")
    match parts:
        case [bare_name]:
            return "", bare_name, ""
        case [service_name, port]:
            return "", service_name, port
        case [("http" | "https" | "") as scheme, target_name, port]:
            return scheme, target_name, port
    raise errors.bad_request(f'invalid request "{name}"')


def _insecure_tls_context() -> ssl.SSLContext:
    """Returns an unverified TLS context for pods and Services, as upstream uses."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    return context


def _check_proxyable_address(address: str, *, allow_loopback: bool = False) -> str:
    """Checks that an address may be proxied to.

    Raises: StatusError 400 unless it is a global unicast address (Go's ``IsGlobalUnicast``).
    """
    try:
        ip = ipaddress.ip_address(address)
    except ValueError:
        raise errors.bad_request("address not allowed") from None
    ip = getattr(ip, "ipv4_mapped", None) or ip
    is_special_address = ip.is_link_local or ip.is_multicast or ip.is_unspecified or ip == _BROADCAST
    if is_special_address or (ip.is_loopback and not allow_loopback):
        raise errors.bad_request("address not allowed")
    return address


async def _resolve_node_addresses(host: str, *, allow_loopback: bool) -> tuple[str, ...]:
    """The addresses of a node. Raises StatusError 400 if any of them is not allowed, or there is none."""
    try:
        address_infos = await asyncio.get_running_loop().getaddrinfo(host, None, type=socket.SOCK_STREAM)
    except (OSError, ValueError) as error:
        raise errors.bad_request(f"lookup {host}: {error}") from error
    return tuple(
        dict.fromkeys(
            _check_proxyable_address(str(item[4][0]), allow_loopback=allow_loopback) for item in address_infos
        )
    )


class Locator:
    """Resolves a node, pod or Service to a proxy destination."""

    def __init__(self, store: Store, kubelets: kubelet.Kubelets) -> None:
        self._store = store
        self._kubelet_resolver = kubelets

    async def locate_node(self, text: str) -> Destination:
        scheme, name, port = split_scheme_name_port(text)
        entry = self._store.peek("minions", "", name)
        if entry is None:
            raise errors.not_found("nodes", name)
        node = entry.decode()
        location = self._kubelet_resolver.locate_kubelet(name)
        if not port or port == str(kubelet.kubelet_port(node)):
            addresses = await _resolve_node_addresses(
                location.host, allow_loopback=self._kubelet_resolver.settings.allow_loopback
            )
            return Destination(location.host, location.port, location.context, addresses)
        port_number = _parse_port(port, text)
        addresses = await _resolve_node_addresses(location.host, allow_loopback=False)
        return Destination(
            location.host, port_number, _insecure_tls_context() if scheme == "https" else None, addresses
        )

    def locate_pod(self, namespace: str, text: str) -> Destination:
        scheme, name, port = split_scheme_name_port(text)
        entry = self._store.peek("pods", namespace, name)
        if entry is None:
            raise errors.not_found("pods", name)
        pod = entry.decode()
        address = str((pod.get("status") or {}).get("podIP") or "")
        if not address:
            raise errors.bad_request("address not allowed")
        port_number = _parse_port(port, text) if port else _first_container_port(pod)
        return Destination(
            _check_proxyable_address(address),
            port_number,
            _insecure_tls_context() if scheme == "https" else None,
        )

    def locate_service(self, namespace: str, text: str) -> Destination:
        scheme, name, port = split_scheme_name_port(text)
        entry = self._store.peek("services/specs", namespace, name)
        if entry is None:
            raise errors.not_found("services", name)
        ports = (entry.decode().get("spec") or {}).get("ports") or []
        if not port and len(ports) == 1:
            port = str(ports[0].get("name") or "")
        elif port:
            matches = [item for item in ports if port in (str(item.get("port")), item.get("name"))]
            port = str(matches[0].get("name") or "") if matches else port
        candidates = self._service_endpoints(namespace, name, port)
        random.shuffle(candidates)
        for endpoint, port_number in candidates:
            if self._is_endpoint_backed_by_pod(namespace, endpoint):
                address = _check_proxyable_address(endpoint["addresses"][0])
                return Destination(
                    address, port_number, _insecure_tls_context() if scheme == "https" else None
                )
        raise errors.service_unavailable(f'no endpoints available for service "{text}"')

    def _is_endpoint_backed_by_pod(self, namespace: str, endpoint: Object) -> bool:
        """Whether the endpoint's address belongs to the pod that it refers to, in this namespace.

        Otherwise anyone who can write EndpointSlices could send requests from the control plane to any host.
        """
        target = endpoint.get("targetRef") or {}
        if target.get("namespace") != namespace or not endpoint.get("addresses"):
            return False
        pod = self._store.peek("pods", namespace, target.get("name") or "")
        status = (pod.decode().get("status") or {}) if pod is not None else {}
        pod_ips = (status.get("podIP"), *(item.get("ip") for item in status.get("podIPs") or ()))
        return endpoint["addresses"][0] in pod_ips

    def _service_endpoints(self, namespace: str, name: str, port: str) -> list[tuple[Object, int]]:
        result: list[tuple[Object, int]] = []
        for entry in self._store.scan("endpointslices", namespace):
            if entry.labels.get("kubernetes.io/service-name") != name:
                continue
            obj = entry.decode()
            port_numbers = [item["port"] for item in usable_ports(obj) if (item.get("name") or "") == port]
            for endpoint in obj.get("endpoints") or ():
                if (endpoint.get("conditions") or {}).get("ready") is False:
                    continue
                result += [(endpoint, port_number) for port_number in port_numbers]
        return result


def _parse_port(port: str, text: str) -> int:
    if not (port.isascii() and port.isdigit() and len(port) <= 5) or not 0 < int(port) < 65536:
        raise errors.bad_request(f'invalid request "{text}"')
    return int(port)


def _first_container_port(pod: Object) -> int:
    for container in (pod.get("spec") or {}).get("containers") or ():
        for port in container.get("ports") or ():
            return int(port["containerPort"])
    return 80


def proxy_path_prefix(raw_path: str, namespace: str) -> str:
    """The path under which the client sees the backend's root, still percent-encoded.

    It is found by counting segments, because names and namespaces may begin with ``proxy`` too.
    """
    # /api/v1/namespaces/NAMESPACE/RESOURCE/NAME/proxy or /api/v1/nodes/NAME/proxy
    length = 8 if namespace else 6
    return "/".join(raw_path.split("/", length)[:length])


async def serve(
    request: http.Request, context: RequestContext, destination: Destination
) -> http.Response | None:
    root = proxy_path_prefix(request.raw_path, context.info.namespace)
    if unquote(root).count("/") != root.count("/") or "//" in root:
        # Authorization and admission split the decoded path, so they would have seen another backend path.
        raise errors.bad_request("the path before /proxy must not contain empty segments or encoded slashes")
    # The path stays percent-encoded for the backend.
    path = request.raw_path[len(root) :]
    if not path:
        if request.method in ("GET", "HEAD") and not request.is_upgrade:
            target = request.raw_path + "/" + (f"?{request.query}" if request.query else "")
            return http.Response(301, b"", "", (("Location", target),))
        path = "/"
    headers = forwarded_headers(request)
    source = await upstream.open_request(
        destination.host,
        destination.port,
        destination.context,
        request.method,
        path + (f"?{request.query}" if request.query else ""),
        headers,
        connect_timeout=_CONNECT_TIMEOUT,
        addresses=destination.addresses,
    )
    try:
        if not request.is_upgrade:
            await send_body(request, source, headers)
        try:
            await source.wait_for_headers(timeout=600.0)
        except (OSError, TimeoutError) as error:
            raise errors.StatusError(502, "", f"error trying to reach service: {error}") from error
        if source.status == 101:
            raw = request.hijack(switching_protocols_response(source))
            await streams.pipe_hijacked_connection(request, raw, source)
            return None
        if request.is_upgrade and 300 <= source.status < 400:
            # The client would repeat the request elsewhere, with its credentials (CVE-2020-8559).
            raise errors.internal_error(f"invalid upgrade response: status code {source.status}")
        return await _relay_response(request, root, source)
    finally:
        source.close()


def forwarded_headers(request: http.Request, *, keep: bool = False) -> list[tuple[str, str]]:
    """Returns the headers to forward. ``keep`` requests a persistent connection."""
    headers = [
        (name, value)
        for name in request.headers
        if name not in HOP_BY_HOP and not name.startswith(_PRIVATE_PREFIXES)
        for value in request.values(name)
        if name != "sec-websocket-protocol" or not _is_token_subprotocol(value)
    ]
    forwarded_for = request.headers.get("x-forwarded-for", "")
    headers = [(name, value) for name, value in headers if not name.startswith("x-forwarded-")]
    address = request.remote_address
    headers.append(("X-Forwarded-For", f"{forwarded_for}, {address}" if forwarded_for else address))
    headers.append(("X-Forwarded-Uri", request.raw_path))
    headers.append(("X-Forwarded-Proto", "https"))
    if request.is_upgrade:
        headers += [("Connection", "Upgrade"), ("Upgrade", request.headers.get("upgrade", ""))]
    else:
        if not keep:
            headers.append(("Connection", "close"))
        if "content-length" not in request.headers and request.has_unread_body:
            headers.append(_CHUNKED)
    return headers


def _is_token_subprotocol(value: str) -> bool:
    """Whether a WebSocket subprotocol carries a bearer token, which must not reach the backend."""
    return _TOKEN_PROTOCOL in value


async def send_body(request: http.Request, source: upstream.Upstream, headers: list[tuple[str, str]]) -> None:
    """Sends the body with exactly the framing that ``headers`` announced, to prevent request smuggling."""
    is_chunked = _CHUNKED in headers
    async for chunk in request.iter_body_chunks():
        if chunk:  # An empty chunk would end the body.
            await source.write(b"%x\r\n%b\r\n" % (len(chunk), chunk) if is_chunked else chunk)
    if is_chunked:
        await source.write(b"0\r\n\r\n")


def switching_protocols_response(source: upstream.Upstream) -> bytes:
    lines = ["HTTP/1.1 101 Switching Protocols"]
    lines += [f"{name}: {value}" for name, value in source.headers]
    return ("\r\n".join(lines) + "\r\n\r\n").encode("latin-1", "replace")


async def _relay_response(
    request: http.Request, root: str, source: upstream.Upstream
) -> http.Response | None:
    encoding = source.header("content-encoding").lower()
    link_rewriter = None
    if links.Rewriter.can_rewrite(source.header("content-type").lower(), encoding):
        link_rewriter = links.Rewriter(root, encoding)
    dropped_headers = ("content-length", "date", *(("content-encoding",) if link_rewriter else ()))
    headers = [
        (name, _rewrite_location(root, value) if name.lower() == "location" else value)
        for name, value in source.headers
        if name.lower() not in HOP_BY_HOP and name.lower() not in dropped_headers
    ]
    if source.status in (204, 304) or request.method == "HEAD":
        return http.Response(source.status, b"", "", headers)
    first_chunk = await content_types.add_if_missing(headers, source)
    stream = request.start(source.status, "", headers)
    if first_chunk:
        await stream.write(first_chunk)
    pacer = offloading.Pacer()
    while data := await source.read():
        for chunk in link_rewriter.rewrite_in_chunks(data) if link_rewriter else (data,):
            await stream.write(chunk)
            if link_rewriter and pacer.is_pause_due:
                await pacer.pause()
    if link_rewriter and not source.is_broken:
        await stream.write(link_rewriter.feed(b"", last=True))
    if source.is_broken:
        # The client must not mistake a truncated response for a complete one.
        stream.abort()
        return None
    stream.end()
    return None


def _rewrite_location(root: str, location: str) -> str:
    """Prefixes a redirect to a backend path with the proxy's path."""
    return root + location if location.startswith("/") and not location.startswith("//") else location
