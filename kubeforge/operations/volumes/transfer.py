"""Carries out a move or a restore, so that an interruption at any point loses nothing.

copying     The files are staged on the target. The source is held, its pods stop, and a move is compared.
            Only the source has the volume, so a run that finds this step undoes it.
switching   The staged files become the volume, and the PersistentVolume is replaced. The source stays
            held, so a run that finds this step finishes it, however late.
"""

from __future__ import annotations

import contextlib
import datetime
import functools
import time
from collections.abc import Awaitable, Callable, Iterator, Sequence
from pathlib import Path
from typing import Literal, TypeVar

import msgspec

from control_plane.api import meta, quantity
from control_plane.api.resources import NODES, PERSISTENT_VOLUMES
from control_plane.client import rest
from control_plane.lib.volume_copies import keys, messages, records
from kubeforge import api_session, errors, fan_out, progress, waiting
from kubeforge.operations.volumes import agents as agent_calls
from kubeforge.operations.volumes import copies, rebinding, selection
from kubeforge.operations.volumes.planning import Item, Transfer
from kubeforge.state import journal, volume_keys
from kubeforge.state import local as states

RESUME = "kubeforge volumes resume"
_UNCHANGED = "no volume was changed; correct that, and run the command again"
_UNMOUNT_SECONDS = 120.0
_ResultT = TypeVar("_ResultT")


class Record(msgspec.Struct, frozen=True, kw_only=True):
    """`suffix` names the directories that are replaced.

    The `unwanted` volumes have opted out of backups, and have no copies but those of this move.
    """

    transfer: Transfer
    step: Literal["copying", "switching"]
    suffix: str
    unwanted: tuple[str, ...] = ()


