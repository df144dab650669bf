"""Detects that an existing cluster has lost its datastore, so that it does not silently start empty."""

from collections.abc import Collection, Mapping

from control_plane.api import resources
from control_plane.client import rest
from kubeforge import api_session, errors
from kubeforge.converge import playbooks
from kubeforge.inventory import members, model
from kubeforge.objects import manifests
from kubeforge.preflight import datastore_state, facts
from kubeforge.state import local as states

_RESPONSE_SECONDS = 5.0
_RESTART = "playbooks/restart.yml"


def lost_datastore_error(inventory: model.Inventory, reason: str) -> errors.StateError:
    """Return the error that stops `up` and `plan`."""
    return errors.StateError(
        f"the datastore of cluster {inventory.settings.name} is gone: {reason}",
        hint=(
            "if a disk is only unmounted, mount it and run the command again; to get the objects back from a "
            "backup, run: kubeforge restore FILE; to start without them, run: kubeforge up --start-empty"
        ),
    )


def has_datastore_files(fact: facts.Facts) -> bool:
    """Return whether a machine has the files of either datastore."""
    return fact.has_etcd_data or fact.has_sqlite_data


def expects_datastore_files(inventory: model.Inventory, state: states.ClusterState) -> bool:
    """Return whether the cluster has had data, in the place where preflight looks for it."""
    return bool(_previous_datastore_machines(state))


def detect_loss_from_machines(
    inventory: model.Inventory, state: states.ClusterState, existing: Collection[str]
) -> str:
    """Return why the datastore is gone, given the provider's `existing` machines, or an empty string."""
    holders = _previous_datastore_machines(state)
    if not holders or any(name in existing for name in holders):
        return ""
    return f"the machines that held it do not exist ({', '.join(holders)})"


def detect_loss_from_facts(
    inventory: model.Inventory, state: states.ClusterState, facts_by_machine: Mapping[str, facts.Facts]
) -> str:
    """Return why the datastore is gone, given the machines' facts, or an empty string."""
    states_by_machine = {name: found.datastore for name, found in facts_by_machine.items()}
    for name, found_state in states_by_machine.items():
        if found_state is datastore_state.State.CORRUPT:
            return f"{datastore_state.SQLITE_FILE} on {name} is corrupt"
    refusing = [name for name, found in states_by_machine.items() if found is datastore_state.State.EMPTY]
    # A single API server can also have asked an etcd member that started a separate cluster.
    if refusing and _count_role_bindings(state) in (None, 0):
        return f"the API server on {', '.join(refusing)} has found it empty"
    holders = _previous_datastore_machines(state)
    if not holders:
        return ""
    if not any(map(has_datastore_files, facts_by_machine.values())) and all(
        name in facts_by_machine for name in holders
    ):
        return f"there is no data on {', '.join(holders)}"
    # The services of earlier releases create new files when they restart without any.
    if _count_role_bindings(state) == 0:
        return "the API server has none of the objects that KubeForge created"
    return ""


def allow_empty_datastore(
    inventory: model.Inventory,
    state: states.ClusterState,
    installed: Collection[str],
    progress: playbooks.Progress,
) -> None:
    """Let this run and its successors create an empty datastore, as for a new cluster.

    The services on the `installed` machines restart, because kubelets register their Nodes and API servers
    create the default objects only when they start.
    """
    if installed:
        if not (state.ansible_dir / "inventory.yml").exists():
            playbooks.write_ansible_inventory(inventory, state, {})
        arguments: tuple[str, ...] = ("--limit", ",".join(installed), "--tags", "restart")
        arguments += ("--extra-vars", '{"kubeforge_restart_api_servers": true}')
        playbooks.play(inventory, state, progress, playbook=_RESTART, log_name="restart", arguments=arguments)
    states.write_atomic(state.uninitialized_marker, "")


def _previous_datastore_machines(state: states.ClusterState) -> list[str]:
    """Return the machines that held the data in the last run, or none if there is nothing to look for."""
    if state.is_new_cluster or state.uninitialized_marker.exists():
        return []
    recorded_members = members.read(state).values()
    etcd = [member.name for member in recorded_members if "etcd" in member.roles]
    return etcd or [member.name for member in recorded_members if "control_plane" in member.roles]


def _count_role_bindings(state: states.ClusterState) -> int | None:
    """Count the ClusterRoleBindings that every cluster gets. Return None if the API does not respond."""

    async def count(api: rest.Client) -> int:
        result = await api.list(
            resources.CLUSTER_ROLE_BINDINGS, label_selector="=".join(manifests.MANAGED_BY_LABEL)
        )
        return len(result.items)

    try:
        return api_session.run(state, count, timeout=_RESPONSE_SECONDS)
    except api_session.ApiError, errors.StateError:
        return None  # this run may be what repairs the API server
