"""Applies the inventory to a cluster so that a bad setting stops at the first machine it breaks.

Only machines with changes take part. A first run of the playbook changes, on all of them at once, whatever
cannot cause an outage: new machines, new services and services that are down. It holds back every change to a
service that works. The machines with such changes then follow in waves. A wave that fails gets its previous
files back, and the rest is untouched. Where they can, workers get what the first run has rendered for them,
and each starts as soon as another has passed its checks.
"""

import contextlib
import functools
import json
import tempfile
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterator, Mapping
from pathlib import Path

from kubeforge import errors, fan_out
from kubeforge.consent import NO_CONSENT, Consent
from kubeforge.converge import ansible, playbooks, programs, records, rendered_calls, role_inputs, selection
from kubeforge.inventory import connection, model
from kubeforge.preflight import trust
from kubeforge.rollout import draining, overlap, rollout, undo_logs, waves
from kubeforge.software import switching
from kubeforge.software.bundle import bundles
from kubeforge.ssh import masters
from kubeforge.state import journal
from kubeforge.state import local as states

REVERT, api_port = undo_logs.REVERT, undo_logs.api_port
_MAX_AT_ONCE = 64
"""More logins at a time would exceed a bastion's MaxStartups."""
DRAIN = "drain"
"""Stands among the units that a machine holds back if its pods have to be evicted first."""
TOGETHER = "together"
"""Stands among them if the machine could no longer talk to nodes that have not changed yet."""
_TOGETHER_SECONDS = 30.0
"""The deadline of such a change. It is short, because no node keeps working meanwhile."""


def run(
    inventory: model.Inventory,
    state: states.ClusterState,
    bundle_of: Mapping[str, bundles.Bundle],
    progress: rollout.Progress,
    *,
    has_etcd: bool = False,
    switch: switching.Switch | None = None,
    scope: selection.Scope | None = None,
    opens_firewalls: bool = False,
    drains: Collection[str] = (),
    check_drain: Callable[[Collection[str]], None] = lambda names: None,
    consent: Consent = NO_CONSENT,
) -> playbooks.Result:
    """Converge the machines that need it.

    With `has_etcd`, a machine holds etcd data, so no new etcd cluster may be started. With `opens_firewalls`,
    the machines outside the limit get new firewall rules, because they have to accept a new machine. The
    nodes in `drains` are drained before their wave. `check_drain` can refuse the drains that settings need.

    Raises: errors.ConvergeError, errors.VerifyError; the hint says which machines were changed.
    """
    scope = scope or selection.Scope()
    inputs = role_inputs.role_input_digests(
        playbooks.write_ansible_inventory(inventory, state, bundle_of), state.root
    )
    config_rollout = _Rollout(inventory, state, progress, has_etcd, switch, drains)
    config_rollout.check_drain, config_rollout.consent = check_drain, consent
    if opens_firewalls and (
        out_of_scope := tuple(
            machine.name for machine in inventory.machines if not scope.includes_machine(machine.name)
        )
    ):
        progress("", "opening the other machines' firewalls for the new ones")
        firewalls = selection.Selection(out_of_scope, frozenset({"base_firewall"}))
        config_rollout.run_playbook(
            playbooks.SITE_PLAYBOOK, "firewall", {}, *firewalls.playbook_arguments(), "--skip-tags", "wait"
        )
    selected_work = selection.select_machines_and_roles(inventory, state, inputs, scope, progress)
    if selected_work.machines:
        unchecked_names = config_rollout.apply(selected_work, inputs)
        if selected_work.roles is not None:
            # One role's change can affect another's service, which then shows as drift.
            changed_scope = selection.Scope(limit=unchecked_names)
            if (
                remaining_work := selection.select_machines_and_roles(
                    inventory, state, inputs, changed_scope, progress
                )
            ).machines:
                config_rollout.apply(remaining_work, inputs)
    skipped_machines = selection.outdated_machines_outside_limit(inventory, state, inputs, scope)
    if not skipped_machines:
        journal.clear_unfinished_rollout(
            state
        )  # also if the inventory has returned to what the machines have
    counts = {machine.name: config_rollout.change_counts[machine.name] for machine in inventory.machines}
    return playbooks.Result(changed=counts, left_out=tuple(skipped_machines))


