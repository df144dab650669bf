"""Whether a rollout goes on after a wave; pure."""

from __future__ import annotations

from collections.abc import Collection, Mapping

import msgspec


class Health(msgspec.Struct, frozen=True, kw_only=True):
    """The cluster as its API tells: `silent` says why there is no answer, `not_ready` what ails which
    node, `heartbeats` when each kubelet last reported its status."""

    silent: str = ""
    not_ready: Mapping[str, str] = {}
    heartbeats: Mapping[str, str] = {}


def problem(
    touched: Collection[str], before: Health, now: Health, stale: Mapping[str, str] | None = None
) -> str:
    """Return what forbids to go on once `touched` were changed, "" for nothing.

    What was ill before the rollout began is no reason: it may be there to repair just that. `stale` has the
    last heartbeats of kubelets before their restart.
    """
    if now.silent:
        return "" if before.silent else f"the API has become unavailable: {now.silent}"
    silent = [name for name, beat in (stale or {}).items() if now.heartbeats.get(name) == beat]
    reasons = {**dict.fromkeys(silent, "its kubelet has not reported since the restart"), **now.not_ready}
    ill = [name for name in reasons if name in touched and name not in before.not_ready]
    return "; ".join(f"{name} is not Ready: {reasons[name]}" for name in sorted(ill))
