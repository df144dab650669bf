"""Finds the Pulumi engine, opens and runs a cluster's stack, and reports its progress.

The stack's settings are in the cluster's state directory, and so is its state unless another backend is set.
The passphrase for its secrets is in a file there and is never passed as an argument.
"""

import os
import secrets
import socket
import warnings
from collections.abc import Callable, Collection, Mapping, Sequence
from pathlib import Path
from typing import Any
lazy import subprocess
lazy import urllib.request

import msgspec
lazy import pulumi
lazy import semver
lazy from pulumi import automation
lazy from pulumi.automation import _cmd, errors

from kubeforge import downloads, waiting
from kubeforge.providers import interface
from kubeforge.providers.stacks import error_hints, interrupted_runs, state_checks
from kubeforge.state import local as states
lazy from kubeforge.providers.stacks import engine_process

PROJECT = "kubeforge"
OUTPUT = "cluster"
#: The minimum for the cloud packages. An older engine fails in the middle of a run.
MIN_ENGINE_VERSION = "3.231.0"
ENDING = 600.0
"""Seconds to wait for an earlier run's orphaned engine, which exits once the cloud responds."""
_SKIP_METADATA_OPTION = "metadata=skip"
"""Disables the metadata file next to each state file.

A killed engine can leave it empty, which makes the state unreadable.

Source: gocloud.dev/blob/fileblob.
"""
_PROGRESS_VERBS = {
    "create": "creating",
    "update": "changing",
    "delete": "deleting",
    "replace": "replacing",
    "create-replacement": "replacing",
    "delete-replaced": "deleting",
    "refresh": "refreshing",
}
_CHANGE_ACTIONS = {
    "create": "create",
    "update": "update",
    "delete": "delete",
    "replace": "replace",
}
type OnResource = Callable[[str, str, str], None]
"""Called as `on_resource(kind, name, doing)`."""


class EngineMissing(interface.ProvisionError):
    """The Pulumi engine is not installed. `version` is the one to install."""

    def __init__(self, version: str) -> None:
        super().__init__(
            "the Pulumi engine is not installed on this computer",
            hint=f"`kubeforge up` in a terminal offers to install version {version}; "
            "or see https://www.pulumi.com/docs/install",
        )
        self.version = version


def find_engine() -> engine_process.Command:
    """Return the engine from PATH or from its installer's directory.

    Raises: EngineMissing; interface.ProvisionError when there is only one that is too old.
    """
    # Keep gRPC's messages about closed connections out of our output.
    os.environ.setdefault("GRPC_VERBOSITY", "ERROR")
    version = str(_cmd.sdk_version)  # type: ignore[attr-defined]  # not exported, and used by nobody else
    # The installers use ~/.pulumi even if PULUMI_HOME is set.
    homes = [Path(home) for home in (os.environ.get("PULUMI_HOME"), Path.home() / ".pulumi") if home]
    previous_error: Exception | None = None
    for root in (None, *(path for home in homes for path in (home / "versions" / version, home))):
        if root is not None and not (root / "bin" / "pulumi").exists():
            continue
        try:
            return engine_process.Command(
                root=str(root) if root else None, version=semver.VersionInfo.parse(MIN_ENGINE_VERSION)
            )
        except FileNotFoundError:
            continue
        except (OSError, ValueError, errors.InvalidVersionError, RuntimeError) as error:
            previous_error = error
    if previous_error is not None:
        raise interface.ProvisionError(
            f"the Pulumi engine on this computer is incompatible: {previous_error}",
            hint=f"install version {version}: https://www.pulumi.com/docs/install",
        ) from previous_error
    raise EngineMissing(version)


def install_engine() -> None:
    """Install the matching engine in ~/.pulumi with the SDK's installer.

    Raises: interface.ProvisionError.
    """
    # The SDK downloads its installer with urllib's default opener.
    urllib.request.install_opener(downloads.build_opener())
    try:
        downloads.with_retries(automation.PulumiCommand.install)
    except subprocess.CalledProcessError as error:
        output_lines = (error.output or b"").decode(errors="replace").strip().splitlines()
        raise _install_error(output_lines[-1] if output_lines else str(error)) from error
    except (OSError, errors.InvalidVersionError) as error:
        raise _install_error(str(error)) from error


def _install_error(reason: str) -> interface.ProvisionError:
    return interface.ProvisionError(
        f"the Pulumi engine could not be installed: {reason}", hint="see https://www.pulumi.com/docs/install"
    )


