"""Records what the components do, controls their time, and detects when they have nothing left to do."""

import asyncio
import logging
import selectors
from collections.abc import Callable
from datetime import datetime
from typing import Any, Final

import msgspec

from control_plane.api import errors
from control_plane.client import rest
from control_plane.client.config import ClientConfig
from control_plane.dev.rehearsal import findings
from control_plane.lib.clock import FakeClock

_QUIET_SECONDS: Final = 0.05
_QUIET_PERIODS: Final = 3
_TRANSIENT_CODES: Final = (404, 409, 429)
REQUEST_SECONDS: Final = 300.0
"""A list can wait this long, because all components share one CPU."""


class StoppedClock(FakeClock):
    """A clock whose timers fire when it is advanced, while its date stays that of the snapshot.

    Controllers thus finish work that they delay or batch, but no deadline or TTL expires.
    """

    def __init__(self, now: datetime) -> None:
        super().__init__(now)
        self._snapshot_time = now

    def now(self) -> datetime:
        return self._snapshot_time


class IdleSelector(selectors.DefaultSelector):
    """Counts how often the event loop had nothing to run. Unlike a delay, this holds on a busy computer."""

    idle_count = 0

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        if timeout is None or timeout > 0:
            self.idle_count += 1
        return super().select(timeout)


class Activity(logging.Handler):
    """The requests of all clients. As a log handler, it also notes the crashes of reconcilers."""

    def __init__(self) -> None:
        super().__init__(logging.ERROR)
        self.started_request_count = self.finished_request_count = 0
        #: The method and component of each successful write in order, by the UID of the object.
        self.writes_by_uid: dict[str, list[tuple[str, str]]] = {}
        #: Writes that failed and never succeeded later: the error by component, method and path.
        self.rejected_writes: dict[tuple[str, str, str], str] = {}
        #: The controller, exception type and key of each crash.
        self.reconciler_crashes: set[tuple[str, str, str]] = set()
        #: The resource and name of the objects that the copy lacks.
        self.omitted_objects: set[tuple[str, str]] = set()

    def emit(self, record: logging.LogRecord) -> None:
        if record.name == "control_plane.client.controller" and record.exc_info:
            controller, key = record.args if isinstance(record.args, tuple) else ("", "")
            parts = key if isinstance(key, tuple) else (key,)
            name = "/".join(str(key_part) for key_part in parts if key_part)
            self.reconciler_crashes.add((str(controller), type(record.exc_info[1]).__name__, name))

    async def wait_until_idle(self, selector: IdleSelector, revision: Callable[[], int]) -> None:
        """Waits until no request is made, nothing is written and the event loop is idle."""
        idle_periods = 0
        while idle_periods < _QUIET_PERIODS:
            initial_state, idle_count = (self.finished_request_count, revision()), selector.idle_count
            await asyncio.sleep(_QUIET_SECONDS)
            is_unchanged = (
                initial_state == (self.started_request_count, revision()) and selector.idle_count > idle_count
            )
            idle_periods = idle_periods + 1 if is_unchanged else 0


class _Identity(msgspec.Struct):
    uid: str = ""


class _Response(msgspec.Struct):
    """An object, or the Status of a deletion."""

    metadata: _Identity | None = None
    details: _Identity | None = None


class RecordingClient(rest.Client):
    """An in-process client that records its requests. The writes of an empty ``actor`` are not recorded."""

    def __init__(self, actor: str, activity: Activity, dial: Callable[[asyncio.Protocol], None]) -> None:
        super().__init__(ClientConfig(server="https://127.0.0.1"), actor or "kubeforge-rehearsal", dial=dial)
        self._component_name, self._activity_log = actor, activity

    async def raw(self, method: str, path: str, **options: Any) -> bytes:
        activity, request = self._activity_log, (self._component_name, method, path)
        should_record = bool(self._component_name) and method != "GET"
        activity.started_request_count += 1
        options["timeout"] = REQUEST_SECONDS
        try:
            body = await super().raw(method, path, **options)
        except errors.StatusError as error:
            if error.code == 404 and tuple(path.split("/")[-2:]) in activity.omitted_objects:
                # Otherwise the garbage collector would delete the dependents of an owner that exists.
                raise rest.Unavailable(f"{path} is not in the copy") from error
            if should_record and error.code not in _TRANSIENT_CODES:
                activity.rejected_writes[request] = findings.describe_error(error)
            raise
        finally:
            activity.finished_request_count += 1
        if should_record:
            activity.rejected_writes.pop(request, None)
            response = msgspec.json.decode(body, type=_Response)
            for identity in filter(None, (response.metadata, response.details)):
                activity.writes_by_uid.setdefault(identity.uid, []).append((method, self._component_name))
        return body
