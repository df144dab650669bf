"""Finds the Pulumi engine, opens and runs a cluster's stack, and reports its progress.

The stack's settings are in the cluster's state directory, and so is its state unless another backend is set.
The passphrase for its secrets is in a file there and is never passed as an argument.
"""

from __future__ import annotations

import os
import secrets
import socket
import time
import warnings
from collections.abc import Callable, Collection, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

import msgspec

from kubeforge.stages.provision import interface
from kubeforge.stages.provision.stacks import error_hints, interrupted_runs
from kubeforge.state import local as states

if TYPE_CHECKING:
    from pulumi import automation

    from kubeforge.stages.provision.stacks import engine_process

PROJECT = "kubeforge"
OUTPUT = "cluster"
#: The minimum for the cloud packages. An older engine fails in the middle of a run.
OLDEST = "3.231.0"
ENDING = 600.0
"""Seconds to wait for an earlier run's orphaned engine, which exits once the cloud responds."""
_NO_NOTES = "metadata=skip"
"""Disables the metadata file next to each state file.

A killed engine can leave it empty, which makes the state unreadable.

Source: gocloud.dev/blob/fileblob.
"""
_DOING = {
    "create": "creating",
    "update": "changing",
    "delete": "deleting",
    "replace": "replacing",
    "create-replacement": "replacing",
    "delete-replaced": "deleting",
    "refresh": "refreshing",
}
_CHANGES = {
    "create": "create",
    "update": "update",
    "delete": "delete",
    "replace": "replace",
}
OnResource = Callable[[str, str, str], None]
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
    import semver
    from pulumi.automation import _cmd, errors

    from kubeforge.stages.provision.stacks import engine_process

    version = str(_cmd.sdk_version)  # type: ignore[attr-defined]  # not exported, and used by nobody else
    home = Path(os.environ.get("PULUMI_HOME") or Path.home() / ".pulumi")
    old: Exception | None = None
    for root in (None, home / "versions" / version, home):
        if root is not None and not (root / "bin" / "pulumi").exists():
            continue
        try:
            return engine_process.Command(
                root=str(root) if root else None, version=semver.VersionInfo.parse(OLDEST)
            )
        except FileNotFoundError:
            continue
        except (OSError, ValueError, errors.InvalidVersionError, RuntimeError) as error:
            old = error
    if old is not None:
        raise interface.ProvisionError(
            f"the Pulumi engine on this computer is incompatible: {old}",
            hint=f"install version {version}: https://www.pulumi.com/docs/install",
        ) from old
    raise EngineMissing(version)


def install_engine() -> None:
    """Install the matching engine in ~/.pulumi with the SDK's installer.

    Raises: interface.ProvisionError.
    """
    import subprocess

    from pulumi import automation
    from pulumi.automation import errors

    try:
        automation.PulumiCommand.install()
    except subprocess.CalledProcessError as error:
        said = (error.output or b"").decode(errors="replace").strip().splitlines()
        raise _not_installed(said[-1] if said else str(error)) from error
    except (OSError, errors.InvalidVersionError) as error:
        raise _not_installed(str(error)) from error


