"""Builds Ingresses, and compiles them."""

from typing import Any

from control_plane.api.meta import Object, ObjectKey
from control_plane.lib.gateway import ingress
from control_plane.lib.gateway.model import Plan

CLASSES = ({"metadata": {"name": "kubeforge"}, "spec": {"controller": ingress.CONTROLLER}},)


def make_ingress(name: str, spec: Object, *, age: int = 0, **annotations: str) -> Object:
    """Builds an Ingress. A higher ``age`` makes it older."""
    meta = {
        "name": name,
        "namespace": "default",
        "uid": name,
        "creationTimestamp": f"2026-01-01T00:00:{59 - age:02}Z",
        "annotations": annotations,
    }
    return {"metadata": meta, "spec": {"ingressClassName": "kubeforge", **spec}}


def ingress_path(service: str, path: str = "/", kind: str = "Prefix", port: Any = 80) -> Object:
    port_ref = {"name": port} if isinstance(port, str) else {"number": port}
    return {"path": path, "pathType": kind, "backend": {"service": {"name": service, "port": port_ref}}}


def ingress_rule(host: str, *paths: Object) -> Object:
    return {"host": host, "http": {"paths": list(paths)}}


def plan_ingresses(
    *ingresses: Object, slices: tuple[Object, ...] = (), secrets: Any = None, **spec: Any
) -> Plan:
    """Services ``a``, ``b`` and ``c`` have a port 80, named ``web``."""
    ports = [{"name": "web", "port": 80, "protocol": "TCP"}]
    services = {
        ObjectKey("default", name): {
            "metadata": {"name": name, "namespace": "default"},
            "spec": {"ports": ports, **spec},
        }
        for name in "abc"
    }
    return ingress.compile_ingresses(
        ingress.Cluster(ingresses, CLASSES, services, secrets or {}, lambda namespace, name: slices)
    )


def routes_by_host(plan: Plan) -> dict[str, list[str]]:
    """Exact paths are prefixed with ``=``."""
    return {
        site.host: [
            ("" if route.is_prefix else "=") + route.path + " " + route.backend for route in site.routes
        ]
        for site in plan.sites
    }
