"""Decides whether the local or the remote state is newer, from the revision last synced."""

from __future__ import annotations

from typing import Literal

import msgspec

from kubeforge.state import local as states
from kubeforge.state.remote import archive

Verdict = Literal["same", "fetch", "newer", "apart"]
"""`fetch`: the remote state is newer. `newer`: the local one is. `apart`: they have diverged."""


class LastSync(msgspec.Struct, frozen=True):
    """The remote revision last synced, with the local files' digest at that time.

    `digest` is empty during a fetch. `lasting` is the digest of the irreplaceable files.
    """

    revision: archive.Revision
    digest: str
    lasting: str = ""


def read(state: states.ClusterState) -> LastSync | None:
    try:
        return msgspec.json.decode(state.revision.read_bytes(), type=LastSync)
    except (FileNotFoundError, msgspec.DecodeError):
        return None  # the contents are compared instead


def write(state: states.ClusterState, seen: LastSync) -> None:
    states.write_atomic(state.revision, msgspec.json.encode(seen) + b"\n")


def compare(here: str, seen: LastSync | None, cluster: archive.Revision | None, lasting: str = "") -> Verdict:
    """Compare the local and remote states.

    `here` is the local files' digest, or empty without a state. `lasting` covers the irreplaceable ones.
    """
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
        return "fetch"  # an interrupted `up` issued certificates that no machine received
    return "apart"
