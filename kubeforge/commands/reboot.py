"""The step of `kubeforge reboot`, which applies nothing else."""

from collections.abc import Collection, Iterator

import msgspec

from kubeforge import errors, fan_out
from kubeforge.change import plan as plans
from kubeforge.change.step import Change, Context, Item, Step, pluralize
from kubeforge.consent import Refusal
from kubeforge.inventory.model import Inventory
from kubeforge.rollout import boots, draining, machine_updates, reboots, redundancy, rollout, waves
from kubeforge.ssh import client as ssh
from kubeforge.state import journal
from kubeforge.state.local import ClusterState


class Request(msgspec.Struct, frozen=True, kw_only=True):
    """The selected machines. This computer is rebooted only if it is among the `named` ones."""

    command: str
    selected: frozenset[str]
    named: Collection[str] = ()
    only_needed: bool = False
    timeout: float = reboots.TIMEOUT_SECONDS


class Observed(msgspec.Struct, frozen=True, kw_only=True):
    """`reasons` has the machines that are due, with any reason. `this_computer` is one of them, or empty.

    An interrupted run has `begun` some, which may be `gone` from their boot. `working` has the units of the
    machines that serve the API.
    """

    request: Request
    reasons: dict[str, str]
    begun: frozenset[str] = frozenset()
    gone: frozenset[str] = frozenset()
    this_computer: str = ""
    working: redundancy.Working = {}
    problems: tuple[str, ...] = ()


class Reboots(Change, frozen=True, kw_only=True):
    """`this_computer` comes after the waves, because the command ends with it."""

    inventory: Inventory
    request: Request
    waves: tuple[waves.Wave, ...]
    this_computer: str = ""

    @property
    def names(self) -> list[str]:
        return [name for wave in self.waves for name in wave.machines]


class Reboot(Step[Observed, Reboots]):
    name = "reboot"

    def plan(self, wanted: Inventory, observed: Observed) -> Reboots:
        request, here, due = observed.request, observed.this_computer, dict(observed.reasons)
        warnings = []
        if here and here not in request.named:
            del due[here]
            warnings.append(
                f"{here} is left out, because KubeForge is running on it; run: kubeforge reboot {here}"
            )
        new_names = [name for name in due if name not in observed.begun]
        # A machine that has failed goes first, because the others can do without it, and it may recover.
        failing = [name for name in new_names if redundancy.is_failing(wanted, name, observed.working)]
        groups = (observed.begun & due.keys(), set(failing), set(new_names) - set(failing))
        batch = wanted.settings.upgrade.batch
        problems = observed.problems or [
            problem
            for name in new_names
            for problem in redundancy.problems(wanted, name, observed.working, repaired=due)
        ]
        hint = "nothing was changed; see: kubeforge status; repair that, or name other machines"
        return Reboots(
            items=tuple(Item("service", _describe(name, observed), name) for name in due),
            disruption=reboots.disruption_of(wanted, [name for name in due if name not in observed.gone]),
            refusals=(Refusal(errors.MachineError(problems, hint=hint)),) if problems else (),
            warnings=tuple(warnings),
            inventory=wanted,
            request=request,
            waves=tuple(
                wave for names in groups for wave in waves.plan_waves(wanted.machines, names - {here}, batch)
            ),
            this_computer=here if here in due else "",
        )

    def run(self, change: Reboots, context: Context) -> str:
        inventory, request, here = change.inventory, change.request, change.this_computer
        rebooter = reboots.Rebooter(
            inventory,
            context.state,
            context.reporter,
            context.consent,
            context.held,
            request.command,
            request.timeout,
        )
        rebooter.announce([*change.names, *filter(None, [here])])
        rollout.run(
            context.state,
            change.waves,
            lambda wave: rebooter.reboot(wave.machines),
            context.reporter.step,
            "the reboot",
            checks=rollout.Checks(inventory=inventory, command=""),
        )
        if request.only_needed:
            context.warn(*_lasting_needs(inventory, context.state, change.names))
        if here:
            context.reporter.note(f"Rebooting this computer. When it is back, finish with: {request.command}")
            rebooter.reboot([here], waits=False)
        return f"{pluralize(len(change.items), 'machine')} rebooted"


def _describe(name: str, observed: Observed) -> str:
    if name in observed.gone:
        return "wait until it is back from its reboot"
    return f"reboot, because {observed.reasons[name]}" if observed.reasons[name] else "reboot"


def _lasting_needs(inventory: Inventory, state: ClusterState, names: Collection[str]) -> Iterator[str]:
    machines = [machine for machine in inventory.machines if machine.name in names]
    for name, report in machine_updates.read(inventory, machines, state).items():
        if reason := report.reboot_reason():
            yield f"{name} still needs a reboot, because {reason}; check its boot loader"


def observe(inventory: Inventory, state: ClusterState, request: Request) -> Observed:
    """Raises: errors.StateError if another command has left a reboot unfinished."""
    entry, begun = reboots.unfinished(state), reboots.begun(state)
    if entry and entry.command != request.command:
        raise errors.StateError(
            f"{entry.subject} is not finished ({entry.progress})",
            hint=f"finish it with: {entry.command}; or give it up with: {reboots.CANCEL}",
        )
    selected = entry.machines if entry else request.selected
    machines = [machine for machine in inventory.machines if machine.name in selected]
    reasons, problems, here = {machine.name: "" for machine in machines}, {}, ""
    gone = set(begun)
    for outcome in fan_out.outcomes(lambda it: boots.read(it, state), machines, expected=ssh.Unreachable):
        name = outcome.item.name
        if outcome.error:
            problems[name] = str(outcome.error)
        elif name not in begun or begun[name].identity == outcome.result():
            gone.discard(name)
            here = name if boots.is_this_computer(outcome.item, outcome.result()) else here
    if request.only_needed and not entry:
        reachable = [machine for machine in machines if machine.name not in problems]
        reports = machine_updates.read(inventory, reachable, state)
        problems |= {name: f"{name}: {report.error}" for name, report in reports.items() if report.error}
        reasons = {name: reason for name, report in reports.items() if (reason := report.reboot_reason())}
    peers = {
        peer for name in reasons for duty in redundancy.duties_of(inventory, name) for peer in duty.machines
    }
    return Observed(
        request=request,
        reasons=reasons,
        begun=frozenset(begun),
        gone=frozenset(gone),
        this_computer=here if here in reasons else "",
        working=reboots.read_working_units(inventory, state, peers),
        problems=tuple(problem for name, problem in problems.items() if name not in begun),
    )


def plan(inventory: Inventory, observed: Observed) -> plans.Plan:
    changes = plans.changes_of([Reboot()], inventory, observed)
    return plans.Plan(inventory=inventory, changes=changes, command=observed.request.command, nodes=inventory)


def cancel(context: Context) -> None:
    """Forget an unfinished reboot, and uncordon its nodes."""
    if entry := reboots.unfinished(context.state):
        draining.release_nodes(context.state, set(entry.machines) - set(journal.removing(context.state)))
        journal.finish(context.state, journal.REBOOT)
    context.warn(*journal.share(context.state))
