"""What a reviewer has seen of a plan, in a form that a later plan can be compared with. No I/O.

A later plan may do less than was reviewed, so an interrupted run can be repeated. It may never do more.
"""

from collections.abc import Iterator, Sequence

import msgspec

from kubeforge import errors
from kubeforge.effects import report
from kubeforge.effects.model import DataLoss, Effects, WorkloadEffect

UNCHANGED = "nothing was changed"
_SEVERITIES = ("rolls", "restarts", "at_risk", "blocked", "down", "deleted")
"""The outcomes, after a restart during which the workload stays available."""
_SCRATCH_DATA = ("emptyDir", "ephemeral")


class StalePlan(errors.KubeforgeError):
    """A saved plan is damaged, or does not cover what `up` would do now."""

    exit_code = 13


class Harm(msgspec.Struct, frozen=True):
    """What happens to some pods of a workload. Their names do not matter."""

    workload: str
    severity: int
    blocks: bool
    pods: int

    @classmethod
    def of(cls, effect: WorkloadEffect) -> Harm:
        outcome = "rolls" if effect.outcome == "restarts" and not effect.reason else effect.outcome
        name = report.clip(str(effect.workload))
        return cls(name, _SEVERITIES.index(outcome), effect.blocks, len(effect.pods))

    def covers(self, other: Harm) -> bool:
        is_restart = other.severity <= _SEVERITIES.index("restarts")
        return (
            self.severity >= other.severity
            and self.blocks >= other.blocks
            and (is_restart or self.pods >= other.pods)
        )


class Review(msgspec.Struct, frozen=True, kw_only=True):
    """`changes` has a digest of what each one overwrites, or an empty string.

    `risks` are those changes that `up` finds without a preview. `workloads` are all that were checked.
    """

    steps: tuple[str, ...] = ()
    migrates: bool = False
    changes: dict[str, str] = {}
    risks: tuple[str, ...] = ()
    departures: tuple[str, ...] = ()
    harms: tuple[Harm, ...] = ()
    losses: tuple[str, ...] = ()
    workloads: tuple[str, ...] = ()
    is_checked: bool = True

    def greater_harm(self, effects: Effects) -> Iterator[str]:
        """Describe the effects that were not shown.

        Pods come and go. A known workload, or a Job, may thus have got onto a node that is drained, which
        counts only if it does not stay available.
        """
        if self.is_checked and not is_checked(effects):
            yield f"the effect on workloads is not known: {effects.failure or 'the API did not respond'}"
        losses, known, harms = set(self.losses), set(self.workloads), dict[str, list[Harm]]()
        for harm in self.harms:
            harms.setdefault(harm.workload, []).append(harm)
        for loss in effects.data:
            if (name := name_of_loss(loss)) and name not in losses:
                yield f"more data is at stake: {report.describe_loss(loss)}"
        for effect in effects.workloads:
            harm = Harm.of(effect)
            has_moved = not harm.severity and (harm.workload in known or effect.workload.kind == "Job")
            if not has_moved and not any(shown.covers(harm) for shown in harms.get(harm.workload, ())):
                yield f"more harm: {report.describe(effect)}"


def is_checked(effects: Effects) -> bool:
    return effects.is_known and not effects.failure


def name_of_loss(loss: DataLoss) -> str:
    """Return nothing for scratch data, which goes with a restart. Backups are taken and pruned every day."""
    if loss.type in _SCRATCH_DATA:
        return ""
    volume = "" if loss.type == "backup" else f", {loss.volume}"
    return report.clip(f"{loss.type} {'destroyed' if loss.blocks else 'left'}: {loss.owner}{volume}")


def refuse(differences: Sequence[str], outcome: str = UNCHANGED) -> None:
    """Raise StalePlan if there are any."""
    if differences:
        lines = [f"  {report.clip(line)}" for line in report.bounded(differences)]
        raise StalePlan(
            "\n".join(["the saved plan is stale:", *lines]),
            hint=f"{outcome}; save a new plan with kubeforge plan --out, and review it",
        )
