"""Builds local volumes and the records of their copies."""

import datetime
import hashlib
import uuid
from typing import Any

import msgspec

from control_plane.lib.volume_copies import records
from control_plane.node.storage import provisioning_rules

NOW = datetime.datetime(2026, 12, 20, 4, 0, tzinfo=datetime.UTC)


def pvc(name: str = "data") -> dict[str, Any]:
    uid = str(uuid.uuid5(uuid.NAMESPACE_DNS, name))
    spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    annotations = {"pv.kubernetes.io/bind-completed": "yes"}
    return {
        "metadata": {"name": name, "namespace": "shop", "uid": uid, "annotations": annotations},
        "spec": spec | {"storageClassName": "node-storage", "volumeName": f"pvc-{uid}"},
    }


def pv(
    name: str = "data", node: str = "w1", last_copy: records.Copy | None = None, failure: str = ""
) -> dict[str, Any]:
    volume = provisioning_rules.build_pv(pvc(name), {}, node)
    metadata = volume["metadata"]
    metadata["creationTimestamp"] = "2026-01-01T00:00:00Z"
    if last_copy:
        metadata["annotations"][records.LAST_COPY] = msgspec.json.encode(last_copy).decode()
    if failure:
        metadata["annotations"][records.FAILURE] = msgspec.json.encode(
            records.Failure(time=NOW, reason=failure)
        ).decode()
    return volume


def copy(
    name: str = "data", *, hours: float = 0, consistency: records.Consistency = "live", node: str = "w1"
) -> records.Copy:
    """Returns a copy that is ``hours`` old."""
    return records.Copy(
        volume=pvc(name)["spec"]["volumeName"],
        id=hashlib.sha256(f"{name} {hours}".encode()).hexdigest(),
        time=NOW - datetime.timedelta(hours=hours),
        node=node,
        claim=records.claim_of(pv(name)),
        consistency=consistency,
        bytes=1 << 20,
        added_bytes=0,
    )
