"""`up` creates the snapshot CRDs if they are missing, and leaves third-party ones unchanged."""

from typing import Any, cast

import pytest

from control_plane.api.errors import StatusError, generic_not_found
from control_plane.api.meta import Object
from control_plane.api.resources import GroupVersionResource
from control_plane.client.rest import Client, ObjectList
from kubeforge.objects import applying, manifests, snapshot_crds

_OURS = {"app.kubernetes.io/managed-by": "kubeforge"}
_DEFAULT = {"snapshot.storage.kubernetes.io/is-default-class": "true"}


class Api:
    """A fake API with the given objects. ``missing`` is the requests until a new CRD is served."""

    def __init__(self, *objects: Object, missing: int = 0) -> None:
        self.objects = objects
        self.missing = missing

    async def get(self, resource: GroupVersionResource, name: str) -> Object:
        if not self.objects:
            raise generic_not_found()
        return self.objects[0]

    async def list(self, resource: GroupVersionResource) -> ObjectList:
        return ObjectList(list(self.objects), "1", "")

    async def raw(self, *_: Any, **__: Any) -> bytes:
        if self.missing:
            self.missing -= 1
            raise generic_not_found()
        return b"{}"


def _make_crd(labels: Object, **annotations: str) -> Object:
    meta = {"name": "volumesnapshots", "labels": labels, "annotations": annotations}
    return {"kind": "CustomResourceDefinition", "metadata": meta}


@pytest.mark.parametrize(
    ("present", "found"),
    [
        pytest.param((), False, id="none"),
        pytest.param((_make_crd(_OURS),), False, id="ours"),
        pytest.param((_make_crd({}),), True, id="made-by-others"),
        pytest.param(
            (_make_crd(_OURS, **{"controller-gen.kubebuilder.io/version": "v0.15.0"}),),
            True,
            id="upstreams-applied-over-ours",
        ),
    ],
)
async def test_third_party_snapshot_crds_are_detected(present: tuple[Object, ...], found: bool) -> None:
    api = cast(Client, Api(*present))
    assert await snapshot_crds.is_third_party_crd(api, _make_crd(_OURS), manifests.MANAGED_BY_LABEL) is found
    service = {"kind": "Service", "metadata": {"name": "x"}}
    assert not await snapshot_crds.is_third_party_crd(api, service, manifests.MANAGED_BY_LABEL)


@pytest.mark.parametrize(("name", "found"), [("node-storage", False), ("nightly", True)])
async def test_other_default_snapshot_class_of_driver_is_detected(name: str, found: bool) -> None:
    snapshot_class = {"metadata": {"name": name, "annotations": _DEFAULT}, "driver": "x"}
    api = cast(
        Client, Api(snapshot_class, {"metadata": {"name": "y", "annotations": _DEFAULT}, "driver": "y"})
    )
    assert await snapshot_crds.has_other_default_class(api, "x", "node-storage") is found


async def test_snapshot_class_creation_waits_until_crd_is_served(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(applying, "_POLL_SECONDS", 0)
    api, metadata = Api(missing=2), {"name": "x", "namespace": "gone"}
    snapshot_class = {"apiVersion": "snapshot.storage.k8s.io/v1", "kind": "VolumeSnapshotClass"}
    await applying.create(cast(Client, api), snapshot_class | {"metadata": {"name": "x"}}, "tests")
    assert api.missing == 0
    service = {"apiVersion": "v1", "kind": "Service", "metadata": metadata}
    with pytest.raises(StatusError):
        await applying.create(cast(Client, Api(missing=1)), service, "tests")
