"""Formats a plan as a comment for a pull request. No I/O.

Tenants choose the names of their objects, so all such text is inside code fences that it cannot close.
"""

import re
from collections.abc import Iterable

from kubeforge import terminal
from kubeforge.cli.plan_report import Line, Report

MOST_BYTES = 60_000
"""GitHub accepts a comment of 65,536 characters."""
_MOST_BACKTICKS = 8


def render(report: Report, diffs: bool | None) -> str:
    """The list of files and objects is folded, and has their changed lines only with `diffs`."""
    plan = report.found.plan
    name = re.sub(r"[^\w.()-]", "_", terminal.escape(report.inventory.settings.name))
    parts = [f"### KubeForge plan for `{name}`: {'nothing to do' if plan.is_empty else report.totals()}"]
    if plan.needs("data_loss"):
        parts.append("> [!CAUTION]\n> This change destroys data, so `up` refuses it.")
    if plan.needs("downtime"):
        parts.append("> [!WARNING]\n> This change puts running workloads at risk, so `up` refuses it.")
    warnings = [Line(f"warning: {terminal.escape_line(text)}") for text in report.found.warnings]
    lines = [*report.overview(), *report.changes(None), *report.remarks()]
    lines += [Line(""), *warnings, Line(report.conclusion())]
    parts.append(_fenced(lines, MOST_BYTES * 2 // 3))
    if not plan.is_empty:
        details = _fenced(report.changes(bool(diffs)), MOST_BYTES - len("".join(parts).encode()))
        parts += ["<details><summary>Every file and object</summary>", details, "</details>"]
    return "\n\n".join(parts)


def _fenced(lines: Iterable[Line], most_bytes: int) -> str:
    text = terminal.escape("\n".join(line.text for line in lines)).strip("\n")
    text = text.replace("`" * _MOST_BACKTICKS, "`" * (_MOST_BACKTICKS - 1) + "\\`")
    if len(data := text.encode()) > most_bytes:
        text = data[:most_bytes].decode(errors="ignore").rpartition("\n")[0]
        text += "\n... The rest does not fit into a comment. Run kubeforge plan to see it."
    fence = "`" * max([3, *(len(run) + 1 for run in re.findall("`+", text))])
    return f"{fence}text\n{text}\n{fence}"
