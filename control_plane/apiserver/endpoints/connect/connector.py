"""Dispatches connect requests to the log, streaming and proxy handlers.

Source: k8s.io/apiserver/pkg/endpoints/handlers/rest.go (ConnectResource),
pkg/registry/core/pod/rest/subresources.go.
"""

from control_plane.api import errors, scheme
from control_plane.api.meta import GroupVersionKind, Object
from control_plane.apiserver import http
from control_plane.apiserver.admission.interface import Admission, AdmissionAttributes
from control_plane.apiserver.authorization.interface import Authorizer
from control_plane.apiserver.endpoints import options
from control_plane.apiserver.endpoints.connect import (
    kubelet,
    log,
    pods,
    port_forward,
    proxy,
    streams,
)
from control_plane.apiserver.request import RequestContext, RequestInfo
from control_plane.apiserver.storage.interface import Store

_OPTIONS_KINDS = {
    "exec": "PodExecOptions",
    "attach": "PodAttachOptions",
    "portforward": "PodPortForwardOptions",
    "log": "PodLogOptions",
    "proxy": "PodProxyOptions",
}
#: The boolean fields of each options kind, with their defaults.
_BOOLEAN_OPTIONS = {
    "PodExecOptions": {"stdin": False, "stdout": True, "stderr": True, "tty": False},
    "PodAttachOptions": {"stdin": False, "stdout": True, "stderr": True, "tty": False},
}
_STRING_OPTIONS = {"PodExecOptions": ("container",), "PodAttachOptions": ("container",)}


def build_connect_options(kind: str, query: options.Query, path: str) -> Object:
    """Converts the query to an options object for admission. ``path`` is the proxied path."""
    options_obj: Object = {"kind": kind, "apiVersion": "v1"}
    for name, default in _BOOLEAN_OPTIONS.get(kind, {}).items():
        if options.bool_param(query, name) if name in query else default:
            options_obj[name] = True
    for name in _STRING_OPTIONS.get(kind, ()):
        if options.first_query_value(query, name):
            options_obj[name] = options.first_query_value(query, name)
    if kind == "PodExecOptions" and query.get("command"):
        options_obj["command"] = list(query["command"])
    if kind == "PodPortForwardOptions" and query.get("ports"):
        options_obj["ports"] = list(port_forward.parse_ports(query["ports"]))
    if kind.endswith("ProxyOptions") and path:
        options_obj["path"] = path
    return options_obj


def proxied_path(info: RequestInfo) -> str:
    """What follows ``/proxy`` in the path."""
    path = "/".join(info.parts[3:])
    if path:
        path = "/" + path
    return path + "/" if info.path.endswith("/") else path


def apply_option_changes(query: options.Query, before: Object, after: Object) -> options.Query:
    """Returns the query with the changes that admission made to the options."""
    if before == after:
        return query
    kind = str(before["kind"])
    result = {name: list(values) for name, values in query.items()}
    for name in _BOOLEAN_OPTIONS.get(kind, {}):
        result[name] = ["true" if after.get(name) else "false"]
    for name in _STRING_OPTIONS.get(kind, ()):
        result[name] = [str(after.get(name) or "")]
    if kind == "PodExecOptions":
        result["command"] = [str(argument) for argument in after.get("command") or ()]
    return result


class Connector:
    """Admits a connect request that matched a route, and finds its pod, node or Service.

    ``authorizer`` is accepted for compatibility. The route table decides which permissions a request needs.
    """

    def __init__(
        self,
        settings: kubelet.KubeletSettings,
        store: Store,
        admission: Admission,
        authorizer: Authorizer | None = None,
    ) -> None:
        self._store = store
        self._admission = admission
        self._kubelet_resolver = kubelet.Kubelets(settings, store)
        self._proxy_locator = proxy.Locator(store, self._kubelet_resolver)

    async def serve(
        self,
        request: http.Request,
        context: RequestContext,
        query: options.Query,
        resource: scheme.Resource,
    ) -> http.Response | None:
        info = context.info
        if "dryRun" in query and info.subresource != "log":
            raise errors.bad_request("dryRun is not supported")
        await self._store.wait_until_fresh()
        if info.subresource == "log":
            pod = self._get_pod(info.namespace, info.name)
            return await log.serve(request, context, query, pod, self._kubelet_resolver)
        query = await self._admit_connect_request(context, query)
        if info.subresource == "proxy":
            return await self._serve_proxy(request, context)
        pod = self._get_pod(info.namespace, info.name)
        session = streams.parse_session(info.subresource, pod, query)
        node = pods.assigned_node_name(pod)
        await streams.serve(request, info.subresource, session, node, self._kubelet_resolver)
        return None

    def _get_pod(self, namespace: str, name: str) -> Object:
        entry = self._store.peek("pods", namespace, name)
        if entry is None:
            raise errors.not_found("pods", name)
        return entry.decode()

    async def _admit_connect_request(self, context: RequestContext, query: options.Query) -> options.Query:
        """Runs admission and returns the possibly mutated query."""
        info = context.info
        kind = _OPTIONS_KINDS[info.subresource]
        if info.subresource == "proxy":
            kind = {"nodes": "NodeProxyOptions", "services": "ServiceProxyOptions"}.get(info.resource, kind)
        options_obj = build_connect_options(kind, query, proxied_path(info))
        attributes = AdmissionAttributes(
            operation="CONNECT",
            context=context,
            group=info.group,
            version=info.version,
            resource=info.resource,
            subresource=info.subresource,
            kind=GroupVersionKind("", "v1", kind),
            namespace=info.namespace,
            name=info.name,
            object=dict(options_obj),
            old_object=None,
        )
        await self._admission.mutate(attributes)
        await self._admission.validate(attributes)
        return apply_option_changes(query, options_obj, attributes.object or options_obj)

    async def _serve_proxy(self, request: http.Request, context: RequestContext) -> http.Response | None:
        info = context.info
        match info.resource:
            case "nodes":
                destination = await self._proxy_locator.locate_node(info.name)
            case "pods":
                destination = self._proxy_locator.locate_pod(info.namespace, info.name)
            case _:
                destination = self._proxy_locator.locate_service(info.namespace, info.name)
        return await proxy.serve(request, context, destination)
