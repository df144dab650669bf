"""Everything that a chaos run records. Times are seconds on this computer's clock."""

from typing import Any, Literal

import msgspec

#: ``rejected`` certainly had no effect. ``unknown`` may have had one, or may still have one later.
type Outcome = Literal["ok", "conflict", "not-found", "rejected", "unknown"]


class Operation(msgspec.Struct, kw_only=True):
    """One request. ``expected`` is its precondition's resourceVersion, and ``version`` the response's."""

    resource: str
    key: str
    verb: str
    server: str = ""
    start: float
    end: float
    outcome: Outcome
    value: str = ""
    expected: int = 0
    version: int = 0


class Event(msgspec.Struct):
    """A watch event. ``fields`` has the parts of the object that the checks need."""

    type: str
    name: str
    version: int
    fields: dict[str, Any] = {}
    time: float = 0.0


class Stream(msgspec.Struct, kw_only=True):
    """One watch request. ``listed`` is set if it started from a list instead of resuming another stream."""

    resource: str
    server: str = ""
    version: int
    start: float = 0.0
    end: float = 0.0
    listed: list[Event] | None = None
    events: list[Event] = []


class Fault(msgspec.Struct, kw_only=True):
    name: str
    target: str = ""
    start: float
    end: float
    keeps_majority: bool = True


class ControllerWrite(msgspec.Struct):
    """A successful write from the audit log. The credential identifies the process that sent it."""

    time: float
    user: str
    credential: str


class History(msgspec.Struct, kw_only=True):
    operations: list[Operation] = []
    #: The consecutive streams of each watching client.
    watchers: list[list[Stream]] = []
    faults: list[Fault] = []
    controller_writes: list[ControllerWrite] = []
    #: What did not recover after the last fault.
    unrecovered: list[str] = []
    start: float = 0.0
    end: float = 0.0
