"""A verb's hold on its cluster: the lock on every control-plane machine, and the state that lies there.

Machines that do not answer, or are not there yet, are asked again as long as the verb runs.
"""

from __future__ import annotations

import _thread
import contextlib
import datetime
import threading
import uuid
from collections.abc import Sequence
from concurrent import futures
from types import TracebackType

import paramiko

from kubeforge import errors
from kubeforge.inventory import model
from kubeforge.ssh import client as ssh
from kubeforge.state import identity
from kubeforge.state import local as states
from kubeforge.state.remote import archive, exchange, lock


class _Keeper:
    """Keeps one machine's lock, whatever happens to the connection."""

    def __init__(self, session: Session, machine: model.Machine) -> None:
        self._session = session
        self.machine = machine
        self.client: paramiko.SSHClient | None = None
        self._held: lock.Held | None = None
        self._connection = contextlib.ExitStack()
        self._ended = threading.Event()
        self._thread = threading.Thread(target=self._keep, name=f"lock {machine.name}", daemon=True)

    def take(self) -> None:
        """Take the lock if the machine answers.

        Raises: errors.StateError when somebody else has it.
        """
        try:
            self.client = self._connection.enter_context(
                ssh.connect(self.machine, self._session.state.known_hosts)
            )
            self._held = lock.Held(self.client, self.machine, self._session.holder)
        except (ssh.Unreachable, lock.Broken):
            self._drop()

    def start(self) -> None:
        self._thread.start()

    def _release(self) -> None:
        if self._held is not None:
            self._held.release()
        self._drop()

    def _drop(self) -> None:
        self._held = self.client = None
        self._connection.close()

    def _keep(self) -> None:
        while not self._ended.wait(lock.BEAT):
            try:
                if self._held is None:
                    self.take()
                else:
                    self._held.beat()
            except lock.Broken:
                self._drop()
            except errors.StateError as error:
                self._session.lost(error)
                break
        self._release()

    def end(self) -> None:
        """Give the lock free; a machine that does not answer is not waited for."""
        self._ended.set()
        if self._thread.ident is None:
            self._release()
        elif self._held is not None:
            self._thread.join(lock.ANSWER)


class Session:
    """To be used by `with`, while the state folder's own lock is held."""

    def __init__(self, state: states.ClusterState, what: str, now: datetime.datetime) -> None:
        self.state = state
        self.fetched = False
        """Whether the state is another one than the inventory was read with."""
        self.holder = lock.Holder(
            who=identity.operator(),
            since=now.astimezone(datetime.UTC).strftime("%Y-%m-%d %H:%M UTC"),
            what=what,
            run=str(uuid.uuid4()),
        )
        self._keepers: dict[tuple[str, str], _Keeper] = {}
        self._lost: errors.StateError | None = None

    def __enter__(self) -> Session:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.leave()
        if self._lost is not None and isinstance(error, KeyboardInterrupt):
            raise self._lost from error

    def leave(self, *names: str) -> None:
        """Give machines free before they are switched off; all of them without a name."""
        for key, keeper in list(self._keepers.items()):
            if not names or keeper.machine.name in names:
                keeper.end()
                del self._keepers[key]

    def lost(self, error: errors.StateError) -> None:
        """Somebody else took the lock while this computer could not be heard: end the run as Ctrl-C does."""
        self._lost = error
        _thread.interrupt_main()

    def join(self, control_plane: Sequence[model.Machine]) -> None:
        """Take the lock on machines that have not been asked yet.

        Raises: errors.StateError naming who has it.
        """
        new = [
            _Keeper(self, machine)
            for machine in sorted(control_plane, key=lambda one: one.name)
            if machine.address and (machine.name, machine.ssh_host) not in self._keepers
        ]
        if not new:
            return
        for keeper in new:
            self._keepers[keeper.machine.name, keeper.machine.ssh_host] = keeper
        # Of two that come at once, the one that gets the first machine has them all.
        new[0].take()
        with futures.ThreadPoolExecutor(max_workers=len(new)) as pool:
            list(pool.map(_Keeper.take, new[1:]))
        for keeper in new:
            keeper.start()

    def connections(self) -> list[exchange.Connection]:
        """The machines that answer."""
        return [
            exchange.Connection(keeper.machine, keeper.client)
            for keeper in self._keepers.values()
            if keeper.client is not None
        ]

    def publish(self, name: str, *, new: bool, force: bool = False) -> archive.Revision | None:
        """Put the state on the control plane; on machines that are `new` to it too, where preflight has found
        them to be nobody else's.

        Raises: errors.StateError.
        """
        try:
            return exchange.publish(self.state, name, self.connections(), new=new, force=force)
        except ssh.Unreachable as error:
            raise errors.StateError(
                f"the state could not be copied to the control plane: {error}", hint=error.hint
            ) from error
