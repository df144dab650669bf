"""sig-storage kinds whose tests only cover API operations.

Source: test/e2e/storage/{csi_inline,csi_node,csistoragecapacity,persistent_volumes,storageclass}.go,
test/e2e/storage/{volume_attachment,volumeattributesclass}.go.
"""

from typing import Any

import pytest

from tests.conformance.api import api_path
from tests.conformance.conftest import Namespace, unique_name
from tests.conformance.lifecycle import assert_discoverable, check_api_operations
from tests.e2e.cluster import Object, eventually, idle_pod

_GROUP = "storage.k8s.io/v1"
_CONDITION = {"type": "StatusPatched", "status": "True", "reason": "Test", "message": "Set by a test"}
_CSI = "CSI Conformance should run through the lifecycle of"


def _kind_case(kind: str, resource: str, *names: str, status: Object | None = None, **fields: Any) -> Any:
    conformance_mark = pytest.mark.conformance(*(f"[sig-storage] {name}" for name in names))
    return pytest.param(kind, resource, fields, status, marks=conformance_mark, id=kind)


@pytest.mark.parametrize(
    ("kind", "resource", "fields", "status"),
    [
        _kind_case(
            "StorageClass",
            "storageclasses",
            f"StorageClasses {_CSI} a StorageClass",
            provisioner="example.com/x",
        ),
        _kind_case(
            "VolumeAttributesClass",
            "volumeattributesclasses",
            "VolumeAttributesClass should run through the lifecycle of a VolumeAttributesClass",
            driverName="example.com",
            parameters={"iops": "1"},
        ),
        _kind_case(
            "VolumeAttachment",
            "volumeattachments",
            "VolumeAttachment Conformance should run through the lifecycle of a VolumeAttachment",
            "VolumeAttachment Conformance should apply changes to a volumeattachment status",
            status={"attached": True},
            spec={"attacher": "example.com", "nodeName": "none", "source": {"persistentVolumeName": "none"}},
        ),
        _kind_case("CSINode", "csinodes", f"CSINodes {_CSI} a csinode", spec={"drivers": []}),
        _kind_case(
            "CSIDriver",
            "csidrivers",
            "CSIInlineVolumes should run through the lifecycle of a CSIDriver",
            spec={"attachRequired": False},
        ),
    ],
)
def test_cluster_scoped_storage_apis_support_crud(
    shared: Namespace, kind: str, resource: str, fields: Object, status: Object | None
) -> None:
    assert_discoverable(shared.api, _GROUP, resource)
    check_api_operations(
        shared.api, api_path(_GROUP, resource), {"apiVersion": _GROUP, "kind": kind, **fields}, status=status
    )


@pytest.mark.conformance(
    "[sig-storage] CSIStorageCapacity should support CSIStorageCapacities API operations"
)
def test_csi_storage_capacity_api_supports_crud(shared: Namespace) -> None:
    assert_discoverable(shared.api, _GROUP, "csistoragecapacities")
    body = {"apiVersion": _GROUP, "kind": "CSIStorageCapacity", "storageClassName": "example"}
    all_namespaces_path = api_path(_GROUP, "csistoragecapacities")
    check_api_operations(
        shared.api, shared.path(_GROUP, "csistoragecapacities"), body, everywhere=all_namespaces_path
    )


@pytest.mark.conformance(
    f"[sig-storage] PersistentVolumes {_CSI} a PV and a PVC",
    "[sig-storage] PersistentVolumes CSI Conformance should apply changes to a pv/pvc status",
)
def test_pv_and_pvc_apis_support_crud(shared: Namespace) -> None:
    # Of a class that nobody provides, and bound to a claim that is not there: nothing binds them meanwhile.
    common = {"accessModes": ["ReadWriteOnce"], "storageClassName": "none"}
    csi = {"driver": "example.com", "volumeHandle": "none"}
    volume = {"capacity": {"storage": "2Gi"}, "csi": csi, "persistentVolumeReclaimPolicy": "Retain", **common}
    claim = {"resources": {"requests": {"storage": "1Gi"}}, "volumeName": "none", **common}
    body = {"apiVersion": "v1", "kind": "PersistentVolume", "spec": volume}
    check_api_operations(shared.api, api_path("v1", "persistentvolumes"), body)
    created = shared.api.create(
        "/api/v1/persistentvolumes", {**body, "metadata": {"name": unique_name("volume")}}
    )
    url = api_path("v1", "persistentvolumes", name=created["metadata"]["name"])
    eventually(
        lambda: shared.api.get(f"{url}/status")["status"],
        lambda status: status["phase"] == "Available",
        what="an available volume",
    )
    status_fields = {"reason": "Test", "message": "Set by a test"}
    shared.api.patch(f"{url}/status", {"status": status_fields})
    shared.api.update_with_retry(f"{url}/status", lambda obj: obj["status"].update(reason="Changed"))
    status = shared.api.get(url)["status"]
    assert status.pop("lastPhaseTransitionTime")
    assert status == {**status_fields, "phase": "Available", "reason": "Changed"}
    shared.api.delete(url)
    claims = shared.path("v1", "persistentvolumeclaims")
    body = {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "spec": claim}
    all_namespaces_path = api_path("v1", "persistentvolumeclaims")
    check_api_operations(
        shared.api, claims, body, status={"conditions": [_CONDITION]}, everywhere=all_namespaces_path
    )


@pytest.mark.conformance("[sig-storage] CSIInlineVolumes should support CSIVolumeSource in Pod API")
def test_pod_api_supports_csi_inline_volumes(shared: Namespace) -> None:
    volume = {"name": "inline", "csi": {"driver": "example.com", "volumeAttributes": {"a": "b"}}}
    # No node has this label: the pods stay as they are.
    body = idle_pod("any", volumes=[volume], nodeSelector={"conformance": "nowhere"})
    check_api_operations(shared.api, shared.path("v1", "pods"), body, everywhere=api_path("v1", "pods"))
