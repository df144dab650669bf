"""The record of a volume's copy, and the annotations that control and summarize backups; pure."""

import datetime
import re
from typing import Annotated, Final, Literal

import msgspec

from control_plane.api import meta
from control_plane.api.node_storage import DRIVER, NODE_LABEL

MODE: Final = f"{DRIVER}/backup"
"""The PVC annotation that is ``live``, ``pause`` or ``off``."""
PAUSE_SECONDS: Final = f"{DRIVER}/backup-pause-seconds"
DEFAULT_PAUSE_SECONDS: Final = 15
MAX_PAUSE_SECONDS: Final = 600
LAST_COPY: Final = f"{DRIVER}/last-copy"
FAILURE: Final = f"{DRIVER}/backup-failure"
"""The PersistentVolume annotations with a ``Copy`` and a ``Failure``. A good copy removes the latter."""
PROOF: Final = f"{DRIVER}/backup-proof"
"""The PersistentVolume annotation with a ``Proof``."""
MAX_TEXT: Final = 1000
VOLUME_PATTERN: Final = r"pvc-[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}"

VolumeName = Annotated[str, msgspec.Meta(pattern=rf"\A{VOLUME_PATTERN}\Z")]
SnapshotId = Annotated[str, msgspec.Meta(pattern=r"\A[0-9a-f]{8,64}\Z")]
Name = Annotated[str, msgspec.Meta(pattern=r"\A[\w.+-]{0,253}\Z")]
Text = Annotated[str, msgspec.Meta(max_length=MAX_TEXT)]
Count = Annotated[int, msgspec.Meta(ge=0, le=2**63 - 1)]
Time = Annotated[datetime.datetime, msgspec.Meta(tz=True)]
type Consistency = Literal["live", "paused", "idle"]
"""Whether pods could write during the copy, were frozen, or did not have the volume mounted."""


class Claim(msgspec.Struct, frozen=True, kw_only=True):
    """What is needed to recreate a volume's PVC."""

    namespace: Name
    name: Name
    size: Name
    storage_class: Name
    access_modes: Annotated[tuple[Name, ...], msgspec.Meta(max_length=4)]

    def __str__(self) -> str:
        return f"{self.namespace}/{self.name}"


class Copy(msgspec.Struct, frozen=True, kw_only=True):
    """A complete restic snapshot. ``time`` is when it was finished, by the control plane's clock.

    ``base`` is a snapshot with the inodes and times of the volume itself, on which the next backup builds.
    """

    volume: VolumeName
    id: SnapshotId
    base: SnapshotId | None = None
    time: Time
    node: Name
    claim: Claim
    consistency: Consistency
    bytes: Count
    added_bytes: Count
    disk_bytes: Count | None = None
    """What the files took on their disk, where ``bytes`` includes holes. Release 0.7 did not record it."""

    def __post_init__(self) -> None:
        _require_plausible(self.time)

    @property
    def is_crash_consistent(self) -> bool:
        return self.consistency != "live"


class Failure(msgspec.Struct, frozen=True, kw_only=True):
    time: Time
    reason: Text

    def __post_init__(self) -> None:
        _require_plausible(self.time)


class Proof(msgspec.Struct, frozen=True, kw_only=True):
    """The last reading of a volume's copies that has reached a verdict. It has passed without a ``failure``.

    ``unrepaired`` files are damaged, and restic's index may still list them.
    """

    time: Time
    machine: str = ""
    failure: Text = ""
    next_share: int = 0
    unrepaired: tuple[str, ...] = ()

    def __post_init__(self) -> None:
        _require_plausible(self.time)


def _require_plausible(time: datetime.datetime) -> None:
    """Near the calendar's ends, a time overflows when it is converted to another zone."""
    if not 1900 < time.year < 9000:
        raise ValueError(f"the year {time.year} is out of range")


def decode[RecordT](text: bytes | str, record_type: type[RecordT]) -> RecordT:
    """Decodes JSON that a node may have written.

    Raises: msgspec.DecodeError, and nothing else.
    """
    try:
        return msgspec.json.decode(text, type=record_type)
    except RecursionError as error:
        raise msgspec.DecodeError("it is nested too deeply") from error
    except UnicodeError as error:
        raise msgspec.DecodeError("it is not UTF-8") from error


def is_volume_name(name: str) -> bool:
    return re.fullmatch(VOLUME_PATTERN, name) is not None


class Policy(msgspec.Struct, frozen=True, kw_only=True):
    """What a PVC's annotations ask for. With a ``problem``, the volume is copied as if it had none."""

    mode: Literal["live", "pause", "off"] = "pause"
    pause_seconds: int = DEFAULT_PAUSE_SECONDS
    problem: str = ""


def policy_of(pvc: meta.Object | None) -> Policy:
    annotations = meta.annotations_of(pvc or {})
    mode, seconds = annotations.get(MODE, "pause"), annotations.get(PAUSE_SECONDS, str(DEFAULT_PAUSE_SECONDS))
    if mode == "live":
        return Policy(mode="live")
    if mode not in ("pause", "off"):
        return Policy(problem=f"the PVC's annotation {MODE} must be live, pause or off")
    # Snapshots and clones pause the pods of a volume without backups too.
    policy = Policy(mode="off" if mode == "off" else "pause")
    if not (seconds.isdecimal() and len(seconds) < 4 and 1 <= int(seconds) <= MAX_PAUSE_SECONDS):
        problem = f"the PVC's annotation {PAUSE_SECONDS} must be from 1 to {MAX_PAUSE_SECONDS}"
        return msgspec.structs.replace(policy, problem=problem)
    return msgspec.structs.replace(policy, pause_seconds=int(seconds))


def node_of(pv: meta.Object) -> str:
    """Returns the node of a local volume, or an empty string for any other PersistentVolume."""
    is_local = (pv["spec"].get("csi") or {}).get("driver") == DRIVER
    return meta.labels_of(pv).get(NODE_LABEL, "") if is_local else ""


def is_being_deleted(pv: meta.Object) -> bool:
    """Whether the driver is removing the volume's files, so that a copy would be incomplete."""
    is_released = (pv.get("status") or {}).get("phase") == "Released"
    return is_released and pv["spec"].get("persistentVolumeReclaimPolicy") == "Delete"


def claim_of(pv: meta.Object) -> Claim:
    spec = pv["spec"]
    reference = spec.get("claimRef") or {}
    return Claim(
        namespace=reference.get("namespace") or "",
        name=reference.get("name") or "",
        size=str(spec["capacity"]["storage"]),
        storage_class=spec.get("storageClassName") or "",
        access_modes=tuple(dict.fromkeys(spec.get("accessModes") or ())),  # The API allows repetitions.
    )


def last_copy_of(pv: meta.Object) -> Copy | None:
    return _decode_annotation(pv, LAST_COPY, Copy)


def failure_of(pv: meta.Object) -> Failure | None:
    return _decode_annotation(pv, FAILURE, Failure)


def proof_of(pv: meta.Object) -> Proof | None:
    return _decode_annotation(pv, PROOF, Proof)


def _decode_annotation[RecordT](pv: meta.Object, key: str, record_type: type[RecordT]) -> RecordT | None:
    """A node can annotate a volume that it creates. What is malformed counts as no record."""
    try:
        return decode(meta.annotations_of(pv).get(key, ""), record_type)
    except msgspec.DecodeError:
        return None
