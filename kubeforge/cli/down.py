"""`kubeforge down`: removes the cluster."""

from collections.abc import Mapping, Sequence
from typing import Annotated

import msgspec
import typer

from control_plane.lib.datastore_files import archive
from kubeforge import errors
from kubeforge.backups import datastore, key_checks, keyless_backups, lost_datastore
from kubeforge.change.step import Action, Context
from kubeforge.cli import common, execution, output
from kubeforge.commands import system_packages
from kubeforge.config import backups, node_storage
from kubeforge.converge import ansible, playbooks
from kubeforge.destruction import cloud_cleanup
from kubeforge.destruction import machines as destruction
from kubeforge.inventory import clouds, hybrid, model
from kubeforge.migrations import network_plugin
from kubeforge.objects import volume_losses
from kubeforge.preflight import inspection, ownership
from kubeforge.progress import Reporter
from kubeforge.providers import provisioning
from kubeforge.remote_state import exchange
from kubeforge.state import encryption_keys, identity, journal
from kubeforge.state import local as states
lazy from kubeforge.providers.stacks import prices

_RETAINED_RECORD = "retained-volumes.json"


def down(
    inventory: common.InventoryOption = None,
    yes: Annotated[bool, typer.Option("--yes", "-y", help="Do not ask for confirmation.")] = False,
    force: Annotated[
        bool,
        typer.Option(
            "--force",
            help="Continue even if the snapshot cannot be decrypted, or cloud resources cannot be deleted.",
        ),
    ] = False,
) -> None:
    """Delete the cluster. Machines that KubeForge created are deleted, and your own machines are cleaned."""
    cluster_inventory, state = common.open_cluster(inventory)
    provider = provisioning.provider(cluster_inventory, state)
    if not exchange.has_local_ca(state):
        problems = common.refresh_state(cluster_inventory, state)
        if provider is None and not exchange.has_local_ca(state):
            if problems:
                raise common.unreachable_error(cluster_inventory, state, problems)
            _remove_keyless_state(state)
    if not state.exists() and not (provider and provider.exists()):
        common.console.print(f"There is no cluster {cluster_inventory.settings.name}: nothing to remove.")
        return
    common.offer_pulumi_install(cluster_inventory)
    machines = [
        machine
        for machine in cluster_inventory.machines
        if provider is None or hybrid.is_outside_cloud(machine)
    ]
    retained = _retained_volumes(state, machines)
    if not yes:
        created_names = (
            [spec.name for spec in provisioning.machine_specs(cluster_inventory)] if provider else []
        )
        targets = [f"the machines {', '.join(created_names)}"] if created_names else []
        if machines:
            targets.append(
                f"all of KubeForge's services and data on {', '.join(machine.name for machine in machines)}"
            )
        settings = cluster_inventory.settings
        volumes = (
            ", including the data in volumes"
            if node_storage.is_enabled(settings.node_storage, settings.provider)
            else ""
        )
        common.print_lines(
            volume_losses.data_loss_warnings(
                state,
                cloud=clouds.is_cloud_provider(settings),
                kept=retained,
            )
        )
        common.print_lines(
            f"The backup {path} will be deleted." for path in sorted(state.backups_dir.glob("*"))
        )
        prompt = f"Remove {', '.join(targets)} and the keys of cluster {settings.name}?"
        if not output.confirm(f"{prompt} All its data will be lost{volumes}."):
            common.exit_declined("nothing was removed")
    with common.working(cluster_inventory, state, "down", fetch=False) as active_session:
        journal.write_record(state.root / _RETAINED_RECORD, retained if any(retained.values()) else None)
        kept_disks: dict[str, int] | None = {}
        # Machines that are not deleted keep a snapshot of their datastore.
        holders = datastore.datastore_machines(cluster_inventory)
        snapshot_machines = (
            [machine.name for machine in machines if machine in holders]
            if state.super_admin_kubeconfig.exists()
            else []
        )
        own_machines = msgspec.structs.replace(cluster_inventory, machines=tuple(machines))
        keys = (
            key_checks.collect_keys(own_machines, state)
            if _needs_encryption_key(cluster_inventory, state, snapshot_machines)
            else b""
        )
        key = keyless_backups.save_encryption_key_copy(state, common.now(), keys) if keys else None

        def take_down(context: Context) -> None:
            nonlocal kept_disks
            view = context.reporter
            if machines and state.super_admin_kubeconfig.exists():
                _clean(cluster_inventory, state, machines, view, keys, force, retained)
            if provider is not None:
                if clouds.is_cloud_provider(cluster_inventory.settings):
                    cluster = cluster_inventory.settings
                    kept_disks = cloud_cleanup.delete_cloud_resources(
                        state, view.step, provider=cluster.provider, name=cluster.name, force=force
                    )
                active_session.release_locks()
                destruction.destroy_cluster(provider, view.step, disks_stay=kept_disks != {})

        execution.perform(cluster_inventory, state, active_session, Action("down", take_down))
        ansible.drop_ssh_connections(state)
        _remove_state(state)
    common.console.print(f"Cluster {cluster_inventory.settings.name} is gone.")
    directory = cluster_inventory.settings.node_storage.path
    common.print_lines(
        f"{directory}/{name} stays on {machine}, because its reclaim policy is Retain."
        for machine, names in retained.items()
        for name in names
    )
    if snapshot_machines:
        snapshot = key_checks.final_snapshot_path(cluster_inventory)
        what = (
            "etcd, if it was running," if cluster_inventory.settings.datastore == "etcd" else "the datastore"
        )
        common.print_lines([f"A snapshot of {what} is in {snapshot} on {', '.join(snapshot_machines)}."])
    if key:
        common.print_lines(
            [
                f"The key of the Secrets in this cluster's snapshots and backups is kept in {key}.",
                f"Restore one with `kubeforge restore FILE --keys {key}`, or delete the key with them.",
            ]
        )
    if b"kms" in keys and b"endpoint" in keys:
        common.print_lines(["Objects that a KMS plugin encrypted also need that plugin and its key."])
    if kept_disks != {}:
        common.console.print(_describe_remaining_resources(cluster_inventory, kept_disks), soft_wrap=True)


