"""The settings, interface and errors that all log backends share."""

from collections.abc import Mapping, Sequence
from typing import Protocol

import msgspec

from control_plane.node.log_shipper import records


class Settings(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The contents of the ``--store-config`` file.

    ``labels`` are added to every line. ``pod_labels`` names the pod labels to add to a pod's lines.
    """

    store: str
    url: str
    username: str = ""
    password: str = ""
    token: str = ""
    ca: str = ""
    tenant: str = ""
    index: str = "logs-kubernetes-default"
    labels: Mapping[str, str] = {}
    pod_labels: tuple[str, ...] = ()


class Unavailable(Exception):
    """A temporary backend failure. ``after`` is the requested retry delay in seconds."""

    def __init__(self, reason: str, after: float = 0.0) -> None:
        super().__init__(reason)
        self.retry_after = after


class TooLarge(Exception):
    """The batch must be split into smaller ones."""


class Rejected(Exception):
    """The backend permanently rejected ``count`` lines and accepted the rest."""

    def __init__(self, count: int, reason: str) -> None:
        super().__init__(reason)
        self.line_count = count


class Backend(Protocol):
    """A log backend. ``send`` returns once the lines are accepted.

    Raises: Unavailable, TooLarge, Rejected.
    """

    async def send(self, batch: Sequence[records.Record]) -> None: ...

    async def close(self) -> None: ...
