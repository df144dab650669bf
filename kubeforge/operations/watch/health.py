"""Which machines have died, and whether something may be done about it; pure."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import msgspec


class Seen(msgspec.Struct, frozen=True, kw_only=True):
    """A machine as it is found. `exists` and `runs` are what its provider says, `ready` what its node does;
    None: nobody knows."""

    name: str
    control_plane: bool = False
    exists: bool = True
    runs: bool | None = None
    ready: bool | None = None

    @property
    def down(self) -> bool:
        return self.runs is False or self.ready is False


class Verdict(msgspec.Struct, frozen=True, kw_only=True):
    """`stopped` machines are off or gone, `silent` ones run and do not work. `problem`: why nothing may be
    done, to any machine."""

    stopped: tuple[str, ...] = ()
    silent: tuple[str, ...] = ()
    problem: str = ""


def since(seen: Sequence[Seen], before: Mapping[str, float], now: float) -> dict[str, float]:
    """Return from when on machines are down."""
    return {one.name: before.get(one.name, now) for one in seen if one.down}


def judge(seen: Sequence[Seen], down_since: Mapping[str, float], now: float, after: float) -> Verdict:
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


def _lost(seen: Sequence[Seen]) -> str:
    """New machines in the place of most that had the data would be another, empty cluster."""
    control_plane = [one for one in seen if one.control_plane]
    lost = [one.name for one in control_plane if not one.exists]
    if 2 * len(lost) < len(control_plane) or not lost:
        return ""
    return (
        f"{', '.join(lost)}: lost together with the cluster's data; recover by hand with kubeforge "
        "up and kubeforge restore"
    )


def replaceable(seen: Sequence[Seen], name: str) -> str:
    """Return why a silent machine must not be replaced by a new one; empty when it may be."""
    control_plane = [one for one in seen if one.control_plane]
    if not any(one.name == name for one in control_plane):
        return ""
    if len(control_plane) < 3:
        return "it has the cluster's data"
    if others := [one.name for one in control_plane if one.down and one.name != name]:
        return f"{', '.join(others)} of the control plane is unhealthy too"
    return ""
