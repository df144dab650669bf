"""Evaluates the CEL expressions of admission without stalling the event loop."""

import contextlib
from collections.abc import Awaitable, Callable
from typing import Final

from control_plane.apiserver import offloading
lazy from control_plane.lib.cel import program
lazy from control_plane.lib.cel.library import authz

#: CEL cost that takes about ten milliseconds. Upstream allows 500 times as much for one policy.
_INLINE_COST: Final = 20_000


async def evaluate[T](
    user: str,
    run: Callable[[], T],
    check_cache: authz.CheckCache,
    authorize: Callable[[authz.Check], Awaitable[authz.CheckResult]],
) -> T:
    """Calls `run` until the authorizer has answered all its questions, in a worker if it is expensive."""
    if not offloading.is_request_heavy():
        with contextlib.suppress(program.QuotaExceeded):

            def run_inline() -> T:
                with program.cost_quota(_INLINE_COST):
                    return run()

            return await authz.run_with_authz_checks(run_inline, check_cache, authorize)
    while True:
        try:
            return await offloading.offload(user, run)
        except authz.CheckPending as pending_error:
            check_cache.results[pending_error.check] = await authorize(pending_error.check)
