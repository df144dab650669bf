"""Leader election on a ``coordination.k8s.io/v1`` Lease, interoperable with client-go's.

The lease is renewed every ``retry_period``; a candidate takes over ``lease_duration`` after it last *saw* the
record change (its own clock, so skew between machines does not matter). Leadership that cannot be renewed
within ``renew_deadline`` is given up before another candidate may take it. On a clean stop the lease is
released, so that the next leader starts at once.

A process that was paused resumes its work before it notices that it has lost the lease. The client therefore
sends no writes once the lease has expired, counted from the start of the last successful renewal.

Source: k8s.io/client-go/tools/leaderelection.
"""

import asyncio
import contextlib
import logging
import math
import random
from collections.abc import Awaitable, Callable

import msgspec

from control_plane.api.errors import StatusError, is_conflict, is_not_found
from control_plane.api.meta import Object, format_micro_time
from control_plane.api.resources import LEASES
from control_plane.client import metrics
from control_plane.client.events import EventRecorder
from control_plane.client.rest import Client, Unavailable
from control_plane.lib import tasks
from control_plane.lib.clock import Clock, RealClock

log = logging.getLogger(__name__)


#: Seconds before the first retry while the API is unavailable. The delay doubles each time.
_INITIAL_RETRY_SECONDS = 0.1
_RELEASE_SECONDS = 2.0
_RELEASE_RETRY_SECONDS = 0.5
_LONG_LEASE_RELEASE_ATTEMPTS = 7


class LostLeadership(Exception):
    """The lease could not be renewed in time: the process must stop acting as leader."""


class LeaderElectionConfig(msgspec.Struct, frozen=True, kw_only=True):
    """The Lease and candidate identity, with upstream's default timings in seconds."""

    namespace: str = "kube-system"
    name: str
    identity: str
    lease_duration: float = 15.0
    renew_deadline: float = 10.0
    retry_period: float = 2.0
    #: The time between two successful renewals, if that is not ``retry_period``.
    renew_period: float | None = None


