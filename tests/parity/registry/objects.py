"""The specs that several scenarios need."""

from typing import Any

from tests.parity.registry.session import Object

LABELS = {"app": "a"}
HELD = {"finalizers": ["example.com/hold"]}


def container(name: str = "c", **resources: Object) -> Object:
    return {"name": name, "image": "i", "resources": resources}


def pod(*containers: Object, **fields: Any) -> Object:
    return {"containers": list(containers or [container()]), **fields}


def workload(template: Object | None = None, **fields: Any) -> Object:
    pod_template = {"metadata": {"labels": LABELS}, "spec": template or pod()}
    return {"selector": {"matchLabels": LABELS}, "template": pod_template, **fields}


def pvc(size: str, **fields: Any) -> Object:
    return {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": size}}, **fields}
