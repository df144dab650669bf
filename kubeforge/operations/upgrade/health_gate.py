"""Decides whether a rollout may continue after a wave. No I/O."""

from __future__ import annotations

from collections.abc import Collection, Mapping

import msgspec


class Health(msgspec.Struct, frozen=True, kw_only=True):
    """The cluster's health according to its API.

    `silent` says why the API did not respond, `not_ready` has the reason for each unready node, and
    `heartbeats` has each kubelet's last status report.
    """

    silent: str = ""
    not_ready: Mapping[str, str] = {}
    heartbeats: Mapping[str, str] = {}


def problem(
    touched: Collection[str], before: Health, now: Health, stale: Mapping[str, str] | None = None
) -> str:
    """Return why the rollout must stop after changing `touched`, or an empty string.

    Problems from before the rollout are ignored, because it may be their fix. `stale` has the kubelets' last
    heartbeats before their restart.
    """
    if now.silent:
        return "" if before.silent else f"the API has become unavailable: {now.silent}"
    silent = [name for name, beat in (stale or {}).items() if now.heartbeats.get(name) == beat]
    reasons = {**dict.fromkeys(silent, "its kubelet has not reported since the restart"), **now.not_ready}
    ill = [name for name in reasons if name in touched and name not in before.not_ready]
    return "; ".join(f"{name} is not Ready: {reasons[name]}" for name in sorted(ill))
