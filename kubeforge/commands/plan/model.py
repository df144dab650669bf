"""Turns Ansible's check-mode events into the items of a plan. No I/O."""

import re
from collections.abc import Iterable

from kubeforge import vault_values
from kubeforge.commands.decisions.model import KINDS as KINDS
from kubeforge.commands.decisions.model import Item as Item
from kubeforge.commands.decisions.model import Kind as Kind
from kubeforge.commands.decisions.model import MachinePlan as MachinePlan
from kubeforge.commands.decisions.model import Plan as Plan
from kubeforge.converge import events

_PACKAGE = re.compile(r"^package (\S+): (.+)$")
_IMAGE = re.compile(r"^image (\S+): (.+)$")
_SERVICE = re.compile(r"^(\S+): (start|restart|reload|enable|stop|disable)$")
_MAX_DIFF_LINES = 400
"""The maximum number of lines that are shown of a file's diff."""


def items_from_events(playbook_events: Iterable[events.Event]) -> dict[str, list[Item]]:
    """Return what check mode found for each machine, in the order it would happen."""
    items_by_machine: dict[str, list[Item]] = {}
    for event in playbook_events:
        if event.event == "result" and event.status == "changed":
            items = items_by_machine.setdefault(event.host, [])
            items += [item for item in _items_from_event(event) if item not in items]
    return items_by_machine


def _items_from_event(event: events.Event) -> list[Item]:
    items: list[Item] = []
    for diff in event.diff:
        if diff.prepared:
            items += _items_from_prepared_diff(diff)
        elif diff.before or diff.after:
            path = diff.after_header or diff.before_header or diff.path or event.task
            items.append(Item(kind="file", text=path, diff=_unified_diff(diff)))
    if not items:
        names = f" ({', '.join(event.names)})" if event.names else ""
        items.append(Item(kind="other", text=f"{event.task}{names}"))
    return items


def _items_from_prepared_diff(diff: events.Diff) -> list[Item]:
    path = diff.after_header or diff.before_header
    if path:
        return [Item(kind="file", text=path, diff="")]
    items = []
    for line in diff.prepared.splitlines():
        if match := _PACKAGE.match(line):
            items.append(Item(kind="package", text=f"{match[1]} {match[2]}"))
        elif match := _IMAGE.match(line):
            items.append(Item(kind="image", text=f"{match[1]} {match[2]}"))
        elif match := _SERVICE.match(line):
            items.append(Item(kind="service", text=f"{match[2]} {match[1]}"))
        elif line.strip():
            items.append(Item(kind="other", text=line.strip()))
    return items


def _unified_diff(diff: events.Diff) -> str:
    lines = vault_values.diff(str(diff.before or ""), str(diff.after or ""))
    if len(lines) > _MAX_DIFF_LINES:
        lines = [*lines[:_MAX_DIFF_LINES], f"... {len(lines) - _MAX_DIFF_LINES} lines more"]
    return "\n".join(lines)
