"""Graceful node shutdown, with a scripted logind on a private D-Bus."""

import asyncio
import contextlib
import json
import os
import select
import socket
import threading
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import jeepney
from jeepney.io.blocking import open_dbus_connection

from tests.parity.implementations import running_process
from tests.parity.kubelet.node import ROOT_DIRECTORY
from tests.parity.kubelet_node.session import Session

_SOCKET = Path("/run/dbus/system_bus_socket")
_BUS_CONFIG = f"""<busconfig>
  <listen>unix:path={_SOCKET}</listen>
  <auth>EXTERNAL</auth>
  <policy context="default"><allow own="*"/><allow send_destination="*"/><allow receive_sender="*"/></policy>
</busconfig>"""
_LOGIND = jeepney.DBusAddress("/org/freedesktop/login1", interface="org.freedesktop.login1.Manager")


class Logind:
    """Allows any delay, and hands out inhibitor locks."""

    def __init__(self) -> None:
        self.inhibit_arguments: tuple[str, ...] = ()
        self._locks: list[int] = []
        self._connection = open_dbus_connection(f"unix:path={_SOCKET}", enable_fds=True)
        self._connection.send_and_get_reply(jeepney.message_bus.RequestName("org.freedesktop.login1"))
        threading.Thread(target=self._serve, daemon=True).start()

    @property
    def is_inhibited(self) -> bool:
        """Whether a lock is held. Its pipe becomes readable when the holder closes it."""
        return len(select.select(self._locks, [], [], 0)[0]) < len(self._locks)

    def announce(self, is_shutting_down: bool) -> None:
        self._connection.send(jeepney.new_signal(_LOGIND, "PrepareForShutdown", "b", (is_shutting_down,)))

    def _serve(self) -> None:
        with contextlib.suppress(ConnectionError):  # The bus has stopped.
            while call := self._connection.receive():
                member = call.header.fields.get(jeepney.HeaderFields.member)
                if member == "Get":
                    self._connection.send(jeepney.new_method_return(call, "v", (("t", 3600 * 10**6),)))
                elif member == "Inhibit":
                    lock, holder = os.pipe()
                    self._connection.send(jeepney.new_method_return(call, "h", (holder,)))
                    os.close(holder)
                    self.inhibit_arguments = call.body
                    self._locks.append(lock)


@contextlib.asynccontextmanager
async def _running_logind(session: Session) -> AsyncIterator[Logind]:
    def is_listening() -> bool:
        with socket.socket(socket.AF_UNIX) as probe:
            return probe.connect_ex(str(_SOCKET)) == 0

    _SOCKET.parent.mkdir()
    (config := _SOCKET.with_name("bus.conf")).write_text(_BUS_CONFIG)
    with running_process(["dbus-daemon", "--nofork", f"--config-file={config}"], _SOCKET.with_name("log")):
        await session.until(is_listening)
        yield await asyncio.to_thread(Logind)


async def _shut_down(session: Session, pods: dict[str, dict[str, Any]], **settings: Any) -> None:
    async with _running_logind(session) as logind:
        await session.start_kubelet(**settings)
        await session.until(lambda: logind.is_inhibited)
        await session.record("lock", lambda: logind.inhibit_arguments, 0)
        for name, spec in pods.items():
            await session.create_pod(name, **spec)
        await session.until_started(*pods)
        session.runtime.exit_codes["clean/target"] = 0

        logind.announce(True)
        await session.until(lambda: not logind.is_inhibited)
        await session.record("pods", lambda: {name: session.status(name) for name in pods})
        await session.record("grace periods", lambda: session.runtime.stop_timeouts)
        priorities = [
            session.pod(key.partition("/")[0])["spec"]["priority"] for key in session.runtime.stop_timeouts
        ]
        await session.record("order", lambda: priorities, 0)
        await session.record("ready", lambda: session.condition("Ready"))
        state = ROOT_DIRECTORY / "graceful_node_shutdown_state"
        await session.record("state", lambda: sorted(json.loads(state.read_text())), 0)
        await session.run_pod("late", priorityClassName="system-node-critical")
        await session.record("late", lambda: session.status("late"))

        logind.announce(False)
        await session.until(lambda: session.condition("Ready").startswith("True"))
        await session.run_pod("after-cancellation")
        await session.record("after cancellation", lambda: session.status("after-cancellation"))


async def two_periods(session: Session) -> None:
    pods = {
        "critical": {"priorityClassName": "system-node-critical", "terminationGracePeriodSeconds": 600},
        "patient": {"terminationGracePeriodSeconds": 600},
        "quick": {"terminationGracePeriodSeconds": 5},
        "clean": {"restartPolicy": "Never"},
    }
    await _shut_down(session, pods, shutdownGracePeriod="100s", shutdownGracePeriodCriticalPods="40s")


async def periods_by_priority(session: Session) -> None:
    periods = [{"priority": p, "shutdownGracePeriodSeconds": s} for p, s in ((100, 50), (10, 40), (1000, 60))]
    pods = {f"priority-{p}": {"priority": p, "terminationGracePeriodSeconds": 600} for p in (5000, 999, -5)}
    await _shut_down(session, pods, shutdownGracePeriodByPodPriority=periods)
