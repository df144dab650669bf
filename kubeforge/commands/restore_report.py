"""Says what a restore does to workloads and data, in the form in which `plan` says it for `up`."""

from collections.abc import Collection, Sequence
from typing import get_args

from kubeforge.backups.carry import datasets, plan, pods
from kubeforge.effects import report

_DATA_LOST = ("data lost", "every other change to API objects since the backup; the files in volumes stay")


def lines(restore_plan: plan.Plan) -> list[str]:
    if restore_plan.obstacle:
        return without_running_pods(restore_plan.obstacle)
    rows: list[tuple[str, str]] = []
    for outcome in get_args(datasets.Outcome):
        texts = sorted(effect.text for effect in restore_plan.effects if effect.outcome == outcome)
        rows += [(outcome, text) for text in report.bounded(texts)]
    unless = ", unless their controller replaces them as described above" if rows else ""
    return _format([*rows, ("running", f"{pods.count_text(restore_plan.kept_pod_count)} will stay{unless}")])


def promises_running_pods(shown: Collection[str]) -> bool:
    """Return whether the lines say that the running pods are kept."""
    return any(line.startswith("  running ") for line in shown)


def without_running_pods(reason: str) -> list[str]:
    """Return the lines for a restore that cannot keep the running pods."""
    return _format(
        [
            ("not known", reason),
            ("stops", "every pod that is not in the backup, all at once and regardless of PDBs"),
            ("starts", "every pod of the backup that is not running"),
        ]
    )


def _format(rows: Sequence[tuple[str, str]]) -> list[str]:
    return [report.TITLE, *(f"  {label:<12}{report.clip(text)}" for label, text in (*rows, _DATA_LOST))]
