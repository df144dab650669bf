"""Builds Gateways, routes and Services as an API server stores them, for tests that process them."""

import base64
import datetime
from collections.abc import Mapping
from typing import Any

from control_plane.api.meta import Object, ObjectKey
from control_plane.lib.gateway import gateway_api, kinds
from control_plane.lib.gateway.nginx.options import PREFIX
from control_plane.lib.tls import certificates

_BY_KIND = {kind.kind: kind for kind in kinds.ALL}


def build_object(kind: str, name: str, spec: Object, *, namespace: str = "default", age: int = 0) -> Object:
    """Builds an object. A higher ``age`` makes it older."""
    meta = {
        "name": name,
        "namespace": namespace,
        "uid": name,
        "generation": 1,
        "creationTimestamp": f"2026-01-01T00:00:{59 - age:02}Z",
    }
    return {"kind": kind, "metadata": meta, "spec": spec}


def gateway(*listeners: Object, name: str = "web", **extra: Any) -> Object:
    spec = {"gatewayClassName": gateway_api.CLASS, "listeners": list(listeners)}
    return build_object("Gateway", name, spec, **extra)


def listener(name: str = "http", port: int = 80, protocol: str = "HTTP", **extra: Any) -> Object:
    return {"name": name, "port": port, "protocol": protocol, **extra}


def route(
    name: str, *rules: Object, kind: str = "HTTPRoute", hosts: tuple[str, ...] = (), **extra: Any
) -> Object:
    """A route for the Gateway ``web``, unless ``parents`` is given."""
    spec: Object = {"parentRefs": extra.pop("parents", [{"name": "web"}]), "rules": list(rules)}
    if hosts:
        spec["hostnames"] = list(hosts)
    return build_object(kind, name, spec, **extra)


def rule(*services: str | Object, path: str = "/", kind: str = "PathPrefix", **extra: Any) -> Object:
    """A rule that routes to port 80 of the Services."""
    matches = extra.pop("matches", [{"path": {"type": kind, "value": path}}])
    references = [
        {"name": service, "port": 80} if isinstance(service, str) else service for service in services
    ]
    return {"matches": matches, "backendRefs": references, **extra}


def ingress(
    name: str,
    host: str,
    paths: Mapping[str, str],
    *,
    path_type: str = "Prefix",
    namespace: str = "default",
    age: int = 0,
    **annotations: str,
) -> Object:
    """An Ingress with a Service for each path. ``use_regex`` stands for ingress-nginx's ``use-regex``."""
    entries = [
        {
            "path": path,
            "pathType": path_type,
            "backend": {"service": {"name": service, "port": {"number": 80}}},
        }
        for path, service in paths.items()
    ]
    spec = {"ingressClassName": "kubeforge", "rules": [{"host": host, "http": {"paths": entries}}]}
    item = build_object("Ingress", name, spec, namespace=namespace, age=age)
    item["metadata"]["annotations"] = {
        PREFIX + key.replace("_", "-"): value for key, value in annotations.items()
    }
    return item


def create_ca(name: str = "authority") -> certificates.CertificateAuthority:
    now = datetime.datetime.now(datetime.UTC)
    return certificates.create_ca(name, "ecdsa-p256", datetime.timedelta(days=2), now)


def tls_secret(pair: certificates.Pair) -> Object:
    """A Secret with a certificate and its key."""
    parts = {"tls.crt": pair.certificate, "tls.key": pair.key}
    return {"data": {name: base64.b64encode(part).decode() for name, part in parts.items()}}


def ca_config_map(*cas: certificates.CertificateAuthority) -> Object:
    return {"data": {"ca.crt": b"".join(ca.pair.certificate for ca in cas).decode()}}


def cluster(
    *objects: Object,
    services: Mapping[str, list[tuple[str, int]]] | None = None,
    secrets: Mapping[ObjectKey, Object] | None = None,
    config_maps: Mapping[ObjectKey, Object] | None = None,
    **extra: Any,
) -> gateway_api.Cluster:
    """``services`` maps Services in the namespace ``default`` to their pods' endpoints."""
    backends = services or {}
    gateway_class = {
        "metadata": {"name": gateway_api.CLASS},
        "spec": {"controllerName": gateway_api.CONTROLLER},
    }
    sorted_out: dict[Any, list[Object]] = {kind: [] for kind in kinds.ALL}
    for obj in objects:
        sorted_out[_BY_KIND[obj["kind"]]].append(obj)
    sorted_out[kinds.CLASSES].append(gateway_class)

    def slices_of(_: str, name: str) -> list[Object]:
        return [
            {
                "addressType": "IPv4",
                "ports": [{"port": port}],
                "endpoints": [{"addresses": [address], "conditions": {"ready": True}}],
            }
            for address, port in backends.get(name, ())
        ]

    return gateway_api.Cluster(
        objects=sorted_out,
        namespaces=[{"metadata": {"name": "default"}}, {"metadata": {"name": "other"}}],
        services={
            ObjectKey("default", name): {
                "metadata": {"name": name, "namespace": "default"},
                "spec": {"ports": [{"port": 80, "protocol": "TCP"}]},
            }
            for name in backends
        },
        secrets=secrets or {},
        config_maps=config_maps or {},
        slices_of=slices_of,
        **extra,
    )
