"""Holds the cluster lock on every control-plane machine for one command, and publishes the state.

Machines that are unreachable or do not exist yet are retried for as long as the command runs.
"""

import _thread
import contextlib
import datetime
import threading
import uuid
from collections.abc import Sequence
from types import TracebackType

import paramiko

from kubeforge import errors, fan_out
from kubeforge.inventory import model
from kubeforge.remote_state import archive, exchange, lock
from kubeforge.ssh import client as ssh
from kubeforge.ssh import sessions
from kubeforge.state import identity
from kubeforge.state import local as states


def _refuses_session(client: paramiko.SSHClient) -> bool:
    try:
        ssh.run(client, t"true", timeout=lock.RESPONSE_TIMEOUT_SECONDS)
    except (OSError, EOFError, paramiko.SSHException) as error:
        return isinstance(error, sessions.Refused)  # The next heartbeat notices a broken connection.
    return False


class _LockKeeper:
    """Keeps one machine's lock, whatever happens to the connection."""

    def __init__(self, session: Session, machine: model.Machine) -> None:
        self._session = session
        self.machine = machine
        self.ssh_client: paramiko.SSHClient | None = None
        self._machine_lock: lock.MachineLock | None = None
        self._connection_stack = contextlib.ExitStack()
        self._second_connection_stack = contextlib.ExitStack()
        self._allows_one_session = False
        self._stop_event = threading.Event()
        self._thread = threading.Thread(target=self._heartbeat_loop, name=f"lock {machine.name}", daemon=True)

    def try_acquire(self) -> None:
        """Take the lock if the machine answers.

        Raises: errors.StateError when somebody else has it.
        """
        try:
            client = self._connection_stack.enter_context(
                ssh.connect(self.machine, self._session.state.known_hosts)
            )
            self._machine_lock = lock.MachineLock(client, self.machine, self._session.lock_holder)
            self._allows_one_session = _refuses_session(client)
            self.ssh_client = client  # Another thread may use it from here on.
        except ssh.Unreachable, lock.LockLost:
            self._close_connection()

    def client_for_commands(self) -> paramiko.SSHClient | None:
        """Return the lock's connection, or a second one if the lock takes its only session.

        Raises: errors.StateError.
        """
        client = self.ssh_client
        if client is None or not self._allows_one_session:
            return client
        # It has no heartbeat, so it goes back to the pool, which checks it before it is reused.
        self._second_connection_stack.close()
        try:
            return self._second_connection_stack.enter_context(
                ssh.connect(self.machine, self._session.state.known_hosts)
            )
        except ssh.Unreachable as error:
            if not _refuses_session(client):
                return None  # The machine has gone down since the last heartbeat.
            raise errors.StateError(
                f"{self.machine.name}: sshd has MaxSessions 1, so sharing the state needs a second login, "
                f"which failed: {error.cause}",
                hint=error.hint,
            ) from error

    def start(self) -> None:
        self._thread.start()

    def _release_lock(self) -> None:
        if self._machine_lock is not None:
            self._machine_lock.release()
        self._close_connection()

    def _close_connection(self) -> None:
        self._machine_lock = self.ssh_client = None
        self._connection_stack.close()

    def _heartbeat_loop(self) -> None:
        while not self._stop_event.wait(lock.HEARTBEAT_SECONDS):
            try:
                if self._machine_lock is None:
                    self.try_acquire()
                else:
                    self._machine_lock.send_heartbeat()
            except lock.LockLost:
                self._close_connection()
            except errors.StateError as error:
                self._session.on_lock_lost(error)
                break
        self._release_lock()

    def stop(self) -> None:
        """Release the lock, without waiting for an unreachable machine."""
        self._stop_event.set()
        self._second_connection_stack.close()
        if self._thread.ident is None:
            self._release_lock()
        elif self._machine_lock is not None:
            self._thread.join(lock.RESPONSE_TIMEOUT_SECONDS)


class Session:
    """A context manager for the cluster lock. The state directory's lock must already be held."""

    def __init__(self, state: states.ClusterState, command: str, now: datetime.datetime) -> None:
        self.state = state
        self.fetched_newer_state = False
        """Whether a newer state was fetched after the inventory was loaded."""
        self.lock_holder = lock.Holder(
            who=identity.current_administrator(),
            since=now.astimezone(datetime.UTC).strftime("%Y-%m-%d %H:%M UTC"),
            what=command,
            run=str(uuid.uuid4()),
        )
        self._lock_keepers: dict[tuple[str, str], _LockKeeper] = {}
        self._lock_lost_error: errors.StateError | None = None

    def __enter__(self) -> Session:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.release_locks()
        if self._lock_lost_error is not None and isinstance(error, KeyboardInterrupt):
            raise self._lock_lost_error from error

    def release_locks(self, *names: str) -> None:
        """Release the lock on machines before they are shut down, or on all if none is named."""
        for key, lock_keeper in list(self._lock_keepers.items()):
            if not names or lock_keeper.machine.name in names:
                lock_keeper.stop()
                del self._lock_keepers[key]

    def on_lock_lost(self, error: errors.StateError) -> None:
        """Abort the run like Ctrl-C, because someone else took the lock while we were disconnected."""
        self._lock_lost_error = error
        _thread.interrupt_main()

    def acquire_locks(self, control_plane: Sequence[model.Machine]) -> None:
        """Acquire the lock on machines that are not yet part of the session.

        Raises: errors.StateError naming who has it.
        """
        new_keepers = [
            _LockKeeper(self, machine)
            for machine in sorted(control_plane, key=lambda machine: machine.name)
            if machine.address and (machine.name, machine.ssh_host) not in self._lock_keepers
        ]
        if not new_keepers:
            return
        for lock_keeper in new_keepers:
            self._lock_keepers[lock_keeper.machine.name, lock_keeper.machine.ssh_host] = lock_keeper
        # If two runs race, the one that locks the first machine wins.
        new_keepers[0].try_acquire()
        fan_out.run(_LockKeeper.try_acquire, new_keepers[1:])
        for lock_keeper in new_keepers:
            lock_keeper.start()

    def connections(self) -> list[exchange.Connection]:
        """Return the connections to the reachable machines, for use until the next call.

        Raises: errors.StateError.
        """
        return [
            exchange.Connection(lock_keeper.machine, client)
            for lock_keeper in self._lock_keepers.values()
            if (client := lock_keeper.client_for_commands()) is not None
        ]

    def publish(self, name: str, *, new: bool, force: bool = False) -> archive.Revision | None:
        """Push the state to the control plane. `new` includes machines that preflight found unclaimed.

        Raises: errors.StateError.
        """
        try:
            return exchange.publish_state(self.state, name, self.connections(), new=new, force=force)
        except ssh.Unreachable as error:
            raise errors.StateError(
                f"the state could not be copied to the control plane: {error}", hint=error.hint
            ) from error
