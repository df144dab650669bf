"""Decides whether the local or the remote state is newer, from the revision last synced."""

from typing import Literal

import msgspec

from kubeforge import errors
from kubeforge.remote_state import archive
from kubeforge.state import encryption
from kubeforge.state import local as states

type SyncStatus = Literal["same", "fetch", "newer", "apart"]
"""`fetch`: the remote state is newer. `newer`: the local one is. `apart`: they have diverged."""


class LastSync(msgspec.Struct, frozen=True, omit_defaults=True):
    """The remote revision last synced, with the local files' digest at that time.

    `digest` is empty during a fetch. `lasting` is the digest of the irreplaceable files. `sent` is an
    upload that may or may not have arrived.
    """

    revision: archive.Revision
    digest: str
    lasting: str = ""
    sent: LastSync | None = None


def read(state: states.ClusterState) -> LastSync | None:
    try:
        return msgspec.json.decode(state.revision_file.read_bytes(), type=LastSync)
    except FileNotFoundError, msgspec.DecodeError:
        return None  # the contents are compared instead


def read_last_sync(state: states.ClusterState, cluster: archive.Revision | None) -> LastSync | None:
    """Return the last sync. That is an interrupted upload, if the cluster has its revision."""
    last_sync = read(state)
    return (
        last_sync.sent if last_sync and last_sync.sent and last_sync.sent.revision == cluster else last_sync
    )


def write(state: states.ClusterState, last_sync: LastSync) -> None:
    states.write_atomic(state.revision_file, msgspec.json.encode(last_sync) + b"\n")


def require_passphrase(state: states.ClusterState) -> None:
    """Check that a change could be published, for a command that would otherwise stop halfway.

    Raises: errors.StateError.
    """
    if (last_sync := read(state)) and last_sync.revision.sealed and not encryption.read_passphrase():
        raise errors.StateError(
            "the cluster's copy of the state is encrypted, and no passphrase is set to encrypt the new one",
            hint=f"nothing was changed; {encryption.HINT}",
        )


def compare_revisions(
    local_digest: str,
    last_sync: LastSync | None,
    cluster: archive.Revision | None,
    essential_digest: str = "",
) -> SyncStatus:
    """Compare the local and remote states.

    `local_digest` is the local files' digest, or empty without a state. `essential_digest` covers the
    irreplaceable ones.
    """
    if last_sync is not None and not last_sync.digest:  # a fetch was interrupted
        local_digest = ""
    if not local_digest:
        return "fetch" if cluster else "same"
    if cluster is None:
        return "newer"
    if last_sync is None:
        return "same" if local_digest == cluster.digest else "apart"
    if local_digest == last_sync.digest:
        if cluster == last_sync.revision:
            return "same"
        return "fetch" if cluster.number >= last_sync.revision.number else "newer"
    if cluster == last_sync.revision or cluster.number < last_sync.revision.number:
        return "newer"
    if essential_digest and essential_digest == last_sync.lasting:
        return "fetch"  # an interrupted `up` issued certificates that no machine received
    return "apart"
