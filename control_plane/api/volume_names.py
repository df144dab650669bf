"""The names of an attached volume, which each component computes independently.

Source: kubernetes pkg/volume/csi/csi_attacher.go (getAttachmentName), pkg/volume/util/util.go
(GetUniqueVolumeName).
"""

import hashlib
from collections.abc import Mapping
from typing import Any


def unique_volume_name(driver: str, handle: str) -> str:
    """Returns the name used in a Node's ``volumesInUse`` and ``volumesAttached``."""
    return f"kubernetes.io/csi/{driver}^{handle}"


def attachment_name(driver: str, handle: str, node: str) -> str:
    """Returns the name of the VolumeAttachment."""
    return f"csi-{hashlib.sha256(f'{handle}{driver}{node}'.encode()).hexdigest()}"


def csi_driver_and_handle(unique_name: str) -> tuple[str, str] | None:
    """Reverses ``unique_volume_name``. Returns None for the name of another type of volume."""
    csi_name = unique_name.removeprefix("kubernetes.io/csi/")
    driver, separator, handle = csi_name.partition("^")
    return (driver, handle) if separator and csi_name != unique_name else None


def unique_iscsi_name(source: Mapping[str, Any]) -> str:
    """Returns the unique name of an iSCSI disk. The portal is used as written, without a default port."""
    return f"kubernetes.io/iscsi/{source['targetPortal']}:{source['iqn']}:{source.get('lun') or 0}"
