"""The etcd v3 backend, with one transaction per write and one watch on the whole key space.

A write whose response was lost is sent again, and compare-and-swap ensures that it applies at most once. If
the second comparison fails, the key's history shows whether the first attempt can have caused that. Without a
change like ours, it is a conflict. With one, the outcome is unknown, because another client may have sent the
same bytes. A creation reads the history before it is sent again, since a deletion would let it apply twice.

Source: etcd.io/docs/v3.5/learning/api, k8s.io/apiserver/pkg/storage/etcd3.
"""

import functools
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from pathlib import Path
from typing import Any

from control_plane.api import errors
from control_plane.apiserver.storage import etcd_defragmentation, etcd_watch
from control_plane.apiserver.storage.etcd_leases import REUSE_SECONDS, Leases
from control_plane.apiserver.storage.etcd_members import (
    QUORUM_READ,
    TOTAL_TIMEOUT,
    Members,
    Rejected,
    Response,
)
from control_plane.apiserver.storage.interface import (
    PAGE_BYTES,
    BackendEvent,
    BackendPage,
    BackendUnavailable,
    Guard,
    GuardFailed,
    KeyExists,
    KeyValue,
    OutcomeUnknown,
    RevisionCompacted,
    RevisionMismatch,
    ValueTooLarge,
)
from control_plane.apiserver.storage.proto import etcd_pb2 as pb
from control_plane.lib import clock as clocks
from control_plane.lib.grpc.channel import client_context
from control_plane.lib.grpc.status import Code, MessageTooLarge

log = logging.getLogger(__name__)

_PING_SECONDS = 2.0
_LIST_SECONDS = 30.0
_COMPACTED = "required revision has been compacted"
_NO_LEASE = "requested lease not found"
_NO_SPACE = "mvcc: database space exceeded"
_TOO_LARGE = ("request is too large", "received message larger than max")


class LeaseNotFound(BackendUnavailable):
    """The lease expired or was lost in a restore."""


