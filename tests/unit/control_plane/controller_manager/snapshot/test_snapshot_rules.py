"""The rules for VolumeSnapshots and VolumeSnapshotContents, with upstream's messages."""

from typing import Any

import pytest

from control_plane.api.data_sources import AS_SOURCE_FINALIZER, MANAGED_BY
from control_plane.api.meta import Object, annotations_of, labels_of
from control_plane.controller_manager.snapshot import rules
from control_plane.controller_manager.snapshot.controller import index_snapshot_controller_pods


def _snapshot(source: Object | None = None, status: Object | None = None, **meta: Any) -> Object:
    return {
        "metadata": {"namespace": "d", "name": "s", "uid": "u", "resourceVersion": "1", **meta},
        "spec": {"source": source or {"persistentVolumeClaimName": "data"}},
        **({"status": status} if status else {}),
    }


def _content(uid: str = "u", source: Object | None = None, status: Object | None = None) -> Object:
    reference = {"namespace": "d", "name": "s", **({"uid": uid} if uid else {})}
    return {
        "metadata": {"name": "c"},
        "spec": {
            "volumeSnapshotRef": reference,
            "source": source or {"volumeHandle": "v"},
            "deletionPolicy": "Delete",
        },
        "status": status or {},
    }


_BY_HAND = {"volumeSnapshotContentName": "c"}


@pytest.mark.parametrize(
    ("snapshot", "content", "reason"),
    [
        pytest.param(_snapshot(), _content(), "", id="made-for-it"),
        pytest.param(_snapshot(), _content("other"), "SnapshotContentMisbound", id="of-another"),
        pytest.param(_snapshot(), _content(""), "SnapshotContentMisbound", id="made-for-nobody"),
        pytest.param(
            _snapshot(), _content(source={"snapshotHandle": "h"}), "SnapshotContentMismatch", id="by-hand"
        ),
        pytest.param(_snapshot(_BY_HAND), _content("", {"snapshotHandle": "h"}), "", id="free"),
        pytest.param(_snapshot(_BY_HAND), _content("u", {"snapshotHandle": "h"}), "", id="bound"),
        pytest.param(_snapshot(_BY_HAND), _content(), "SnapshotContentMismatch", id="expected-by-hand"),
    ],
)
def test_snapshot_content_must_be_bound_to_matching_snapshot(
    snapshot: Object, content: Object, reason: str
) -> None:
    if not reason:
        rules.check_content(snapshot, content)
        return
    with pytest.raises(rules.SnapshotError) as raised:
        rules.check_content(snapshot, content)
    assert raised.value.reason == reason


def test_snapshot_status_follows_content_status() -> None:
    first = rules.status_from_content(_snapshot(), _content(status={"error": {"message": "no room"}}))
    assert first == {
        "boundVolumeSnapshotContentName": "c",
        "readyToUse": False,
        "error": {"message": "no room"},
    }
    content_status = {"creationTime": 1_700_000_000_123_456_789, "restoreSize": 3 << 30, "readyToUse": True}
    status = rules.status_from_content(_snapshot(status=first), _content(status=content_status))
    assert status == {
        "boundVolumeSnapshotContentName": "c",
        "creationTime": "2023-11-14T22:13:20Z",
        "restoreSize": "3Gi",
        "readyToUse": True,
    }
    reasons = [reason for reason, _ in rules.progress_events(_snapshot(status=first), status, "d/s")]
    assert reasons == ["SnapshotCreated", "SnapshotReady"]
    assert rules.progress_events(_snapshot(status=status), status, "d/s") == []


def test_snapshot_gets_bound_finalizer_only_with_delete_policy() -> None:
    assert rules.missing_finalizers(_snapshot(), None) == [AS_SOURCE_FINALIZER]
    bound = _snapshot(status={"boundVolumeSnapshotContentName": "c"})
    assert rules.missing_finalizers(bound, _content()) == [AS_SOURCE_FINALIZER, rules.BOUND_FINALIZER]
    retained = _content()
    retained["spec"]["deletionPolicy"] = "Retain"
    assert rules.missing_finalizers(bound, retained) == [AS_SOURCE_FINALIZER]


def _class(name: str, driver: str, default: str = "true") -> Object:
    annotations = {"snapshot.storage.kubernetes.io/is-default-class": default}
    return {"metadata": {"name": name, "annotations": annotations}, "driver": driver}


def test_default_snapshot_class_is_per_driver() -> None:
    classes = [_class("a", "x"), _class("b", "y"), _class("c", "x", "false")]
    assert rules.default_class(classes, "x") is classes[0]
    with pytest.raises(rules.SnapshotError, match="cannot find default snapshot class"):
        rules.default_class(classes, "z")
    with pytest.raises(rules.SnapshotError, match="2 default snapshot classes were found"):
        rules.default_class([*classes, _class("d", "x")], "x")


def _build_content(**parameters: str) -> Object:
    prefixed = {f"csi.storage.k8s.io/snapshotter-secret-{key}": value for key, value in parameters.items()}
    snapshot_class = {
        "metadata": {"name": "k"},
        "driver": "x",
        "deletionPolicy": "Retain",
        "parameters": prefixed,
    }
    volume = {"spec": {"csi": {"volumeHandle": "v"}, "volumeMode": "Filesystem"}}
    return rules.build_content(_snapshot(), snapshot_class, volume, "n1")


def test_snapshot_content_has_node_volume_mode_and_deletion_secret() -> None:
    content = _build_content()
    assert labels_of(content) == {MANAGED_BY: "n1"} and annotations_of(content) == {}
    assert (
        content["metadata"]["name"] == "snapcontent-u" and content["spec"]["sourceVolumeMode"] == "Filesystem"
    )
    secret_annotations = annotations_of(
        _build_content(name="${volumesnapshot.name}-key", namespace="${volumesnapshot.namespace}")
    )
    assert secret_annotations == {
        "snapshot.storage.kubernetes.io/deletion-secret-name": "s-key",
        "snapshot.storage.kubernetes.io/deletion-secret-namespace": "d",
    }


@pytest.mark.parametrize(
    ("parameters", "told"),
    [
        ({"name": "a"}, "Both must be specified"),
        ({"name": "", "namespace": "a"}, "either namespace or name is empty"),
        ({"name": "a", "namespace": "${volumesnapshot.name}"}, r'invalid tokens: \["volumesnapshot.name"\]'),
        ({"name": "A", "namespace": "a"}, "is not a valid secret name"),
    ],
)
def test_invalid_snapshot_secret_parameters_are_rejected(parameters: dict[str, str], told: str) -> None:
    with pytest.raises(ValueError, match=told):
        _build_content(**parameters)


@pytest.mark.parametrize(
    ("image", "phase", "found"),
    [
        ("registry.k8s.io/sig-storage/snapshot-controller:v8.4.0", "Running", True),
        ("rancher/mirrored-sig-storage-snapshot-controller@sha256:0", "Running", True),
        ("registry.k8s.io/sig-storage/snapshot-controller:v8.4.0", "Pending", False),
        ("example.com/snapshot-controller-ui:1", "Running", False),
    ],
)
def test_external_snapshot_controller_is_detected_by_image(image: str, phase: str, found: bool) -> None:
    pod = {"spec": {"containers": [{"image": image}]}, "status": {"phase": phase}}
    assert bool(index_snapshot_controller_pods(pod)) is found
