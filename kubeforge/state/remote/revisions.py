"""Which is newer, the state here or the cluster's; pure but for the note beside the state that says which of
the cluster's revisions it was last.
"""

from __future__ import annotations

from typing import Literal

import msgspec

from kubeforge.state import local as states
from kubeforge.state.remote import archive

Verdict = Literal["same", "fetch", "newer", "apart"]
"""`fetch`: the cluster's is newer; `newer`: the one here is; `apart`: each has what the other lacks."""


class Seen(msgspec.Struct, frozen=True):
    """The cluster's revision that the folder was the same as, with the digest of its files then; "" while
    they are being replaced. `lasting` is the digest of those that could not be made again."""

    revision: archive.Revision
    digest: str
    lasting: str = ""


def read(state: states.ClusterState) -> Seen | None:
    try:
        return msgspec.json.decode(state.revision.read_bytes(), type=Seen)
    except (FileNotFoundError, msgspec.DecodeError):
        return None  # what is here is compared with the cluster's then


def note(state: states.ClusterState, seen: Seen) -> None:
    states.write_atomic(state.revision, msgspec.json.encode(seen) + b"\n")


def compare(here: str, seen: Seen | None, cluster: archive.Revision | None, lasting: str = "") -> Verdict:
    """`here` is the digest of the files in the folder, "" when there is no state; `lasting` as in `Seen`."""
    if seen is not None and not seen.digest:  # a fetch was interrupted
        here = ""
    if not here:
        return "fetch" if cluster else "same"
    if cluster is None:
        return "newer"
    if seen is None:
        return "same" if here == cluster.digest else "apart"
    if here == seen.digest:
        if cluster == seen.revision:
            return "same"
        return "fetch" if cluster.number >= seen.revision.number else "newer"
    if cluster == seen.revision or cluster.number < seen.revision.number:
        return "newer"
    if lasting and lasting == seen.lasting:
        return "fetch"  # an `up` that was interrupted had made certificates, and no machine got them
    return "apart"
