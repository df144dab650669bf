"""Streams container logs from the kubelet for ``pods/<name>/log``.

Source: k8s.io/kubernetes/pkg/registry/core/pod/strategy.go (LogLocation), pkg/apis/core/validation
(ValidatePodLogOptions).
"""

import base64
from urllib.parse import quote, urlencode

from control_plane.api import errors
from control_plane.api.errors import FieldError
from control_plane.api.meta import Object
from control_plane.apiserver import http
from control_plane.apiserver.endpoints import options, warning_headers
from control_plane.apiserver.endpoints.connect import kubelet, pods, relay, upstream, websocket
from control_plane.apiserver.request import RequestContext

_BOOLEAN_OPTIONS = ("follow", "previous", "timestamps")
_ERROR_LIMIT = 50_000
_BASE64 = "base64.binary.k8s.io"
_PROTOCOLS = ("binary.k8s.io", _BASE64)


def kubelet_query(query: options.Query, pod_name: str = "") -> dict[str, str]:
    """Validates the log options and returns the kubelet's query. Raises StatusError 400 or 422."""
    result = {name: "true" for name in _BOOLEAN_OPTIONS if options.bool_param(query, name)}
    problems: list[FieldError] = []
    for name, minimum in (("tailLines", 0), ("limitBytes", 1), ("sinceSeconds", 1)):
        value = options.int_param(query, name)
        if value is None:
            continue
        if value < minimum:
            detail = "must be greater than or equal to 0" if minimum == 0 else "must be greater than 0"
            problems.append(errors.field_invalid(name, value, detail))
        result[name] = str(value)
    since_time = options.first_query_value(query, "sinceTime")
    if since_time:
        if "sinceSeconds" in result:
            problems.append(
                errors.field_forbidden("", "at most one of `sinceTime` or `sinceSeconds` may be specified")
            )
        result["sinceTime"] = since_time
    stream = options.first_query_value(query, "stream")
    if stream and stream != "All":
        if stream not in ("Stdout", "Stderr"):
            problems.append(errors.field_not_supported("stream", stream, ("All", "Stdout", "Stderr")))
        result["stream"] = stream
    if problems:
        raise errors.invalid("PodLogOptions", pod_name, problems)
    return result


async def serve(
    request: http.Request,
    context: RequestContext,
    query: options.Query,
    pod: Object,
    kubelets: kubelet.Kubelets,
) -> http.Response | None:
    params = kubelet_query(query, pod["metadata"]["name"])
    container = pods.resolve_container_name(pod, options.first_query_value(query, "container"))
    node = (pod.get("spec") or {}).get("nodeName") or ""
    if not node:
        return http.Response(204, content_type="")
    location = kubelets.locate_kubelet(
        node, verify=not options.bool_param(query, "insecureSkipTLSVerifyBackend")
    )
    metadata = pod["metadata"]
    path = "/".join(
        quote(segment, safe="") for segment in (metadata["namespace"], metadata["name"], container)
    )
    target = f"/containerLogs/{path}" + ("?" + urlencode(params) if params else "")
    source = await upstream.open_request(
        location.host,
        location.port,
        location.context,
        "GET",
        target,
        (("Connection", "close"),),
        connect_timeout=kubelets.settings.timeout,
    )
    try:
        try:
            await source.wait_for_headers()
        except (OSError, TimeoutError) as error:
            raise errors.internal_error(f"Get log from the kubelet of {node}: {error}") from error
        if not 200 <= source.status < 300:
            raise _kubelet_status_error(
                source.status, (await source.read_all(_ERROR_LIMIT)).decode(errors="replace"), pod
            )
        if websocket.is_upgrade(request):
            await _send_over_websocket(request, source)
            return None
        warning_headers.add_warnings(request, context)
        stream = request.start(200, "text/plain")
        while data := await source.read():
            await stream.write(data)
        if source.is_broken:
            stream.abort()
        else:
            stream.end()
    finally:
        source.close()
    return None


async def _send_over_websocket(request: http.Request, source: upstream.Upstream) -> None:
    """The log as WebSocket messages. Source: k8s.io/apiserver/pkg/util/wsstream/stream.go."""
    subprotocols = websocket.offered_subprotocols(request)
    subprotocol = next((name for name in _PROTOCOLS if name in subprotocols), "")
    if subprotocols and not subprotocol:
        raise errors.bad_request(f"the WebSocket must offer one of the protocols {', '.join(_PROTOCOLS)}")
    socket = websocket.accept(request, subprotocol)
    try:
        while data := await source.read():
            use_base64 = subprotocol == _BASE64
            await socket.send(base64.b64encode(data) if use_base64 else data, text=use_base64)
    finally:
        await relay.close(socket, source)
        socket.drop()


def _kubelet_status_error(status: int, text: str, pod: Object) -> errors.StatusError:
    """Converts a kubelet's error response to a StatusError.

    Source: k8s.io/apiserver/pkg/registry/generic/rest/response_checker.go.
    """
    if status == 500:
        return errors.internal_error(text)
    if status == 400:
        return errors.bad_request(text)
    if status == 404:
        name = pod["metadata"]["name"]
        return errors.StatusError(
            404, "NotFound", f"the server could not find the requested resource ( pods/log {name})"
        )
    return errors.StatusError(
        status, "", f"an error on the server ({text!r}) has prevented the request from succeeding"
    )
