"""Gives etcd's members their machines' new addresses. Every step can be repeated.

A member can take part as long as it reaches the leader, so the peer URLs are usually updated through the
quorum. If too many members have moved for one to form, the member with the newest data becomes a cluster of
one, and the others join it again. Each keeps a copy of its previous data.
"""

from collections.abc import Callable, Collection, Sequence
from typing import Any

from kubeforge import errors, fan_out, waiting
from kubeforge.converge import records
from kubeforge.inventory import model
from kubeforge.membership import etcd
from kubeforge.ssh import client as ssh
from kubeforge.state import local as states

type Progress = Callable[[str, str], None]
QUORUM_SECONDS = 30.0
"""How long the members get to elect a leader with their previous peer URLs."""
_START_SECONDS = 300.0
_CALL_SECONDS = 900.0
_RETRY = "correct that, and run kubeforge up again"


class Peers:
    """The reachable members of an etcd cluster that has `size` members in all. `holders` still have data."""

    def __init__(
        self,
        machines: Sequence[model.Machine],
        size: int,
        holders: Collection[str],
        state: states.ClusterState,
        progress: Progress,
    ) -> None:
        self._machines, self._state, self._progress = machines, state, progress
        self._majority = size // 2 + 1
        self._size, self._holders = size, holders

    def move(self, names: Collection[str], stop_api_servers: Callable[[], None]) -> bool:
        """Move the members `names`. Return False if etcd lacks a quorum for another reason.

        Raises: errors.VerifyError.
        """
        moved = [machine for machine in self._machines if machine.name in names]
        fan_out.run(self._configure, moved)
        if self._size == 1:
            self._step(self._machines[0], "start")
        voter = self._find_quorum(_START_SECONDS if self._size == 1 else QUORUM_SECONDS)
        if voter is None and (self._size == 1 or len(self._machines) - len(moved) >= self._majority):
            return False
        if voter is None:
            self._require_most_of_the_data()
            stop_api_servers()
            voter = self._form_cluster_of_one()
        voters = self._update_urls(voter)
        for machine in self._machines:
            if machine.name not in voters:
                self._rejoin(machine)
            self._step(machine, "start")
        return True

    def confirm(self) -> None:
        """Make sure that etcd has every member's address. Raises: errors.VerifyError."""
        if (voter := self._find_quorum(_START_SECONDS)) is None:
            raise errors.VerifyError(
                "etcd has no quorum, so it cannot record its members' new addresses",
                hint="see why with: kubeforge logs -u etcd; then run kubeforge up again",
            )
        self._update_urls(voter)

    def remove(self, names: Collection[str]) -> None:
        """Remove the members `names`, so that others can join. Raises: errors.VerifyError."""
        if not names or (voter := self._find_quorum(_START_SECONDS)) is None:
            return
        try:
            with ssh.connect(voter, self._state.known_hosts) as client:
                # Unhealthy members go first, because they raise the quorum that later removals need.
                for member in sorted(etcd.list_members(client, voter), key=lambda member: member.healthy):
                    if member.name in names:
                        self._progress(member.name, "leaving etcd")
                        etcd.remove(client, voter, member.name)
        except ssh.Unreachable as error:
            raise errors.VerifyError(f"no etcd member can be removed: {error}", hint=_RETRY) from error

    def _configure(self, machine: model.Machine) -> None:
        self._progress(machine.name, f"moving etcd to {machine.address}")
        self._step(machine, "configure", address=machine.address, files=self._certificates(machine))

    def _certificates(self, machine: model.Machine) -> dict[str, str]:
        directory = self._state.machines_dir / machine.name / "pki/etcd"
        return {path.name: path.read_text() for path in directory.iterdir() if path.name != "ca.key"}

    def _find_quorum(self, seconds: float) -> model.Machine | None:
        """Return a member that is part of a quorum, or None if there is none in time."""
        wait = waiting.ProgressTimeout(seconds, 1.0, report=lambda text: self._progress("", text))
        while True:
            replies = fan_out.run(lambda machine: self._step(machine, "probe"), self._machines)
            for machine, reply in zip(self._machines, replies, strict=True):
                if reply["has_quorum"]:
                    return machine
            try:
                wait.sleep_sync("waiting for etcd's quorum")
            except waiting.TimedOut:
                return None

    def _require_most_of_the_data(self) -> None:
        if len(self._holders) < self._majority:
            # The absent members may have newer data, or a separate quorum.
            raise errors.VerifyError(
                f"etcd has no quorum, because the inventory has only {len(self._holders)} of its "
                f"{self._size} members with their data",
                hint="put the other members back into the inventory and mount their disks, or if they are "
                "lost, run: kubeforge recover-etcd",
            )

    def _form_cluster_of_one(self) -> model.Machine:
        replies = fan_out.run(lambda machine: self._step(machine, "stop"), self._machines)
        # The certificates of the members that have not moved may have expired.
        fan_out.run(
            lambda item: self._step(item, "configure", files=self._certificates(item)), self._machines
        )
        newest, reply = max(zip(self._machines, replies, strict=True), key=lambda pair: pair[1]["commit"])
        self._progress(newest.name, "restarting etcd from this member's data, which is the newest")
        self._call(newest, "etcd_recover", {"data": reply["data"]})
        self._step(newest, "start")
        if self._find_quorum(_START_SECONDS) is None:
            raise errors.VerifyError(
                f"etcd on {newest.name} does not start at {newest.address}",
                hint=f"see why with: kubeforge logs -u etcd -m {newest.name}; then run kubeforge up again",
            )
        return newest

    def _update_urls(self, voter: model.Machine) -> list[str]:
        """Return the voting members. An update fails if it coincides with an election."""
        addresses = {machine.name: machine.address for machine in self._machines}
        wait = waiting.ProgressTimeout(QUORUM_SECONDS, 1.0, report=lambda text: self._progress("", text))
        while True:
            try:
                return list(self._step(voter, "update", addresses=addresses)["voters"])
            except errors.VerifyError as error:
                wait.sleep_sync("updating etcd's peer URLs", error=error)

    def _rejoin(self, machine: model.Machine) -> None:
        self._progress(machine.name, "joining etcd again")
        params = {
            "name": machine.name,
            "members": [{"name": peer.name, "address": peer.address} for peer in self._machines],
            "data": self._step(machine, "stop")["data"],
            "owner": "etcd",
            "client_port": 2379,
            "peer_port": 2380,
            "cluster_exists": True,
        }
        self._call(machine, "etcd_member", params)

    def _step(self, machine: model.Machine, operation: str, **params: Any) -> dict[str, Any]:
        return self._call(machine, "etcd_peers", {"operation": operation, **params})

    def _call(self, machine: model.Machine, program: str, params: dict[str, Any]) -> dict[str, Any]:
        try:
            reply = records.call_program(machine, self._state.known_hosts, program, params, _CALL_SECONDS)
        except ssh.Unreachable as error:
            raise errors.VerifyError(f"etcd cannot get its new addresses: {error}", hint=_RETRY) from error
        if reply.get("failed"):
            raise errors.VerifyError(
                f"etcd cannot get its new addresses: {machine.name}: {reply['msg']}", hint=_RETRY
            )
        return reply
