"""Decides which machines have failed, and whether it is safe to repair them. No I/O."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import msgspec


class ObservedMachine(msgspec.Struct, frozen=True, kw_only=True):
    """A machine's observed state.

    `exists` and `runs` come from its provider, and `ready` from its Node. None means unknown.
    """

    name: str
    control_plane: bool = False
    exists: bool = True
    runs: bool | None = None
    ready: bool | None = None

    @property
    def down(self) -> bool:
        return self.runs is False or self.ready is False


class Verdict(msgspec.Struct, frozen=True, kw_only=True):
    """The machines that need repair.

    `stopped` ones are off or gone, and `silent` ones run but are unhealthy. `problem` says why no machine may
    be repaired.
    """

    stopped: tuple[str, ...] = ()
    silent: tuple[str, ...] = ()
    problem: str = ""


def since(seen: Sequence[ObservedMachine], before: Mapping[str, float], now: float) -> dict[str, float]:
    """Return the time at which each unhealthy machine was first seen down."""
    return {one.name: before.get(one.name, now) for one in seen if one.down}


def assess(
    seen: Sequence[ObservedMachine], down_since: Mapping[str, float], now: float, after: float
) -> Verdict:
    """Return which machines have been down for `after` seconds."""
    if problem := _lost(seen):
        return Verdict(problem=problem)
    silent = [one for one in seen if one.down and one.runs is not False]
    if 2 * len(silent) > len(seen):
        names = ", ".join(one.name for one in silent)
        return Verdict(
            problem=(
                f"{names}: most machines are unreachable at once, which suggests a network failure; "
                "nothing is replaced"
            )
        )
    due = [one for one in seen if one.down and now - down_since.get(one.name, now) >= after]
    return Verdict(
        stopped=tuple(one.name for one in due if one.runs is False),
        silent=tuple(one.name for one in due if one.runs is not False),
    )


def _lost(seen: Sequence[ObservedMachine]) -> str:
    """Report the loss of half or more of the control plane. Replacing it would create an empty cluster."""
    control_plane = [one for one in seen if one.control_plane]
    lost = [one.name for one in control_plane if not one.exists]
    if 2 * len(lost) < len(control_plane) or not lost:
        return ""
    return (
        f"{', '.join(lost)}: lost together with the cluster's data; recover by hand with kubeforge "
        "up and kubeforge restore"
    )


def replacement_blocker(seen: Sequence[ObservedMachine], name: str) -> str:
    """Return why an unhealthy machine must not be replaced, or an empty string if it may be."""
    control_plane = [one for one in seen if one.control_plane]
    if not any(one.name == name for one in control_plane):
        return ""
    if len(control_plane) < 3:
        return "it has the cluster's data"
    if others := [one.name for one in control_plane if one.down and one.name != name]:
        return f"{', '.join(others)} of the control plane is unhealthy too"
    return ""
