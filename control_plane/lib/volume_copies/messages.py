"""The messages between the installer, volume-backup on the nodes and volume-store on the control plane.

The installer sends one request to ``PROGRAM --request`` over SSH, and reads one ``Reply``. Every request can
be repeated after an interruption.
"""

from typing import Annotated, Final, Literal

import msgspec

from control_plane.lib.volume_copies.records import (
    VOLUME_PATTERN,
    Consistency,
    Copy,
    Count,
    Name,
    Policy,
    Proof,
    SnapshotId,
    Text,
    VolumeName,
)

PORT: Final = 10267
KeyId = Annotated[str, msgspec.Meta(pattern=r"\A[0-9a-f]{16}\Z")]
NODE_PATTERN: Final = r"[a-z0-9][-a-z0-9.]{0,252}"
FILE_PATTERN: Final = (
    rf"keys/[0-9a-f]{{16}}\.vault|{VOLUME_PATTERN}/"
    rf"(?:config|key-id|owner|verified|receivers/{NODE_PATTERN}"
    r"|(?:copies|index|keys|snapshots|data/[0-9a-f]{2})/[0-9a-f]{64})"
)
"""The files of the target that a volume's copies need."""
FileName = Annotated[str, msgspec.Meta(pattern=rf"\A(?:{FILE_PATTERN})\Z")]


class VolumeError(Exception):
    """A step failed. The message says why, and what to do if that is known."""


# ---- between a node and volume-store


class Job(msgspec.Struct, frozen=True):
    volume: VolumeName
    policy: Policy


class Repository(msgspec.Struct, frozen=True):
    """An opened repository. ``copies`` are its copies, the oldest first.

    If it ``is_damaged``, the next copy must not build on them.
    """

    password: str
    copies: list[Copy]
    is_damaged: bool = False


class Report(msgspec.Struct, frozen=True, kw_only=True):
    """A snapshot that a node has finished. ``id`` may be abbreviated."""

    id: SnapshotId
    base: SnapshotId | None = None
    consistency: Consistency
    bytes: Count
    added_bytes: Count
    disk_bytes: Count | None = None


# ---- from the installer to a node


class _Request(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    pass


class Inspect(_Request, frozen=True, kw_only=True):
    """Lists the node's directories, and adds up the file sizes of the volumes in ``measure``."""

    measure: tuple[VolumeName, ...] = ()


class Backup(_Request, frozen=True, kw_only=True):
    """Copies a volume. ``for_move`` pauses no pod. With ``reread``, files that seem unchanged are read."""

    volume: VolumeName
    for_move: bool = False
    reread: bool = False


class Stage(_Request, frozen=True, kw_only=True):
    """Restores ``copy`` next to ``volume``, with a quota of ``size`` bytes.

    An ``urgent`` request fails soon if volume-store does. ``check`` only reads the whole copy. ``replace``
    first deletes the volume's files, which must be held.
    """

    volume: VolumeName
    copy: Copy
    grant: str
    size: int
    urgent: bool = False
    mode: Literal["beside", "check", "replace"] = "beside"


class Digest(_Request, frozen=True, kw_only=True):
    """Hashes the names, metadata and contents of a volume's files, or of the ``staged`` ones."""

    volume: VolumeName
    staged: bool = False


class Hold(_Request, frozen=True, kw_only=True):
    """Keeps new pods from mounting a volume, until it is activated or retired, or the work is aborted."""

    volume: VolumeName


class Abort(_Request, frozen=True, kw_only=True):
    """Undoes ``Hold`` and ``Stage``."""

    volume: VolumeName


class Activate(_Request, frozen=True, kw_only=True):
    """Makes the staged directory with this ``inode`` the volume. Its old data is kept, with ``suffix``."""

    volume: VolumeName
    inode: int
    suffix: Name


class Retire(_Request, frozen=True, kw_only=True):
    """Renames a volume that another node has taken over, with ``suffix``, or deletes it."""

    volume: VolumeName
    suffix: Name
    delete: bool


NodeRequest = Inspect | Backup | Stage | Digest | Hold | Abort | Activate | Retire


# ---- from the installer to a control-plane machine


class ListCopies(_Request, frozen=True, kw_only=True):
    """Lists the copies of all volumes, and the keys that they need and this machine lacks.

    ``newest_of`` asks for only one copy of each of these volumes: the given one, or else the newest.
    """

    newest_of: dict[VolumeName, SnapshotId | None] | None = None


class DeleteCopies(_Request, frozen=True, kw_only=True):
    """Deletes a volume's repository."""

    volume: VolumeName


class TakeOverCopies(_Request, frozen=True, kw_only=True):
    """Makes this cluster the one that may change the repositories whose keys it has."""


class File(msgspec.Struct, frozen=True, array_like=True):
    size: Count
    sha256: SnapshotId


class Part(msgspec.Struct, frozen=True, array_like=True):
    name: FileName
    offset: Count
    length: Count


class ListFiles(_Request, frozen=True, kw_only=True):
    """Lists the files of a volume's repository, or those that are ``incoming`` from another machine."""

    volume: VolumeName
    incoming: bool = False


class ReadFiles(_Request, frozen=True, kw_only=True):
    volume: VolumeName
    parts: tuple[Part, ...]


class WriteFiles(_Request, frozen=True, kw_only=True):
    """Adds to the incoming files. Each ends after its last part."""

    volume: VolumeName
    parts: tuple[Part, ...]
    contents: tuple[bytes, ...]


class AdoptCopies(_Request, frozen=True, kw_only=True):
    """Compares the incoming files with ``files``, and adds their copies to this machine's."""

    volume: VolumeName
    files: dict[FileName, File]


HandoverRequest = ListFiles | ReadFiles | WriteFiles | AdoptCopies
StoreRequest = ListCopies | DeleteCopies | TakeOverCopies | HandoverRequest


class MissingKey(msgspec.Struct, frozen=True):
    """The key of another cluster's ``volumes``. ``vault`` is its encrypted copy, if the target has one."""

    id: KeyId
    vault: Annotated[str, msgspec.Meta(max_length=1 << 16)]
    volumes: list[VolumeName]


class Reply(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The result of any request, which sets only its own fields.

    ``unfinished`` volumes are held or staged, and ``kept`` names replaced directories. ``unusable`` says why
    none of a volume's copies can be restored. ``receivers`` are the nodes that were given one.
    """

    error: Text = ""
    warnings: tuple[Text, ...] = ()
    copies: tuple[Copy, ...] = ()
    missing_keys: tuple[MissingKey, ...] = ()
    unusable: dict[VolumeName, Text] = {}
    receivers: dict[VolumeName, tuple[Name, ...]] = {}
    proofs: dict[VolumeName, Proof] = {}
    files: dict[FileName, File] = {}
    contents: tuple[bytes, ...] = ()
    volumes: tuple[VolumeName, ...] = ()
    mounted: tuple[VolumeName, ...] = ()
    unfinished: tuple[VolumeName, ...] = ()
    kept: tuple[Name, ...] = ()
    used_bytes: dict[VolumeName, Count] = {}
    free_bytes: Count = 0
    digest: Name = ""
    inode: Annotated[int, msgspec.Meta(ge=0)] = 0
