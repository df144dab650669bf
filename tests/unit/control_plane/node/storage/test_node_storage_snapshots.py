"""What a node does next about a VolumeSnapshotContent."""

from typing import Any

import pytest

from control_plane.api.data_sources import CONTENT_BOUND_FINALIZER
from control_plane.api.meta import Object
from control_plane.api.node_storage import DRIVER
from control_plane.node.storage import snapshotter

_CREATED = {snapshotter.BEING_CREATED: "yes"}
_DELETED = {snapshotter.BEING_DELETED: "yes"}
_READY = {"readyToUse": True, "snapshotHandle": "snapshot-u"}


def _snapshot_content(
    status: Object | None = None,
    annotations: Object | None = None,
    *,
    deleting: bool = False,
    uid: str = "u",
    has_finalizer: bool = True,
    **spec: Any,
) -> Object:
    return {
        "metadata": {
            "annotations": annotations or {},
            "finalizers": [CONTENT_BOUND_FINALIZER] if has_finalizer else [],
            **({"deletionTimestamp": "2026-01-01T00:00:00Z"} if deleting else {}),
        },
        "spec": {
            "driver": DRIVER,
            "deletionPolicy": "Delete",
            "source": {"volumeHandle": "pvc-1"},
            "volumeSnapshotRef": {"uid": uid},
            **spec,
        },
        "status": status or {},
    }


_NOTED = {"source": {"snapshotHandle": "snapshot-u"}}


@pytest.mark.parametrize(
    ("content", "step"),
    [
        pytest.param(_snapshot_content(), "take", id="new"),
        pytest.param(_snapshot_content({"readyToUse": False, "error": {}}), "take", id="failed"),
        pytest.param(_snapshot_content(_READY), "", id="ready"),
        pytest.param(_snapshot_content(_READY, _CREATED), "take", id="ended-before-the-last-write"),
        pytest.param(_snapshot_content(**_NOTED), "look", id="noted-by-hand"),
        pytest.param(_snapshot_content(_READY, deleting=True), "", id="its-snapshot-stays"),
        pytest.param(
            _snapshot_content(_READY, _DELETED, deleting=True), "delete", id="goes-with-its-snapshot"
        ),
        pytest.param(
            _snapshot_content(_READY, _DELETED, deleting=True, deletionPolicy="Retain"),
            "let go",
            id="retained",
        ),
        pytest.param(_snapshot_content({}, _DELETED, deleting=True), "let go", id="data-removed"),
        pytest.param(_snapshot_content({}, _DELETED, deleting=True, has_finalizer=False), "", id="let-go"),
        pytest.param(
            _snapshot_content({}, _DELETED | _CREATED, deleting=True), "take", id="deleted-while-it-is-taken"
        ),
        pytest.param(
            _snapshot_content(_READY, deleting=True, uid="", **_NOTED), "delete", id="of-no-snapshot"
        ),
        pytest.param(_snapshot_content(driver="other"), "", id="another-driver"),
    ],
)
def test_next_snapshot_step_follows_from_snapshot_content(content: Object, step: str) -> None:
    assert snapshotter.next_snapshot_step(content) == step