def _retained_volumes(state: states.ClusterState, machines: Sequence[model.Machine]) -> dict[str, list[str]]:
    """Return the volumes that stay on the user's own machines. After an interruption, the API may be gone."""
    names = [machine.name for machine in machines]
    try:
        volumes = volume_losses.find(state, names)
    except volume_losses.VolumeListError, errors.StateError:
        return journal.read_record(state.root / _RETAINED_RECORD, dict[str, list[str]]) or {}
    return {
        name: [item.retained for item in volumes if item.node == name and item.retained] for name in names
    }


def _needs_encryption_key(
    inventory: model.Inventory, state: states.ClusterState, snapshot_machines: Sequence[str]
) -> bool:
    """Return whether snapshots or backups that outlive the cluster need its encryption key."""
    if key_checks.custom_configuration_path(inventory):
        return True  # Earlier releases did not record which backups lack these keys.
    if not encryption_keys.files(state):
        return False
    return bool(
        snapshot_machines
        or keyless_backups.manual_backups(state)
        # Older backups there may lack their keys, even if the newest ones have them.
        or inventory.settings.backup.target != backups.DEFAULT_DIRECTORY
    )


def _remove_keyless_state(state: states.ClusterState) -> None:
    """Delete a state directory that has no keys, which means that `up` never changed a machine."""
    if state.exists():
        with state.lock():
            _remove_state(state)


def _remove_state(state: states.ClusterState) -> None:
    if state.root.is_symlink():
        target = state.root.resolve()
        common.print_lines([f"The state directory is a symlink. Its target {target} is kept; delete it."])
    state.remove()


