"""Creates CRDs for tests and waits until they are served."""

import itertools
import time
from typing import Any

from tests.component.apiserver.running_server import Client

CRDS = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"
_numbers = itertools.count()

SPEC_SCHEMA: dict[str, Any] = {
    "type": "object",
    "required": ["cronSpec"],
    "properties": {
        "cronSpec": {"type": "string", "pattern": "^[^ ]+( [^ ]+){4}$"},
        "image": {"type": "string", "default": "busybox"},
        "replicas": {"type": "integer", "minimum": 1, "maximum": 10, "default": 1},
        "color": {"type": "string", "enum": ["red", "green"]},
        "note": {"type": "string", "nullable": True},
        "port": {"x-kubernetes-int-or-string": True},
        "free": {"type": "object", "x-kubernetes-preserve-unknown-fields": True},
        "ports": {
            "type": "array",
            "x-kubernetes-list-type": "map",
            "x-kubernetes-list-map-keys": ["name"],
            "items": {
                "type": "object",
                "required": ["name"],
                "properties": {"name": {"type": "string"}, "number": {"type": "integer", "default": 80}},
            },
        },
        "template": {"type": "object", "x-kubernetes-embedded-resource": True,
                     "x-kubernetes-preserve-unknown-fields": True},
    },
}  # fmt: skip


def crd_version(name: str = "v1", *, storage: bool = True, **fields: Any) -> dict[str, Any]:
    schema = {
        "type": "object",
        "properties": {
            "spec": SPEC_SCHEMA,
            "status": {
                "type": "object",
                "properties": {"replicas": {"type": "integer"}, "selector": {"type": "string"}},
            },
        },
    }
    return {
        "name": name,
        "served": True,
        "storage": storage,
        "schema": {"openAPIV3Schema": schema},
        **fields,
    }


def crd(*versions: dict[str, Any], group: str = "", scope: str = "Namespaced", **spec: Any) -> dict[str, Any]:
    """A CronTab CRD in its own API group."""
    group = group or f"g{next(_numbers)}.example.com"
    names = {"plural": "crontabs", "singular": "crontab", "kind": "CronTab", "shortNames": ["ct"]}
    return {
        "apiVersion": "apiextensions.k8s.io/v1",
        "kind": "CustomResourceDefinition",
        "metadata": {"name": f"crontabs.{group}"},
        "spec": {
            "group": group,
            "scope": scope,
            "names": names,
            "versions": list(versions) or [crd_version()],
            **spec,
        },
    }


def wait_until_established(client: Client, name: str, *, timeout: float = 10.0) -> dict[str, Any]:
    """Waits for the Established condition and returns the CRD."""
    deadline = time.monotonic() + timeout
    while True:
        current: dict[str, Any] = client.get(f"{CRDS}/{name}").json
        conditions = {item["type"]: item for item in current.get("status", {}).get("conditions", ())}
        if conditions.get("Established", {}).get("status") == "True":
            return current
        assert time.monotonic() < deadline, current
        time.sleep(0.01)


def create(client: Client, crd_object: dict[str, Any]) -> str:
    """Creates the CRD, waits for it, and returns its group version's path, `/apis/g/v`."""
    response = client.post(CRDS, crd_object)
    assert response.status == 201, response.json
    wait_until_established(client, crd_object["metadata"]["name"])
    spec = crd_object["spec"]
    served_version = next(entry["name"] for entry in spec["versions"] if entry["served"])
    return f"/apis/{spec['group']}/{served_version}"


def crontab(name: str, api_version: str, **spec: Any) -> dict[str, Any]:
    return {
        "apiVersion": api_version,
        "kind": "CronTab",
        "metadata": {"name": name},
        "spec": {"cronSpec": "* * * * */5", **spec},
    }
