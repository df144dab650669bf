"""Serves get and list requests for ``metrics.k8s.io/v1beta1``, as objects or Tables.

Requests arrive directly or through the aggregation layer. Authentication and authorization are delegated to
the API server.

Source: sigs.k8s.io/metrics-server/pkg/api (node.go, pod.go, table.go),
k8s.io/metrics/pkg/apis/metrics/v1beta1.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import UTC, datetime
from fractions import Fraction

import msgspec

from control_plane import GIT_VERSION
from control_plane.api import quantity, selectors
from control_plane.api.errors import (
    StatusError,
    bad_request,
    generic_not_found,
    method_not_supported,
    not_found,
)
from control_plane.api.meta import Object, ObjectKey, format_time, key_of, labels_of, name_of, namespace_of
from control_plane.client.informer import Lister
from control_plane.component_base.delegated_auth import DelegatedAuth
from control_plane.lib.clock import Clock
from control_plane.lib.duration import format_duration
from control_plane.lib.http import server as http
from control_plane.services.metrics_server import openapi
from control_plane.services.metrics_server.storage import Usage, UsageSource

GROUP, VERSION = "metrics.k8s.io", "v1beta1"
API_VERSION = f"{GROUP}/{VERSION}"
ROOT = f"/apis/{API_VERSION}"
_VERSIONS = {"groupVersion": API_VERSION, "version": VERSION}
_GROUP = {"name": GROUP, "versions": [_VERSIONS], "preferredVersion": _VERSIONS}
_KINDS = {"nodes": "NodeMetrics", "pods": "PodMetrics"}

#: The static discovery documents, by path.
DOCUMENTS: Mapping[str, Object] = {
    "/apis": {"kind": "APIGroupList", "apiVersion": "v1", "groups": [_GROUP]},
    f"/apis/{GROUP}": {"kind": "APIGroup", "apiVersion": "v1", **_GROUP},
    ROOT: {
        "kind": "APIResourceList",
        "apiVersion": "v1",
        "groupVersion": API_VERSION,
        "resources": [
            {
                "name": resource,
                "singularName": "",
                "namespaced": resource == "pods",
                "kind": kind,
                "verbs": ["get", "list"],
            }
            for resource, kind in _KINDS.items()
        ],
    },
    "/version": {"gitVersion": GIT_VERSION},
    "/openapi/v2": openapi.V2,
    "/openapi/v3": {"paths": {ROOT.lstrip("/"): {"serverRelativeURL": f"/openapi/v3{ROOT}"}}},
    f"/openapi/v3{ROOT}": openapi.V3,
}


class _MetricsRequest(msgspec.Struct, frozen=True):
    """A request for metrics; an empty name asks for a list."""

    resource: str
    namespace: str = ""
    name: str = ""


def _parse_path(path: str) -> _MetricsRequest:
    """Parses a request path. Raises: StatusError 404."""
    parts = path.removeprefix(f"{ROOT}/").split("/")
    match parts:
        case [("nodes" | "pods") as resource]:
            return _MetricsRequest(resource)
        case ["nodes", name]:
            return _MetricsRequest("nodes", name=name)
        case ["namespaces", namespace, "pods"]:
            return _MetricsRequest("pods", namespace)
        case ["namespaces", namespace, "pods", name]:
            return _MetricsRequest("pods", namespace, name)
    raise generic_not_found()


def _usage_quantities(cpu: float, memory: int) -> dict[str, str]:
    nanos = Fraction(round(cpu * 10**9), 10**9)
    return {
        "cpu": f"{nanos * 10**9}n" if nanos else "0",
        "memory": quantity.render(Fraction(memory), quantity.Format.BINARY_SI),
    }


class MetricsApi:
    """Handles all requests under /apis and /openapi."""

    def __init__(
        self, storage: UsageSource, nodes: Lister, pods: Lister, auth: DelegatedAuth, clock: Clock
    ) -> None:
        self._storage = storage
        self._node_lister = nodes
        self._pod_lister = pods
        self._auth = auth
        self._clock = clock

    async def handle(self, request: http.Request) -> http.Response:
        try:
            return await self._authorize_and_serve(request)
        except StatusError as error:
            return http.json_response(error.status, error.code)

    async def _authorize_and_serve(self, request: http.Request) -> http.Response:
        path = request.path.rstrip("/")
        caller = await self._auth.authenticate(request.peer, request.headers)
        if path in DOCUMENTS:
            await self._auth.authorize(caller, {"nonResourceAttributes": {"path": path, "verb": "get"}})
            return http.json_response(DOCUMENTS[path])
        if not path.startswith(f"{ROOT}/"):
            raise generic_not_found()
        metrics_request = _parse_path(path)
        verb = "get" if metrics_request.name else "list"
        if request.method != "GET" or request.query.get("watch", [""])[0] in ("true", "1"):
            action = "watch" if request.method == "GET" else request.method.lower()
            raise method_not_supported(metrics_request.resource, action, GROUP)
        attributes = {
            "verb": verb,
            "group": GROUP,
            "version": VERSION,
            **msgspec.to_builtins(metrics_request),
        }
        await self._auth.authorize(caller, {"resourceAttributes": attributes})
        result = (
            self._get_metrics(metrics_request)
            if metrics_request.name
            else self._list_metrics(metrics_request, request.query)
        )
        if "as=Table" in request.headers.get("Accept", ""):
            items = [result] if metrics_request.name else result["items"]
            return http.json_response(build_table(items, request.query.get("includeObject", ["Metadata"])[0]))
        return http.json_response(result)

    def _get_metrics(self, metrics_request: _MetricsRequest) -> Object:
        lister, build = self._lister_and_builder(metrics_request.resource)
        item = lister.get(metrics_request.name, metrics_request.namespace)
        if item is None:
            raise not_found(metrics_request.resource, metrics_request.name)
        result = build(item)
        if result is None:
            full_name = (
                f"{metrics_request.namespace}/{metrics_request.name}"
                if metrics_request.namespace
                else metrics_request.name
            )
            raise not_found(metrics_request.resource, full_name, GROUP)
        return result

    def _list_metrics(self, metrics_request: _MetricsRequest, query: Mapping[str, Sequence[str]]) -> Object:
        lister, build = self._lister_and_builder(metrics_request.resource)
        try:
            labels = selectors.parse_labels("".join(query.get("labelSelector", ())))
            fields = selectors.parse_fields("".join(query.get("fieldSelector", ())))
        except selectors.SelectorError as error:
            raise bad_request(str(error)) from error
        items = (
            item
            for item in sorted(lister.list(metrics_request.namespace), key=key_of)
            if labels.matches(labels_of(item))
            and fields.matches({"metadata.name": name_of(item), "metadata.namespace": namespace_of(item)})
        )
        return {
            "kind": f"{_KINDS[metrics_request.resource]}List",
            "apiVersion": API_VERSION,
            "metadata": {},
            "items": [result for item in items if (result := build(item)) is not None],
        }

    def _lister_and_builder(self, resource: str) -> tuple[Lister, Callable[[Object], Object | None]]:
        return (
            (self._node_lister, self._node_metrics)
            if resource == "nodes"
            else (self._pod_lister, self._pod_metrics)
        )

    def _node_metrics(self, node: Object) -> Object | None:
        usage = self._storage.node(name_of(node))
        if usage is None:
            return None
        return self._build_metrics_object(
            "NodeMetrics", node, usage, {"usage": _usage_quantities(usage.cpu, usage.memory)}
        )

    def _pod_metrics(self, pod: Object) -> Object | None:
        containers = self._storage.pod(ObjectKey(namespace_of(pod), name_of(pod)))
        if not containers:
            return None
        entries = [
            {"name": name, "usage": _usage_quantities(usage.cpu, usage.memory)}
            for name, usage in containers.items()
        ]
        earliest_usage = min(containers.values(), key=lambda usage: usage.taken)
        return self._build_metrics_object("PodMetrics", pod, earliest_usage, {"containers": entries})

    def _build_metrics_object(self, kind: str, obj: Object, usage: Usage, usage_fields: Object) -> Object:
        metadata: Object = {"name": name_of(obj), "creationTimestamp": format_time(self._clock.now())}
        if namespace_of(obj):
            metadata["namespace"] = namespace_of(obj)
        if labels_of(obj):
            metadata["labels"] = labels_of(obj)
        return {
            "kind": kind,
            "apiVersion": API_VERSION,
            "metadata": metadata,
            "timestamp": format_time(datetime.fromtimestamp(usage.taken, UTC)),
            "window": format_duration(round(usage.window, 3)),
            **usage_fields,
        }


def build_table(items: Iterable[Object], include: str) -> Object:
    """Builds the Table for ``kubectl get``. ``include`` is ``includeObject``: None, Metadata or Object."""
    rows = []
    for item in items:
        usages = (
            [item["usage"]] if "usage" in item else [container["usage"] for container in item["containers"]]
        )
        row: Object = {
            "cells": [
                name_of(item),
                quantity.sum_quantities(usage["cpu"] for usage in usages),
                quantity.sum_quantities(usage["memory"] for usage in usages),
                item["window"],
            ]
        }
        if include == "Object":
            row["object"] = item
        elif include != "None":
            type_meta = {"kind": "PartialObjectMetadata", "apiVersion": "meta.k8s.io/v1"}
            row["object"] = {**type_meta, "metadata": item["metadata"]}
        rows.append(row)
    columns = [("Name", "name", "Name of the resource"), ("cpu", "quantity", ""), ("memory", "quantity", "")]
    return {
        "kind": "Table",
        "apiVersion": "meta.k8s.io/v1",
        "metadata": {},
        "columnDefinitions": [
            {"name": name, "type": "string", "format": column_format, "description": text, "priority": 0}
            for name, column_format, text in (*columns, ("Window", "duration", ""))
        ],
        "rows": rows,
    }