def _not_installed(reason: str) -> interface.ProvisionError:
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
        folder: Path,
        *,
        backend: str,
        configuration: dict[str, str],
        program: Callable[[], Any],
        kept: Collection[tuple[str, str]] = (),
        power: str = "",
        find: Callable[[str, Mapping[str, Any]], str] | None = None,
    ) -> None:
        """Describe the stack without opening it.

        `kept` lists the types and names of protected resources. `power` is the resource type for a machine's
        power state. `find(kind, inputs)` runs inside the Pulumi program and looks up a resource that an
        interrupted run was creating.
        """
        self.cluster = cluster
        self.folder = folder
        self._backend = backend
        self._configuration = configuration
        self._program = program
        self._kept = frozenset(kept)
        self._power = power
        self._find = find

    def _passphrase(self) -> Path:
        path = self.folder / "passphrase"
        given = os.environ.get("PULUMI_CONFIG_PASSPHRASE_FILE")
        if self._backend and given:
            return Path(given)
        if not path.exists():
            if any((self.folder / "backend").glob(".pulumi/stacks/*/*.json")):
                raise interface.ProvisionError(
                    f"the passphrase of the stack's state is missing: {path}",
                    hint=(
                        "restore the file from a backup; without it the cloud resources cannot be identified"
                    ),
                )
            states.write_atomic(path, secrets.token_urlsafe(32))
        return path

    def _own_backend(self) -> str:
        folder = states.make_dir(self.folder / "backend")
        for note in folder.rglob("*.attrs"):
            note.unlink(missing_ok=True)
        # Not `as_uri`: the engine takes what follows as a path and decodes nothing.
        return f"file://{folder}"

    def _open(self, watch: _EventCollector) -> engine_process.Stack:
        from pulumi import automation

        from kubeforge.stages.provision.stacks import engine_process

        command = find_engine()
        command.told = watch.interrupted
        work = states.make_dir(self.folder / "work")
        backend = self._backend or self._own_backend()
        if backend.startswith("file://") and "?" not in backend:
            backend = f"{backend}?{_NO_NOTES}"
        passphrase = self._passphrase()

        def program() -> None:
            import pulumi

            with warnings.catch_warnings():
                # The SDKs' lazily loaded modules warn about their own deprecated names.
                warnings.simplefilter("ignore", DeprecationWarning)
                pulumi.runtime.register_stack_transformation(self._keep)
                pulumi.export(OUTPUT, self._program().outputs)

        workspace = automation.LocalWorkspace(
            work_dir=str(work),
            program=program,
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
        stack = engine_process.Stack(self.cluster, workspace)
        stack.configure(self._configuration)
        return stack

    def _keep(self, args: Any) -> Any:
        """Protect the `kept` resources from deletion and replacement."""
        import pulumi

        if (args.type_, args.name) not in self._kept:
            return None
        opts = pulumi.ResourceOptions.merge(args.opts, pulumi.ResourceOptions(protect=True))
        return pulumi.ResourceTransformationResult(args.props, opts)

    def _settle(
        self, stack: engine_process.Stack, release: Collection[tuple[str, str]] | None, *, stays: str = ""
    ) -> None:
        """Import the resources of an interrupted run into the state, and adjust protection.

        `release` lists the types and names to unprotect, or is None for all. Resources of the type `stays`
        are retained on deletion.
        """
        from pulumi import automation

        exported = stack.export_sealed()
        if interrupted_runs.creations(exported.deployment or {}):
            exported = stack.export_stack()  # the lookup needs all inputs, including secret ones
        before = deployment = exported.deployment or {}
        if lost := interrupted_runs.creations(deployment):
            deployment = interrupted_runs.resolve_pending(deployment, self._find_pending(stack, lost))
        deployment = interrupted_runs.unprotected(deployment, release)
        if stays:
            deployment = interrupted_runs.retain_on_delete(deployment, stays)
        if deployment != before:
            stack.import_stack(automation.Deployment(version=exported.version, deployment=deployment))

    def _find_pending(
        self, stack: engine_process.Stack, lost: Sequence[interrupted_runs.PendingCreation]
    ) -> dict[str, str]:
        """Return the IDs of the pending resources that exist in the cloud, by URN."""
        from pulumi.automation import errors

        found: dict[str, str] = {}
        done = []

        def program() -> None:
            for one in lost if self._find else ():
                if self._find and (identity := self._find(one.kind, one.inputs)):
                    found[one.urn] = identity
            done.append(True)

        try:
            stack.preview(program=program, color="never")
        except errors.CommandError:
            # The empty program would delete protected resources, so the run may fail. Only its lookups
            # matter.
            if not done:
                raise
        return found

    def preview(self, on_resource: OnResource) -> Result:
        """Return the changes that `up` would make.

        Raises: interface.ProvisionError.
        """
        watch = _EventCollector(on_resource, self._power)
        self._run(watch, lambda stack: stack.preview(on_event=watch.event, color="never", refresh=True))
        return Result(tuple(watch.changes))

    def up(self, on_resource: OnResource, *, release: Collection[tuple[str, str]] = ()) -> Result:
        """Update the stack, recreating missing resources. Those in `release` lose their protection.

        Raises: interface.ProvisionError.
        """
        watch = _EventCollector(on_resource, self._power)

        def make(stack: engine_process.Stack) -> automation.UpResult:
            self._settle(stack, release)
            return stack.up(on_event=watch.event, color="never", refresh=True, show_secrets=False)

        done = self._run(watch, make)
        return Result(tuple(watch.changes), done.outputs[OUTPUT].value)

    def destroy(self, on_resource: OnResource, *, stays: str = "") -> None:
        """Delete all resources except those of the type `stays`, then remove the stack.

        Resources that could not be deleted remain in its state.

        Raises: interface.ProvisionError.
        """
        watch = _EventCollector(on_resource, self._power)

        def delete(stack: engine_process.Stack) -> None:
            self._settle(stack, None, stays=stays)
            stack.destroy(on_event=watch.event, color="never", refresh=True, show_secrets=False)
            left = stack.export_sealed().deployment or {}
            rest = [one for one in left.get("resources") or () if one.get("custom")]
            if rest:
                names = ", ".join(str(one.get("id") or one.get("urn")) for one in rest[:5])
                raise interface.ProvisionError(
                    f"{len(rest)} resources were not deleted: {names}", hint="run `kubeforge down` again"
                )
            stack.workspace.remove_stack(self.cluster)

        self._run(watch, delete)

    def _run(self, watch: _EventCollector, action: Callable[[engine_process.Stack], Any]) -> Any:
        from pulumi.automation import errors

        # A passphrase in the user's environment would override the cluster's file.
        foreign = os.environ.pop("PULUMI_CONFIG_PASSPHRASE", None)
        try:
            stack = self._open(watch)
            try:
                return action(stack)
            except errors.CommandError as error:
                holders = interrupted_runs.holders(str(error))
                if not holders:
                    raise
                self._take_over(stack, holders)
                return action(stack)
        except (errors.CommandError, RuntimeError) as error:
            # RuntimeError means that the engine succeeded but its event stream was cut short.
            fault = error_hints.explain(watch.errors, str(error))
            raise interface.ProvisionError(fault.line, hint=fault.hint, output="") from error
        finally:
            if foreign is not None:
                os.environ["PULUMI_CONFIG_PASSPHRASE"] = foreign

    def _take_over(self, stack: engine_process.Stack, holders: Sequence[interrupted_runs.LockHolder]) -> None:
        """Remove the stack locks of finished runs. Our state lock keeps other runs out meanwhile.

        Raises: interface.ProvisionError if a holder may still be running.
        """
        for one in holders:
            if one.host == socket.gethostname():
                _wait_for_exit(one.pid)
            elif self._backend:
                raise interface.ProvisionError(
                    f"{one.user} has been using this stack from {one.host} since {one.since}",
                    hint=f"wait for that run; if it is no longer active, remove {one.lock}",
                )
        stack.cancel()


def _wait_for_exit(pid: int) -> None:
    """Wait for another run's engine to exit.

    Raises: interface.ProvisionError on timeout.
    """
    deadline = time.monotonic() + ENDING
    while _is_engine(pid):
        if time.monotonic() > deadline:
            raise interface.ProvisionError(
                f"the Pulumi engine of another run, process {pid}, is still using this stack",
                hint=f"wait for it, or stop it with: kill {pid}",
            )
        time.sleep(1)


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
        self._power = power
        self.changes: list[tuple[str, str, str]] = []
        self.errors: list[str] = []

    def interrupted(self) -> None:
        self._on_resource(
            "", "the cloud operations in progress; interrupt again to exit at once", "finishing"
        )

    def event(self, event: automation.EngineEvent) -> None:
        if event.resource_pre_event is not None:
            found = event.resource_pre_event.metadata
            name = found.urn.rpartition("::")[2]
            operation = str(getattr(found.op, "value", found.op))
            if found.type.startswith(("pulumi:", "kubeforge:")):
                return
            if found.type == self._power and operation != "update":
                return  # the power state is created and deleted with its machine
            if operation in _CHANGES:
                self.changes.append((_CHANGES[operation], found.type, name))
            if operation in _DOING:
                self._on_resource(found.type, name, _DOING[operation])
        elif event.diagnostic_event is not None and event.diagnostic_event.severity == "error":
            self.errors.append(event.diagnostic_event.message)
