"""Which data sources a PVC can use, with upstream's rules and messages."""

from typing import Any

import pytest

from control_plane.api import data_sources
from control_plane.api.meta import Object

DRIVER = "disk.csi.test"


def _claim(name: str = "new", size: str = "1Gi", phase: str = "Pending", **spec: Any) -> Object:
    return {
        "metadata": {"namespace": "d", "name": name, "uid": f"uid-{name}"},
        "spec": {"storageClassName": "fast", "resources": {"requests": {"storage": size}}, **spec},
        "status": {"phase": phase},
    }


def _volume(driver: str = DRIVER, claim: str = "uid-old", **spec: Any) -> Object:
    return {
        "metadata": {"name": "pv"},
        "spec": {"csi": {"driver": driver}, "claimRef": {"uid": claim}, **spec},
        "status": {"phase": "Bound"},
    }


_OLD = _claim("old", phase="Bound", volumeName="pv")
_DELETING = {**_OLD, "metadata": {**_OLD["metadata"], "deletionTimestamp": "2026-01-01T00:00:00Z"}}


@pytest.mark.parametrize(
    ("claim", "source", "volume", "told"),
    [
        pytest.param(_claim(), _OLD, _volume(), "", id="fits"),
        pytest.param(_claim(size="2Gi"), _OLD, _volume(), "", id="larger"),
        pytest.param(_claim(size="1023Mi"), _OLD, _volume(), "must be greater than or equal", id="smaller"),
        pytest.param(_claim(), _claim("old"), None, "must have a status of Bound", id="not-bound"),
        pytest.param(_claim(), _DELETING, _volume(), "currently being deleted", id="deleting"),
        pytest.param(_claim(), _OLD, None, "not bound or invalid", id="lost"),
        pytest.param(_claim(), _OLD, _volume("other"), "not bound or invalid", id="another-driver"),
        pytest.param(_claim(), _OLD, _volume(claim="uid-x"), "not bound or invalid", id="another-claim"),
        pytest.param(_claim(), _OLD, _volume(volumeMode="Block"), "the same volume mode", id="block"),
    ],
)
def test_pvc_clone_requires_bound_source_with_same_driver(
    claim: Object, source: Object, volume: Object | None, told: str
) -> None:
    reason = data_sources.clone_error(claim, source, volume, DRIVER)
    assert told in reason and bool(told) == bool(reason)


def _snapshot(*, ready: bool = True, bound: str = "c", size: str = "1Gi") -> Object:
    status = {"boundVolumeSnapshotContentName": bound, "readyToUse": ready, "restoreSize": size}
    return {"metadata": {"namespace": "d", "name": "s", "uid": "uid-s"}, "status": status}


def _content(driver: str = DRIVER, uid: str = "uid-s", **spec: Any) -> Object:
    reference = {"namespace": "d", "name": "s", "uid": uid}
    return {
        "metadata": {"name": "c"},
        "spec": {"driver": driver, "volumeSnapshotRef": reference, **spec},
        "status": {"snapshotHandle": "handle"},
    }


@pytest.mark.parametrize(
    ("claim", "snapshot", "content", "told"),
    [
        pytest.param(_claim(), _snapshot(), _content(), "", id="fits"),
        pytest.param(_claim(), _snapshot(size="2Gi"), _content(), "is less than the size", id="smaller"),
        pytest.param(_claim(), _snapshot(bound=""), None, "not bound", id="not-bound"),
        pytest.param(_claim(), _snapshot(), None, "error getting snapshotcontent c", id="lost"),
        pytest.param(_claim(), _snapshot(ready=False), _content(), "is not Ready", id="not-ready"),
        pytest.param(_claim(), _snapshot(), _content("other"), "not handled by CSI driver", id="driver"),
        pytest.param(_claim(), _snapshot(), _content(uid="x"), "a different snapshot", id="misbound"),
        pytest.param(
            _claim(volumeMode="Block"),
            _snapshot(),
            _content(sourceVolumeMode="Filesystem"),
            "does not have permission",
            id="another-mode",
        ),
    ],
)
def test_pvc_restore_requires_ready_snapshot_with_same_driver(
    claim: Object, snapshot: Object, content: Object | None, told: str
) -> None:
    reason = data_sources.restore_error(claim, snapshot, content, DRIVER)
    assert told in reason and bool(told) == bool(reason)


def test_data_source_kind_is_identified_by_api_group() -> None:
    snapshot = {"apiGroup": "snapshot.storage.k8s.io", "kind": "VolumeSnapshot", "name": "s"}
    snapshot_source = data_sources.data_source_of(_claim(dataSourceRef=snapshot))
    assert snapshot_source is not None and snapshot_source.is_snapshot and not snapshot_source.is_pvc
    pvc_source = data_sources.data_source_of(
        _claim(dataSource={"kind": "PersistentVolumeClaim", "name": "p"})
    )
    assert pvc_source is not None and pvc_source.is_pvc and not pvc_source.is_snapshot
    assert data_sources.data_source_of(_claim()) is None
