"""Bounds the memory that responses take while their clients read them slowly or not at all.

A connection or stream is recorded here only while it has a backlog, so fast clients cost nothing. Backlogs
add up by client, which the server names after authentication. A client that is over its share waits for its
own backlog, so it delays nobody else. Unnamed clients share one account. They never wait, because health
checks are among them: their connections that have not read for the longest time are closed instead.
"""

import asyncio
import logging
import math
from collections.abc import Callable
from typing import Final, Protocol

from control_plane.api import limits

log = logging.getLogger(__name__)

UNNAMED: Final = ""
_POLL_SECONDS: Final = 0.02
_LOG_INTERVAL: Final = 10.0
_MIN_HARD_LIMIT: Final = 8 * limits.MIB
#: So many backlogs of a client may have any size while they are being read, because one response can be huge.
_SPARED_BACKLOGS: Final = 16


class Backlog(Protocol):
    """A connection or an HTTP/2 stream. ``read_at`` is when its client last accepted data."""

    lost: bool
    read_at: float

    @property
    def held_bytes(self) -> int: ...

    def abort(self) -> None: ...


class _Account:
    __slots__ = ("backlogs", "estimate", "turn", "waiting")

    def __init__(self) -> None:
        self.backlogs: set[Backlog] = set()
        #: Bytes at the last count, plus those that were added since.
        self.estimate = 0
        self.turn = asyncio.Lock()
        self.waiting = 0


class UnsentOutput:
    """The backlogs of one server, which calls ``sweep`` once a second."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._logged_at = -math.inf
        #: The clients that have a backlog.
        self.accounts: dict[str, _Account] = {}

    def record(self, backlog: Backlog, client: str, size: int) -> bool:
        """Notes that ``size`` bytes were queued. Returns True if the writer should pause early.

        This may abort any of the client's backlogs, including the given one.
        """
        account = self.accounts.get(client) or self.accounts.setdefault(client, _Account())
        if backlog not in account.backlogs:
            account.backlogs.add(backlog)
            backlog.read_at = self._clock()
            size = backlog.held_bytes
        account.estimate += size
        share = self._share(client)
        # Requests that were already running can take a user over its share.
        limit = share if client == UNNAMED else max(2 * share, _MIN_HARD_LIMIT)
        if account.estimate > limit and len(account.backlogs) > _SPARED_BACKLOGS:
            # The margin keeps the next write from counting again.
            self._shed(client, account, limit - limit // 8, math.inf, _SPARED_BACKLOGS)
        return account.estimate > share // 2

    def is_full(self, client: str) -> bool:
        """Whether the client has to wait before more output is produced for it."""
        account = self.accounts.get(client)
        return account is not None and client != UNNAMED and account.estimate > self._share(client)

    async def wait(self, client: str) -> None:
        """Waits until the client has read enough, or until its unread responses were dropped."""
        if not self.is_full(client):
            return
        account = self.accounts[client]
        account.waiting += 1
        try:
            async with account.turn:
                while self.is_full(client):
                    self._shed_stalled(client, account)
                    if self.is_full(client):
                        await asyncio.sleep(_POLL_SECONDS)
        finally:
            account.waiting -= 1

    def sweep(self) -> None:
        for client, account in list(self.accounts.items()):
            self._shed_stalled(client, account)
            if not account.backlogs and not account.waiting:
                del self.accounts[client]

    def _share(self, client: str) -> int:
        if client == UNNAMED:
            return limits.ANONYMOUS_UNSENT_BYTES
        return min(limits.USER_UNSENT_BYTES, limits.UNSENT_BYTES // len(self.accounts))

    def _shed_stalled(self, client: str, account: _Account) -> None:
        self._shed(client, account, self._share(client), self._clock() - limits.STALLED_READER_SECONDS, 0)

    def _shed(self, client: str, account: _Account, limit: int, read_before: float, spared: int) -> None:
        """Counts the account, and aborts the stalest backlogs until it is within ``limit`` bytes."""
        sizes = {
            backlog: size for backlog in account.backlogs if not backlog.lost and (size := backlog.held_bytes)
        }
        account.backlogs, account.estimate = set(sizes), sum(sizes.values())
        if account.estimate <= limit or len(sizes) <= spared:
            return
        stalled = [backlog for backlog in sizes if backlog.read_at < read_before]
        if stalled and self._clock() - self._logged_at >= _LOG_INTERVAL:
            self._logged_at = self._clock()
            log.warning(
                "%s left %d MiB of responses unread, so the oldest of them are dropped",
                repr(client[:256]) if client else "Unidentified clients",
                account.estimate >> 20,
            )
        for backlog in sorted(stalled, key=lambda backlog: backlog.read_at):
            if account.estimate <= limit or len(account.backlogs) <= spared:
                break
            account.backlogs.discard(backlog)
            account.estimate -= sizes[backlog]
            backlog.abort()
