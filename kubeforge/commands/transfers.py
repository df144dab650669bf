"""The step that moves or restores local volumes."""

import datetime
from collections.abc import Sequence

import msgspec

from kubeforge import errors
from kubeforge.change import plan as plans
from kubeforge.change.step import Change, Context, Step
from kubeforge.consent import Refusal
from kubeforge.effects import guard
from kubeforge.inventory.model import Inventory
from kubeforge.volumes import transfer
from kubeforge.volumes.agents import Agents
from kubeforge.volumes.disruption import Harm
from kubeforge.volumes.planning import Transfer
from kubeforge.workloads import recovery


class Chosen(msgspec.Struct, frozen=True):
    transfers: Sequence[Transfer]
    harm: Harm


class Transfers(Change, frozen=True, kw_only=True):
    chosen: Chosen


class TransferVolumes(Step[Chosen, Transfers]):
    name = "volumes"

    def __init__(self, agents: Agents) -> None:
        self._agents = agents

    def plan(self, wanted: Inventory, observed: Chosen) -> Transfers:
        harm, refusals = observed.harm, []
        if pods := [pod for each in observed.transfers if not each.is_source_lost for pod in each.bare_pods]:
            problems = [f"pod {pod} has to stop, and no controller would recreate it" for pod in pods]
            refusals.append(
                Refusal(errors.ConfigError(problems, hint="delete it yourself, or add --force"), "downtime")
            )
        if guard.is_held_by_pdb(harm.effects):
            hint = "add replicas, relax the PDB, or ignore it with --force"
            refusals.append(Refusal(guard.WorkloadsAtRisk(harm.problems, hint=hint), "force"))
        elif harm.problems:
            hint = f"fix those workloads, or add {guard.FLAG}"
            refusals.append(Refusal(guard.WorkloadsAtRisk(harm.problems, hint=hint), "downtime"))
        return Transfers(refusals=tuple(refusals), chosen=observed)

    def run(self, change: Transfers, context: Context) -> None:
        given, view, downtime = context.consent, context.reporter, None
        if given.force or given.downtime:
            skipped = [recovery.Wait.EVICTION] if given.force else []
            downtime = recovery.Downtime(
                view.note, change.chosen.harm.doomed, is_forceful=given.force, skipped=skipped
            )
        runner = transfer.Runner(self._agents, view, downtime)
        runner.run_all(change.chosen.transfers, lambda: datetime.datetime.now(datetime.UTC))


def plan(agents: Agents, chosen: Chosen) -> plans.Plan:
    changes = plans.changes_of([TransferVolumes(agents)], agents.inventory, chosen)
    return plans.Plan(inventory=agents.inventory, changes=changes)
