"""The text of `kubeforge plan`: a summary, or every file and object. No I/O."""

import posixpath
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import NamedTuple

import msgspec

from kubeforge import data_loss, terminal
from kubeforge.change.step import KINDS, Item, Kind, pluralize
from kubeforge.cli.plan_settings import name_machines
from kubeforge.commands import limited_runs
from kubeforge.commands.plan import Preview
from kubeforge.commands.steps.upgrade import NewRelease
from kubeforge.effects import guard
from kubeforge.effects import report as effects_report
from kubeforge.inventory.model import Inventory

_STYLES = {"+": "green", "-": "red", "@": "cyan"}
_MOST_NAMED = 3
"""More items of one sort are counted."""
_COUNTED_ACTIONS = ("create", "update", "join", "label")
_NAMED_DELETIONS = (
    "CustomResourceDefinition",
    "Namespace",
    "Node",
    "PersistentVolume",
    "PersistentVolumeClaim",
    "Release",
    "Secret",
    "StatefulSet",
)
"""These kinds hold data, or take other objects with them."""
_NOUNS: dict[Kind, str] = {"firewall": "firewall rule", "image": "image", "other": "other change"}


class Line(NamedTuple):
    text: str
    style: str = ""


class Row(NamedTuple):
    kind: Kind
    text: str
    diff: str = ""


class Report(msgspec.Struct, frozen=True, kw_only=True):
    """All that is shown. Where a method takes `diffs`, None asks for the summary."""

    found: Preview
    inventory: Inventory
    is_installed: bool = True
    settings: Sequence[str] = ()
    volumes: Sequence[str] = ()
    lacks_volumes: bool = False
    rehearsal: Sequence[str] = ()
    cost: str = ""
    command: str = "kubeforge up"

    def lines(self, diffs: bool | None) -> Iterator[Line]:
        yield from self.overview()
        yield from self.changes(diffs)
        yield from self.remarks()
        yield Line("")
        if diffs is None and not self.found.plan.is_empty:
            yield Line("To see every file and object, add --diff.")
        yield Line(self.conclusion())

    def overview(self) -> Iterator[Line]:
        plan = self.found.plan
        if names := ", ".join(self.inventory.others):
            yield Line(f"Ignored, because they are in none of the cluster's groups: {names}")
        yield from _section("settings", effects_report.bounded(self.settings, "; see -o json"))
        if not plan.is_empty and self.is_installed:
            yield from (Line(""), Line(effects_report.TITLE, "bold"))
            yield from map(Line, effects_report.lines(plan.effects, lacks_volumes=self.lacks_volumes))
            yield from (Line(f"  `up` stops before {stop}.", "red") for stop in self._stops())
        yield from _section("local volumes", self.volumes)
        if not plan.is_empty:
            then = "the steps of the migration, and the stages again" if self.found.migration else ""
            yield from _section("steps", [", then ".join(filter(None, (", ".join(self.found.stages), then)))])
        if release := plan.find(NewRelease):
            title = f"upgrade from {release.pending.source_releases} to {release.pending.to}"
            title += ", after a backup of the datastore, in this order:"
            yield from _section(title, self.found.upgrade_order)

    def _stops(self) -> Iterator[str]:
        effects = self.found.plan.effects
        if effects.loses_data:
            yield f"it destroys data: {guard.data_advice(effects.data, f'add {data_loss.FLAG}')}"
        if effects.blockers:
            yield f"it harms a ready pod: {guard.advice(effects, guard.FLAG)}"

    def changes(self, diffs: bool | None) -> Iterator[Line]:
        """Name each change once, below all machines that get it."""
        plan = self.found.plan
        names_by_row: dict[Row, list[str]] = {}
        created = []
        for name, items in plan.machines:
            created += [f"{name}: {item.text}" for item in items if item.kind == "machine"]
            for row in dict.fromkeys(self._rows([it for it in items if it.kind != "machine"], diffs)):
                names_by_row.setdefault(row, []).append(name)
        yield from _section("machines", created)
        rows_by_names: dict[tuple[str, ...], list[Row]] = {}
        for row, names in names_by_row.items():
            rows_by_names.setdefault(tuple(names), []).append(row)
        for group, rows in sorted(rows_by_names.items(), key=lambda entry: -len(entry[0])):
            title = name_machines(list(group)) if diffs is None else ", ".join(group)
            is_all = len(group) == len(self.inventory.machines) > _MOST_NAMED
            yield from _table(f"all {len(group)} machines" if is_all else title, rows)
        yield from _table(f"cluster {self.inventory.settings.name}", self._rows(plan.cluster, diffs))

    def _rows(self, items: Sequence[Item], diffs: bool | None) -> list[Row]:
        rows: list[Row] = []
        for kind in KINDS:
            own = [item for item in items if item.kind == kind]
            if diffs is None or (kind == "certificate" and not self.is_installed):
                rows += _summary(kind, own)
            else:
                rows += [Row(kind, item.text, item.diff if diffs else _problems(item)) for item in own]
        return rows

    def remarks(self) -> Iterator[Line]:
        left_out = [limited_runs.remaining_work_message(self.found.left_out)] if self.found.left_out else []
        for lines in filter(None, (left_out, self.rehearsal, self.cost.splitlines())):
            yield from map(Line, ("", *lines))

    def conclusion(self) -> str:
        """A plan that `up` refuses ends with what makes it safe."""
        plan = self.found.plan
        if plan.is_empty:
            machines = "every machine" if plan.disruption.limit is None else "every machine in --limit"
            return f"Nothing to do: {machines} matches the inventory."
        apply = "Apply"
        if plan.needs("data_loss"):
            apply = "Once the data is safe, apply"
        elif plan.effects.blockers:
            apply = f"First {guard.remedy(plan.effects)}, and then apply"
        elif plan.needs("downtime"):
            apply = "`up` stops at the risks above. Once they are resolved, apply"
        return f"{self.totals()}. {apply} them with: {self.command}"

    def totals(self) -> str:
        machines = self.found.plan.machines
        count = sum(len(machine.items) for machine in machines) + len(self.found.plan.cluster)
        changed = sum(1 for machine in machines if machine.items)
        return f"{pluralize(count, 'change')} on {changed} of {pluralize(len(machines), 'machine')}"