def _describe_remaining_resources(inventory: model.Inventory, kept_disks: dict[str, int] | None) -> str:
    """Describe the cloud resources that remain and what they cost."""
    provider = inventory.settings.provider
    if kept_disks is None:
        location = cloud_cleanup.manual_cleanup_hint(provider, inventory.settings.name)
        cost = prices.leftover_cost(provider)
        return f"Its disks and the load balancers of its Services may still exist: {cost}; {location}"
    cost = prices.leftover_cost(provider, sum(kept_disks.values()))
    return f"{cloud_cleanup.describe_remaining_disks(kept_disks)}; {cost}"


def _clean(
    inventory: model.Inventory,
    state: states.ClusterState,
    machines: Sequence[model.Machine],
    view: Reporter,
    keys: bytes = b"",
    force: bool = False,
    retained: Mapping[str, Sequence[str]] | None = None,
) -> None:
    """Uninstall KubeForge from `machines`, after checking that `keys` decrypt the snapshot that it saves.

    Raises: errors.MachineError, before any change, if a machine belongs to another cluster or that fails;
    errors.ConvergeError if the reset fails or a machine is unreachable.
    """
    cluster_id, subset = (
        identity.cluster_fingerprint(state),
        msgspec.structs.replace(inventory, machines=tuple(machines)),
    )
    # The reset reports unreachable machines.
    facts_by_name, _ = inspection.gather_all_facts(subset, state.known_hosts, lambda machine, text: None)
    ownership_errors = {
        name: ownership.reset_problem(machine_facts, cluster_id)
        for name, machine_facts in facts_by_name.items()
    }
    problems = [f"{name}: {problem}" for name, problem in ownership_errors.items() if problem]
    if problems:
        raise errors.MachineError(problems, hint="nothing was removed")
    if not (machines := system_packages.remove_leftovers(machines, facts_by_name, state)):
        return
    playbooks.write_ansible_inventory(network_plugin.with_both_plugins(inventory, facts_by_name), state, {})
    saves = True
    holders = [
        machine
        for machine in datastore.datastore_machines(subset)
        if machine.name in facts_by_name and lost_datastore.has_datastore_files(facts_by_name[machine.name])
    ]
    if holders and (keys or key_checks.custom_configuration_path(inventory)):
        _save_and_check_snapshot(inventory, state, holders, view, keys, force)
        # A machine that was unreachable may be back, and must not be reset without its snapshot.
        saves = len(holders) < len(datastore.datastore_machines(subset))
    kept = {machine.name: (retained or {}).get(machine.name, ()) for machine in machines}
    destruction.reset_cluster(inventory, state, kept, view.step, saves=saves)


def _save_and_check_snapshot(
    inventory: model.Inventory,
    state: states.ClusterState,
    holders: Sequence[model.Machine],
    view: Reporter,
    keys: bytes,
    force: bool,
) -> None:
    """Save the datastore on `holders`, and decrypt one of the snapshots with `keys`.

    Raises: errors.MachineError, errors.ConvergeError.
    """
    versions = [key_checks.snapshot_version(inventory, state, machine) for machine in holders]
    destruction.save_final_snapshot(inventory, state, [machine.name for machine in holders], view.step)
    # A stopped etcd saves nothing, and an older snapshot there may be another cluster's.
    saved = (
        machine
        for machine, version in zip(holders, versions, strict=True)
        if key_checks.snapshot_version(inventory, state, machine) != version
    )
    if not (holder := next(saved, None)):
        return
    view.step(holder.name, "decrypting the snapshot")
    try:
        key_checks.check_final_snapshot(inventory, state, holder, keys)
    except errors.KubeforgeError as error:
        if force:
            view.note(f"warning: {error.message}")
            return
        remedy = (
            "add the missing key to the API servers' encryption configuration, or give up those objects"
            if isinstance(error, errors.StateError)
            else f"if {archive.scratch_directory()} lacks space, set TMPDIR, or skip the check"
        )
        raise errors.MachineError(
            [error.message], hint=f"nothing was removed; {remedy} with --force"
        ) from error
