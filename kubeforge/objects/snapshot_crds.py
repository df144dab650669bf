"""Installs the VolumeSnapshot CRDs for any driver, unless a third party has.

They stay when node-storage is disabled, because deleting them would delete all VolumeSnapshots.
"""

from typing import Final

from control_plane.api import errors as api_errors
from control_plane.api.data_sources import SNAPSHOT_CLASSES
from control_plane.api.meta import Object, annotations_of, name_of
from control_plane.api.resources import GroupVersionResource
from control_plane.client import rest

CRDS: Final = GroupVersionResource(
    "apiextensions.k8s.io", "v1", "customresourcedefinitions", "CustomResourceDefinition", False
)
_CONTROLLER_GEN_ANNOTATION: Final = "controller-gen.kubebuilder.io/version"
_DEFAULT_CLASS_ANNOTATION: Final = "snapshot.storage.kubernetes.io/is-default-class"


async def is_third_party_crd(api: rest.Client, obj: Object, label: tuple[str, str]) -> bool:
    """Return whether a third party created or replaced this CRD. Ours have `label`."""
    if obj["kind"] != CRDS.kind:
        return False
    try:
        existing_crd = await api.get(CRDS, name_of(obj))
    except api_errors.StatusError as error:
        if api_errors.is_not_found(error):
            return False
        raise
    labels = existing_crd["metadata"].get("labels") or {}
    return label not in labels.items() or _CONTROLLER_GEN_ANNOTATION in annotations_of(existing_crd)


async def has_other_default_class(api: rest.Client, driver: str, our_class: str) -> bool:
    """Return whether a VolumeSnapshotClass other than `our_class` is the driver's default."""
    try:
        classes = (await api.list(SNAPSHOT_CLASSES)).items
    except api_errors.StatusError as error:
        if api_errors.is_not_found(error):
            return False
        raise
    return any(
        snapshot_class.get("driver") == driver
        and name_of(snapshot_class) != our_class
        and annotations_of(snapshot_class).get(_DEFAULT_CLASS_ANNOTATION) == "true"
        for snapshot_class in classes
    )