class EtcdBackend:
    """Implements ``Backend`` on etcd. The first endpoint is preferred, so list the local one first."""

    def __init__(
        self,
        endpoints: Sequence[str],
        *,
        cafile: str = "",
        certfile: str = "",
        keyfile: str = "",
        clock: clocks.Clock | None = None,
        lease_reuse_seconds: float = REUSE_SECONDS,
    ) -> None:
        if not endpoints:
            raise ValueError("no etcd servers are given")
        if bool(certfile) is not bool(keyfile):
            raise ValueError("an etcd client certificate and its key must be set together")
        tls = client_context(_read_optional_file(cafile), certfile, keyfile)
        self._members = Members([_normalize_endpoint(endpoint) for endpoint in endpoints], tls)
        #: The revision of this server's latest write, which can be ahead of the watch.
        self._acknowledged_revision = 0
        self._rejected_for_space = False
        self._recovery_pacer = etcd_defragmentation.RecoveryPacer(clock)
        self._lease_manager = Leases(
            self._members, clock or clocks.RealClock(), reuse_seconds=lease_reuse_seconds
        )

    async def start(self) -> None:
        await self._members.start()

    async def close(self) -> None:
        await self._members.close()

    # -- reads

    async def get(self, key: str) -> tuple[KeyValue | None, int]:
        response = await self._call("range", pb.RangeRequest(key=key.encode()))
        kvs = response.message.kvs
        return (_to_key_value(kvs[0]) if kvs else None), response.message.header.revision

    async def list(
        self, prefix: str, *, start: str = "", limit: int = 0, revision: int = 0, keys_only: bool = False
    ) -> BackendPage:
        request = pb.RangeRequest(
            key=max(start, prefix).encode(),
            range_end=_prefix_end(prefix),
            limit=limit,
            revision=revision,
            keys_only=keys_only,
        )
        while True:
            # etcd cannot limit a page in bytes, but a response announces its size before it is read.
            max_size = PAGE_BYTES if request.limit > 1 else 0
            try:
                response = await self._call(
                    "range", request, total_timeout=_LIST_SECONDS, patient=True, max_size=max_size
                )
                break
            except MessageTooLarge as error:
                request.limit = max(1, request.limit * PAGE_BYTES // (2 * error.size_bytes))
        message = response.message
        items = [_to_key_value(kv) for kv in message.kvs]
        return BackendPage(items, revision or message.header.revision, message.more)

    has_local_revision = False

    async def revision(self) -> int:
        return int((await self._call("range", QUORUM_READ)).message.header.revision)

    async def ping(self) -> None:
        await self._call("range", QUORUM_READ, total_timeout=_PING_SECONDS)

    async def db_size_bytes(self) -> int:
        response = await self._call("status", pb.StatusRequest(), total_timeout=_PING_SECONDS)
        return int(response.message.dbSize)

    def watch(self, start: int) -> AsyncIterator[Sequence[BackendEvent]]:
        return etcd_watch.watch(self._members, start, self._check_history_intact, announce_resume=True)

    async def _check_history_intact(self, start: int) -> None:
        """Checks that etcd's data has not been replaced by an older copy.

        Raises: RevisionCompacted.
        """
        highest_seen = max(start - 1, self._acknowledged_revision)
        revision = await self.revision()
        if revision < highest_seen:
            log.error(
                "etcd is at revision %d, %d was seen before: its data was replaced", revision, highest_seen
            )
            self._acknowledged_revision = revision
            raise RevisionCompacted(revision)

    # -- writes

    async def create(self, key: str, value: bytes, *, ttl: int = 0, guards: Sequence[Guard] = ()) -> int:
        response = await self._write(key, 0, value, ttl, guards)
        if response.message.succeeded:
            return self._record_acknowledged_revision(response)
        raise KeyExists(key) if _current_value_from_failed_txn(response) is not None else GuardFailed

    async def update(
        self, key: str, value: bytes, expected: int, *, ttl: int = 0, guards: Sequence[Guard] = ()
    ) -> int:
        response = await self._write(key, expected, value, ttl, guards)
        if response.message.succeeded:
            return self._record_acknowledged_revision(response)
        current_value = _current_value_from_failed_txn(response)
        if current_value is not None and current_value.revision == expected:
            raise GuardFailed
        raise RevisionMismatch(current_value)

    async def delete(self, key: str, expected: int) -> int:
        name = key.encode()
        request = pb.TxnRequest(
            compare=[_mod_revision_compare(name, expected)],
            success=[pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=name))],
            failure=[pb.RequestOp(request_range=pb.RangeRequest(key=name))],
        )
        response = await self._compare_and_swap(request, key, expected, None)
        if response.message.succeeded:
            return self._record_acknowledged_revision(response)
        raise RevisionMismatch(_current_value_from_failed_txn(response))

    def _record_acknowledged_revision(self, response: Response) -> int:
        revision = int(response.message.header.revision)
        self._acknowledged_revision = max(self._acknowledged_revision, revision)
        return revision

    async def compact(self, revision: int) -> None:
        await self._call(
            "compact", pb.CompactionRequest(revision=revision), total_timeout=_LIST_SECONDS, patient=True
        )

    async def reclaim_space(self) -> str:
        return await etcd_defragmentation.recover_space(self._members, self._recovery_pacer)

    def pop_out_of_space_flag(self) -> bool:
        rejected_for_space, self._rejected_for_space = self._rejected_for_space, False
        return rejected_for_space

    async def _write(
        self, key: str, expected_revision: int, value: bytes, ttl: int, revision_guards: Sequence[Guard]
    ) -> Response:
        """Puts ``value`` if the key's mod revision is ``expected_revision`` (0: there is no such key)."""
        name = key.encode()
        if not ttl:
            return await self._compare_and_swap(
                _build_put_txn(name, expected_revision, value, 0, revision_guards),
                key,
                expected_revision,
                value,
            )
        since_revision = self._members.revision
        try:
            request = _build_put_txn(
                name, expected_revision, value, await self._lease_manager.get(ttl), revision_guards
            )
            return await self._compare_and_swap(request, key, expected_revision, value)
        except LeaseNotFound:
            self._lease_manager.forget_lease(ttl)
        request = _build_put_txn(
            name, expected_revision, value, await self._lease_manager.get(ttl), revision_guards
        )
        await self._confirm_write_not_applied(
            key, expected_revision, value, since_revision or await self.revision()
        )
        return await self._compare_and_swap(request, key, expected_revision, value)

    async def _compare_and_swap(
        self, request: Any, key: str, expected_revision: int, value: bytes | None
    ) -> Response:
        """Runs a transaction that puts ``value``, or deletes the key for None.

        Raises: BackendUnavailable unless the response is certain to describe all attempts.
        """
        since_revision = self._members.revision or await self.revision()
        before_retry = (
            None
            if expected_revision
            else functools.partial(
                self._confirm_write_not_applied, key, expected_revision, value, since_revision
            )
        )
        response = await self._call("txn", request, before_retry=before_retry)
        if response.doubtful and not response.message.succeeded:
            await self._confirm_write_not_applied(key, expected_revision, value, since_revision)
        return response

    async def _confirm_write_not_applied(
        self, key: str, expected_revision: int, value: bytes | None, since_revision: int
    ) -> None:
        """Returns only if no attempt of a write has been applied after the revision ``since_revision``.

        Raises: OutcomeUnknown if the key has had such a change, or BackendUnavailable.
        """
        changes = await etcd_watch.key_changes_between(
            self._members, key, max(since_revision, expected_revision), await self.revision()
        )
        # A write that expects a revision can only be the first change after it.
        for change in changes[:1] if expected_revision else (change for change in changes if change.created):
            if value == (None if change.deleted else change.value):
                raise OutcomeUnknown(key, change.revision)

    async def _call(
        self,
        method: str,
        request: Any,
        *,
        total_timeout: float = TOTAL_TIMEOUT,
        patient: bool = False,
        max_size: int = 0,
        before_retry: Callable[[], Awaitable[None]] | None = None,
    ) -> Response:
        try:
            return await self._members.call(
                method,
                request,
                budget=total_timeout,
                patient=patient,
                max_size=max_size,
                before_retry=before_retry,
            )
        except Rejected as error:
            if error.code is Code.OUT_OF_RANGE and _COMPACTED in error.details:
                raise RevisionCompacted from error
            if _NO_LEASE in error.details:
                raise LeaseNotFound(f"etcd: {error.details}") from error
            self._rejected_for_space = self._rejected_for_space or _NO_SPACE in error.details
            if any(phrase in error.details for phrase in _TOO_LARGE):
                raise ValueTooLarge(500, "", error.details) from error
            if _NO_SPACE in error.details:
                raise errors.StatusError(500, "", error.details) from error
            raise BackendUnavailable(f"etcd: {error.details}") from error


