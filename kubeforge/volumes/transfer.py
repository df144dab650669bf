"""Carries out a move or a restore, so that an interruption at any point loses nothing.

`transfer_record` describes the steps.
"""

import contextlib
import datetime
import functools
import time
from collections.abc import Awaitable, Callable, Sequence
from typing import Literal

import msgspec

from control_plane.api import meta, quantity
from control_plane.api.resources import NODES, PERSISTENT_VOLUMES
from control_plane.client import rest
from control_plane.lib.volume_copies import keys, messages, records
from kubeforge import api_session, errors, fan_out, progress, waiting
from kubeforge.state import journal, volume_keys
from kubeforge.state import local as states
from kubeforge.volumes import agents as agent_calls
from kubeforge.volumes import deletion, disruption, opted_out, rebinding, selection, transfer_record
from kubeforge.volumes.planning import Item, Transfer
from kubeforge.volumes.transfer_record import Record
from kubeforge.workloads import recovery

RESUME = transfer_record.RESUME
_UNCHANGED = "no volume was changed; correct that, and run the command again"
_UNMOUNT_SECONDS = 120.0
type _Mode = Literal["beside", "check", "replace"]


class Runner:
    """Runs transfers while the caller holds the cluster's lock. Methods raise errors.KubeforgeError."""

    def __init__(
        self,
        agents: agent_calls.Agents,
        reporter: progress.Reporter,
        downtime: recovery.Downtime | None = None,
    ) -> None:
        self._agents, self._state, self._reporter, self._downtime = agents, agents.state, reporter, downtime

    def run_all(self, transfers: Sequence[Transfer], now: Callable[[], datetime.datetime]) -> None:
        """Run the transfers in turn. One that fails and is undone does not keep the others from running."""
        failures, hint = list[str](), "correct that, and run the command again for these volumes"
        for number, transfer in enumerate(transfers, 1):
            try:
                self.run(transfer if transfer.source else selection.create_pvc(self._agents, transfer), now())
            except errors.KubeforgeError as error:
                if len(transfers) == 1:
                    raise
                if isinstance(error, disruption.NotRecovered):
                    failures += (
                        error.message,
                        *(f"{later.titles} was not started" for later in transfers[number:]),
                    )
                    hint = error.hint
                    break
                if not transfer_record.read(self._state):
                    advice = "" if error.hint in ("", _UNCHANGED) else f" ({error.hint})"
                    failures.append(f"{transfer.titles} is unchanged: {error.message}{advice}")
                    continue
                failures.append(f"the work on {transfer.titles} is unfinished: {error.message}")
                failures += (f"{later.titles} was not started" for later in transfers[number:])
                hint = f"run {RESUME}, and then this command for the remaining volumes"
                break
        if failures:
            raise errors.ConvergeError("\n".join(failures), hint=hint)

    def run(self, transfer: Transfer, now: datetime.datetime) -> None:
        unwanted = opted_out.find_unwanted(self._agents, transfer, self._reporter.note)
        suffix = f"{now:%Y%m%d-%H%M%S}-{now.microsecond // 1000:03}"
        record = Record(transfer=transfer, step="copying", suffix=suffix, unwanted=unwanted)
        try:
            self._write(record)
            items = self._stage_early(transfer)
            if transfer.source and not transfer.is_source_lost:
                record = msgspec.structs.replace(record, evicted=self._stop_writers(transfer))
            if transfer.is_move and not transfer.uses_present_files:
                items = [self._copy_the_rest(transfer, item) for item in items]
            self._require_still_lost(transfer)
            items = [self._with_current_pv(item) for item in items]
        except (errors.KubeforgeError, KeyboardInterrupt) as error:
            self._undo(record)
            if isinstance(error, errors.KubeforgeError):
                error.hint = error.hint or _UNCHANGED
            raise
        record = transfer_record.switching(record, items)
        if transfer.deletes_present_files:
            record = self._replace_files(record)
        with transfer_record.resumable(self._state):
            self._write(record)
            self._activate(record)
            self._rebind(record)

    def settle(self) -> Transfer | None:
        """Undo or finish what an interrupted run has left. Return the transfer if it was finished."""
        if (record := transfer_record.read(self._state)) is None:
            self._write(None)
            return None
        transfer = record.transfer
        if record.step == "copying":
            self._undo(record)
            self._reporter.note(f"The interrupted work on {transfer.titles} was undone.")
            return None
        if record.step == "replacing":
            try:
                self._write(record := self._replace_files(record))
            except (agent_calls.Unreachable, agent_calls.Failed) as error:
                self._give_up_target(record, error)
        with transfer_record.resumable(self._state):
            if record.step == "recovering":
                self._finish(record)
                return transfer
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

        Return the nodes that cannot be inspected.
        """
        disks = self._agents.inspect(self._agents.nodes, skips_failures=True)
        for node, disk in disks.items():
            for volume in disk.unfinished:
                self._agents.ask_node(node, messages.Abort(volume=volume))
                self._reporter.note(f"The interrupted work on {volume} on {node} was undone.")
        return sorted(set(self._agents.nodes) - disks.keys())

    # ---- the record

    def _write(self, record: Record | None) -> None:
        transfer_record.write(self._state, record)

    def _call_api[ResultT](self, work: Callable[[rest.Client], Awaitable[ResultT]]) -> ResultT:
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
        if (refreshed := transfer_record.switching(record, items)) != record:
            self._write(refreshed)
        return refreshed

    def _node(self, name: str) -> meta.Object | None:
        return self._call_api(lambda api: rebinding.get_or_none(api, NODES, name))

    def _is_source_back(self, transfer: Transfer) -> bool:
        """A lost source is not held, so its pods write again as soon as it returns."""
        if not transfer.is_source_lost:
            return False
        is_reachable = bool(self._agents.inspect([transfer.source], skips_failures=True))
        node = self._node(transfer.source)
        return node is not None and (is_reachable or meta.is_condition_true(node, "Ready"))

    def _require_still_lost(self, transfer: Transfer) -> None:
        if self._is_source_back(transfer):
            raise errors.MachineError(
                [f"{transfer.source} is back, and may have newer files of {transfer.titles}"],
                hint="no volume was changed; see: kubeforge volumes list",
            )

    def _delete_unwanted(self, record: Record) -> None:
        items = [item for item in record.transfer.items if item.volume in record.unwanted]
        opted_out.delete_unwanted(self._agents, items, self._reporter.note)

    # ---- copying

    def _stage_early(self, transfer: Transfer) -> list[Item]:
        """Do what is possible while the pods still run."""
        if transfer.uses_present_files:
            return list(transfer.items)
        mode: _Mode = "check" if transfer.deletes_present_files else "beside"
        return [
            self._stage(transfer, item, item.copy or self._copy(transfer, item), mode, is_early=True)
            for item in transfer.items
        ]

    def _replace_files(self, record: Record) -> Record:
        """Return the record of the next step."""
        transfer = record.transfer
        try:
            self._write(msgspec.structs.replace(record, step="replacing"))
            items = [
                self._stage(transfer, item, item.copy, "replace") for item in transfer.items if item.copy
            ]
        except errors.KubeforgeError as error:
            error.hint = (
                f"the present files may be deleted already; correct that, and continue with: {RESUME}"
            )
            raise
        return transfer_record.switching(record, items)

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
        self,
        transfer: Transfer,
        item: Item,
        copy: records.Copy,
        mode: _Mode = "beside",
        *,
        is_early: bool = False,
    ) -> Item:
        verb = "checking" if mode == "check" else "fetching"
        self._reporter.step(transfer.target, f"{verb} copy {copy.id[:8]} of {item.title}")
        expires = int(time.time()) + keys.GRANT_SECONDS
        request = messages.Stage(
            volume=item.volume,
            copy=copy,
            grant=keys.grant(volume_keys.read(self._state)[0], transfer.target, copy.volume, expires),
            size=quantity.value(records.claim_of(item.pv).size),
            urgent=transfer.is_move and not is_early,
            mode=mode,
        )
        return msgspec.structs.replace(item, inode=self._agents.ask_node(transfer.target, request).inode)

    def _stop_writers(self, transfer: Transfer) -> tuple[str, ...]:
        """Return the UIDs of the workloads that have to recover."""
        source = transfer.source
        report = functools.partial(self._reporter.step, source)

        def is_mounted() -> bool:
            return not set(self._agents.ask_node(source, messages.Inspect()).mounted).isdisjoint(
                transfer.volumes
            )

        for volume in transfer.volumes:
            self._agents.ask_node(source, messages.Hold(volume=volume))
        was_mounted = is_mounted()
        evicted = self._call_api(
            lambda api: disruption.stop_pods(api, transfer, self._downtime, report, is_mounted=was_mounted)
        )
        wait = waiting.ProgressTimeout(_UNMOUNT_SECONDS, report=report, hint="see: kubeforge logs -u kubelet")
        while was_mounted and is_mounted():
            wait.sleep_sync(f"{transfer.titles} is still mounted")
        return evicted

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
                except agent_calls.Unreachable, agent_calls.Failed:
                    # One broken connection is no reason to give the target up.
                    reply = self._agents.ask_node(target, request)
                self._note_kept(target, reply.kept)
            if item.copy and item.copy.volume != item.volume and record.transfer.source:
                origin = {rebinding.RESTORED_FROM: item.copy.volume}
                self._call_api(functools.partial(rebinding.annotate_pvc, pv=item.pv, annotations=origin))

    def _rebind(self, record: Record, *, is_proven: bool = True) -> None:
        """The original is deleted only if it `is_proven` that the target has the files."""
        transfer = (record := self._refresh(record)).transfer
        source, target, pvs = transfer.source, transfer.target, [item.pv for item in transfer.items]
        if source != target:
            for pv in pvs:
                self._call_api(functools.partial(rebinding.replace_pv, pv=pv, node=target))
            has_source = bool(source and not transfer.is_source_lost)
            has_source = has_source and bool(self._agents.inspect([source], skips_failures=True))
            # Without a kubelet, nothing would ever confirm that a pod is gone.
            lost_nodes = (
                [] if has_source and meta.is_condition_true(self._node(source) or {}, "Ready") else [source]
            )
            for warning in self._call_api(
                lambda api: rebinding.delete_stranded_pods(api, pvs, target, lost_nodes)
            ):
                self._reporter.note(f"warning: {warning}")
            for volume in transfer.volumes if has_source else ():
                is_compared = transfer.is_move and is_proven and not transfer.uses_present_files
                try:
                    reply = deletion.retire(
                        self._agents, source, volume, record.suffix, is_compared=is_compared
                    )
                    self._note_kept(source, reply.kept)
                except (agent_calls.Unreachable, agent_calls.Failed) as error:
                    # Unfinished work would let the old node prevent its own removal.
                    self._reporter.note(f"warning: {error}; it keeps the old files of {volume}")
        if not is_proven:
            return self._write(None)
        self._delete_unwanted(record)
        if record.evicted:
            self._write(msgspec.structs.replace(record, step="recovering"))
        return self._finish(record)

    def _finish(self, record: Record) -> None:
        transfer, report = record.transfer, functools.partial(self._reporter.step, record.transfer.target)
        try:
            if record.evicted:
                self._call_api(lambda api: disruption.await_recovery(api, transfer, record.evicted, report))
        except disruption.NotRecovered as error:
            if not self._downtime:
                self._write(None)
                raise
            self._reporter.note(f"warning: {error.message}")
        self._write(None)
        result = "Moved {} to {}." if transfer.is_move else "Restored {} on {}."
        self._reporter.note(result.format(transfer.titles, transfer.target))

    def _give_up_target(self, record: Record, error: errors.KubeforgeError) -> None:
        """The target fails during the switch. The source goes on, unless a PersistentVolume was touched."""
        transfer = record.transfer
        if transfer.deletes_present_files:
            self._undo(record)  # Otherwise no other copy or node could ever be chosen.
            raise errors.ConvergeError(
                error.message, hint=f"{transfer.titles} may have no files now; restore it again"
            ) from error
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
