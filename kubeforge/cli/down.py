"""`kubeforge down`: removes the cluster."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated

import msgspec
import typer

from kubeforge import errors
from kubeforge.cli import common
from kubeforge.config import node_storage
from kubeforge.inventory import clouds, hybrid, model
from kubeforge.operations.backup import keyless_backups
from kubeforge.operations.membership import stage as membership
from kubeforge.progress import Reporter
from kubeforge.stages.builtin_objects import cloud_cleanup, volume_losses
from kubeforge.stages.converge import ansible
from kubeforge.stages.converge import backups as scheduled
from kubeforge.stages.converge import stage as converge
from kubeforge.stages.preflight import ownership
from kubeforge.stages.preflight import stage as preflight
from kubeforge.stages.provision import interface
from kubeforge.stages.provision import stage as provisioning
from kubeforge.state import identity
from kubeforge.state import local as states
from kubeforge.state.remote import exchange


def down(
    inventory: common.InventoryOption = None,
    yes: Annotated[bool, typer.Option("--yes", "-y", help="Do not ask for confirmation.")] = False,
    force: Annotated[
        bool,
        typer.Option("--force", help="In a cloud, continue even if the cluster's disks cannot be deleted."),
    ] = False,
) -> None:
    """Delete the cluster. Machines that KubeForge created are deleted, and your own machines are cleaned."""
    loaded, state = common.open_cluster(inventory)
    provider = provisioning.provider(loaded, state)
    if not exchange.has_keys(state):
        problems = common.refresh(loaded, state)
        if provider is None and not exchange.has_keys(state):
            if problems:
                raise common.unreachable_error(loaded, state, problems)
            _remove_keyless_state(state)
    if not state.exists() and not (provider and provider.exists()):
        common.console.print(f"There is no cluster {loaded.settings.name}: nothing to remove.")
        return
    common.offer_engine(loaded)
    own = [one for one in loaded.machines if provider is None or hybrid.is_outside_cloud(one)]
    if not yes:
        made = [spec.name for spec in provisioning.specs(loaded)] if provider else []
        what = [f"the machines {', '.join(made)}"] if made else []
        if own:
            what.append(f"all of KubeForge's services and data on {', '.join(one.name for one in own)}")
        settings = loaded.settings
        volumes = (
            ", including the data in volumes"
            if node_storage.is_on(settings.node_storage, settings.provider)
            else ""
        )
        common.show(volume_losses.warnings(state, None, cloud=clouds.is_cloud(settings)))
        common.show(f"The backup {path} will be deleted." for path in sorted(state.backups.glob("*")))
        question = f"Remove {', '.join(what)} and the keys of cluster {settings.name}?"
        if not typer.confirm(f"{question} All its data will be lost{volumes}."):
            common.declined("nothing was removed")
    with common.working(loaded, state, "down", fetch=False) as held:
        view = common.reporter()
        kept: dict[str, int] | None = {}
        # etcd members on machines that are not deleted keep a snapshot.
        savers = [one.name for one in own if one in loaded.etcd] if state.super_kubeconfig.exists() else []
        key = keyless_backups.keep_key(state, common.now()) if _needs_key(loaded, state, savers) else None
        view.stage_started("down")
        try:
            if own and state.super_kubeconfig.exists():
                _clean(loaded, state, own, view)
            if provider is not None:
                if clouds.is_cloud(loaded.settings):
                    cluster = loaded.settings
                    kept = cloud_cleanup.release(
                        state, view.step, provider=cluster.provider, name=cluster.name, force=force
                    )
                held.leave()
                _destroy(provider, view, disks_stay=kept != {})
        finally:
            view.close()
        ansible.forget_connections(state)
        state.remove()
    common.console.print(f"Cluster {loaded.settings.name} is gone.")
    if savers:
        snapshot = f"/var/backups/kubeforge/{loaded.settings.name}-etcd.db"
        common.show([f"A snapshot of etcd, if it was running, is in {snapshot} on {', '.join(savers)}."])
    if key:
        common.show(
            [
                f"The key of the Secrets in this cluster's snapshots and backups is kept in {key}.",
                f"Restore one with `kubeforge restore FILE --keys {key}`, or delete the key with them.",
            ]
        )
    if kept != {}:
        common.console.print(_left_behind(loaded, kept), soft_wrap=True)


def _needs_key(inventory: model.Inventory, state: states.ClusterState, savers: Sequence[str]) -> bool:
    """Return whether snapshots or backups that outlive the cluster need its encryption key."""
    if not state.encryption.exists():
        return False
    return bool(savers or keyless_backups.manual(state) or scheduled.lacks_keys(inventory.settings, state))


def _remove_keyless_state(state: states.ClusterState) -> None:
    """Delete a state directory that has no keys, which means that `up` never changed a machine."""
    if state.exists():
        with state.lock():
            state.remove()


def _left_behind(inventory: model.Inventory, kept: dict[str, int] | None) -> str:
    """Describe the cloud resources that remain and what they cost."""
    from kubeforge.stages.provision.stacks import prices

    provider = inventory.settings.provider
    if kept is None:
        where = cloud_cleanup.where(provider, inventory.settings.name)
        cost = prices.leftover_cost(provider)
        return f"Its disks and the load balancers of its Services may still exist: {cost}; {where}"
    listed = ", ".join(f"{name} ({size} GiB)" for name, size in kept.items())
    cost = prices.leftover_cost(provider, sum(kept.values()))
    return f"These disks were kept because their reclaim policy is Retain: {listed}; {cost}"


def _clean(
    inventory: model.Inventory, state: states.ClusterState, machines: Sequence[model.Machine], view: Reporter
) -> None:
    """Uninstall KubeForge from `machines`.

    Raises: errors.MachineError, before any change, if a machine belongs to another cluster;
    errors.ConvergeError if the reset fails or a machine is unreachable.
    """
    own, asked = identity.own(state), msgspec.structs.replace(inventory, machines=tuple(machines))
    # The reset reports unreachable machines.
    found, _ = preflight.gather_all_facts(asked, state.known_hosts, lambda machine, text: None)
    whose = {name: ownership.problem(fact, own) for name, fact in found.items()}
    problems = [f"{name}: {problem}" for name, problem in whose.items() if problem]
    if problems:
        raise errors.MachineError(problems, hint="nothing was removed")
    converge.prepare(inventory, state, {})
    limit = ("--limit", ",".join(machine.name for machine in machines))
    converge.play(inventory, state, view.step, playbook=membership.RESET, log_name="reset", arguments=limit)


def _destroy(provider: interface.Provider, view: Reporter, *, disks_stay: bool) -> None:
    from kubeforge.stages.provision.stacks.provider import StackProvider

    try:
        if isinstance(provider, StackProvider):
            provider.destroy(view.step, disks_stay=disks_stay)
        else:
            provider.destroy(view.step)
    except interface.ProvisionError as error:
        raise provisioning.failed(error) from error
