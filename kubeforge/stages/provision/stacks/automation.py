"""All that speaks to Pulumi: finds the engine, opens a cluster's stack, runs it, tells of its progress.

The stack's settings and, unless another backend is set, its state lie in the cluster's state folder. The
passphrase that encrypts secrets in it is a file of its own there, never an argument.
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
#: What the clouds' packages ask for: an older engine fails in the middle of a run.
OLDEST = "3.231.0"
ENDING = 600.0
"""Seconds that an engine may take which a run has left behind; it ends as soon as the cloud has answered."""
_NO_NOTES = "metadata=skip"
"""Else the engine writes a note beside each file of its state, and killed meanwhile it leaves the note empty:
nothing can read the file then. Source: gocloud.dev/blob/fileblob."""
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
    """There is no Pulumi engine on this computer; `version` is the one that fits."""

    def __init__(self, version: str) -> None:
        super().__init__(
            "the Pulumi engine is not installed on this computer",
            hint=f"`kubeforge up` in a terminal offers to install version {version}; "
            "or see https://www.pulumi.com/docs/install",
        )
        self.version = version


def find_engine() -> engine_process.Command:
    """Return the engine: of PATH, or where its installer puts it.

    Raises: EngineMissing; interface.ProvisionError when there is only one that is too old.
    """
    # Else gRPC's own notes of connections that end stand between our lines.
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
    """Install the engine that fits by the SDK's own installer, into ~/.pulumi.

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
    """What a run would do or did: (operation, kind, name) of each resource that does not stay as it is."""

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
        """`kept`: kinds and names of what only `destroy` may delete. `power`: the kind that tells whether a
        machine runs. `find(kind, inputs)`, as part of the engine's program, looks in the cloud for what a run
        was making when it was cut off."""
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

    def _open(self, watch: _Watch) -> engine_process.Stack:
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
                # Modules of the SDKs warn of their own old names when they are loaded, at their first use.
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
        """Have the engine refuse to delete or replace what is kept."""
        import pulumi

        if (args.type_, args.name) not in self._kept:
            return None
        opts = pulumi.ResourceOptions.merge(args.opts, pulumi.ResourceOptions(protect=True))
        return pulumi.ResourceTransformationResult(args.props, opts)

    def _settle(
        self, stack: engine_process.Stack, release: Collection[tuple[str, str]] | None, *, stays: str = ""
    ) -> None:
        """Take over what a run was making when it was cut off; `release` of what is kept these kinds and
        names, None all; of a kind that `stays` nothing is ever deleted."""
        from pulumi import automation

        exported = stack.export_sealed()
        if interrupted_runs.creations(exported.deployment or {}):
            exported = stack.export_stack()  # they are looked for by their inputs, secret ones too
        before = deployment = exported.deployment or {}
        if lost := interrupted_runs.creations(deployment):
            deployment = interrupted_runs.settled(deployment, self._look_for(stack, lost))
        deployment = interrupted_runs.unprotected(deployment, release)
        if stays:
            deployment = interrupted_runs.leaving_behind(deployment, stays)
        if deployment != before:
            stack.import_stack(automation.Deployment(version=exported.version, deployment=deployment))

    def _look_for(
        self, stack: engine_process.Stack, lost: Sequence[interrupted_runs.Creation]
    ) -> dict[str, str]:
        """Identifiers by URN of those that are in the cloud."""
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
            # The program makes nothing, and what is kept must not go: only what it found counts.
            if not done:
                raise
        return found

    def preview(self, on_resource: OnResource) -> Result:
        """Raises: interface.ProvisionError."""
        watch = _Watch(on_resource, self._power)
        self._run(watch, lambda stack: stack.preview(on_event=watch.event, color="never", refresh=True))
        return Result(tuple(watch.changes))

    def up(self, on_resource: OnResource, *, release: Collection[tuple[str, str]] = ()) -> Result:
        """Make what the program says; what has vanished from the cloud is made again. Kinds and names of
        `release` may be deleted even if they were kept.

        Raises: interface.ProvisionError.
        """
        watch = _Watch(on_resource, self._power)

        def make(stack: engine_process.Stack) -> automation.UpResult:
            self._settle(stack, release)
            return stack.up(on_event=watch.event, color="never", refresh=True, show_secrets=False)

        return Result(tuple(watch.changes), self._run(watch, make).outputs[OUTPUT].value)

    def destroy(self, on_resource: OnResource, *, stays: str = "") -> None:
        """Delete everything but resources of the kind that `stays`, and forget the stack; what could not be
        deleted stays known.

        Raises: interface.ProvisionError.
        """
        watch = _Watch(on_resource, self._power)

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

    def _run(self, watch: _Watch, action: Callable[[engine_process.Stack], Any]) -> Any:
        from pulumi.automation import errors

        # One of the operator's environment would win over the cluster's own file.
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
            # RuntimeError: the engine ended well, but without the end of its events.
            fault = error_hints.explain(watch.errors, str(error))
            raise interface.ProvisionError(fault.line, hint=fault.hint, output="") from error
        finally:
            if foreign is not None:
                os.environ["PULUMI_CONFIG_PASSPHRASE"] = foreign

    def _take_over(self, stack: engine_process.Stack, holders: Sequence[interrupted_runs.Holder]) -> None:
        """Remove the lock of runs that are over. Nobody else works here: we hold the state's own lock.

        Raises: interface.ProvisionError where that cannot be known.
        """
        for one in holders:
            if one.host == socket.gethostname():
                _wait_for_end(one.pid)
            elif self._backend:
                raise interface.ProvisionError(
                    f"{one.user} has been using this stack from {one.host} since {one.since}",
                    hint=f"wait for that run; if it is no longer active, remove {one.lock}",
                )
        stack.cancel()


def _wait_for_end(pid: int) -> None:
    """Raises: interface.ProvisionError when the engine of another run does not end."""
    deadline = time.monotonic() + ENDING
    while _is_engine(pid):
        if time.monotonic() > deadline:
            raise interface.ProvisionError(
                f"the Pulumi engine of another run, process {pid}, is still using this stack",
                hint=f"wait for it, or stop it with: kill {pid}",
            )
        time.sleep(1)


def _is_engine(pid: int) -> bool:
    """Numbers of processes are used again, and one that ended may still be listed, without a command line."""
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


class _Watch:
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
                return  # it comes and goes with its machine
            if operation in _CHANGES:
                self.changes.append((_CHANGES[operation], found.type, name))
            if operation in _DOING:
                self._on_resource(found.type, name, _DOING[operation])
        elif event.diagnostic_event is not None and event.diagnostic_event.severity == "error":
            self.errors.append(event.diagnostic_event.message)
