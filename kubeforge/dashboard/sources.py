"""Tracks whether each source of the dashboard's data is current, and otherwise since when and why it is not.

A source is current only while it keeps being confirmed. So one that hangs goes out of date like one that
fails, and so does every source after the admin host has been asleep.
"""

import asyncio
import contextlib
import dataclasses
import time
from collections.abc import AsyncIterator, Iterable, Iterator, Mapping
from http import HTTPStatus
from typing import Any, Literal, override

import msgspec

from control_plane.api import errors as api_errors
from control_plane.api.resources import PODS, GroupVersionResource
from control_plane.client import config, rest
from kubeforge import api_lists, api_session, errors

WATCH_SECONDS = 10
"""How often a watch is renewed. Nothing else tells a quiet cluster from a dead connection."""
_SETTLE_SECONDS = 1.0
"""How long a new watch must last to count. One that starts too far back is accepted, and then fails."""
_FAILURES = (*api_session.FAILURES, errors.KubeforgeError, msgspec.DecodeError, OSError)

type State = Literal["loading", "stale", "unavailable", "forbidden"]


class Gap(msgspec.Struct, frozen=True, kw_only=True):
    """Sources that are not current for the same reason. `read` says whether they have older data."""

    sources: tuple[str, ...]
    subjects: tuple[str, ...]
    state: State
    read: bool
    since: float
    reason: str = ""


@dataclasses.dataclass
class Source:
    """`subject` names the data for the user. It is out of date `max_age` seconds after its last reading."""

    name: str
    subject: str
    max_age: float
    started_at: float = dataclasses.field(default_factory=time.time)
    read_at: float = 0.0
    error: Exception | None = None

    def confirm(self) -> None:
        self.read_at, self.error = time.time(), None

    @contextlib.contextmanager
    def reading(self) -> Iterator[None]:
        """Confirm the source after the block, or keep the block's failure instead of raising it."""
        try:
            yield
        except _FAILURES as error:
            self.error = error
        else:
            self.confirm()

    def gap(self, now: float, upstream: Source | None = None) -> Gap | None:
        """This source is no more current than its `upstream`, while that fails."""
        since, error = self.read_at or self.started_at, self.error
        if upstream and upstream.error:
            since, error = min(since, upstream.read_at or upstream.started_at), upstream.error
        state: State = "stale" if self.read_at else "unavailable"
        if error:
            reason = describe(error)
            if isinstance(error, api_errors.StatusError) and error.code == HTTPStatus.FORBIDDEN:
                state = "forbidden"
        elif now - since > self.max_age:
            reason = "There has been no response."
        elif self.read_at:
            return None
        else:
            state, reason = "loading", ""
        return Gap(
            sources=(self.name,),
            subjects=(self.subject,),
            state=state,
            read=bool(self.read_at),
            since=since,
            reason=reason,
        )


def describe(error: Exception) -> str:
    """Say why a source could not be read."""
    if isinstance(error, rest.Unavailable):
        return f"The API is unavailable: {api_session.failure_reason(error)}"
    if isinstance(error, api_errors.StatusError):
        return f"The API responds with {error.code}: {api_session.failure_reason(error)}"
    if isinstance(error, errors.KubeforgeError):
        return error.message + f" ({error.hint})" * bool(error.hint)
    return str(error)


def merge(gaps: Iterable[Gap | None]) -> list[Gap]:
    """Combine the gaps that have the same reason, from the earliest of their times."""
    merged: dict[tuple[State, bool, str], Gap] = {}
    for gap in filter(None, gaps):
        if (first := merged.setdefault(key := (gap.state, gap.read, gap.reason), gap)) is not gap:
            merged[key] = msgspec.structs.replace(
                first,
                sources=(*first.sources, *gap.sources),
                subjects=(*first.subjects, *gap.subjects),
                since=min(first.since, gap.since),
            )
    return list(merged.values())


class WatchClient(api_session.Client):
    """A client for informers, which reports how their lists and watches fare to each resource's source."""

    def __init__(self, settings: config.ClientConfig, sources: Mapping[GroupVersionResource, Source]) -> None:
        super().__init__(settings, api_session.Patience.BRIEF)
        self._sources = {resource.path(""): source for resource, source in sources.items()}

    @override
    async def list(
        self, resource: GroupVersionResource, namespace: str = "", **options: Any
    ) -> rest.ObjectList:
        source = self._sources[resource.path("")]
        decode = api_lists.without_managed_fields if resource is PODS else None
        try:
            page = await super().list(resource, namespace, decode_item=decode, **options)
        except api_session.FAILURES as error:
            source.error = error
            raise
        if not page.continue_token:
            source.confirm()
        return page

    @override
    async def watch(
        self, resource: GroupVersionResource, namespace: str = "", **options: Any
    ) -> AsyncIterator[rest.WatchEvent]:
        source = self._sources[resource.path("")]
        try:
            async for event in super().watch(resource, namespace, **options, timeout_seconds=WATCH_SECONDS):
                source.confirm()
                yield event
        except api_session.FAILURES as error:
            # A version that is too old is routine. The informer lists again, which tells more.
            if not (isinstance(error, api_errors.StatusError) and api_errors.is_gone(error)):
                source.error = error
            raise

    @override
    @contextlib.asynccontextmanager
    async def stream(self, path: str, params: rest.Parameters | None = None) -> AsyncIterator[Any]:
        async with super().stream(path, params) as response:
            with contextlib.ExitStack() as stack:
                if response.status == HTTPStatus.OK:
                    timer = asyncio.get_running_loop().call_later(
                        _SETTLE_SECONDS, self._sources[path].confirm
                    )
                    stack.callback(timer.cancel)
                yield response
