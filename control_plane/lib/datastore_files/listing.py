"""What `cluster-backup --list` tells the installer, and the files with which that asks for a run."""

import datetime
from typing import Final

import msgspec

from control_plane.lib.datastore_files import archive
from control_plane.lib.datastore_files.proofs import Proof

SETUP_FILE: Final = "setup"
"""In the state directory. It has the installer's digest of the control-plane machines, keys and target."""
REQUEST_FILE: Final = "requested"
"""In the state directory. It makes the next run take a backup, whichever machine holds the Lease."""
FAILURE_FILE: Final = "failure.json"


class Failure(msgspec.Struct, frozen=True):
    """A run that has failed."""

    time: datetime.datetime
    reason: str


class Listing(msgspec.Struct, frozen=True, kw_only=True):
    """The newest backup that a machine finds in the target at ``time``.

    ``file`` is empty if there is none, and ``error`` says why the target cannot be read. ``damage`` says why
    the file has no ``manifest``. ``failure`` is that of this machine's last run. ``proofs`` are those of
    all backups in the target, oldest first.
    """

    time: datetime.datetime
    setup: str = ""
    file: str = ""
    manifest: archive.Manifest | None = None
    damage: str = ""
    error: str = ""
    failure: Failure | None = None
    proofs: tuple[Proof, ...] = ()
