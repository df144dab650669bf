"""/livez checks during startup, and their metrics."""

from typing import Any, cast

import pytest

from control_plane.apiserver import http
from control_plane.apiserver.endpoints import health

_REQUEST = cast(http.Request, None)


async def _failing_check() -> None:
    raise RuntimeError("not finished")


async def _passing_check() -> None: ...


async def _probe_status(checks: health.HealthChecks, path: str, query: dict[str, Any] | None = None) -> int:
    response = await checks.serve(_REQUEST, path, query or {})
    assert response is not None
    return response.status


async def test_livez_grace_period_ignores_startup_failures_but_readyz_does_not() -> None:
    now = 100.0
    checks = health.HealthChecks(livez_grace=30.0, clock=lambda: now)
    checks.add("ping", _passing_check)
    checks.add("poststarthook/slow", _failing_check)
    assert await _probe_status(checks, "/livez") == 200
    assert await _probe_status(checks, "/readyz") == 500
    now = 131.0
    assert await _probe_status(checks, "/livez") == 500
    assert await _probe_status(checks, "/livez", {"exclude": ["poststarthook/slow"]}) == 200


async def test_health_check_outcomes_are_counted_by_check_and_endpoint() -> None:
    checks = health.HealthChecks()
    checks.add("ping", _passing_check)
    checks.add("etcd", _failing_check)
    await _probe_status(checks, "/readyz")
    await _probe_status(checks, "/readyz")
    outcome = checks.check_outcomes["etcd", "readyz"]
    assert (outcome.failures, outcome.successes, outcome.last_succeeded) == (2, 0, False)
    assert checks.check_outcomes["ping", "readyz"].successes == 2


async def test_health_check_success_is_cached_and_failure_is_not() -> None:
    now = 100.0
    outcomes = [None, RuntimeError("no quorum"), None]

    async def check() -> None:
        if problem := outcomes.pop(0):
            raise problem

    cached_check = health.cache_success(check, 1.0, clock=lambda: now)
    await cached_check()
    now = 100.9
    await cached_check()
    assert len(outcomes) == 2
    now = 101.0
    with pytest.raises(RuntimeError, match="no quorum"):
        await cached_check()
    await cached_check()
    assert not outcomes
