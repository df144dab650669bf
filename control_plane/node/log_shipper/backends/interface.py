"""What every store does."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Protocol

import msgspec

from control_plane.node.log_shipper import records


class Settings(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The file that ``--store-config`` names.

    ``labels`` go with every line, ``pod_labels`` are names of labels that go with those of their pods.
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
    """The store did not take the batch and may do so later; ``after`` are the seconds that it asks for."""

    def __init__(self, reason: str, after: float = 0.0) -> None:
        super().__init__(reason)
        self.after = after


class TooLarge(Exception):
    """The batch has to come in smaller ones."""


class Refused(Exception):
    """The store will never take ``count`` of the lines; it has the others."""

    def __init__(self, count: int, reason: str) -> None:
        super().__init__(reason)
        self.count = count


class Store(Protocol):
    """Returns once the store has the lines.

    Raises: Unavailable, TooLarge, Refused.
    """

    async def send(self, batch: Sequence[records.Record]) -> None: ...

    async def close(self) -> None: ...
