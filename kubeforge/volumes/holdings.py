"""Asks the backup target for each volume's newest copy. A PV's annotation only says where to look first."""

import datetime
from collections.abc import Collection, Iterable

import msgspec

from control_plane.api import meta
from control_plane.lib.volume_copies import messages, records, retention
from kubeforge.config import backups
from kubeforge.volumes import agents as agent_calls

_MISSING_KEY = (
    "cannot be decrypted: it has another cluster's key; set that cluster's passphrase, and run: "
    "kubeforge volumes copies"
)


class Holdings(msgspec.Struct, frozen=True, kw_only=True):
    """The `newest` copy that can be restored, by volume. `unusable` says why a volume's copies cannot.

    `failures` name the machines whose copies are left out. With `is_unknown`, that is all of them.
    """

    newest: dict[str, records.Copy] = {}
    unusable: dict[str, str] = {}
    proofs: dict[str, records.Proof] = {}
    failures: tuple[str, ...] = ()
    is_unknown: bool = False


def read(
    agents: agent_calls.Agents, pvs: Iterable[meta.Object], now: datetime.datetime, down: Collection[str] = ()
) -> Holdings:
    """Machines that are known to be `down` are not asked. Those that fail are part of the result."""
    due = retention.past_run_time(backups.to_cron(agents.inventory.settings.backup.schedule), 1, now)
    hints = {}
    for pv in pvs:
        if records.node_of(pv) and records.is_volume_name(name := meta.name_of(pv)):
            # An older annotation may have come back with a backup of the objects.
            hints[name] = copy.id if (copy := records.last_copy_of(pv)) and copy.time >= due else None
    if not hints:
        return Holdings()
    replies, failures = agents.ask_stores(messages.ListCopies(newest_of=hints), down)
    newest, unusable = dict[str, records.Copy](), dict[str, str]()
    proofs: dict[str, records.Proof] = {}
    for reply in replies.values():
        locked = {volume: _MISSING_KEY for key in reply.missing_keys for volume in key.volumes}
        unusable |= reply.unusable | locked
        for copy in (copy for copy in reply.copies if copy.volume not in locked):
            newest[copy.volume] = max(copy, newest.get(copy.volume, copy), key=lambda each: each.time)
        for volume, proof in reply.proofs.items():
            # One machine's good copies must not hide another's damaged ones.
            proofs[volume] = max(
                proof, proofs.get(volume, proof), key=lambda each: (bool(each.failure), each.time)
            )
    return Holdings(
        newest=newest,
        proofs=proofs,
        unusable={volume: reason for volume, reason in unusable.items() if volume not in newest},
        failures=tuple(error.message for error in failures.values()),
        is_unknown=not replies,
    )
