"""The cloud provider, which implements `kubeforge.providers.interface` with Pulumi."""

import importlib.util
import shlex
import shutil
import subprocess
from collections.abc import Callable, Sequence

import msgspec

import kubeforge.pulumi
from kubeforge import fan_out, waiting
from kubeforge.config import cloud, cloud_layout, providers
from kubeforge.inventory import bastion as inventory_bastion
from kubeforge.inventory import clouds, ssh_options
from kubeforge.providers import interface
from kubeforge.providers.local import keys
from kubeforge.providers.stacks import automation, immutable_settings, recreated_machines, state_checks
from kubeforge.pulumi import credentials
from kubeforge.ssh import host_keys
from kubeforge.state import local as states

SSH_TIMEOUT = 300.0
"""Seconds that a machine may take to accept a login. It usually takes a minute."""
SSH_POLL = 2.0
CLOUD_INIT_WAIT_COMMAND = "! command -v cloud-init >/dev/null || cloud-init status --wait >/dev/null; true"
"""Waits for cloud-init, which is still installing packages and writing files when SSH comes up."""


class StackProvider:
    """Creates and removes one cluster's machines and network with a Pulumi stack."""

    def __init__(
        self,
        settings: interface.ProvisionSettings,
        *,
        wait: Callable[[Sequence[str], str], None] | None = None,
    ) -> None:
        self.cluster_name = settings.cluster_name
        self.settings = settings.cloud
        self.state = states.ClusterState(settings.state_dir)
        self.directory = clouds.cloud_directory(self.state)
        self._provider_name = settings.provider
        self._stack_options = {"backup_target": settings.backup_target} if settings.backup_target else {}
        self._stack_module = importlib.import_module(f"kubeforge.pulumi.{settings.provider}.stack")
        self._machine_resource_types = (
            self._stack_module.INSTANCE,
            getattr(self._stack_module, "POWER", self._stack_module.INSTANCE),
        )
        self._wait_for_login = wait or wait_for_login

    def _stack(self, machines: Sequence[cloud_layout.PlannedMachine]) -> automation.Stack:
        """Return the stack for these machines.

        Raises: interface.ProvisionError if a prerequisite, such as the cloud's package, is missing.
        """
        distribution = providers.CLOUDS[self._provider_name].distribution
        if importlib.util.find_spec(distribution.replace("-", "_")) is None:
            raise interface.ProvisionError(
                f"provider {self._provider_name} needs {distribution}",
                hint=kubeforge.pulumi.install_command(distribution),
            )
        try:
            self._stack_module.check_credentials()
        except credentials.MissingCredentials as error:
            raise interface.ProvisionError(str(error), hint=error.hint) from error
        key = keys.load_or_generate(clouds.ssh_key_path(self.state))
        outputs = clouds.read_outputs(self.state)
        settings = self._pinned_settings(outputs)
        options: dict[str, object] = dict(self._stack_options)
        if outputs and outputs.rule_names:
            options["rule_names"] = outputs.rule_names
        if outputs and self._provider_name == "azure":
            options["existing"] = outputs.machines
        return automation.Stack(
            self.cluster_name,
            self.directory,
            backend=self.settings.backend,
            configuration=self._stack_module.configuration(self.settings),
            program=lambda: self._stack_module.build(
                self.cluster_name, settings, f"{key.public} kubeforge", machines, **options
            ),
            # Protect the machines that hold etcd's data.
            kept=[
                (self._stack_module.INSTANCE, f"{self.cluster_name}-{machine.name}")
                for machine in machines
                if machine.group == "control_plane"
            ],
            power=getattr(self._stack_module, "POWER", ""),
            find=getattr(self._stack_module, "find", None),
            expected=state_checks.Expectation(
                has_machines=outputs is not None,
                new_ssh_key="" if clouds.outputs_file(self.state).exists() else key.public,
            ),
        )

    def _pinned_settings(self, outputs: cloud.CloudOutputs | None) -> cloud.CloudSettings:
        """A cluster keeps its zones and its Debian release, so that new machines match the others."""
        release = outputs.debian_release if outputs else cloud.NEW_CLUSTER_RELEASE
        settings = msgspec.structs.replace(
            self.settings, debian_release=self.settings.debian_release or release
        )
        return cloud_layout.pin_to_zones(settings, outputs.zones) if outputs else settings

    def _plan_machines(
        self,
    ) -> tuple[tuple[cloud_layout.PlannedMachine, ...], tuple[cloud_layout.PlannedMachine, ...]]:
        """Return the wanted machines, and those to remove.

        Raises: interface.ProvisionError: settings that a running cluster cannot change.
        """
        outputs = clouds.read_outputs(self.state)
        existing_machines = outputs.machines if outputs else ()
        settings = self._pinned_settings(outputs)
        if outputs is not None:
            for line, hint in immutable_settings.forbidden_changes(self._provider_name, settings, outputs):
                raise interface.ProvisionError(line, hint=hint)
        arguments = (self._provider_name, settings, existing_machines)
        return cloud_layout.plan_machines(*arguments), cloud_layout.nodes_to_remove(*arguments)

    def _progress_callback(self, progress: interface.Progress) -> automation.OnResource:
        prefix = f"{self.cluster_name}-"

        def report_progress(resource_type: str, name: str, action: str) -> None:
            machine = name.removeprefix(prefix) if resource_type in self._machine_resource_types else ""
            progress(machine, action if machine else f"{action} {resource_type.rpartition(':')[2]} {name}")

        return report_progress

    def ensure(
        self, specs: Sequence[interface.MachineSpec], progress: interface.Progress
    ) -> tuple[interface.Machine, ...]:
        """Update the stack to match the settings, and wait until every machine accepts a login."""
        if program := inventory_bastion.missing_tunnel_program(self.settings):
            raise interface.ProvisionError(
                (
                    f"cloud.access.mode {self.settings.access.mode} needs the program {program}, which "
                    "is not installed on this computer"
                ),
                hint=f"install {program}, or choose another mode",
            )
        desired_machines, surplus_machines = self._plan_machines()
        outputs = self._update_stack((*desired_machines, *surplus_machines), progress)
        # Machines that are being removed may be unreachable.
        desired_names = {planned_machine.name for planned_machine in desired_machines}
        self._wait_for_machines(
            outputs, [machine for machine in outputs.machines if machine.name in desired_names], progress
        )
        by_name = {machine.name: machine for machine in outputs.machines}
        return tuple(
            interface.Machine(
                name=spec.name,
                address=by_name[spec.name].address,
                ssh_user=outputs.ssh_user,
                ssh_key=clouds.ssh_key_path(self.state),
            )
            for spec in specs
        )

    def delete_machines(self, progress: interface.Progress, names: Sequence[str] = ()) -> None:
        """Delete the `surplus` machines. Control-plane ones must be named, after their removal from etcd."""
        desired_machines, surplus_machines = self._plan_machines()
        to_delete = [
            planned_machine
            for planned_machine in surplus_machines
            if (planned_machine.name in names if names else planned_machine.group != "control_plane")
        ]
        if to_delete:
            retained_machines = [
                planned_machine for planned_machine in surplus_machines if planned_machine not in to_delete
            ]
            self._update_stack(
                (*desired_machines, *retained_machines),
                progress,
                release=[planned_machine.name for planned_machine in to_delete],
            )

    def _update_stack(
        self,
        machines: Sequence[cloud_layout.PlannedMachine],
        progress: interface.Progress,
        *,
        release: Sequence[str] = (),
    ) -> cloud.CloudOutputs:
        stack = self._stack(machines)
        old_outputs = self._outputs_with_instance_ids(stack)
        unprotected_resources = [
            (self._stack_module.INSTANCE, f"{self.cluster_name}-{name}") for name in release
        ]
        result = stack.up(self._progress_callback(progress), release=unprotected_resources)
        outputs = msgspec.convert(result.outputs, cloud.CloudOutputs)
        if self.settings.access.is_public(node=False) and any(
            machine.group in ("bastion", "load_balancer") and not machine.public_address
            for machine in outputs.machines
        ):
            # A stopped machine gets a new address when it is started.
            outputs = msgspec.convert(stack.up(self._progress_callback(progress)).outputs, cloud.CloudOutputs)
        outputs = recreated_machines.with_generations(old_outputs, outputs)
        outputs = msgspec.structs.replace(
            recreated_machines.with_recreated_flags(old_outputs, outputs),
            debian_release=self._pinned_settings(old_outputs).effective_debian_release,
            placement=immutable_settings.placement(self._provider_name, self.settings),
        )
        self._drop_stale_host_keys(old_outputs, outputs)
        self._save_outputs(old_outputs, outputs)
        return outputs

    def _outputs_with_instance_ids(self, stack: automation.Stack) -> cloud.CloudOutputs | None:
        """Return the last outputs, completed from Pulumi's state before an update changes that."""
        outputs = clouds.read_outputs(self.state)
        field = getattr(self._stack_module, "INSTANCE_ID", "")
        if not field or outputs is None or all(machine.instance_id for machine in outputs.machines):
            return outputs
        recorded_ids = {
            name.removeprefix(f"{self.cluster_name}-"): str(resource.get(field) or "")
            for name, resource in stack.recorded_outputs(self._stack_module.INSTANCE).items()
        }
        outputs = recreated_machines.with_recorded_ids(outputs, recorded_ids)
        # The update may fail after it has recreated a machine.
        self._save_outputs(outputs, outputs)
        return outputs

    def _save_outputs(self, old_outputs: cloud.CloudOutputs | None, outputs: cloud.CloudOutputs) -> None:
        """Save the outputs. A recreated machine has not joined the control plane yet."""
        old_machines = old_outputs.machines if old_outputs else ()
        joined = {machine.identity for machine in old_machines if machine.joined}
        joined_ids = {machine.provider_id for machine in outputs.machines if machine.identity in joined}
        clouds.write_outputs(self.state, outputs, joined_ids)

    def preview(
        self, specs: Sequence[interface.MachineSpec], progress: interface.Progress
    ) -> tuple[interface.Change, ...]:
        """Return what the engine would change in the cloud, all steps together."""
        prefix = f"{self.cluster_name}-"
        desired_machines, surplus_machines = self._plan_machines()
        reasons = {
            planned_machine.name: self._removal_reason(planned_machine)
            for planned_machine in surplus_machines
        }
        # These are protected until they are removed from etcd, so the engine would refuse to plan their
        # deletion.
        retained_machines = [
            planned_machine
            for planned_machine in surplus_machines
            if planned_machine.group == "control_plane"
        ]
        changes = (
            self._stack((*desired_machines, *retained_machines))
            .preview(self._progress_callback(progress))
            .changes
        )
        changes += tuple(
            ("delete", self._stack_module.INSTANCE, f"{prefix}{planned_machine.name}")
            for planned_machine in retained_machines
        )
        result = [
            interface.Change(
                action="replace",
                kind=self._stack_module.INSTANCE,
                name=f"{prefix}{name}",
                machine=name,
                why=f"{reason}; one at a time, each after a new machine has its data",
            )
            for name, reason in self._replaced_machines().items()
            if name not in reasons
        ]
        for action, resource_type, name in changes:
            machine = name.removeprefix(prefix) if resource_type in self._machine_resource_types else ""
            result.append(
                interface.Change(
                    action=action,  # type: ignore[arg-type]  # the engine's words are ours
                    kind=resource_type,
                    name=name,
                    machine=machine,
                    why=reasons.get(machine, ""),
                )
            )
        return tuple(result)

    def _replaced_machines(self) -> dict[str, str]:
        outputs = clouds.read_outputs(self.state)
        machines = outputs.machines if outputs else ()
        return cloud_layout.control_plane_replacements(
            self._provider_name, self._pinned_settings(outputs), machines
        )

    def _removal_reason(self, machine: cloud_layout.PlannedMachine) -> str:
        """Describe what happens to a machine that is being removed."""
        settings = self._pinned_settings(clouds.read_outputs(self.state))
        reason = cloud_layout.replacement_reason(self._provider_name, settings, machine)
        return f"replaced by a new one: {reason}; drained first" if reason else "drained first"

    def exists(self) -> bool:
        """Return whether a stack has been created, even partially, and not deleted."""
        return any((self.directory / name).exists() for name in ("passphrase", "work", "outputs.json"))

    def describe(self) -> tuple[interface.MachineState, ...]:
        """Return the machines of the last `up`; what has vanished since is found by `preview`."""
        outputs = clouds.read_outputs(self.state)
        if outputs is None:
            return ()
        settings = self._pinned_settings(outputs)
        surplus_machines = {
            planned_machine.name
            for planned_machine in cloud_layout.nodes_to_remove(
                self._provider_name, settings, outputs.machines
            )
        }
        return tuple(
            interface.MachineState(
                name=machine.name,
                address=machine.address,
                running=True,
                leaving=machine.name in surplus_machines,
                identity=machine.identity,
                recreated=machine.recreated,
            )
            for machine in sorted(outputs.machines, key=lambda machine: machine.name)
        )

    def destroy(self, progress: interface.Progress, *, disks_stay: bool = False) -> None:
        """Delete all cloud resources, and the keys and state once nothing is left.

        `disks_stay` means that volume disks may remain, so the resource that contains them is kept.
        """
        step, marker = self._progress_callback(progress), self.directory / "disks-stay"
        if disks_stay and self.exists():
            # Record this, because a later run can no longer query the cluster.
            states.write_atomic(marker, "")

        def report_progress(resource_type: str, name: str, action: str) -> None:
            if action == "deleting":
                # The outputs are now stale. Write null, because a missing file falls back to the stack's
                # state.
                states.write_atomic(clouds.outputs_file(self.state), "null\n")
            step(resource_type, name, action)

        if self.exists():
            retained_type = getattr(self._stack_module, "HOLDS_DISKS", "") if marker.exists() else ""
            self._stack(()).destroy(report_progress, stays=retained_type)
        shutil.rmtree(self.directory, ignore_errors=True)  # noqa: TID251  (for `down`)

    def power_off(self, name: str) -> None:
        """Fail, because cloud machines are stopped with the cloud's own tools."""
        raise self._power_unsupported_error(name)

    def power_on(self, name: str) -> None:
        """Fail, because cloud machines are started with the cloud's own tools."""
        raise self._power_unsupported_error(name)

    def _power_unsupported_error(self, name: str) -> interface.ProvisionError:
        return interface.ProvisionError(
            f"KubeForge cannot power machines of {self._provider_name} on or off",
            machine=name,
            hint="use the cloud's console or its own command line",
        )

    def _drop_stale_host_keys(
        self, old_outputs: cloud.CloudOutputs | None, new_outputs: cloud.CloudOutputs
    ) -> None:
        """Drop the known host keys of addresses that no longer belong to the same machine."""
        old_machines = {machine.name: machine for machine in old_outputs.machines} if old_outputs else {}
        unchanged_addresses = {
            address
            for machine in new_outputs.machines
            if (previous_machine := old_machines.get(machine.name))
            and previous_machine.identity == machine.identity
            for address in (machine.address, machine.public_address)
        }
        stale_addresses = {
            address
            for machine in (*old_machines.values(), *new_outputs.machines)
            for address in (machine.address, machine.public_address)
        } - unchanged_addresses
        host_keys.remove_hosts(self.state.known_hosts, {address for address in stale_addresses if address})

    def _wait_for_machines(
        self,
        outputs: cloud.CloudOutputs,
        machines: Sequence[cloud.CloudMachine],
        progress: interface.Progress,
    ) -> None:
        bastion = next((machine for machine in machines if machine.group == "bastion"), None)
        first_machines = [machine for machine in machines if machine is bastion]
        remaining_machines = [machine for machine in machines if machine is not bastion]

        def wait_for_machine(machine: cloud.CloudMachine) -> None:
            progress(machine.name, "waiting for SSH")
            key = str(clouds.ssh_key_path(self.state))
            ssh_arguments = inventory_bastion.ssh_arguments(machine, self.settings, outputs, self.state, key)
            host = machine.address if ssh_arguments else machine.public_address or machine.address
            arguments = [*ssh_options.identity_file_args(key), "-o", "IdentitiesOnly=yes"]
            arguments += [*ssh_options.pinning_args(self.state.known_hosts), "-o", "HashKnownHosts=no"]
            arguments += shlex.split(ssh_arguments)
            try:
                self._wait_for_login([*arguments, f"{outputs.ssh_user}@{host}"], machine.name)
            except interface.ProvisionError as error:
                tunnel = inventory_bastion.TUNNELS.get(self.settings.access.mode)
                hint = tunnel.hint if tunnel else error.hint
                raise interface.ProvisionError(error.problem, machine=machine.name, hint=hint) from error
            progress(machine.name, "running")

        for group in (first_machines, remaining_machines):
            fan_out.run(wait_for_machine, group, limit=16)


