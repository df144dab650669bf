"""Lists the checks of the API server's ``/healthz``, ``/livez`` and ``/readyz``.

Controllers that run in the API server add theirs later.
"""

import asyncio
from collections.abc import Callable, Mapping

from control_plane.apiserver.endpoints import (
    health,
)
from control_plane.apiserver.storage.interface import Store
from control_plane.component_base.flags import Values


def build_health_checks(
    flag_values: Values,
    store: Store,
    *,
    startup_checks: Mapping[str, health.Check],
    workers: health.Check | None,
    filter_checks: Mapping[str, health.Check],
    is_stopping: Callable[[], bool],
) -> health.HealthChecks:
    """Returns the checks in the order in which the endpoints list them."""

    async def ping() -> None:
        """Succeeds whenever the server responds."""

    async def check_informers_synced() -> None:
        problem = store.not_ready_reason()
        if problem:
            raise RuntimeError(problem)

    async def check_not_stopping() -> None:
        if is_stopping():
            raise RuntimeError("process is shutting down")

    checks = health.HealthChecks(livez_grace=flag_values.get_duration_seconds("livez-grace-period"))
    checks.add("ping", ping)
    checks.add("log", ping)
    # Checks with the same timeout are shared, because each puts load on every etcd member.
    timeouts = {
        name: flag_values.get_duration_seconds(f"etcd-{name}check-timeout") for name in ("health", "ready")
    }
    etcd_checks = {seconds: _build_etcd_check(store, seconds) for seconds in timeouts.values()}
    checks.add("etcd", etcd_checks[timeouts["health"]])
    checks.add("etcd-readiness", etcd_checks[timeouts["ready"]], ready_only=True)
    checks.add("informer-sync", check_informers_synced, ready_only=True)
    for name in (
        "generic-apiserver-start-informers",
        "start-apiserver-admission-initializer",
        "start-service-ip-repair-controllers",
        "storage-readiness",
    ):
        checks.add(f"poststarthook/{name}", health.skip_after_first_success(check_informers_synced))
    for name, check in startup_checks.items():
        checks.add(name, check)
    if workers is not None:
        checks.add("workers", workers, ready_only=True)
    for name, check in filter_checks.items():
        checks.add(name, check)
    checks.add("shutdown", check_not_stopping, ready_only=True)
    return checks


def _build_etcd_check(store: Store, seconds: float) -> health.Check:
    async def check() -> None:
        async with asyncio.timeout(seconds):
            await store.ping()

    return health.cache_success(check, seconds / 2)
