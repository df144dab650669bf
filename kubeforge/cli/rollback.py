"""`kubeforge rollback`: returns to the release or Kubernetes version from before the last upgrade."""

import contextlib
from typing import Annotated

import typer

from kubeforge import errors
from kubeforge.change.step import Action, Context
from kubeforge.cli import common, execution, output
from kubeforge.commands import pending_edits, up
from kubeforge.commands.results import Machines
from kubeforge.consent import Consent
from kubeforge.effects import guard
from kubeforge.health import last_failure
from kubeforge.inventory import applied, members, model
from kubeforge.membership import removal_plan
from kubeforge.preflight import inspection
from kubeforge.providers import provisioning
from kubeforge.remote_state import session
from kubeforge.rollout import kubernetes_rollback, lasting_changes, waves
from kubeforge.rollout import rollback as rollouts
from kubeforge.state import identity, journal
from kubeforge.state import local as states
from kubeforge.volumes import transfer

_KUBERNETES_STAGES = ("preflight", "pki", "bundle", "converge", "builtin_objects", "verify")
_OWN_SETTINGS = ("upgrade", "upstream.version")


def rollback(
    inventory: common.InventoryOption = None,
    yes: Annotated[bool, typer.Option("--yes", "-y", help="Do not ask for confirmation.")] = False,
    allow_downtime: Annotated[
        bool, typer.Option(guard.FLAG, help="Let drains evict a workload's last ready pod.")
    ] = False,
) -> None:
    """Return to the release or Kubernetes version from before the last upgrade, in a rolling update."""
    cluster_inventory, state = common.open_cluster(inventory)
    common.require_converged(cluster_inventory, state)
    with common.working(cluster_inventory, state, "rollback") as active_session:
        transfer.require_finished_unless_api_is_down(state)
        held_back = pending_edits.hold_back(
            cluster_inventory, state, runs_roles=False, current_settings=_OWN_SETTINGS
        )
        connected_inventory = pending_edits.connect_playbooks(held_back, state)
        with contextlib.closing(common.create_reporter()) as view:
            view.stage_started("preflight")
            facts_by_name = inspection.run(
                connected_inventory,
                state.known_hosts,
                view.step,
                identity.cluster_fingerprint(state),
                recorded=members.read(state),
            )
        if older_version := kubernetes_rollback.find_rollback(connected_inventory, facts_by_name, state):
            _roll_back_kubernetes(
                cluster_inventory,
                state,
                active_session,
                older_version,
                yes=yes,
                given=Consent(risks=True, downtime=allow_downtime),
            )
            return
        target_release = rollouts.plan_rollback(
            connected_inventory, facts_by_name, identity.cluster_fingerprint(state)
        )
        rollouts.refuse_unsupported(state, target_release)
        common.console.print(
            f"Rollback from {target_release.now} to {target_release.to}, in this order:", soft_wrap=True
        )
        for line in waves.describe_waves(target_release.waves):
            common.console.print(f"  {line}", soft_wrap=True)
        common.console.print(
            "Settings return to their values before the upgrade. Your objects and volumes are not changed.",
            soft_wrap=True,
        )
        common.print_lines(rollouts.describe_dropped_data(connected_inventory, state, target_release))
        common.print_warnings(held_back.warnings)
        if not yes and not output.confirm("Roll back?"):
            common.exit_declined("nothing was changed")

        def roll_back(context: Context) -> None:
            rollouts.run(connected_inventory, state, target_release, context.reporter.step)
            # The machines have their earlier settings again, and another release takes over.
            # Unfinished work on data stays: the record of a move can be all that is left of a PV.
            journal.finish(state, journal.ROLLOUT, journal.REMOVAL)
            for record in (applied, last_failure, lasting_changes):
                record.forget(state)
            common.print_warnings(journal.share(state))

        execution.perform(connected_inventory, state, active_session, Action("rollback", roll_back))
    common.console.print(
        (
            f"Cluster {cluster_inventory.settings.name} runs "
            f"{target_release.to}. Use that release of kubeforge "
            "for further changes, because this one's `up` would upgrade it again."
        ),
        soft_wrap=True,
    )


def _roll_back_kubernetes(
    inventory: model.Inventory,
    state: states.ClusterState,
    active_session: session.Session,
    target: kubernetes_rollback.Rollback,
    *,
    yes: bool,
    given: Consent,
) -> None:
    """Run the stages of `up` with the older binaries that the machines have kept."""
    if removal_plan.find_removals(inventory, members.read(state)).all_members:
        raise errors.StateError(
            "the inventory removes machines, which a rollback does not do", hint="put them back first"
        )
    held_back = pending_edits.hold_back(inventory, state, runs_roles=True, current_settings=_OWN_SETTINGS)
    # The older binaries come from the machines.
    pending_edits.refuse_fixed_edits([name for name in held_back.fixed_edits if name != applied.BINARIES])
    inventory = provisioning.with_connections(held_back.inventory, state)
    common.print_warnings(held_back.warnings)
    common.print_lines(
        [
            f"Rollback from Kubernetes {target.now} to {target.to}, with the API servers last.",
            *kubernetes_rollback.describe_dropped_data(inventory, state, target),
        ]
    )
    if not yes and not output.confirm("Roll back?"):
        common.exit_declined("nothing was changed")
    with execution.context(state, active_session, given) as context:
        older, steps = (
            kubernetes_rollback.with_version(inventory, target.to),
            up.steps_named(*_KUBERNETES_STAGES),
        )
        applied.amend(state, up.run(context, older, steps, kept_packages=target.packages)[Machines].inventory)
        common.print_warnings(journal.share(state))
    common.print_lines(
        [
            f"Cluster {inventory.settings.name} runs Kubernetes {target.to}. Set upstream.version and its "
            "binaries back in the inventory, because `up` would upgrade it again."
        ]
    )