class LeaderElector:
    """Acquires and renews a Lease. ``run`` raises ``LostLeadership`` if it is lost."""

    def __init__(
        self,
        client: Client,
        config: LeaderElectionConfig,
        *,
        clock: Clock | None = None,
        recorder: EventRecorder | None = None,
    ) -> None:
        self._client = client
        self._config = config
        self._clock: Clock = clock or RealClock()
        self._recorder = recorder
        self._observed_lease_spec: Object = {}
        self._observed_at = 0.0
        self._lease: Object | None = None
        self._is_leader = False
        self._expires_at = math.inf
        metrics.IS_LEADER.labels(config.name).set(0)

    @property
    def is_leader(self) -> bool:
        return self._is_leader

    def _set_leader(self, is_leader: bool) -> None:
        self._is_leader = is_leader
        metrics.IS_LEADER.labels(self._config.name).set(is_leader)

    @property
    def leader_identity(self) -> str:
        """Identity of the present leader, as last seen."""
        return str(self._observed_lease_spec.get("holderIdentity") or "")

    def health_error(self, tolerated: float) -> str:
        """Returns a health error if this process still leads ``tolerated`` seconds after its lease
        expired.
        """
        elapsed = self._clock.monotonic() - self._observed_at
        if self.is_leader and elapsed > self._config.lease_duration + tolerated:
            return f"failed election to renew leadership on lease {self._config.name}"
        return ""

    async def run(self, work: Callable[[], Awaitable[None]]) -> None:
        """Waits to become leader, then runs ``work`` while the lease holds."""
        await self._acquire()
        self._client.write_block_reason = self._write_block_reason
        worker = tasks.start_awaited(f"leader-{self._config.name}", _run_work(work))
        renewal_task = tasks.start_awaited(f"renew-{self._config.name}", self._renew_until_lost())
        try:
            await asyncio.wait([worker, renewal_task], return_when=asyncio.FIRST_COMPLETED)
        finally:
            await tasks.stop(worker)
            await tasks.stop(renewal_task)
            self._expires_at = math.inf
            if self.is_leader:
                self._set_leader(False)
                await self._release()
        for task in (worker, renewal_task):
            if not task.cancelled() and (error := task.exception()) is not None:
                raise error

    def _write_block_reason(self, path: str) -> str:
        """A late renewal is safe, because it conflicts if another candidate has taken over."""
        config = self._config
        if self._clock.monotonic() <= self._expires_at or path == LEASES.path(config.namespace, config.name):
            return ""
        return f"the lease {config.name} has expired"

    async def _acquire(self) -> None:
        log.info("attempting to acquire leader lease %s/%s...", self._config.namespace, self._config.name)
        retry_delay = _INITIAL_RETRY_SECONDS
        while not await self._try_acquire_or_renew():
            pause_seconds = self._config.retry_period
            if self._lease is None:  # No Lease was seen: the API or the namespace is not up yet.
                pause_seconds, retry_delay = min(retry_delay, pause_seconds), retry_delay * 2
            await self._clock.sleep(pause_seconds * random.uniform(1.0, 1.2))
        self._set_leader(True)
        log.info("successfully acquired lease %s/%s", self._config.namespace, self._config.name)
        self._record_event("became leader")

    async def _renew_until_lost(self) -> None:
        while True:
            await self._clock.sleep(self._config.renew_period or self._config.retry_period)
            if not await self._renew():
                self._set_leader(False)
                self._record_event("stopped leading")
                raise LostLeadership(f"leader election lost: {self._config.name}")

    async def _renew(self) -> bool:
        """Tries until the renew deadline, which starts with the first attempt, or another leader is seen."""
        deadline = min(self._clock.monotonic() + self._config.renew_deadline, self._expires_at)
        while not await self._try_acquire_or_renew(deadline):
            if self.leader_identity != self._config.identity:
                return False
            await self._clock.sleep(
                max(0.0, min(self._config.retry_period, deadline - self._clock.monotonic()))
            )
            if self._clock.monotonic() >= deadline:
                return False
        return True

    async def _try_acquire_or_renew(self, deadline: float | None = None) -> bool:
        """One attempt to acquire or renew; False for held by another or unreachable."""
        limit = self._config.renew_deadline
        if deadline is not None:
            limit = max(0.1, min(limit, deadline - self._clock.monotonic()))
        start_time = self._clock.monotonic()
        try:
            async with asyncio.timeout(limit):
                is_acquired = await self._acquire_or_renew()
        except (StatusError, Unavailable, TimeoutError) as error:
            log.info("lease %s/%s: %s", self._config.namespace, self._config.name, error)
            self._lease = None
            return False
        if is_acquired:
            self._expires_at = start_time + self._config.lease_duration
        return is_acquired

    async def _acquire_or_renew(self) -> bool:
        config = self._config
        if not (self.is_leader and self._lease is not None):
            try:
                self._lease = await self._client.get(LEASES, config.name, config.namespace)
            except StatusError as error:
                if not is_not_found(error):
                    raise
                self._lease = None
        now = format_micro_time(self._clock.now())
        spec: Object = {
            "holderIdentity": config.identity,
            "leaseDurationSeconds": int(config.lease_duration),
            "acquireTime": now,
            "renewTime": now,
            "leaseTransitions": 0,
        }
        if self._lease is None:
            body: Object = {
                "apiVersion": "coordination.k8s.io/v1",
                "kind": "Lease",
                "metadata": {"name": config.name, "namespace": config.namespace},
                "spec": spec,
            }
            self._record_observed_lease(await self._client.create(LEASES, body))
            return True
        current_spec = self._lease.get("spec") or {}
        if current_spec != self._observed_lease_spec:
            self._record_observed_lease(self._lease)
        holder_identity = current_spec.get("holderIdentity") or ""
        if holder_identity == config.identity:
            spec["acquireTime"] = current_spec.get("acquireTime") or now
            spec["leaseTransitions"] = current_spec.get("leaseTransitions") or 0
        else:
            valid_for = float(current_spec.get("leaseDurationSeconds") or config.lease_duration)
            if holder_identity and self._clock.monotonic() < self._observed_at + valid_for:
                return False
            spec["leaseTransitions"] = int(current_spec.get("leaseTransitions") or 0) + 1
        self._record_observed_lease(await self._client.update(LEASES, {**self._lease, "spec": spec}))
        return True

    def _record_observed_lease(self, lease: Object) -> None:
        self._lease = lease
        self._observed_lease_spec = lease.get("spec") or {}
        self._observed_at = self._clock.monotonic()

    async def _release(self) -> None:
        """Gives the lease back, so that a successor need not wait for it to expire."""
        # The successor of a long Lease would wait for minutes, so it is worth outlasting a short outage.
        attempts = _LONG_LEASE_RELEASE_ATTEMPTS if self._config.renew_period else 1
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(_RELEASE_SECONDS + (attempts - 1) * _RELEASE_RETRY_SECONDS):
                for attempt in range(attempts):
                    if attempt:
                        await self._clock.sleep(_RELEASE_RETRY_SECONDS)
                    with contextlib.suppress(StatusError, Unavailable):
                        await self._clear_holder()
                        return

    async def _clear_holder(self) -> None:
        try:
            await self._read_and_clear_holder()
        except StatusError as error:
            if not is_conflict(error):
                raise
            # A cancelled renewal can still be applied after the read.
            await self._read_and_clear_holder()

    async def _read_and_clear_holder(self) -> None:
        """Reads the Lease again, because the last renewal may have failed or been cancelled."""
        lease = await self._client.get(LEASES, self._config.name, self._config.namespace)
        current_spec = lease.get("spec") or {}
        if current_spec.get("holderIdentity") != self._config.identity:
            return
        now = format_micro_time(self._clock.now())
        spec = {
            "holderIdentity": "",
            "leaseDurationSeconds": 1,
            "acquireTime": now,
            "renewTime": now,
            "leaseTransitions": current_spec.get("leaseTransitions") or 0,
        }
        await self._client.update(LEASES, {**lease, "spec": spec})

    def _record_event(self, action: str) -> None:
        if self._recorder is not None and self._lease is not None:
            self._recorder.event(
                {**self._lease, "apiVersion": "coordination.k8s.io/v1", "kind": "Lease"},
                "Normal",
                "LeaderElection",
                f"{self._config.identity} {action}",
            )


async def _run_work(leader_work: Callable[[], Awaitable[None]]) -> None:
    await leader_work()
