"""Reads which of the distribution's updates a machine lacks and whether it needs a reboot, and installs them.

The work is done by the collection's `remote/updates.py`.
"""

import collections
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Literal

import msgspec

from kubeforge import fan_out
from kubeforge.converge import programs
from kubeforge.health import service_health
from kubeforge.inventory import model
from kubeforge.preflight.facts import Facts
from kubeforge.rollout import boots
from kubeforge.ssh import client as ssh
from kubeforge.state import local as states

type Selection = Literal["", "cluster", "security", "all"]
"""The value of `--packages`. `cluster` means etcd, containerd, runc, HAProxy, keepalived and the kernel."""
_INSTALL_SECONDS = 3600.0
_LISTED_NAMES, _LISTED_PACKAGES = 5, 12


class Versions(msgspec.Struct, frozen=True):
    """`old` is empty for a new package, such as a kernel."""

    old: str
    new: str


class Report(msgspec.Struct, frozen=True, kw_only=True):
    """A machine's packages, and the code that it runs. `error` says why it could not be read."""

    error: str = ""
    is_this_computer: bool = False
    """Known only if there is a selection."""
    waiting: dict[str, bool] = {}
    """All packages that have a newer version, and whether that is a security update."""
    held: tuple[str, ...] = ()
    """Those of them that the administrator holds."""
    updates: dict[str, Versions] = {}
    """What the selection installs."""
    restarts: tuple[str, ...] = ()
    is_interrupted: bool = False
    """Whether an earlier installation has to be finished before the `updates` are known."""
    lists_age: float = 0.0
    """Seconds since apt's lists last changed."""
    lists_problem: str = ""
    is_requested: bool = False
    """Whether a package has requested a reboot."""
    kernel: str = ""
    """An installed kernel that is newer than the running one."""
    outdated: tuple[str, ...] = ()
    """The processes whose program or libraries have been replaced."""
    loaded_at_boot: tuple[str, ...] = ()
    """The kernels and microcode among the `updates`."""
    in_use: tuple[str, ...] = ()
    """Those of the `updates` whose files are used by services that only a reboot restarts."""

    @property
    def has_work(self) -> bool:
        return bool(self.updates or self.restarts or self.is_interrupted)

    def remaining(self, *, security: bool) -> list[str]:
        """Return the security updates or the others that are not among the `updates`."""
        return [name for name, kind in self.waiting.items() if kind == security and name not in self.updates]

    def reboot_reason(self, selection: Selection = "") -> str:
        """Return why the machine needs a reboot, now or after its `updates`, or an empty string.

        The selection `cluster` promises to keep containers running, although their shims are then outdated.
        """
        if self.loaded_at_boot:
            return f"it gets {list_names(self.loaded_at_boot)}"
        if self.kernel:
            return f"the newer kernel {self.kernel} is installed"
        if self.is_requested:
            return "an updated package requests it"
        if self.in_use and selection != "cluster":
            return f"running services use {list_names(self.in_use)}"
        if self.outdated and selection != "cluster":
            return f"programs or libraries were updated since the start of {list_names(self.outdated)}"
        return ""


def flag(selection: Selection) -> str:
    """Return the option of `up` for a selection, with a space before it."""
    return {"": "", "cluster": " --packages"}.get(selection, f" --packages={selection}")


def uses_apt(inventory: model.Inventory, found: Facts) -> bool:
    """Return whether `up --packages` can update a machine's own packages."""
    return found.has_apt and not (inventory.settings.software.air_gap and found.uses_base_tree)


def list_names(names: Collection[str], count: int = _LISTED_NAMES) -> str:
    shown = list(names)[:count]
    return ", ".join(shown) + (f" and {len(names) - count} more" if len(names) > count else "")


def read(
    inventory: model.Inventory,
    machines: Sequence[model.Machine],
    state: states.ClusterState,
    selection: Selection = "",
    *,
    refreshes: bool = False,
) -> dict[str, Report]:
    """Return each machine's report. Nothing is changed, except apt's lists if it `refreshes` them."""
    reports = fan_out.run(
        lambda machine: _call(inventory, machine, state, selection, refreshes=refreshes, check=True), machines
    )
    return {machine.name: report for machine, report in zip(machines, reports, strict=True)}


def install(
    inventory: model.Inventory, machine: model.Machine, state: states.ClusterState, selection: Selection
) -> Report:
    """Install the updates in apt's current lists and restart their units. Return the report from before."""
    return _call(inventory, machine, state, selection, refreshes=False, check=False)


def _call(
    inventory: model.Inventory,
    machine: model.Machine,
    state: states.ClusterState,
    selection: Selection,
    *,
    refreshes: bool,
    check: bool,
) -> Report:
    units = service_health.required_units(inventory, machine)
    params = {"selection": selection, "units": units, "refreshes": refreshes}
    seconds = _INSTALL_SECONDS if refreshes or not check else ssh.SCRIPT_TIMEOUT_SECONDS
    try:
        is_here = (
            boots.is_this_computer(machine, boots.read(machine, state)) if selection and check else False
        )
        with programs.start(machine, state.known_hosts, seconds) as process:
            reply = process.call(("updates",), params, check=check)
    except ssh.Unreachable as error:
        return Report(error=error.cause)
    if reply.get("failed"):
        return Report(error=reply["msg"].strip() or "it gave no reason")
    return msgspec.convert(reply | {"is_this_computer": is_here}, Report)


def describe_remaining(reports: Mapping[str, Report], selection: Selection = "") -> Iterator[str]:
    """Name the updates that a selection leaves waiting. Machines with the same ones share a line."""
    lines = collections.defaultdict[str, list[str]](list)
    for name, report in reports.items():
        security = report.remaining(security=True)
        if names := [package for package in security if package not in report.held]:
            text = (
                f"{list_names(names, _LISTED_PACKAGES)}. Install them with: kubeforge up --packages=security"
            )
            lines[f"Security updates are waiting on {{}}: {text}"].append(name)
        if names := [package for package in security if package in report.held]:
            text = f"{list_names(names, _LISTED_PACKAGES)}. Release them with: apt-mark unhold"
            lines[f"Security updates are held back on {{}}: {text}"].append(name)
        if selection in ("cluster", "all") and (names := report.remaining(security=False)):
            advice = "Install them with: kubeforge up --packages=all"
            advice = advice if selection == "cluster" else "They are held, phased or in conflict."
            lines[f"Other updates are left out on {{}}: {list_names(names)}. {advice}"].append(name)
    return (line.format(list_names(names)) for line, names in lines.items())
