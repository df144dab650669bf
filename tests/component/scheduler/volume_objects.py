"""PVCs and PersistentVolumes for tests of the scheduler."""

from typing import Any

from tests.component.scheduler.scheduler_bench import Bench

CLAIMS = "/api/v1/namespaces/default/persistentvolumeclaims"
VOLUMES = "/api/v1/persistentvolumes"
DRIVER = "disk.csi.test"


def post(bench: Bench, path: str, body: dict[str, Any]) -> None:
    response = bench.admin.post(path, body)
    assert response.status == 201, response.body


def patch(bench: Bench, path: str, body: dict[str, Any]) -> None:
    response = bench.admin.merge_patch(path, body)
    assert response.status == 200, response.body


def add_pvc(bench: Bench, name: str, storage_class: str, mode: str = "ReadWriteOnce") -> None:
    resources = {"requests": {"storage": "1Gi"}}
    spec = {"storageClassName": storage_class, "accessModes": [mode], "resources": resources}
    post(bench, CLAIMS, {"metadata": {"name": name}, "spec": spec})


def add_volume(bench: Bench, name: str, storage_class: str, **spec: Any) -> None:
    shared = {"storageClassName": storage_class, "capacity": {"storage": "1Gi"}}
    source = {"csi": {"driver": DRIVER, "volumeHandle": name}}
    body = {**shared, "accessModes": ["ReadWriteOnce"], **source, **spec}
    post(bench, VOLUMES, {"metadata": {"name": name}, "spec": body})
    patch(bench, f"{VOLUMES}/{name}/status", {"status": {"phase": "Available"}})


def bind_pvc(bench: Bench, claim: str, volume: str) -> None:
    annotations = {"pv.kubernetes.io/bind-completed": "yes"}
    patch(
        bench, f"{CLAIMS}/{claim}", {"metadata": {"annotations": annotations}, "spec": {"volumeName": volume}}
    )


def pod_spec_with_pvcs(*claims: str) -> dict[str, Any]:
    return {"volumes": [{"name": claim, "persistentVolumeClaim": {"claimName": claim}} for claim in claims]}