def _section(title: str, lines: Sequence[str]) -> Iterator[Line]:
    if lines:
        yield from (Line(""), Line(title, "bold"), *(Line(f"  {terminal.escape_line(it)}") for it in lines))


def _table(title: str, rows: Sequence[Row]) -> Iterator[Line]:
    if rows:
        yield from (Line(""), Line(title, "bold"))
    for row in sorted(rows, key=lambda row: KINDS.index(row.kind)):
        yield Line(f"  {row.kind:<12}{terminal.escape_line(row.text)}")
        yield from (Line(f"      {line}", _STYLES.get(line[:1], "dim")) for line in row.diff.splitlines())


def _problems(item: Item) -> str:
    """In place of its diff, an add-on has the reason why it would fail."""
    return item.diff if item.diff.startswith("! ") else ""


def _summary(kind: Kind, items: Sequence[Item]) -> Iterator[Row]:
    if kind == "certificate" and len(items) > _MOST_NAMED:
        yield Row(kind, f"{len(items)} certificates, keys and kubeconfigs")
    elif kind == "file" and items:
        names = list(dict.fromkeys(posixpath.basename(item.text.rstrip("/")) for item in items))
        yield Row(kind, name_machines(names, _MOST_NAMED))
    elif kind in ("service", "package"):
        for action, group in _grouped(items, lambda item: item.action).items():
            subjects = ", ".join(item.subject for item in group)
            joined = f"{action} {subjects}" if kind == "service" else f"{subjects} {action}"
            yield from [Row(kind, joined)] if action else _named(group)
    elif kind in ("object", "add-on"):
        yield from _objects(kind, items)
    elif kind in _NOUNS:
        minor = [item for item in items if kind != "other" or item.action == "configure"]
        yield from _named(item for item in items if item not in minor)
        is_long = len(minor) > _MOST_NAMED
        yield from [Row(kind, pluralize(len(minor), _NOUNS[kind]))] if is_long else _named(minor)
    else:
        yield from _named(items)


def _objects(kind: Kind, items: Sequence[Item]) -> Iterator[Row]:
    for addon, own in _grouped(items, lambda item: item.subject).items():
        minor = [item for item in own if item.action in _COUNTED_ACTIONS and not _problems(item)]
        minor = minor if len(minor) > _MOST_NAMED else []
        deleted = [it for it in own if it.action == "delete" and it.object_kind not in _NAMED_DELETIONS]
        deleted = deleted if len(deleted) > _MOST_NAMED else []
        counted, prefix = {*minor, *deleted}, f"{addon}: " if addon else ""
        yield from _named(item for item in own if item not in counted)
        if deleted:
            kinds = _grouped(deleted, lambda item: item.object_kind)
            listed = ", ".join(f"{name} ({len(group)})" for name, group in kinds.items())
            yield Row(kind, f"{prefix}delete {len(deleted)} objects: {listed}")
        groups = _grouped(minor, lambda item: item.action)
        if counts := [f"{action} {pluralize(len(group), 'object')}" for action, group in groups.items()]:
            yield Row(kind, f"{prefix}{', '.join(counts)}")


def _named(items: Iterable[Item]) -> list[Row]:
    return [Row(item.kind, item.text, _problems(item)) for item in items]


def _grouped(items: Iterable[Item], key: Callable[[Item], str]) -> dict[str, list[Item]]:
    groups: dict[str, list[Item]] = {}
    for item in items:
        groups.setdefault(key(item), []).append(item)
    return groups
