"""TypedDicts for the snapshot CRDs, which `api.v1` lacks. A test compares them with the CRDs' schemas."""

from typing import TypedDict

from control_plane.api import v1


class VolumeSnapshotError(TypedDict, total=False):
    message: str
    time: str


class VolumeSnapshotClass(TypedDict, total=False):
    apiVersion: str
    kind: str
    metadata: v1.ObjectMeta
    deletionPolicy: str
    driver: str
    parameters: dict[str, str]


class VolumeSnapshotSource(TypedDict, total=False):
    persistentVolumeClaimName: str
    volumeSnapshotContentName: str


class VolumeSnapshotSpec(TypedDict, total=False):
    source: VolumeSnapshotSource
    volumeSnapshotClassName: str


class VolumeSnapshotStatus(TypedDict, total=False):
    boundVolumeSnapshotContentName: str
    creationTime: str
    error: VolumeSnapshotError
    readyToUse: bool
    restoreSize: str
    volumeGroupSnapshotName: str


class VolumeSnapshot(TypedDict, total=False):
    apiVersion: str
    kind: str
    metadata: v1.ObjectMeta
    spec: VolumeSnapshotSpec
    status: VolumeSnapshotStatus


class VolumeSnapshotContentSource(TypedDict, total=False):
    snapshotHandle: str
    volumeHandle: str


class VolumeSnapshotContentSpec(TypedDict, total=False):
    deletionPolicy: str
    driver: str
    source: VolumeSnapshotContentSource
    sourceVolumeMode: str
    volumeSnapshotClassName: str
    volumeSnapshotRef: v1.ObjectReference


class VolumeSnapshotContentStatus(TypedDict, total=False):
    creationTime: int
    error: VolumeSnapshotError
    readyToUse: bool
    restoreSize: int
    snapshotHandle: str
    volumeGroupSnapshotHandle: str


class VolumeSnapshotContent(TypedDict, total=False):
    apiVersion: str
    kind: str
    metadata: v1.ObjectMeta
    spec: VolumeSnapshotContentSpec
    status: VolumeSnapshotContentStatus


class VolumeGroupSnapshotClass(TypedDict, total=False):
    apiVersion: str
    kind: str
    metadata: v1.ObjectMeta
    deletionPolicy: str
    driver: str
    parameters: dict[str, str]


class VolumeGroupSnapshotSource(TypedDict, total=False):
    selector: v1.LabelSelector
    volumeGroupSnapshotContentName: str


class VolumeGroupSnapshotSpec(TypedDict, total=False):
    source: VolumeGroupSnapshotSource
    volumeGroupSnapshotClassName: str


class VolumeGroupSnapshotStatus(TypedDict, total=False):
    boundVolumeGroupSnapshotContentName: str
    creationTime: str
    error: VolumeSnapshotError
    readyToUse: bool


class VolumeGroupSnapshot(TypedDict, total=False):
    apiVersion: str
    kind: str
    metadata: v1.ObjectMeta
    spec: VolumeGroupSnapshotSpec
    status: VolumeGroupSnapshotStatus


class GroupSnapshotHandles(TypedDict, total=False):
    volumeGroupSnapshotHandle: str
    volumeSnapshotHandles: list[str]


class VolumeGroupSnapshotContentSource(TypedDict, total=False):
    groupSnapshotHandles: GroupSnapshotHandles
    volumeHandles: list[str]


class VolumeGroupSnapshotContentSpec(TypedDict, total=False):
    deletionPolicy: str
    driver: str
    source: VolumeGroupSnapshotContentSource
    volumeGroupSnapshotClassName: str
    volumeGroupSnapshotRef: v1.ObjectReference


class VolumeSnapshotInfo(TypedDict, total=False):
    creationTime: int
    readyToUse: bool
    restoreSize: int
    snapshotHandle: str
    volumeHandle: str


class VolumeGroupSnapshotContentStatus(TypedDict, total=False):
    creationTime: str
    error: VolumeSnapshotError
    readyToUse: bool
    volumeGroupSnapshotHandle: str
    volumeSnapshotInfoList: list[VolumeSnapshotInfo]


class VolumeGroupSnapshotContent(TypedDict, total=False):
    apiVersion: str
    kind: str
    metadata: v1.ObjectMeta
    spec: VolumeGroupSnapshotContentSpec
    status: VolumeGroupSnapshotContentStatus
