"""Converts a cluster one machine at a time behind the health gate, and converts it back.

The phases follow the version skew policy, so that no client is newer than an API server. etcd follows the
API servers, because ours fail over between members, while kubeadm's use only the local one.
"""

import datetime
import functools
import json
from collections.abc import Callable, Mapping, Sequence

from kubeforge import errors
from kubeforge.adoption import api_changes, inspection, objects, record, storage_version_migration
from kubeforge.backups import datastore, restore_preparation
from kubeforge.change.step import Action, Context
from kubeforge.commands import up
from kubeforge.commands.results import Machines
from kubeforge.commands.steps import bundle
from kubeforge.converge import playbooks
from kubeforge.inventory import members, model
from kubeforge.pki import issuing
from kubeforge.rollout import config_rollout, rollout
from kubeforge.rollout.waves import Wave
from kubeforge.software import selection
from kubeforge.state import identity
from kubeforge.state import local as states

PLAYBOOK = "playbooks/adopt.yml"
PHASES = {"apiserver": "control_plane", "controllers": "control_plane", "etcd": "etcd", "node": "cluster"}
"""In order, each with the group of its machines."""


def plan_waves(inventory: model.Inventory) -> list[Wave]:
    return [
        Wave(phase, (machine.name,))
        for phase, group in PHASES.items()
        for machine in getattr(inventory, group)
    ]


def _wave_name(wave: Wave) -> str:
    return f"{wave.kind} {wave.machines[0]}"


def begin_adoption(
    inventory: model.Inventory,
    state: states.ClusterState,
    files: Mapping[str, bytes],
    now: datetime.datetime,
    etcd_directories: Mapping[str, str] | None = None,
) -> None:
    """Create the state from the cluster's keys. The record is written first, because it blocks `up`."""
    record.write(state, record.Record(etcd_directories=dict(etcd_directories or {})))
    for name, content in files.items():
        states.write_atomic(state.pki_dir / name, content)
    identity.ensure_cluster_identity(state, inventory.settings.name, now)
    members.record_members(state, inventory)


def require_all_machines_converted(inventory: model.Inventory, progress: record.Record) -> None:
    """Raises: errors.StateError if a machine still runs a previous component."""
    if missing_waves := [
        _wave_name(wave) for wave in plan_waves(inventory) if _wave_name(wave) not in progress.done
    ]:
        raise errors.StateError(
            f"the adoption has not converted {missing_waves[0]} yet", hint="run: kubeforge adopt"
        )


