"""Installs OS updates and reboots where necessary, one wave of machines at a time."""

import contextlib
from collections.abc import Callable, Collection, Mapping

from kubeforge import errors, fan_out
from kubeforge.inventory import model
from kubeforge.rollout import draining, machine_updates, reboots, rollout
from kubeforge.rollout.machine_updates import Report, Selection
from kubeforge.rollout.waves import Wave, plan_waves


class Rollout:
    """After `run`, `installed` has the number of updated packages by machine, and `rebooted` the names.

    `check_drain` can refuse a reboot. This computer is never rebooted.
    """

    def __init__(
        self, rebooter: reboots.Rebooter, selection: Selection, check_drain: Callable[[Collection[str]], None]
    ) -> None:
        self._rebooter, self._selection, self._check_drain = rebooter, selection, check_drain
        self._inventory, self._state, self._reporter = rebooter.inventory, rebooter.state, rebooter.reporter
        self._command = rebooter.command
        self._unfinished: set[str] = set()
        self._this_computer: set[str] = set()
        self.installed: dict[str, int] = {}
        self.rebooted: list[str] = []

    def run(self, reports: Mapping[str, Report]) -> None:
        """Update the machines that have something to do, after those whose reboot was interrupted.

        Raises: errors.ConvergeError, errors.VerifyError; the next run continues with the other machines.
        """
        inventory, entry = self._inventory, reboots.unfinished(self._state)
        self._unfinished = set(entry.machines if entry and entry.command.startswith("kubeforge up") else ())
        self._this_computer = {name for name, report in reports.items() if report.is_this_computer}
        begun = [name for name in reboots.begun(self._state) if name in reports.keys() - self._this_computer]
        due = [
            name
            for name, report in reports.items()
            if report.has_work or report.reboot_reason(self._selection) or name in self._unfinished
        ]
        for wave in plan_waves(inventory.machines, begun, inventory.settings.upgrade.batch):
            self._reboot(wave.machines)
        rollout.run(
            self._state,
            plan_waves(inventory.machines, due, inventory.settings.upgrade.batch),
            self._update_wave,
            self._reporter.step,
            "updating packages",
            checks=rollout.Checks(inventory=inventory, command=self._command),
        )

    def _update_wave(self, wave: Wave) -> None:
        inventory = self._inventory
        machines = [machine for machine in inventory.machines if machine.name in wave.machines]
        with contextlib.ExitStack() as stack:
            if inventory.settings.upgrade.drain == "always" and reboots.drains(inventory):
                self._check_drain(wave.machines)
                stack.enter_context(
                    draining.drain_nodes_during_block(
                        self._state, wave.machines, self._reporter.step, self._rebooter.consent
                    )
                )
            fan_out.run(self._install, machines)
            names = []
            for name, report in machine_updates.read(inventory, machines, self._state).items():
                self._require_success(name, report)
                reason = report.reboot_reason(self._selection)
                if reason and name in self._this_computer:
                    self._reporter.note(f"warning: {describe_own_reboot(name, reason)}")
                elif reason and name in self.rebooted and not self.installed.get(name):
                    self._reporter.note(f"warning: {name} still needs a reboot, because {reason}")
                elif reason or (name in self._unfinished and name not in self.rebooted):
                    names.append(name)
            if names:
                self._check_drain(names)
                self._reboot(tuple(names))

    def _reboot(self, names: tuple[str, ...]) -> None:
        self._rebooter.reboot(names)
        self.rebooted += names

    def _install(self, machine: model.Machine) -> None:
        self._reporter.step(machine.name, "installing updates")
        report = machine_updates.install(self._inventory, machine, self._state, self._selection)
        self._require_success(machine.name, report)
        self.installed[machine.name] = len(report.updates)
        if report.updates:
            self._reporter.note(f"{machine.name}: updated {', '.join(report.updates)}")

    def _require_success(self, name: str, report: Report) -> None:
        if report.error:
            raise errors.ConvergeError(
                f"{name}: the updates failed: {report.error}",
                machine=name,
                hint=f"correct that, and continue with: {self._command}",
            )


def describe_own_reboot(name: str, reason: str) -> str:
    return (
        f"{name} needs a reboot, because {reason}. KubeForge is running on it, so that takes a separate "
        f"command: kubeforge reboot {name}"
    )
