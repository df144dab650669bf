"""Decides which machines have failed, and whether it is safe to repair them. No I/O."""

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
    def is_down(self) -> bool:
        return self.runs is False or self.ready is False


class Verdict(msgspec.Struct, frozen=True, kw_only=True):
    """The machines that need repair.

    `stopped` ones are off or gone, and `silent` ones run but are unhealthy. `problem` says why no machine may
    be repaired.
    """

    stopped: tuple[str, ...] = ()
    silent: tuple[str, ...] = ()
    problem: str = ""


def update_down_since(
    observed: Sequence[ObservedMachine], before: Mapping[str, float], now: float
) -> dict[str, float]:
    """Return the time at which each unhealthy machine was first seen down."""
    return {machine.name: before.get(machine.name, now) for machine in observed if machine.is_down}


def find_machines_to_repair(
    observed: Sequence[ObservedMachine], down_since: Mapping[str, float], now: float, after: float
) -> Verdict:
    """Return which machines have been down for `after` seconds."""
    if problem := _control_plane_loss_message(observed):
        return Verdict(problem=problem)
    unresponsive_machines = [machine for machine in observed if machine.is_down and machine.runs is not False]
    if 2 * len(unresponsive_machines) > len(observed):
        names = ", ".join(machine.name for machine in unresponsive_machines)
        return Verdict(
            problem=(
                f"{names}: most machines are unreachable at once, which suggests a network failure; "
                "nothing is replaced"
            )
        )
    overdue_machines = [
        machine
        for machine in observed
        if machine.is_down and now - down_since.get(machine.name, now) >= after
    ]
    return Verdict(
        stopped=tuple(machine.name for machine in overdue_machines if machine.runs is False),
        silent=tuple(machine.name for machine in overdue_machines if machine.runs is not False),
    )


def _control_plane_loss_message(observed_machines: Sequence[ObservedMachine]) -> str:
    """Report the loss of half or more of the control plane. Replacing it would create an empty cluster."""
    control_plane = [machine for machine in observed_machines if machine.control_plane]
    lost_names = [machine.name for machine in control_plane if not machine.exists]
    if 2 * len(lost_names) < len(control_plane) or not lost_names:
        return ""
    return (
        f"{', '.join(lost_names)}: lost together with the cluster's data; recover by hand with kubeforge "
        "up and kubeforge restore"
    )


def replacement_blocker(observed: Sequence[ObservedMachine], name: str) -> str:
    """Return why an unhealthy machine must not be replaced, or an empty string if it may be."""
    control_plane = [machine for machine in observed if machine.control_plane]
    if not any(machine.name == name for machine in control_plane):
        return ""
    if len(control_plane) < 3:
        return "it has the cluster's data"
    if other_down := [machine.name for machine in control_plane if machine.is_down and machine.name != name]:
        return f"{', '.join(other_down)} of the control plane is unhealthy too"
    return ""