def _normalize_endpoint(endpoint: str) -> str:
    return endpoint.strip().rstrip("/")


def _read_optional_file(path: str) -> bytes | None:
    return Path(path).read_bytes() if path else None


def _prefix_end(prefix: str) -> bytes:
    end = bytearray(prefix.encode())
    end[-1] += 1  # a prefix ends in "/"
    return bytes(end)


def _to_key_value(kv: Any) -> KeyValue:
    return KeyValue(kv.key.decode(), kv.value, kv.mod_revision, kv.create_revision)


def _current_value_from_failed_txn(response: Response) -> KeyValue | None:
    """What the failed Txn read."""
    kvs = response.message.responses[0].response_range.kvs
    return _to_key_value(kvs[0]) if kvs else None


def _mod_revision_compare(key: bytes, expected_revision: int) -> Any:
    return pb.Compare(key=key, target=pb.Compare.MOD, mod_revision=expected_revision)


def _build_put_txn(
    key: bytes, expected_revision: int, value: bytes, lease: int, revision_guards: Sequence[Guard]
) -> Any:
    """Builds a compare-and-swap in place, because nesting a finished message would copy the value."""
    request = pb.TxnRequest()
    compare, put_request = request.compare.add(), request.success.add().request_put
    compare.key, compare.target, compare.mod_revision = key, pb.Compare.MOD, expected_revision
    put_request.key, put_request.value, put_request.lease = key, value, lease
    for guard_key, revision in revision_guards:
        request.compare.add(
            key=guard_key.encode(), target=pb.Compare.MOD, result=pb.Compare.LESS, mod_revision=revision + 1
        )
    request.failure.add().request_range.key = key
    return request
