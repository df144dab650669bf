"""Installs the distribution's updates, and reboots the machines that need it."""

from collections.abc import Iterator, Mapping

from kubeforge import consent, errors
from kubeforge.change.step import Change, Context, Item, Step, pluralize
from kubeforge.commands import decision, workload_guard
from kubeforge.commands.observation import Observed
from kubeforge.commands.results import Changed, Machines
from kubeforge.effects.model import Disruption
from kubeforge.inventory.model import Inventory
from kubeforge.rollout import machine_updates, os_updates, reboots
from kubeforge.rollout.machine_updates import Report, Selection


class Updates(Change, frozen=True, kw_only=True):
    """apt's lists are up to date on the `refreshed` machines."""

    selection: Selection
    refreshed: frozenset[str] = frozenset()


class UpdatePackages(Step[Observed, Updates]):
    name = "os_updates"

    def plan(self, wanted: Inventory, observed: Observed) -> Updates | None:
        request, inventory, reports = observed.request, observed.inventory, observed.os_updates
        if not (selection := request.packages):
            return None
        rebooting = [
            name for name, it in reports.items() if it.reboot_reason(selection) and not it.is_this_computer
        ]
        drains_all = inventory.settings.upgrade.drain == "always" and reboots.drains(inventory)
        updated = [name for name, report in reports.items() if report.has_work and drains_all]
        names = [name for name in observed.facts if request.scope.includes_machine(name)]
        without_apt = [
            name for name in names if not machine_updates.uses_apt(inventory, observed.facts[name])
        ]
        new_names = [name for name in observed.new_names if name in names and name not in without_apt]
        refusals: list[consent.Refusal] = []
        with consent.collecting(refusals):
            _require_known_updates(reports, selection)
        return Updates(
            items=(
                *(item for name, report in reports.items() for item in _items(name, report, selection)),
                *(
                    Item("package", "install its OS updates, and reboot if needed", name)
                    for name in new_names
                ),
            ),
            disruption=Disruption.combined(
                [
                    Disruption.of_drains(updated, "it gets OS updates"),
                    reboots.disruption_of(inventory, rebooting),
                ]
            ),
            refusals=tuple(refusals),
            warnings=tuple(_warnings(reports, selection, without_apt)),
            selection=selection,
            refreshed=frozenset(reports),
        )

    def run(self, change: Updates, context: Context) -> str:
        seen, state, selection = context.results[Machines], context.state, change.selection
        inventory, reports = seen.inventory, dict[str, Report]()
        machines = [
            machine
            for machine in inventory.machines
            if context.scope.includes_machine(machine.name)
            and machine_updates.uses_apt(inventory, seen.facts[machine.name])
        ]
        context.report("looking for OS updates")  # Earlier steps may have installed packages or machines.
        for refreshes in (False, True):
            selected = [
                machine for machine in machines if (machine.name not in change.refreshed) == refreshes
            ]
            reports |= machine_updates.read(inventory, selected, state, selection, refreshes=refreshes)
        _require_known_updates(reports, selection)
        command = decision.command_of(context.scope, selection)
        check = workload_guard.drain_check(context, inventory, command, reboots.disruption_of)
        rebooter = reboots.Rebooter(
            inventory, state, context.reporter, context.consent, context.held, command
        )
        rollout = os_updates.Rollout(rebooter, selection, check)
        rollout.run(reports)
        context.results.add(
            Changed(machines=rollout.installed), Changed(machines=dict.fromkeys(rollout.rebooted, 1))
        )
        updated = pluralize(sum(count > 0 for count in rollout.installed.values()), "machine")
        return f"{updated} updated, {len(rollout.rebooted)} rebooted"


def _require_known_updates(reports: Mapping[str, Report], selection: Selection) -> None:
    """Raises: errors.MachineError. With the selection `cluster`, machines need no working mirror."""
    if problems := [
        f"{name}: its OS updates cannot be determined: {problem}"
        for name, report in reports.items()
        if (problem := report.error or (report.lists_problem if selection != "cluster" else ""))
    ]:
        raise errors.MachineError(problems, hint="correct that, or leave these machines out with --limit")


def _items(name: str, report: Report, selection: Selection) -> Iterator[Item]:
    if report.is_interrupted:
        yield Item("package", "finish an interrupted installation, and then look for updates", name)
    if report.updates:
        versions = "\n".join(
            f"{package} {item.old or '(new)'} -> {item.new}"
            + " (security)" * report.waiting.get(package, False)
            for package, item in sorted(report.updates.items())
        )
        yield Item("package", f"update {', '.join(sorted(report.updates))}", name, versions)
    for unit in report.restarts:
        yield Item("service", f"{'reload' if unit == 'haproxy' else 'restart'} {unit}", name)
    if (reason := report.reboot_reason(selection)) and not report.is_this_computer:
        yield Item("service", f"reboot, because {reason}", name)


def _warnings(reports: Mapping[str, Report], selection: Selection, without_apt: list[str]) -> Iterator[str]:
    if without_apt:
        yield (
            f"{machine_updates.list_names(without_apt)}: only the bundled packages are updated; use the "
            "distribution's tools for its own, and then run: kubeforge reboot --needed"
        )
    yield from machine_updates.describe_remaining(reports, selection)
    for name, report in reports.items():
        if report.lists_problem and selection == "cluster":
            yield f"{name}: updates may be missing, because {report.lists_problem}"
        if report.is_this_computer and (reason := report.reboot_reason(selection)):
            yield os_updates.describe_own_reboot(name, reason)
