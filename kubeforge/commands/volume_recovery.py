"""Brings back the local volumes that a cluster lacks after its objects were restored.

The journal keeps this work until it is done, for `status`, and for `up` or `volumes resume` to finish it.
"""

import datetime
from collections.abc import Callable, Collection

from kubeforge import errors
from kubeforge.change import executor
from kubeforge.change.step import Action, Context
from kubeforge.inventory import model
from kubeforge.membership import lost_volumes
from kubeforge.state import journal
from kubeforge.state import local as states
from kubeforge.volumes import agents as agent_calls
from kubeforge.volumes import copies, observation, planning, selection, transfer

_ENTRY = journal.Entry(
    kind=journal.MISSING_VOLUMES, subject="the restore of the missing volumes", command=transfer.RESUME
)
_HINT = (
    f"correct that, and run {transfer.RESUME}; for a lost node, first run: kubeforge volumes restore "
    "--node NODE"
)
_FOREIGN_COPIES = (
    "another cluster's volumes cannot be backed up to its target; if that cluster is gone, run: kubeforge "
    "volumes take-over; otherwise, set another backup.target"
)


def record(inventory: model.Inventory, state: states.ClusterState) -> None:
    """Call this before the objects are replaced. The caller shares the journal."""
    if inventory.settings.backup.volumes:
        journal.write(state, _ENTRY, shares=False)


def restore_missing_volumes(
    context: Context, inventory: model.Inventory, new_machines: Collection[str] = ()
) -> None:
    """A failure is only a warning, because repeating the restore of the objects would lose changes."""
    if not journal.entries(context.state, journal.MISSING_VOLUMES):
        return
    view = context.reporter
    try:
        resume(context, inventory, lambda: context.now)
    except errors.KubeforgeError as error:
        view.note(f"warning: volumes may lack their data: {error.message}; {_HINT}")
    for warning in lost_volumes.restored_volume_warnings(inventory, context.state, new_machines):
        view.note(f"warning: {warning}")


def resume(context: Context, inventory: model.Inventory, now: Callable[[], datetime.datetime]) -> None:
    """Do the recorded work, if any. The caller holds the cluster's lock.

    Raises: errors.KubeforgeError, after which the work stays recorded.
    """
    if not journal.entries(context.state, journal.MISSING_VOLUMES):
        return
    if inventory.settings.backup.volumes:
        executor.perform(context, inventory, Action("volumes", lambda _: _restore(context, inventory, now)))
    journal.finish(context.state, journal.MISSING_VOLUMES)
    context.warn(*journal.share(context.state))


def _restore(context: Context, inventory: model.Inventory, now: Callable[[], datetime.datetime]) -> None:
    agents = agent_calls.Agents(inventory, context.state)
    runner = transfer.Runner(agents, context.reporter)
    runner.settle()
    observed, members = observation.observe(agents), [machine.name for machine in inventory.cluster]
    catalog = copies.read_catalog(agents, imports_keys=True)
    if catalog.has_foreign_keys:
        context.warn(_FOREIGN_COPIES)
    missing, advice = selection.after_cluster_restore(observed, catalog, members)
    context.warn(*catalog.warnings, *advice)
    for line in planning.describe(missing.transfers, observed, now()):
        context.reporter.note(line)
    runner.run_all(missing.transfers, now)
    if missing.problems:
        raise errors.ConvergeError("\n".join(missing.problems), hint=_HINT)