class Result(msgspec.Struct, frozen=True):
    """The result of a preview or update: the operation, type and name of each changed resource."""

    changes: tuple[tuple[str, str, str], ...]
    outputs: Any = None


class Stack:
    """One cluster's stack."""

    def __init__(
        self,
        cluster: str,
        directory: Path,
        *,
        backend: str,
        configuration: dict[str, str],
        program: Callable[[], Any],
        kept: Collection[tuple[str, str]] = (),
        power: str = "",
        find: Callable[[str, Mapping[str, Any]], str] | None = None,
        expected: state_checks.Expectation | None = None,
    ) -> None:
        """Describe the stack without opening it.

        `kept` lists the types and names of protected resources. `power` is the resource type for a machine's
        power state. `find(kind, inputs)` runs inside the Pulumi program and looks up a resource that an
        interrupted run was creating. Nothing runs unless the stack's state is as `expected`.
        """
        self.cluster_name = cluster
        self.directory = directory
        self._backend_url = backend
        self._configuration = configuration
        self._pulumi_program = program
        self._protected_resources = frozenset(kept)
        self._power_resource_type = power
        self._find_resource_id = find
        self._expected = expected or state_checks.Expectation()

    def _has_local_state(self) -> bool:
        # The user's PULUMI_DIY_BACKEND_GZIP or PULUMI_DIY_BACKEND_ZSTD makes the engine compress it.
        files = (self.directory / "backend").glob(".pulumi/stacks/*/*")
        return any(file.name.endswith((".json", ".json.gz", ".json.zst")) for file in files)

    def _check_state(self, exported_state: automation.Deployment) -> None:
        state_checks.check(self._expected, exported_state.deployment or {}, self._backend_url, self.directory)

    def _ensure_passphrase_file(self) -> Path:
        path = self.directory / "passphrase"
        configured_file = os.environ.get("PULUMI_CONFIG_PASSPHRASE_FILE")
        if self._backend_url and configured_file:
            return Path(configured_file)
        if not path.exists():
            if self._expected.has_machines or self._has_local_state():
                raise interface.ProvisionError(
                    f"the passphrase of the stack's state is missing: {path}",
                    hint=(
                        "restore the file from a backup; without it the cloud resources cannot be identified"
                    ),
                )
            states.write_atomic(path, secrets.token_urlsafe(32))
        return path

    def _ensure_local_backend(self) -> str:
        directory = states.make_dir(self.directory / "backend")
        for attrs_file in directory.rglob("*.attrs"):
            attrs_file.unlink(missing_ok=True)
        # Not `as_uri`: the engine takes what follows as a path and decodes nothing.
        return f"file://{directory}"

    def _open_stack(self, watch: _EventCollector) -> engine_process.Stack:
        # An empty stack must not be created here, or it could be shared instead of the real one.
        if self._expected.has_machines and not self._backend_url and not self._has_local_state():
            raise state_checks.missing_state_error("", self.directory)
        command = find_engine()
        command.told = watch.on_interrupt
        work_dir = states.make_dir(self.directory / "work")
        backend = self._backend_url or self._ensure_local_backend()
        if backend.startswith("file://") and "?" not in backend:
            backend = f"{backend}?{_SKIP_METADATA_OPTION}"
        passphrase = self._ensure_passphrase_file()

        def pulumi_program() -> None:
            with warnings.catch_warnings():
                # The SDKs' lazily loaded modules warn about their own deprecated names.
                warnings.simplefilter("ignore", DeprecationWarning)
                pulumi.runtime.register_stack_transformation(self._protect_resource)
                pulumi.export(OUTPUT, self._pulumi_program().outputs)

        workspace = automation.LocalWorkspace(
            work_dir=str(work_dir),
            program=pulumi_program,
            pulumi_command=command,
            secrets_provider="passphrase",
            project_settings=automation.ProjectSettings(
                name=PROJECT,
                runtime="python",
                main=os.getcwd(),
                backend=automation.ProjectBackend(url=backend),
            ),
            env_vars={
                "PULUMI_BACKEND_URL": backend,
                "PULUMI_CONFIG_PASSPHRASE_FILE": str(passphrase),
                "PULUMI_SKIP_UPDATE_CHECK": "true",
            },
        )
        stack = engine_process.Stack(self.cluster_name, workspace)
        stack.configure(self._configuration)
        return stack

    def _protect_resource(self, args: Any) -> Any:
        """Protect the `kept` resources from deletion and replacement."""
        if (args.type_, args.name) not in self._protected_resources:
            return None
        opts = pulumi.ResourceOptions.merge(args.opts, pulumi.ResourceOptions(protect=True))
        return pulumi.ResourceTransformationResult(args.props, opts)

    def _repair_state(
        self,
        stack: engine_process.Stack,
        release: Collection[tuple[str, str]] | None,
        *,
        retained_type: str = "",
    ) -> None:
        """Import the resources of an interrupted run into the state, and adjust protection.

        `release` lists the types and names to unprotect, or is None for all. Resources of the type
        `retained_type` are retained on deletion.
        """
        exported_state = stack.export_encrypted()
        self._check_state(exported_state)
        if interrupted_runs.pending_creations(exported_state.deployment or {}):
            exported_state = stack.export_stack()  # the lookup needs all inputs, including secret ones
        old_deployment = deployment = exported_state.deployment or {}
        if pending_creations := interrupted_runs.pending_creations(deployment):
            deployment = interrupted_runs.resolve_pending(
                deployment, self._find_pending_resource_ids(stack, pending_creations)
            )
        deployment = interrupted_runs.unprotect_resources(deployment, release)
        if retained_type:
            deployment = interrupted_runs.retain_on_delete(deployment, retained_type)
        if deployment != old_deployment:
            stack.import_stack(automation.Deployment(version=exported_state.version, deployment=deployment))

    def _find_pending_resource_ids(
        self, stack: engine_process.Stack, pending_creations: Sequence[interrupted_runs.PendingCreation]
    ) -> dict[str, str]:
        """Return the IDs of the pending resources that exist in the cloud, by URN."""
        cloud_ids: dict[str, str] = {}
        completed_flags = []

        def pulumi_program() -> None:
            for creation in pending_creations if self._find_resource_id else ():
                if self._find_resource_id and (
                    identity := self._find_resource_id(creation.kind, creation.inputs)
                ):
                    cloud_ids[creation.urn] = identity
            completed_flags.append(True)

        try:
            stack.preview(program=pulumi_program, color="never")
        except errors.CommandError:
            # The empty program would delete protected resources, so the run may fail. Only its lookups
            # matter.
            if not completed_flags:
                raise
        return cloud_ids

    def recorded_outputs(self, resource_type: str) -> dict[str, Mapping[str, Any]]:
        """Return the outputs that the state has for each resource of a type, without asking the cloud.

        Raises: interface.ProvisionError.
        """

        def read_state(stack: engine_process.Stack) -> Any:
            exported_state = stack.export_encrypted()
            self._check_state(exported_state)
            return (exported_state.deployment or {}).get("resources") or ()

        resources = self._run(_EventCollector(lambda *_: None, ""), read_state)
        return {
            resource["urn"].rpartition("::")[2]: resource.get("outputs") or {}
            for resource in resources
            if resource["type"] == resource_type
        }

    def preview(self, on_resource: OnResource) -> Result:
        """Return the changes that `up` would make.

        Raises: interface.ProvisionError.
        """
        watch = _EventCollector(on_resource, self._power_resource_type)

        def run_preview(stack: engine_process.Stack) -> None:
            if self._backend_url:
                self._check_state(stack.export_encrypted())
            stack.preview(on_event=watch.on_event, color="never", refresh=True)

        self._run(watch, run_preview)
        return Result(tuple(watch.changes))

    def up(self, on_resource: OnResource, *, release: Collection[tuple[str, str]] = ()) -> Result:
        """Update the stack, recreating missing resources. Those in `release` lose their protection.

        Raises: interface.ProvisionError.
        """
        watch = _EventCollector(on_resource, self._power_resource_type)

        def run_up(stack: engine_process.Stack) -> automation.UpResult:
            self._repair_state(stack, release)
            return stack.up(on_event=watch.on_event, color="never", refresh=True, show_secrets=False)

        result = self._run(watch, run_up)
        return Result(tuple(watch.changes), result.outputs[OUTPUT].value)

    def destroy(self, on_resource: OnResource, *, stays: str = "") -> None:
        """Delete all resources except those of the type `stays`, then remove the stack.

        Resources that could not be deleted remain in its state.

        Raises: interface.ProvisionError.
        """
        watch = _EventCollector(on_resource, self._power_resource_type)

        def run_destroy(stack: engine_process.Stack) -> None:
            self._repair_state(stack, None, retained_type=stays)
            stack.destroy(on_event=watch.on_event, color="never", refresh=True, show_secrets=False)
            deployment = stack.export_encrypted().deployment or {}
            remaining_resources = [
                resource for resource in deployment.get("resources") or () if resource.get("custom")
            ]
            if remaining_resources:
                names = ", ".join(
                    str(resource.get("id") or resource.get("urn")) for resource in remaining_resources[:5]
                )
                raise interface.ProvisionError(
                    f"{len(remaining_resources)} resources were not deleted: {names}",
                    hint="run `kubeforge down` again",
                )
            stack.workspace.remove_stack(self.cluster_name)

        self._run(watch, run_destroy)

    def _run(self, watch: _EventCollector, action: Callable[[engine_process.Stack], Any]) -> Any:
        # A passphrase in the user's environment would override the cluster's file.
        user_passphrase = os.environ.pop("PULUMI_CONFIG_PASSPHRASE", None)
        try:
            stack = self._open_stack(watch)
            try:
                return action(stack)
            except errors.CommandError as error:
                holders = interrupted_runs.parse_lock_holders(str(error))
                if not holders:
                    raise
                self._remove_stale_locks(stack, holders)
                return action(stack)
        except (errors.CommandError, RuntimeError) as error:
            # RuntimeError means that the engine succeeded but its event stream was cut short.
            explanation = error_hints.explain_errors(watch.errors, str(error))
            raise interface.ProvisionError(explanation.line, hint=explanation.hint, output="") from error
        finally:
            if user_passphrase is not None:
                os.environ["PULUMI_CONFIG_PASSPHRASE"] = user_passphrase

    def _remove_stale_locks(
        self, stack: engine_process.Stack, holders: Sequence[interrupted_runs.LockHolder]
    ) -> None:
        """Remove the stack locks of finished runs. Our state lock keeps other runs out meanwhile.

        Raises: interface.ProvisionError if a holder may still be running.
        """
        for holder in holders:
            if holder.host == socket.gethostname():
                _wait_for_exit(holder.pid)
            elif self._backend_url:
                raise interface.ProvisionError(
                    f"{holder.user} has been using this stack from {holder.host} since {holder.since}",
                    hint=f"wait for that run; if it is no longer active, remove {holder.lock}",
                )
        stack.cancel()