class _Rollout:
    """Runs the playbook, and counts each machine's changes."""

    def __init__(
        self,
        inventory: model.Inventory,
        state: states.ClusterState,
        progress: rollout.Progress,
        has_etcd: bool,
        switch: switching.Switch | None,
        drains: Collection[str] = (),
    ) -> None:
        self._inventory, self._state, self._progress = inventory, state, progress
        self._has_etcd, self._setting_switch, self._drains = has_etcd, switch, drains
        self.change_counts = Counter[str]()
        self.check_drain: Callable[[Collection[str]], None] = lambda names: None
        self.consent = NO_CONSENT

    def run_playbook(
        self,
        playbook: str,
        log_name: str,
        variables: Mapping[str, object],
        *arguments: str,
        observe: ansible.OnEvent | None = None,
    ) -> None:
        arguments += ("--extra-vars", json.dumps(variables)) if variables else ()
        result = playbooks.play(
            self._inventory,
            self._state,
            self._progress,
            playbook=playbook,
            log_name=log_name,
            arguments=arguments,
            observe=observe,
        )
        self.change_counts.update(result.changed)

    def _step_settings(self, step: str, deferred_dir: Path) -> dict[str, object]:
        return {"step": step, "held": str(deferred_dir), "api_port": api_port(self._inventory)}

    def _step_variables(self, step: str, deferred_dir: Path) -> dict[str, object]:
        settings = self._step_settings(step, deferred_dir)
        return {"kubeforge_rollout": settings, "etcd_cluster_exists": self._has_etcd}

    def apply(self, selected: selection.Selection, inputs: selection.Inputs) -> frozenset[str]:
        """Apply the selected roles, and return the machines that may still differ from their records."""
        drifted_names = self._apply(selected, inputs, may_change_together=True)
        if drifted_names is None:
            drifted_names = self._apply(selected, inputs)
        return drifted_names or frozenset()

    def _apply(
        self, selected: selection.Selection, inputs: selection.Inputs, *, may_change_together: bool = False
    ) -> frozenset[str] | None:
        """Return None if it has only changed the pod network, which comes before all other waves."""
        with tempfile.TemporaryDirectory(prefix="kubeforge-rollout-") as directory:
            deferred_dir, calls_dir = Path(directory, "held"), Path(directory, "calls")
            calls_dir.mkdir()
            variables = self._step_variables("hold", deferred_dir) | {"kubeforge_records": str(calls_dir)}
            calls = rendered_calls.RenderedCalls(
                self._inventory, self._state, self._step_settings("apply", deferred_dir), self._progress
            )
            arguments = selected.playbook_arguments()
            with ansible.share_connections(self._inventory.machines, self._state) as connections:
                self.run_playbook(
                    playbooks.SITE_PLAYBOOK,
                    "converge",
                    variables | connections,
                    *arguments,
                    observe=calls.collect,
                )
            for name in inputs.keys() & set(selected.machines):
                if (calls_dir / name).exists():
                    records.save(self._state, name, inputs[name], calls_dir / name, selected.roles)
            if not (units := _read_deferred_units(deferred_dir)):
                return frozenset(selected.machines)
            together = [
                machine.name
                for machine in self._inventory.machines
                if TOGETHER in units.get(machine.name, ())
            ]
            # The control plane may have changed already. One worker alone fits into an ordinary wave.
            if may_change_together and (together[1:] or not trust.only_workers(self._inventory, together)):
                with contextlib.closing(calls):
                    self._change_together(together, self._step_variables("apply", deferred_dir), calls)
                return None
            units = {name: held - {TOGETHER} for name, held in units.items()}
            with (
                masters.keep_idle(),
                programs.keep_processes(self._rendered_workers(units), self._state.known_hosts),
                contextlib.closing(calls),
            ):
                self._roll_out_waves(selected, units, self._step_variables("apply", deferred_dir), calls)
                drifted_names = self._complete(selected.machines, calls)
            self.change_counts.update(calls.change_counts)
            return drifted_names

    def _change_together(
        self, names: Collection[str], variables: dict[str, object], calls: rendered_calls.RenderedCalls
    ) -> None:
        """Change the pod network in one wave, which is checked and reverted as a whole."""
        # The gate tests the path from the wave's first machine to another node.
        ordered = sorted(names, key=lambda name: trust.only_workers(self._inventory, [name]))
        wave = waves.Wave("control_plane", tuple(ordered))
        network = selection.Selection(wave.machines, frozenset({"kube_network"})).playbook_arguments()

        def on_all(call: Callable[[str], None], _: waves.Wave) -> None:
            fan_out.run(call, wave.machines, limit=connection.parallel_connections(self._inventory))

        rollout.run(
            self._state,
            (wave,),
            lambda _: self.run_playbook(playbooks.SITE_PLAYBOOK, "rollout-network", variables, *network),
            self._progress,
            "the change of the pod network",
            revert=functools.partial(on_all, calls.revert),
            commit=functools.partial(on_all, calls.commit),
            checks=rollout.Checks(
                inventory=self._inventory,
                changed=dict.fromkeys(names, ("kube-network",)),
                runs_canary=True,
                runs_probes=True,
                deadline=_TOGETHER_SECONDS,
            ),
        )

    def _rendered_workers(self, units: Mapping[str, set[str]]) -> list[str]:
        """Return the workers with held-back changes, unless one of them needs the playbook."""
        workers = _workers_among(self._inventory, units)
        is_rendered = all(
            units[name] <= rendered_calls.UNITS and name not in self._drains for name in workers
        )
        return workers if is_rendered else []

    def _complete(self, names: Collection[str], calls: rendered_calls.RenderedCalls) -> frozenset[str]:
        """Run the playbook's last tasks, and return the machines that differ from their records."""
        threads, limit = overlap.Threads(), connection.parallel_connections(self._inventory)
        results = {}
        for name in names:
            threads.wait_until_at_most(limit - 1)
            results[name] = threads.start(name, functools.partial(calls.complete, name))
        failed_names = [name for name, result in results.items() if result.exception()]
        try:
            return frozenset(name for name, result in results.items() if not result.result())
        except errors.ConvergeError as error:
            if failed_names[1:]:
                error.hint += f"; {', '.join(failed_names[1:])} failed too"
            raise

    def _roll_out_waves(
        self,
        selected_work: selection.Selection,
        units: dict[str, set[str]],
        variables: dict[str, object],
        calls: rendered_calls.RenderedCalls,
    ) -> None:
        nodes_to_drain = [name for name in units if DRAIN in units[name] or name in self._drains]
        if nodes_to_drain and self._inventory.settings.upgrade.drain == "never":
            raise errors.ConvergeError(
                f"{', '.join(nodes_to_drain)} must be drained for another container runtime, or for new "
                "settings of exclusive CPUs or pinned memory, but `upgrade.drain` is never",
                hint="remove that setting, or stop the pods with exclusive CPUs or pinned memory",
            )
        self.check_drain([name for name in nodes_to_drain if name not in self._drains])
        planned_waves, at_once = plan_waves(self._inventory, units, self._setting_switch), 1
        is_rendered = bool(self._rendered_workers(units))
        if is_rendered:
            at_once = min(_MAX_AT_ONCE, max(len(wave.machines) for wave in planned_waves))
            planned_waves = tuple(
                waves.Wave(wave.kind, (name,)) for wave in planned_waves for name in wave.machines
            )

        def change(wave: waves.Wave) -> None:
            if is_rendered and wave.kind == "workers":
                calls.apply(*wave.machines)
            else:
                arguments = selected_work.playbook_arguments(wave.machines)
                self.run_playbook(
                    playbooks.SITE_PLAYBOOK, f"rollout-{wave.machines[0]}", variables, *arguments
                )

        def commit(wave: waves.Wave) -> None:
            for name in wave.machines:
                calls.commit(name)

        def revert(wave: waves.Wave) -> None:
            if is_rendered and wave.kind == "workers":
                calls.revert(*wave.machines)
            else:
                self.run_playbook(
                    REVERT, f"revert-{wave.machines[0]}", variables, "--limit", ",".join(wave.machines)
                )

        rollout.run(
            self._state,
            planned_waves,
            change,
            self._progress,
            "the rollout",
            revert=revert,
            commit=commit,
            at_once=at_once,
            restarts_kubelet={name for name in units if "kubelet" in units[name]},
            checks=rollout.Checks(
                inventory=self._inventory,
                changed={name: units[name] - {DRAIN} for name in units},
                runs_canary=True,
                runs_probes=True,
            ),
            prepare=lambda wave: self._drained([name for name in wave.machines if name in nodes_to_drain]),
        )

    @contextlib.contextmanager
    def _drained(self, names: Collection[str]) -> Iterator[None]:
        """Drain nodes for the block. A failed wave is reverted, so its nodes are uncordoned too."""
        if not names:
            yield
            return
        try:
            with draining.drain_nodes_during_block(self._state, names, self._progress, self.consent):
                yield
        except errors.ConvergeError, errors.VerifyError:
            with contextlib.suppress(errors.VerifyError):  # the next run uncordons them
                draining.uncordon_drained_nodes(self._state)
            raise


