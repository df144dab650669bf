"""Refuses an inventory that would remove most of the cluster, because nobody confirms what `watch` does."""

from kubeforge.inventory import members, model, pool_sizes
from kubeforge.membership import removal_plan
from kubeforge.state import local as states


def _joining_names(state: states.ClusterState) -> set[str]:
    path = state.joining_machines_file
    return set(path.read_text().split()) if path.exists() else set()


def record_new_machines(inventory: model.Inventory, state: states.ClusterState) -> None:
    """Record the machines that a run adds, so that they do not count against its retry or revert."""
    if current_members := members.read(state):
        names = {machine.name for machine in inventory.machines} - current_members.keys()
        states.write_atomic(state.joining_machines_file, "\n".join(sorted(names | _joining_names(state))))


def refusal(inventory: model.Inventory, state: states.ClusterState) -> str:
    """Return a message if more than half of the machines would be removed, or else an empty string."""
    joining = _joining_names(state)
    current_members = {name: member for name, member in members.read(state).items() if name not in joining}
    desired_names = {machine.name for machine in inventory.machines}
    scaled_away = {name for size in pool_sizes.read(state).values() for name in size.without} - desired_names
    removals = removal_plan.find_removals(inventory, current_members)
    removed_names = {member.name for member in removals.all_members} - scaled_away
    # A cloud pool replaces outdated machines under new names, so only a net loss counts.
    cloud_names = current_members.keys() - desired_names - removed_names - scaled_away
    net_loss = max(0, len(cloud_names) - len(desired_names - current_members.keys()))
    if 2 * (len(removed_names) + net_loss) <= len(current_members):
        return ""
    return (
        f"{', '.join(sorted(removed_names | cloud_names))}: most machines were removed from the inventory"
        f"{' or have to rejoin' if removals.changed else ''}; if that is intended, run: kubeforge up"
    )