def _wait_for_exit(pid: int) -> None:
    """Wait for another run's engine to exit.

    Raises: interface.ProvisionError on timeout.
    """
    wait = waiting.ProgressTimeout(ENDING, 1)
    error = interface.ProvisionError(
        f"the Pulumi engine of another run, process {pid}, is still using this stack",
        hint=f"wait for it, or stop it with: kill {pid}",
    )
    while _is_engine(pid):
        wait.sleep_sync("waiting for another run's Pulumi engine", error=error)


def _is_engine(pid: int) -> bool:
    """Return whether the PID is a live Pulumi engine, not a zombie or a reused PID."""
    if not Path("/proc/self").exists():
        try:
            os.kill(pid, 0)
        except OSError:
            return False
        return True
    try:
        return b"pulumi" in Path(f"/proc/{pid}/cmdline").read_bytes()
    except OSError:
        return False


class _EventCollector:
    """Reads the engine's events: progress, changes, errors."""

    def __init__(self, on_resource: OnResource, power: str = "") -> None:
        self._on_resource = on_resource
        self._power_resource_type = power
        self.changes: list[tuple[str, str, str]] = []
        self.errors: list[str] = []

    def on_interrupt(self) -> None:
        self._on_resource(
            "", "the cloud operations in progress; interrupt again to exit at once", "finishing"
        )

    def on_event(self, event: automation.EngineEvent) -> None:
        if event.resource_pre_event is not None:
            metadata = event.resource_pre_event.metadata
            name = metadata.urn.rpartition("::")[2]
            operation = str(getattr(metadata.op, "value", metadata.op))
            if metadata.type.startswith(("pulumi:", "kubeforge:")):
                return
            if metadata.type == self._power_resource_type and operation != "update":
                return  # the power state is created and deleted with its machine
            if operation in _CHANGE_ACTIONS:
                self.changes.append((_CHANGE_ACTIONS[operation], metadata.type, name))
            if operation in _PROGRESS_VERBS:
                self._on_resource(metadata.type, name, _PROGRESS_VERBS[operation])
        elif event.diagnostic_event is not None and event.diagnostic_event.severity == "error":
            self.errors.append(event.diagnostic_event.message)