class Runner:
    """Runs transfers while the caller holds the cluster's lock. Methods raise errors.KubeforgeError."""

    def __init__(
        self, agents: agent_calls.Agents, reporter: progress.Reporter, *, force: bool = False
    ) -> None:
        self._agents, self._state, self._reporter, self._force = agents, agents.state, reporter, force

    def run_all(self, transfers: Sequence[Transfer], now: Callable[[], datetime.datetime]) -> None:
        """Run the transfers in turn. One that fails and is undone does not keep the others from running."""
        failures, hint = list[str](), "correct that, and run the command again for these volumes"
        for number, transfer in enumerate(transfers, 1):
            try:
                self.run(transfer if transfer.source else selection.create_pvc(self._agents, transfer), now())
            except errors.KubeforgeError as error:
                if len(transfers) == 1:
                    raise
                if not self._record_path.exists():
                    advice = "" if error.hint in ("", _UNCHANGED) else f" ({error.hint})"
                    failures.append(f"{transfer.titles} is unchanged: {error.message}{advice}")
                    continue
                failures.append(f"the work on {transfer.titles} is unfinished: {error.message}")
                failures += (f"{later.titles} was not started" for later in transfers[number:])
                hint = f"no data was lost; run {RESUME}, and then this command for the remaining volumes"
                break
        if failures:
            raise errors.ConvergeError("\n".join(failures), hint=hint)

    def run(self, transfer: Transfer, now: datetime.datetime) -> None:
        unwanted, suffix = self._find_unwanted(transfer), f"{now:%Y%m%d-%H%M%S}-{now.microsecond // 1000:03}"
        record = Record(transfer=transfer, step="copying", suffix=suffix, unwanted=unwanted)
        try:
            self._write(record)
            items = self._move_files(transfer) if transfer.is_move else self._restore_files(transfer)
            self._require_still_lost(transfer)
            items = [self._with_current_pv(item) for item in items]
        except (errors.KubeforgeError, KeyboardInterrupt) as error:
            self._undo(record)
            if isinstance(error, errors.KubeforgeError):
                error.hint = error.hint or _UNCHANGED
            raise
        record = _switching(record, items)
        with _resumable():
            self._write(record)
            self._activate(record)
            self._rebind(record)

    def settle(self) -> Transfer | None:
        """Undo or finish what an interrupted run has left. Return the transfer if it was finished."""
        if (record := journal.read_record(self._record_path, Record)) is None:
            self._write(None)
            return None
        transfer = record.transfer
        if record.step == "copying":
            self._undo(record)
            self._reporter.note(f"The interrupted work on {transfer.titles} was undone.")
            return None
        with _resumable():
            record = self._refresh(record)
            if self._is_source_back(transfer):
                if all(map(self._is_untouched, transfer.items)):
                    self._return_to_source(record)
                    self._reporter.note(f"{transfer.source} is back, so it keeps {transfer.titles}.")
                    return None
                self._reporter.note(
                    f"warning: {transfer.source} is back, but {transfer.titles} has begun to switch. "
                    f"The files on {transfer.source} may be newer; see: kubeforge volumes list"
                )
            try:
                self._activate(record)
            except (agent_calls.Unreachable, agent_calls.Failed) as error:
                self._give_up_target(record, error)
                return None
            self._rebind(record)
        return record.transfer

    def release_leftovers(self) -> list[str]:
        """Undo what is left on nodes that were down when their transfer ended. Call `settle` first.

        Return the nodes that cannot be reached.
        """
        disks = self._agents.inspect(self._agents.nodes)
        for node, disk in disks.items():
            for volume in disk.unfinished:
                self._agents.ask_node(node, messages.Abort(volume=volume))
                self._reporter.note(f"The interrupted work on {volume} on {node} was undone.")
        return sorted(set(self._agents.nodes) - disks.keys())

    # ---- the record

    @property
    def _record_path(self) -> Path:
        return self._state.journal_dir / "volume-transfer.json"

    def _write(self, record: Record | None) -> None:
        """The journal's entry is there whenever the record is."""
        if record is None:
            journal.write_record(self._record_path, None)
            journal.finish(self._state, journal.VOLUMES)
            journal.share(self._state)  # An interrupted run may have deleted both without sharing that.
            return
        subject = f"the {'move' if record.transfer.is_move else 'restore'} of {record.transfer.titles}"
        entry = journal.Entry(kind=journal.VOLUMES, subject=subject, command=RESUME, progress=record.step)
        journal.write(self._state, entry, shares=False)
        journal.write_record(self._record_path, record)
        journal.share(self._state)

    def _call_api(self, work: Callable[[rest.Client], Awaitable[_ResultT]]) -> _ResultT:
        return api_session.run(self._state, work, repeatable=True)

    def _with_current_pv(self, item: Item) -> Item:
        """The volume may have been expanded or retained meanwhile, and a move has given it new copies."""
        pv = self._call_api(lambda api: rebinding.get_or_none(api, PERSISTENT_VOLUMES, item.volume))
        if records.node_of(item.pv) and (pv is None or records.is_being_deleted(pv)):
            raise errors.ConvergeError(
                f"{item.title} was deleted meanwhile", hint="see: kubeforge volumes copies"
            )
        return msgspec.structs.replace(item, pv=pv or item.pv)

    def _refresh(self, record: Record) -> Record:
        """Record the PersistentVolumes as they are now, before they are deleted."""
        items = [
            msgspec.structs.replace(item, pv=self._call_api(functools.partial(rebinding.refresh, pv=item.pv)))
            for item in record.transfer.items
        ]
        if (refreshed := _switching(record, items)) != record:
            self._write(refreshed)
        return refreshed

    def _is_source_back(self, transfer: Transfer) -> bool:
        """A lost source is not held, so its pods write again as soon as it returns."""
        if not transfer.is_source_lost:
            return False
        is_reachable = bool(self._agents.inspect([transfer.source], skips_failures=True))
        node = self._call_api(lambda api: rebinding.get_or_none(api, NODES, transfer.source))
        return node is not None and (is_reachable or meta.is_condition_true(node, "Ready"))

    def _require_still_lost(self, transfer: Transfer) -> None:
        if self._is_source_back(transfer):
            raise errors.MachineError(
                [f"{transfer.source} is back, and may have newer files of {transfer.titles}"],
                hint="no volume was changed; see: kubeforge volumes list",
            )

    # ---- the copies of volumes that have opted out

    def _find_unwanted(self, transfer: Transfer) -> tuple[str, ...]:
        """Earlier copies have to stay, and share their repository with those of the move."""
        if not (items := [item for item in transfer.items if item.is_opted_out]):
            return ()
        catalog = copies.read_catalog(self._agents)
        unwanted = tuple(item.volume for item in items if not (catalog.of(item.volume) or catalog.warnings))
        for item in (item for item in items if item.volume not in unwanted):
            self._reporter.note(
                f"warning: the move adds copies to any earlier ones of {item.title}, whose backups are off. "
                f"To delete them all, run: kubeforge volumes forget {item.volume}"
            )
        return unwanted

    def _delete_unwanted(self, record: Record) -> None:
        """Call this only if a node has the files. A failure must not keep the transfer unfinished."""
        for item in (item for item in record.transfer.items if item.volume in record.unwanted):
            try:
                pvc = self._call_api(functools.partial(rebinding.pvc_of, pv=item.pv))
                if pvc is None or records.policy_of(pvc).mode == "off":
                    copies.delete(self._agents, [item.volume])
            except errors.KubeforgeError as error:
                self._reporter.note(
                    f"warning: the move's copies of {item.title} were not deleted: {error.message}. "
                    f"Delete them with: kubeforge volumes forget {item.volume}"
                )

    # ---- copying

    def _restore_files(self, transfer: Transfer) -> list[Item]:
        items = [self._stage(transfer, item, item.copy) for item in transfer.items if item.copy]
        if transfer.source and not transfer.is_source_lost:
            self._stop_writers(transfer)
        return items

    def _move_files(self, transfer: Transfer) -> list[Item]:
        if transfer.uses_present_files:
            return list(transfer.items)
        for item in transfer.items:
            self._stage(transfer, item, self._copy(transfer, item), preliminary=True)
        self._stop_writers(transfer)
        return [self._copy_the_rest(transfer, item) for item in transfer.items]

    def _copy_the_rest(self, transfer: Transfer, item: Item) -> Item:
        """restic skips files whose times are unchanged. If that has missed a write, it reads them all."""
        requests = [
            (transfer.source, messages.Digest(volume=item.volume)),
            (transfer.target, messages.Digest(volume=item.volume, staged=True)),
        ]
        for reread in (False, True):
            item = self._stage(transfer, item, self._copy(transfer, item, reread=reread))
            self._reporter.step(transfer.target, f"comparing {item.title} with the original")
            original, staged = fan_out.run(lambda call: self._agents.ask_node(*call).digest, requests)
            if original and original == staged:
                return item
            self._agents.ask_node(transfer.target, messages.Abort(volume=item.volume))
        raise errors.ConvergeError(
            f"the files of {item.title} on {transfer.target} differ from those on {transfer.source}",
            hint="stop whatever else writes to its directory, such as a hostPath, and move it again",
        )

    def _copy(self, transfer: Transfer, item: Item, *, reread: bool = False) -> records.Copy:
        self._reporter.step(transfer.source, f"copying {item.title}")
        request = messages.Backup(volume=item.volume, for_move=True, reread=reread)
        taken = self._agents.ask_node(transfer.source, request).copies
        if [copy.volume for copy in taken] != [item.volume]:
            raise errors.ConvergeError(f"{transfer.source} did not report a copy of {item.title}")
        return taken[0]

    def _stage(
        self, transfer: Transfer, item: Item, copy: records.Copy, *, preliminary: bool = False
    ) -> Item:
        self._reporter.step(transfer.target, f"fetching copy {copy.id[:8]} of {item.title}")
        expires = int(time.time()) + keys.GRANT_SECONDS
        request = messages.Stage(
            volume=item.volume,
            copy=copy,
            grant=keys.grant(volume_keys.read(self._state)[0], transfer.target, copy.volume, expires),
            size=quantity.value(records.claim_of(item.pv).size),
            preliminary=preliminary,
        )
        return msgspec.structs.replace(item, inode=self._agents.ask_node(transfer.target, request).inode)

    def _stop_writers(self, transfer: Transfer) -> None:
        source, pvs = transfer.source, [item.pv for item in transfer.items]
        report = functools.partial(self._reporter.step, source)

        def is_mounted() -> bool:
            return not set(self._agents.ask_node(source, messages.Inspect()).mounted).isdisjoint(
                transfer.volumes
            )

        for volume in transfer.volumes:
            self._agents.ask_node(source, messages.Hold(volume=volume))
        if not is_mounted():
            return
        self._call_api(lambda api: rebinding.stop_pods(api, pvs, report, force=self._force))
        wait = waiting.ProgressTimeout(_UNMOUNT_SECONDS, report=report, hint="see: kubeforge logs -u kubelet")
        while is_mounted():
            wait.sleep_sync(f"{transfer.titles} is still mounted")

    def _undo(self, record: Record) -> None:
        transfer = record.transfer
        if record.step != "copying":  # Once pods can write again, the staged files must never be switched to.
            self._write(msgspec.structs.replace(record, step="copying"))
        nodes = [transfer.target] if transfer.is_source_lost else [transfer.source, transfer.target]
        failed_nodes = set()
        for node in dict.fromkeys(filter(None, nodes)):
            try:
                for volume in transfer.volumes:
                    self._agents.ask_node(node, messages.Abort(volume=volume))
            except (agent_calls.Unreachable, agent_calls.Failed) as error:
                self._reporter.note(f"warning: {error}; when that is repaired, run: {RESUME}")
                failed_nodes.add(node)
        if transfer.source not in failed_nodes:
            self._delete_unwanted(record)
        self._write(None)

    # ---- switching

    def _activate(self, record: Record) -> None:
        target = record.transfer.target
        self._reporter.step(target, f"switching {record.transfer.titles}")
        for item in record.transfer.items:
            self._call_api(functools.partial(rebinding.select_node, pv=item.pv, node=target))
            if not record.transfer.uses_present_files:
                request = messages.Activate(volume=item.volume, inode=item.inode, suffix=record.suffix)
                try:
                    reply = self._agents.ask_node(target, request)
                except (agent_calls.Unreachable, agent_calls.Failed):
                    # One broken connection is no reason to give the target up.
                    reply = self._agents.ask_node(target, request)
                self._note_kept(target, reply.kept)

    def _rebind(self, record: Record, *, is_proven: bool = True) -> None:
        """The original is deleted only if it `is_proven` that the target has the files."""
        transfer = (record := self._refresh(record)).transfer
        source, target, pvs = transfer.source, transfer.target, [item.pv for item in transfer.items]
        if source != target:
            for pv in pvs:
                self._call_api(functools.partial(rebinding.replace_pv, pv=pv, node=target))
            has_source = bool(source and not transfer.is_source_lost and self._agents.inspect([source]))
            lost_nodes = [] if has_source else [source]
            for warning in self._call_api(
                lambda api: rebinding.delete_stranded_pods(api, pvs, target, lost_nodes)
            ):
                self._reporter.note(f"warning: {warning}")
            for volume in transfer.volumes if has_source else ():
                is_compared = transfer.is_move and is_proven and not transfer.uses_present_files
                request = messages.Retire(volume=volume, suffix=record.suffix, delete=is_compared)
                self._note_kept(source, self._agents.ask_node(source, request).kept)
        if is_proven:
            self._delete_unwanted(record)
        self._write(None)
        if is_proven:
            result = "Moved {} to {}." if transfer.is_move else "Restored {} on {}."
            self._reporter.note(result.format(transfer.titles, target))

    def _give_up_target(self, record: Record, error: errors.KubeforgeError) -> None:
        """The target fails during the switch. The source goes on, unless a PersistentVolume was touched."""
        transfer = record.transfer
        self._reporter.note(f"warning: the switch of {transfer.titles} cannot be finished: {error.message}")
        if transfer.source == transfer.target or all(map(self._is_untouched, transfer.items)):
            self._return_to_source(record)
            return
        self._rebind(record, is_proven=False)
        self._reporter.note(
            f"warning: if it is lost, run: kubeforge volumes restore --node {transfer.target}"
        )

    def _return_to_source(self, record: Record) -> None:
        transfer = record.transfer
        for item in transfer.items if transfer.source else ():
            self._call_api(functools.partial(rebinding.select_node, pv=item.pv, node=transfer.source))
        self._undo(record)

    def _is_untouched(self, item: Item) -> bool:
        pv = self._call_api(lambda api: rebinding.get_or_none(api, PERSISTENT_VOLUMES, item.volume)) or {}
        return (meta.uid_of(pv), meta.is_deleting(pv)) == (meta.uid_of(item.pv), meta.is_deleting(item.pv))

    def _note_kept(self, node: str, names: Sequence[str]) -> None:
        for name in names[:1]:
            path = f"{self._agents.inventory.settings.node_storage.path}/{name}"
            self._reporter.note(f"The previous files are kept on {node} in {path}, until you delete them.")


def require_finished_unless_api_is_down(state: states.ClusterState) -> None:
    """Raise errors.StateError during a transfer, unless the caller may be the repair that `resume` needs."""
    if journal.entries(state, journal.VOLUMES) and not journal.entries(state, journal.RESTORE):
        with contextlib.suppress(api_session.ApiError):
            api_session.run(state, lambda api: api.list(NODES), patience=api_session.Patience.BRIEF)
            journal.require_allowed(state, journal.WORKING_API)


def _switching(record: Record, items: Sequence[Item]) -> Record:
    transfer = msgspec.structs.replace(record.transfer, items=tuple(items))
    return msgspec.structs.replace(record, transfer=transfer, step="switching")


@contextlib.contextmanager
def _resumable() -> Iterator[None]:
    try:
        yield
    except errors.KubeforgeError as error:
        error.hint = f"no data was lost; continue with: {RESUME}"
        raise
