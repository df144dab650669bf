"""/healthz, /livez and /readyz with their checks. Source: k8s.io/apiserver/pkg/server/healthz."""

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable, Mapping

from control_plane.apiserver import http
from control_plane.apiserver.endpoints import options

log = logging.getLogger(__name__)

#: Raises when unhealthy.
type Check = Callable[[], Awaitable[None]]
ENDPOINTS = ("healthz", "livez", "readyz")
_CHECK_TIMEOUT = 10.0


class Outcome:
    """A check's latest result and its success and failure counts."""

    __slots__ = ("failures", "last_succeeded", "successes")

    def __init__(self) -> None:
        self.successes = self.failures = 0
        self.last_succeeded = False

    def add(self, succeeded: bool) -> None:
        self.last_succeeded = succeeded
        if succeeded:
            self.successes += 1
        else:
            self.failures += 1


class HealthChecks:
    """The named checks of each health endpoint, in the order they were added.

    /livez ignores failures for the first ``livez_grace`` seconds, so that a slow start does not cause a
    restart.
    """

    def __init__(self, *, livez_grace: float = 0.0, clock: Callable[[], float] = time.monotonic) -> None:
        self._checks: dict[str, dict[str, Check]] = {endpoint: {} for endpoint in ENDPOINTS}
        self._clock = clock
        self._livez_grace_deadline = clock() + livez_grace
        #: By name and endpoint: whether the last check succeeded, and how many did and did not.
        self.check_outcomes: dict[tuple[str, str], Outcome] = {}

    def add(self, name: str, check: Check, *, ready_only: bool = False) -> None:
        for endpoint in ("readyz",) if ready_only else ENDPOINTS:
            self._checks[endpoint][name] = check

    async def serve(self, request: http.Request, path: str, query: options.Query) -> http.Response | None:
        """Serves a health endpoint, or returns None for another path."""
        endpoint, slash, name = path.removeprefix("/").partition("/")
        checks = self._checks.get(endpoint)
        if checks is None:
            return None
        if slash:
            if name not in checks:
                return None
            return await self._run_checks_and_respond(
                endpoint, {name: checks[name]}, set(), "verbose" in query
            )
        excluded_checks = {item for value in query.get("exclude", ()) for item in value.split(",")}
        return await self._run_checks_and_respond(endpoint, checks, excluded_checks, "verbose" in query)

    async def _run_checks_and_respond(
        self, endpoint: str, checks: Mapping[str, Check], excluded_checks: set[str], verbose: bool
    ) -> http.Response:
        lines: list[str] = []
        failures: list[str] = []
        selected_checks = {name: check for name, check in checks.items() if name not in excluded_checks}
        results = await asyncio.gather(*(run_check(check) for check in selected_checks.values()))
        outcome = dict(zip(selected_checks, results, strict=True))
        for name, problem in outcome.items():
            self.check_outcomes.setdefault((name, endpoint), Outcome()).add(problem is None)
        if endpoint == "livez" and self._clock() < self._livez_grace_deadline:
            outcome = dict.fromkeys(outcome)
        for name in checks:
            if name in excluded_checks:
                lines.append(f"[+]{name} excluded: ok\n")
            elif outcome[name] is None:
                lines.append(f"[+]{name} ok\n")
            else:
                failures.append(f"{name}: {outcome[name]}")
                lines.append(f"[-]{name} failed: reason withheld\n")
        unknown_checks = sorted(excluded_checks - set(checks))
        if unknown_checks:
            quoted_names = ", ".join(f'"{name}"' for name in unknown_checks)
            lines.append(f"warn: some health checks cannot be excluded: no matches for {quoted_names}\n")
        if failures:
            log.info("%s check failed: %s", endpoint, "; ".join(failures))
            return http.text_response(500, "".join(lines) + f"{endpoint} check failed\n", _NOSNIFF)
        if verbose:
            return http.text_response(200, "".join(lines) + f"{endpoint} check passed\n", _NOSNIFF)
        return http.text_response(200, "ok", _NOSNIFF)


def cache_success(check: Check, seconds: float, *, clock: Callable[[], float] = time.monotonic) -> Check:
    """Caches a check's success for ``seconds``. Failures are not cached, so recovery shows at once.

    Source: newETCD3Check in k8s.io/apiserver/pkg/storage/storagebackend/factory/etcd3.go.
    """
    passed_until = 0.0

    async def run_cached_check() -> None:
        nonlocal passed_until
        if (now := clock()) >= passed_until:
            await check()
            passed_until = now + seconds

    return run_cached_check


def skip_after_first_success(check: Check) -> Check:
    """Wraps a startup check so that it is not repeated after its first success."""
    has_passed = False

    async def run_check_until_passed() -> None:
        nonlocal has_passed
        if not has_passed:
            await check()
            has_passed = True

    return run_check_until_passed


_NOSNIFF = (("X-Content-Type-Options", "nosniff"),)


async def run_check(check: Check) -> str | None:
    try:
        async with asyncio.timeout(_CHECK_TIMEOUT):
            await check()
    except Exception as error:  # Any error means unhealthy.
        return str(error) or type(error).__name__
    return None
