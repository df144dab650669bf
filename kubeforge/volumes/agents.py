"""Sends requests to volume-backup and volume-store over SSH. A reply describes only its own machine."""

from collections.abc import Collection, Iterable

import msgspec

from control_plane.lib.s3 import bucket
from control_plane.lib.volume_copies import messages, records
from kubeforge import errors, fan_out
from kubeforge.inventory import members, model
from kubeforge.providers import provisioning
from kubeforge.ssh import client as ssh
from kubeforge.ssh import shell
from kubeforge.state import local as states

_PROGRAMS = "/opt/kubeforge/venv/bin"
_TRANSFER_SECONDS = 6 * 3600.0
"""`ssh.run` allows five times as long in all. restic itself is stopped earlier if it makes no progress."""
_BRIEF_REQUESTS = (messages.Inspect, messages.ListCopies, messages.Abort, messages.Activate, messages.Retire)  # noqa: TID251
"""A node that never answers these would keep a transfer unfinished, and so put off its own removal."""
MAX_DIRECTORIES = 10_000
"""Of each kind, in one node's reply."""


class Unreachable(errors.MachineError):
    """The machine cannot be reached, or is not in the inventory."""


class Failed(errors.ConvergeError):
    """The machine could not carry out the request."""


def _invalid(name: str, program: str, reason: str) -> Failed:
    return Failed(f"{name}: the reply of {program} is invalid: {reason}")


class Agents:
    """Methods raise `Unreachable` and `Failed`.

    `leaving` has the members that are no longer in the inventory, unless their address is another's by now.
    """

    def __init__(self, inventory: model.Inventory, state: states.ClusterState) -> None:
        self.inventory, self.state = provisioning.with_connections(inventory, state), state
        addresses = {machine.address for machine in self.inventory.machines}
        self.leaving = {
            name: members.to_machine(member, self.inventory)
            for name, member in members.read(state).items()
            if not self.inventory.find_machine(name) and member.address not in addresses
        }

    @property
    def nodes(self) -> list[str]:
        return [*(machine.name for machine in self.inventory.cluster), *self.leaving]

    @property
    def stores(self) -> list[str]:
        """The control-plane machines, in the order in which the nodes try them, and then the leaving ones."""
        leaving = (name for name, machine in self.leaving.items() if "control_plane" in machine.groups)
        return [*(machine.name for machine in self.inventory.control_plane), *leaving]

    @property
    def has_shared_target(self) -> bool:
        """Whether all control-plane machines are known to have the same copies."""
        return self.inventory.settings.backup.target.startswith(bucket.SCHEME)

    def ask_node(self, node: str, request: messages.NodeRequest) -> messages.Reply:
        reply = self._ask(node, "volume-backup", request)
        asked_for = request.volume if isinstance(request, messages.Backup) else ""
        if any((copy.volume, copy.node) != (asked_for, node) for copy in reply.copies):
            raise _invalid(node, "volume-backup", "it has a copy that it was not asked for")
        lists = (reply.volumes, reply.mounted, reply.unfinished, reply.kept, reply.warnings, reply.copies)
        if max(map(len, lists)) > MAX_DIRECTORIES or reply.inode >> 64:
            raise _invalid(node, "volume-backup", f"it has over {MAX_DIRECTORIES} entries, or a false inode")
        return reply

    def ask_store(self, machine: str, request: messages.StoreRequest) -> messages.Reply:
        return self._ask(machine, "volume-store", request)

    def ask_stores(
        self, request: messages.ListCopies, down: Collection[str] = ()
    ) -> tuple[dict[str, messages.Reply], dict[str, errors.KubeforgeError]]:
        """Return the replies that together cover the target, and the errors of the machines that leave a gap.

        Machines that are known to be `down` are not asked.
        """
        names = [name for name in self.stores if name not in down]
        replies = dict[str, messages.Reply]()
        failures: dict[str, errors.KubeforgeError] = {
            name: Unreachable([f"{name} cannot be reached"]) for name in self.stores if name in down
        }
        for group in ([name] for name in names) if self.has_shared_target else [names]:
            for outcome in fan_out.outcomes(
                lambda name: self.ask_store(name, request),
                group,
                expected=(Unreachable, Failed),
                read_only=True,
            ):
                if outcome.error:
                    failures[outcome.item] = outcome.error
                else:
                    replies[outcome.item] = outcome.result()
            if replies and self.has_shared_target:
                return replies, {}
        return replies, failures

    def inspect(
        self, nodes: Iterable[str], measure: Iterable[str] = (), *, skips_failures: bool = False
    ) -> dict[str, messages.Reply]:
        """Return the replies of the nodes that can be reached."""
        request = messages.Inspect(measure=tuple(measure))
        outcomes = fan_out.outcomes(
            lambda node: self.ask_node(node, request),
            sorted(set(nodes)),
            expected=(Unreachable, Failed) if skips_failures else Unreachable,
            read_only=True,
        )
        return {outcome.item: outcome.result() for outcome in outcomes if not outcome.error}

    def run_script(
        self, name: str, script: shell.Script, stdin: str, seconds: float = ssh.SCRIPT_TIMEOUT_SECONDS
    ) -> str:
        if (machine := self.inventory.find_machine(name) or self.leaving.get(name)) is None:
            raise Unreachable([f"{name} is not in the inventory"])
        try:
            with ssh.connect(machine, self.state.known_hosts) as client:
                return ssh.run_as_root(client, machine, script, stdin, timeout=seconds)
        except ssh.ScriptFailed as error:
            raise Failed(str(error), hint="if backup.volumes is new, run kubeforge up first") from error
        except ssh.Unreachable as error:
            raise Unreachable([str(error)], hint=error.hint) from error

    def _ask(self, name: str, program: str, request: msgspec.Struct) -> messages.Reply:
        seconds = ssh.SCRIPT_TIMEOUT_SECONDS if isinstance(request, _BRIEF_REQUESTS) else _TRANSFER_SECONDS
        script = t"exec {_PROGRAMS}/{program} --request"
        text = self.run_script(name, script, msgspec.json.encode(request).decode(), seconds)
        try:
            reply = records.decode(text, messages.Reply)
        except msgspec.DecodeError as error:
            raise _invalid(name, program, str(error)[: records.MAX_TEXT]) from error
        if reply.error:
            raise Failed(f"{name}: {reply.error}")
        return reply
