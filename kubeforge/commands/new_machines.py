"""Lets new machines take the place of members that were lost without being removed. The CAs stay the same."""

from collections.abc import Mapping

from kubeforge.backups import lost_datastore
from kubeforge.change.step import Context
from kubeforge.commands import decision
from kubeforge.commands.observation import Observed, Request
from kubeforge.commands.results import Provided, inventory_of
from kubeforge.converge import playbooks
from kubeforge.inventory import clouds, members, model
from kubeforge.membership import credentials, recognition, removal_plan
from kubeforge.preflight import facts, ownership, trust
from kubeforge.state import identity, revocations
from kubeforge.workloads import drain


def forget_recreated(context: Context) -> None:
    """Revoke and delete the Nodes of recreated machines, which would keep the old machines' identities."""
    inventory, names = inventory_of(context), context.results[Provided].recreated
    context.warn(*credentials.revoke(inventory, context.state, names, force=True))
    drain.delete_nodes(context.state, names)
    if names or (inventory.settings.provider != "none" and "provision" in context.results[Request].names):
        clouds.clear_recreated_flags(context.state)


def forget_nodeless(context: Context, observed: Observed) -> None:
    """Revoke the credentials of workers whose Nodes were deleted by hand, and delete their records."""
    if names := [member.name for member in decision.membership_of(observed).already_left]:
        context.warn(*credentials.revoke(observed.inventory, context.state, names))
        members.remove_members(context.state, names)


def accept_losses(context: Context, observed: Observed) -> None:
    """Start with an empty datastore if the old one is gone, and forget the members that went with it."""
    state, inventory = context.state, observed.inventory
    facts_by_name, recognized = observed.facts, observed.recognized
    if observed.loss:
        context.reporter.note(f"warning: starting with an empty datastore, because {observed.loss}")
        if recognized.lost or removal_plan.with_new_address(inventory, members.read(state)):
            playbooks.write_ansible_inventory(inventory, state, {})
        installed_names = sorted(facts_by_name.keys() - set(observed.new_names))
        lost_datastore.allow_empty_datastore(inventory, state, installed_names, context.reporter.step)
    if recognized.lost:
        # There is no API to drain them through, and no etcd for them to leave.
        credentials.revoke_without_api(state, recognized.lost, _cluster_time(inventory, facts_by_name))
        recognition.forget_host_keys(inventory, state, recognized.lost)
        members.remove_members(state, recognized.lost)
        context.reporter.note(
            f"The previous machines {', '.join(sorted(recognized.lost))} are no longer in the cluster, and "
            "their node credentials are revoked"
        )


def revoke_predecessors(
    context: Context, inventory: model.Inventory, facts_by_name: Mapping[str, facts.Facts], *, has_api: bool
) -> None:
    """Revoke the credentials of the recorded nodes in whose place there is a new machine."""
    state = context.state
    recorded, fingerprint = members.read(state), identity.cluster_fingerprint(state)
    removed_names = {name for name, entry in revocations.read(state).items() if entry.is_removed}
    names = [
        machine.name
        for machine in inventory.cluster
        if machine.name in recorded
        and machine.name not in removed_names
        and not ownership.belongs_to_cluster(facts_by_name[machine.name], fingerprint)
    ]
    is_empty = state.uninitialized_marker.exists()
    if is_empty and not context.consent.empty_datastore:
        return  # This is the first installation.
    if is_empty or not has_api:
        credentials.revoke_without_api(state, names, _cluster_time(inventory, facts_by_name))
    else:
        for warning in credentials.revoke(inventory, state, names, force=True):
            context.reporter.note(f"warning: {warning}")


def _cluster_time(inventory: model.Inventory, facts_by_name: Mapping[str, facts.Facts]) -> int:
    """Return a time that is before every certificate which the control plane issues from now on."""
    return min((found.time for found in trust.of_control_plane(inventory, facts_by_name).values()), default=0)