def wait_for_login(arguments: Sequence[str], machine: str) -> None:
    """Wait until `ssh ARGUMENTS` works and the machine's first boot has finished.

    Raises: interface.ProvisionError after SSH_TIMEOUT, with ssh's error message.
    """
    ssh_path = shutil.which("ssh")
    if ssh_path is None:
        raise interface.ProvisionError(
            "ssh is not installed on this computer", hint="install the package openssh-client"
        )
    command = [
        ssh_path,
        "-o",
        "BatchMode=yes",
        "-o",
        "ConnectTimeout=10",
        *arguments,
        CLOUD_INIT_WAIT_COMMAND,
    ]
    wait = waiting.ProgressTimeout(SSH_TIMEOUT, SSH_POLL)
    while True:
        try:
            result = subprocess.run(
                command, stdin=subprocess.DEVNULL, capture_output=True, timeout=60, check=False
            )
        except subprocess.TimeoutExpired:
            last_error = "no response within 60 s"
        else:
            if result.returncode == 0:
                return
            last_error = (result.stderr.decode(errors="replace").strip().splitlines() or [""])[-1]
        error = interface.ProvisionError(
            f"SSH login failed for {SSH_TIMEOUT:.0f} s: {last_error}",
            machine=machine,
            hint="check that cloud.access.ssh_from includes the address that you connect from",
        )
        wait.sleep_sync(f"waiting for SSH on {machine}: {last_error}", error=error)
