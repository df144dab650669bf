"""Objects and paths that several tests of the controller manager use."""

from typing import Any

from control_plane.api.meta import Object
from control_plane.api.resources import GroupVersionResource

CRDS = GroupVersionResource(
    "apiextensions.k8s.io", "v1", "customresourcedefinitions", "CustomResourceDefinition", False
)


def pod_template(app: str, image: str = "x:1", **spec: Any) -> Object:
    containers = [{"name": "c", "image": image, "ports": [{"name": "web", "containerPort": 8080}]}]
    return {"metadata": {"labels": {"app": app}}, "spec": {"containers": containers, **spec}}


def workload(kind: str, name: str, image: str = "x:1", **spec: Any) -> Object:
    return {
        "apiVersion": "apps/v1",
        "kind": kind,
        "metadata": {"name": name, "namespace": "default"},
        "spec": {"selector": {"matchLabels": {"app": name}}, "template": pod_template(name, image), **spec},
    }


def job(name: str, image: str = "ok", **spec: Any) -> Object:
    return {
        "apiVersion": "batch/v1",
        "kind": "Job",
        "metadata": {"name": name, "namespace": "default"},
        "spec": {"template": pod_template(name, image, restartPolicy="Never"), **spec},
    }


def status_count(obj: Object, field: str) -> int:
    return int((obj.get("status") or {}).get(field) or 0)


DRIVER = "disk.csi.test"
