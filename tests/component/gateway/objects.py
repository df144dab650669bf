"""Gateways, routes and Ingresses for tests of the gateway."""

import itertools
from typing import Any

from control_plane.lib.gateway.nginx.options import PREFIX
from tests.unit.control_plane.lib.gateway.ingresses import ingress_path


def gateway(name: str, *listeners: dict[str, Any]) -> dict[str, Any]:
    spec = {"gatewayClassName": "kubeforge", "listeners": list(listeners)}
    return {"kind": "Gateway", "metadata": {"name": name}, "spec": spec}


def route(name: str, host: str, service: str, parent: str) -> dict[str, Any]:
    rule = {"backendRefs": [{"name": service, "port": 80}]}
    spec = {"parentRefs": [{"name": parent}], "hostnames": [host], "rules": [rule]}
    return {"kind": "HTTPRoute", "metadata": {"name": name}, "spec": spec}


def condition_states(conditions: list[dict[str, Any]]) -> dict[str, str]:
    return {condition["type"]: f"{condition['status']} {condition['reason']}" for condition in conditions}


_numbers = itertools.count()


def ingress(host, path="/", service="a", namespace="default", **annotations):
    number = next(_numbers)
    metadata = {
        "name": f"ingress-{number:04}",
        "namespace": namespace,
        "uid": str(number),
        "annotations": {PREFIX + key.replace("_", "-"): value for key, value in annotations.items()},
    }
    rules = [{"host": host, "http": {"paths": [ingress_path(service, path, "Prefix")]}}]
    return {
        "kind": "Ingress",
        "metadata": metadata,
        "spec": {"ingressClassName": "kubeforge", "rules": rules},
    }