class Adoption:
    """An open adoption.

    Each of `convert_cluster`, `undo` and `finish` can be repeated after an interruption.
    """

    def __init__(self, context: Context, inventory: model.Inventory, progress: record.Record) -> None:
        self._context, self._inventory, self._adoption_record = context, inventory, progress
        self._cluster_state, self._report_step = context.state, context.reporter.step

    def convert_cluster(self) -> None:
        """Back up, and replace the components."""
        self._set_direction("adopt")
        stages = [self._build_stage("prepare", self._install_and_back_up)]
        for phase in PHASES:
            pending_waves = [
                wave
                for wave in plan_waves(self._inventory)
                if wave.kind == phase and _wave_name(wave) not in self._adoption_record.done
            ]
            if pending_waves:
                stages.append(
                    self._build_stage(
                        phase,
                        functools.partial(
                            self._roll_out_waves, pending_waves, self._convert_wave, self._revert_wave
                        ),
                    )
                )
        up.run(self._context, self._inventory, (*stages, *up.steps_named("verify")))

    def undo(self) -> None:
        """Restore the previous components in reverse order, and remove KubeForge."""
        self._set_direction("undo")
        started_waves = [
            Wave(step.split()[0], (step.split()[1],)) for step in reversed(self._adoption_record.started)
        ]
        stages = [
            self._build_stage(
                phase, functools.partial(self._roll_out_waves, pending_waves, self._revert_wave, None)
            )
            for phase in reversed(PHASES)
            if (pending_waves := [wave for wave in started_waves if wave.kind == phase])
        ]
        up.run(self._context, self._inventory, (*stages, self._build_stage("remove", self._remove_kubeforge)))

    def finish(self) -> None:
        """Make the adoption final. The caller then runs `up`."""
        require_all_machines_converted(self._inventory, self._adoption_record)
        self._set_direction("finish")
        objects.call_as_admin(
            self._cluster_state, lambda api: api_changes.finish_adoption_changes(api, self._inventory)
        )
        self._run_playbook("finish")
        self._cluster_state.adoption_file.unlink()
        self._publish_state()

    @staticmethod
    def _build_stage(name: str, operation: Callable[[], None]) -> Action:
        return Action(name, lambda _: operation())

    def _set_direction(self, direction: record.Direction) -> None:
        if self._adoption_record.direction not in ("adopt", direction):
            option = f"--{self._adoption_record.direction}"
            raise errors.StateError(
                f"an earlier {option} was interrupted", hint=f"run: kubeforge adopt {option}"
            )
        self._adoption_record.direction = direction
        self._save_record()

    def _save_record(self) -> None:
        record.write(self._cluster_state, self._adoption_record)
        if self._adoption_record.touched:
            self._publish_state()

    def _publish_state(self) -> None:
        self._context.publish(self._inventory)

    def _run_playbook(self, tag: str, names: Sequence[str] = ()) -> None:
        variables = {
            "kubeforge_api_server_port": config_rollout.api_port(self._inventory),
            # As hexadecimal, so that Ansible does not take a path for a template.
            "kubeforge_etcd_directories": {
                name: path.encode().hex() for name, path in self._adoption_record.etcd_directories.items()
            },
        }
        arguments = (
            "--tags",
            f"adopt_{tag}",
            "--limit",
            ",".join(names) or "all",
            "--extra-vars",
            json.dumps(variables),
        )
        log = "-".join(("adopt", tag, *names))
        playbooks.play(
            self._inventory,
            self._cluster_state,
            self._report_step,
            playbook=PLAYBOOK,
            log_name=log,
            arguments=arguments,
        )

    def _install_and_back_up(self) -> None:
        """Install our files next to the running cluster, and back it up."""
        inventory, state, context, progress = (
            self._inventory,
            self._cluster_state,
            self._context,
            self._adoption_record,
        )
        facts_by_machine = inspection.read_machine_facts(inventory, state.known_hosts, self._report_step)
        selection.run(
            inventory,
            {name: machine_facts.arch for name, machine_facts in facts_by_machine.items()},
            state,
            functools.partial(self._report_step, ""),
        )
        issuing.run(inventory, state, context.now, joining=frozenset())
        bundles = bundle.build(context, Machines(inventory, facts_by_machine)).by_machine
        playbooks.write_ansible_inventory(inventory, state, bundles)
        if not progress.touched:
            progress.proxy, progress.touched = (
                objects.call_as_admin(state, api_changes.read_kube_proxy_fields),
                True,
            )
            record.write(state, progress)
        self._run_playbook("prepare")
        self._publish_state()
        if not progress.started:
            backup = states.make_dir(state.backups_dir) / f"before-adoption-{context.now:%Y%m%d-%H%M%S}.db"
            datastore.save(inventory, state, backup, self._report_step)
            context.reporter.note(f"Backup from before the adoption: {backup}")
            prefix = inventory.settings.component_flags.get("kube-apiserver", {}).get(
                "etcd-prefix", "/registry"
            )
            with restore_preparation.open_backup(backup) as saved_backup:
                outdated_objects = list(
                    storage_version_migration.find_outdated_objects(saved_backup.found, prefix)
                )
            self._report_step(
                "", f"rewriting {len(outdated_objects)} objects that are stored in old API versions"
            )
            objects.call_as_admin(
                state, lambda api: storage_version_migration.rewrite_objects(api, outdated_objects)
            )
            objects.call_as_admin(
                state, lambda api: api_changes.apply_adoption_changes(api, inventory, progress.proxy)
            )

    def _roll_out_waves(
        self, pending_waves: Sequence[Wave], change: rollout.Change, revert: rollout.Change | None
    ) -> None:
        kubelets = [wave.machines[0] for wave in pending_waves if wave.kind == "node"]
        description = f"the phase {pending_waves[0].kind}"
        rollout.run(
            self._cluster_state,
            pending_waves,
            change,
            self._report_step,
            description,
            revert=revert,
            restarts_kubelet=kubelets,
        )

    def _convert_wave(self, wave: Wave) -> None:
        if _wave_name(wave) not in self._adoption_record.started:
            self._adoption_record.started.append(_wave_name(wave))
            self._save_record()
        self._run_playbook(wave.kind, wave.machines)
        if wave.kind == "node" and self._adoption_record.proxy:
            objects.call_as_admin(
                self._cluster_state, lambda api: api_changes.set_adopted_label(api, wave.machines, "true")
            )
            self._run_playbook("proxy", wave.machines)
        self._adoption_record.done.append(_wave_name(wave))
        self._save_record()

    def _revert_wave(self, wave: Wave) -> None:
        self._adoption_record.done = [step for step in self._adoption_record.done if step != _wave_name(wave)]
        self._save_record()
        self._run_playbook(f"undo_{wave.kind}", wave.machines)
        if wave.kind == "node" and self._adoption_record.proxy:
            objects.call_as_admin(
                self._cluster_state, lambda api: api_changes.set_adopted_label(api, wave.machines, None)
            )
            self._run_playbook("undo_proxy", wave.machines)
        self._adoption_record.started.remove(_wave_name(wave))
        self._save_record()

    def _remove_kubeforge(self) -> None:
        state = self._cluster_state
        if self._adoption_record.touched:
            objects.call_as_admin(
                state,
                lambda api: api_changes.undo_adoption_changes(
                    api, self._inventory, self._adoption_record.proxy, self._context.reporter
                ),
            )
            self._run_playbook("remove")
            self._adoption_record.touched = False
            self._save_record()
        for path in set(state.root.iterdir()) - {
            state.backups_dir,
            state.logs_dir,
            state.adoption_file,
            state.root / "lock",
        }:
            if path.is_dir():
                states.remove_tree(path)  # noqa: TID251  (the original cluster has its keys again)
            else:
                path.unlink()
        state.adoption_file.unlink()