def _read_deferred_units(deferred_dir: Path) -> dict[str, set[str]]:
    """Return the units with changes that were held back, by machine."""
    units = defaultdict[str, set[str]](set)
    for line in deferred_dir.read_text().splitlines() if deferred_dir.exists() else ():
        machine, unit = line.split()
        units[machine].add(unit)
    return dict(units)


def plan_waves(
    inventory: model.Inventory, names: Collection[str], switch: switching.Switch | None = None
) -> tuple[waves.Wave, ...]:
    """Return the waves of an upgrade, but with one worker ahead: workers can have settings that no
    control-plane machine has tested. A switch to or from upstream's binaries goes one machine at a time."""
    if switch and not switch.is_only_minor_change:
        return waves.plan_waves(inventory.machines, names, 1, back=switch.nodes_first)
    workers = _workers_among(inventory, names)
    batch = inventory.settings.upgrade.batch
    first_waves = waves.plan_waves(inventory.machines, set(names) - set(workers[1:]), batch)
    return (*first_waves, *waves.plan_waves(inventory.machines, workers[1:], batch))


def _workers_among(inventory: model.Inventory, names: Collection[str]) -> list[str]:
    return [
        machine.name
        for machine in inventory.machines
        if machine.name in names and waves.wave_kind(machine) == "workers"
    ]
