"""The manifests that several areas use."""

from control_plane.dev.simulation import behaviour
from tests.interleavings.user import BUILT_IN


def manifest(kind: str, name: str, metadata: dict | None = None, **fields) -> dict:
    api_version = fields.pop("apiVersion", None) or BUILT_IN[kind].api_version
    return {"apiVersion": api_version, "kind": kind, "metadata": {"name": name, **(metadata or {})}, **fields}


def node(name: str, cpu: int = 8, **metadata) -> dict:
    capacity = {"cpu": str(cpu), "memory": "8Gi", "pods": "10"}
    metadata["labels"] = {"kubernetes.io/hostname": name, **metadata.get("labels", {})}
    return manifest("Node", name, metadata, status={"capacity": capacity, "allocatable": capacity})


def template(
    app: str = "web", does: str = "ready=1s,stop=1s", *, cpu: int = 0, image="app:1", **spec
) -> dict:
    """A pod template for the node `a`. `does` is the behavior of the simulated containers."""
    container = {"name": "app", "image": image, "resources": {"requests": {"cpu": str(cpu)} if cpu else {}}}
    spec = {"nodeName": "a", "containers": [container], **spec}
    return {
        "metadata": {"labels": {"app": app}, "annotations": {behaviour.ANNOTATION: does}},
        "spec": {key: value for key, value in spec.items() if value is not None},
    }


def pod(name: str, *args, **settings) -> dict:
    parts = template(*args, **settings)
    return manifest("Pod", name, parts["metadata"], spec=parts["spec"])


def workload(kind: str, name: str = "web", pods: dict | None = None, **spec) -> dict:
    labels = {"app": name}
    selector = labels if kind == "ReplicationController" else {"matchLabels": labels}
    return manifest(kind, name, spec={"selector": selector, "template": pods or template(name), **spec})


def claim_spec(**spec) -> dict:
    return {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}, **spec}


def volume(name: str, **spec) -> dict:
    source = {"driver": "disks.example.test", "volumeHandle": name}
    spec = {"accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Gi"}, "csi": source, **spec}
    return manifest("PersistentVolume", name, spec=spec)


def mounts(claim: str) -> list[dict]:
    return [{"name": "data", "persistentVolumeClaim": {"claimName": claim}}]


def crd(group: str, kind: str, plural: str, scope: str = "Namespaced") -> dict:
    """A CRD with a status and without a schema."""
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    version = {
        "name": "v1",
        "served": True,
        "storage": True,
        "schema": schema,
        "subresources": {"status": {}},
    }
    return manifest(
        "CustomResourceDefinition",
        f"{plural}.{group}",
        {"annotations": {"api-approved.kubernetes.io": "unapproved, for tests"}},
        spec={
            "group": group,
            "scope": scope,
            "names": {"kind": kind, "plural": plural},
            "versions": [version],
        },
    )
