"""Stops a command before it loses data, or harms a workload that is working."""

from collections.abc import Callable, Sequence

from kubeforge import data_loss, errors
from kubeforge.effects import evictions, model, nodes, report
from kubeforge.inventory import model as inventories
from kubeforge.workloads import controllers, recovery

FLAG = recovery.DOWNTIME_FLAG
FLAG_HELP = "Continue although running pods could not come back after the change."
UNCHANGED = "nothing was changed"
_LASTING_OUTCOMES = ("down", "at_risk", "deleted")
_CONTROL_PLANE_TAINT = nodes.describe_taint(inventories.CONTROL_PLANE_TAINT)


class WorkloadsAtRisk(errors.MachineError):
    """Pods that are ready now could not come back after a change, or the check for that failed."""


def refuse_losses(losses: Sequence[model.DataLoss], use_of_flag: str, *, outcome: str = UNCHANGED) -> None:
    """Raise data_loss.Refused if the only copy of any data would be destroyed."""
    if blocking := [loss for loss in losses if loss.blocks]:
        problems = [f"data would be lost: {report.describe_loss(loss)}" for loss in blocking]
        raise data_loss.Refused(
            report.bounded(problems), hint=f"{outcome}; {data_advice(losses, use_of_flag)}"
        )


def data_advice(losses: Sequence[model.DataLoss], use_of_flag: str) -> str:
    """Return the ways to keep the data, and only then the flag."""
    remedies = report.bounded(list(dict.fromkeys(loss.remedy for loss in losses if loss.blocks)))
    return "; ".join([*remedies, f"or, to give this data up, {use_of_flag}"])


def enforce(
    effects: model.Effects,
    warn: Callable[[str], None],
    *,
    allows_downtime: bool,
    command: str,
    outcome: str = "no pod was disrupted",
) -> None:
    """Warn about what is lost or unknown. `command` is what the administrator runs with the flag.

    Raises: WorkloadsAtRisk, unless downtime is allowed.
    """
    problems = report.bounded([report.describe(effect) for effect in effects.blockers])
    cost = data_warning(effects)
    if problems and not allows_downtime:
        raise WorkloadsAtRisk(problems, hint=f"{outcome}; {advice(effects, f'{command} {FLAG}')}")
    if effects.failure:
        problems.append(report.clip(effects.failure))
        if not allows_downtime:
            hint = f"{outcome}; try again, or continue without this check: {command} {FLAG}{cost}"
            raise WorkloadsAtRisk(problems, hint=hint)
    lesser = [item for item in effects.workloads if not item.blocks and item.outcome in _LASTING_OUTCOMES]
    for line in (
        *problems,
        *report.bounded([report.describe(effect) for effect in lesser]),
        *describe_data(effects.data),
        *report.bounded([report.clip(note) for note in effects.notes]),
    ):
        warn(f"warning: {line}")


def describe_data(losses: Sequence[model.DataLoss]) -> list[str]:
    """Return a line for each volume that is lost or left behind."""
    lines = []
    for loss in (loss for loss in losses if loss.type != "emptyDir"):
        outcome = "left behind" if report.is_left_behind(loss) else "lost"
        lines.append(f"data is {outcome}: {report.describe_loss(loss)}")
    return report.bounded(lines)


def is_held_by_pdb(effects: model.Effects) -> bool:
    """Whether a PDB stops the command even with the flag."""
    return any(effect.reason.endswith(evictions.BINDING_PDB) for effect in effects.blockers)


def advice(effects: model.Effects, use_of_flag: str) -> str:
    """Return what to do about the workloads that stop a command. People follow the last words."""
    if is_held_by_pdb(effects):
        return remedy(effects)
    return f"{use_of_flag} would accept the downtime{data_warning(effects)}; to avoid it, {remedy(effects)}"


def remedy(effects: model.Effects) -> str:
    if is_held_by_pdb(effects):
        return "add replicas or relax the PDB"
    return taint_advice(effects.blockers) or "fix those workloads"


def data_warning(effects: model.Effects) -> str:
    """Return what has to follow every suggestion of the flag: the directories that stay behind, if any."""
    owners = {loss.owner for loss in effects.data if loss.type == "hostPath"}
    return (
        f" (that abandons the hostPath data of {report.clip(controllers.list_names(owners))})"
        if owners
        else ""
    )


def taint_advice(blockers: Sequence[model.WorkloadEffect]) -> str:
    """Return how to avoid the taint that the first worker puts on the control plane, if it matters."""
    names = {name for item in blockers if item.reason.endswith(_CONTROL_PLANE_TAINT) for name in item.nodes}
    return (
        f"set `kubeforge_node_taints: []` for {', '.join(sorted(names))} to keep running pods there"
        if names
        else ""
    )
