"""Runs Helm, so that `helm list`, hooks, `helm rollback` and `helm test` work as usual."""

import asyncio
import contextlib
import os
import re
from collections.abc import Sequence
from pathlib import Path

import msgspec

from control_plane import KUBERNETES_VERSION
from control_plane.api.meta import Object
from kubeforge import child_processes, errors, helm_records
from kubeforge.addons import release_secrets, sources

_TERMINATION_GRACE_SECONDS = 20.0
"""Seconds that an interrupted Helm gets to record the interruption."""
_IGNORED_ENV_PREFIXES = ("HELM_KUBE", "HELM_NAMESPACE", "HELM_DRIVER", "HELM_DEBUG")


class HelmError(Exception):
    """Helm failed. The message is from its error output."""


class Stopped(HelmError):
    """Helm was stopped, because it waited for a workload that keeps crashing."""


class Helm:
    """Runs Helm with the cluster's kubeconfig and the user's repositories and credentials."""

    def __init__(self, kubeconfig: Path) -> None:
        self._environment = {
            **{
                name: value
                for name, value in os.environ.items()
                if not name.startswith(_IGNORED_ENV_PREFIXES)
            },
            "KUBECONFIG": str(kubeconfig),
            "HELM_DRIVER": "secret",
        }
        self._helm_version = (0, 0)

    async def install(self, addon: sources.Addon, namespace: str) -> helm_records.Record:
        """Install or upgrade, and return the record that Helm wrote. Raises: HelmError."""
        settings = addon.settings
        wait_flags = ["--wait", "--wait-for-jobs"] if settings.wait else []
        seconds = f"--timeout={settings.timeout.total_seconds():.0f}s"
        return await self._run_helm_upgrade(
            addon, namespace, [seconds, *wait_flags, *await self._force_conflict_flags()]
        )

    async def render_chart(
        self, addon: sources.Addon, namespace: str, *, new: bool, validates: bool = True
    ) -> list[Object]:
        """Return the objects that the chart would render.

        An upgrade that `validates` them fetches the API's schemas, which is half of Helm's work.

        Raises: HelmError.
        """
        can_look_up = await self._is_version_at_least(3, 13)
        try:
            if new:
                # An upgrade's dry run needs the chart's CRDs, which may not be installed yet.
                return await self._render_new_release(addon, namespace, can_look_up=can_look_up)
            record = await self._run_helm_upgrade(
                addon if can_look_up else _with_offline_values(addon),
                namespace,
                [
                    "--dry-run=server" if can_look_up else "--dry-run",
                    *(() if validates else ("--disable-openapi-validation",)),
                ],
            )
        except HelmError as error:
            if can_look_up or "template" not in str(error):
                raise
            raise HelmError(
                f"{error} (Helm 3.12 cannot evaluate lookup in a dry run; if the chart uses it, `up` may "
                "still succeed)"
            ) from error
        return release_secrets.parse(record.manifest)

    async def render_offline(self, addon: sources.Addon, namespace: str) -> list[Object]:
        """Return the chart's objects and hooks, except tests, without a cluster. Raises: HelmError."""
        return await self._template(_with_offline_values(addon), namespace, "--skip-tests")

    async def _render_new_release(
        self, addon: sources.Addon, namespace: str, *, can_look_up: bool
    ) -> list[Object]:
        if not can_look_up:
            return await self._template(_with_offline_values(addon), namespace, "--no-hooks")
        try:
            return await self._template(addon, namespace, "--no-hooks", "--dry-run=server")
        except HelmError as error:
            # With a server, Helm 4 also rejects kinds whose CRDs are still to be installed.
            with contextlib.suppress(HelmError):
                return await self._template(_with_offline_values(addon), namespace, "--no-hooks")
            raise error from None

    async def _template(self, addon: sources.Addon, namespace: str, *flags: str) -> list[Object]:
        arguments = ["template", addon.name, *_chart_arguments(addon, namespace), "--include-crds", *flags]
        output = await self._run_helm([*arguments, f"--kube-version={KUBERNETES_VERSION}"], addon.values)
        return release_secrets.parse(output.decode())

    async def roll_back(self, name: str, namespace: str, revision: int) -> None:
        """Apply an earlier revision, without its hooks and without waiting. Raises: HelmError."""
        flags = [f"--namespace={namespace}", "--no-hooks", *await self._force_conflict_flags()]
        await self._run_helm(["rollback", name, str(revision), *flags])

    async def uninstall(self, name: str, namespace: str, seconds: float) -> None:
        """Uninstall a release and wait for its deletion. Raises: HelmError."""
        await self._run_helm(
            ["uninstall", name, f"--namespace={namespace}", "--wait", f"--timeout={seconds:.0f}s"]
        )

    async def _run_helm_upgrade(
        self, addon: sources.Addon, namespace: str, extra_args: Sequence[str]
    ) -> helm_records.Record:
        # Without any values, Helm would reuse those in the last record, which the namespace's users can edit.
        arguments = [
            "upgrade",
            "--install",
            "--reset-values",
            addon.name,
            *_chart_arguments(addon, namespace),
        ]
        output = await self._run_helm([*arguments, "--output=json", *extra_args], addon.values)
        try:
            return helm_records.decode(output.strip().rpartition(b"\n")[2])  # after messages about downloads
        except helm_records.Malformed as error:
            raise HelmError(f"its output cannot be read, because {error}") from error

    async def _force_conflict_flags(self) -> list[str]:
        """Return the flags that make Helm 4 overwrite conflicting fields, as Helm 3 does."""
        return ["--server-side=true", "--force-conflicts"] if await self._is_version_at_least(4, 0) else []

    async def _is_version_at_least(self, major: int, minor: int) -> bool:
        if not self._helm_version[0]:
            output = await self._run_helm(["version", "--template={{.Version}}"])
            if not (version := re.search(rb"^v?(\d+)\.(\d+)", output, re.MULTILINE)):
                raise HelmError(f"its version cannot be read from {output[:100]!r}")
            self._helm_version = (int(version[1]), int(version[2]))
        return self._helm_version >= (major, minor)

    async def _run_helm(self, arguments: Sequence[str], stdin: bytes = b"") -> bytes:
        process = await asyncio.create_subprocess_exec(
            "helm",
            *arguments,
            stdin=asyncio.subprocess.PIPE,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.PIPE,
            env=self._environment,
            start_new_session=True,  # we handle Ctrl-C, so Helm is signalled only once
        )
        try:
            with child_processes.kill_group_on_parent_death(process.pid):
                output, stderr = await process.communicate(stdin)
        finally:
            if process.returncode is None:
                await _terminate(process)
        if process.returncode:
            raise HelmError(_error_message(stderr.decode(errors="replace")))
        return output


async def _terminate(process: asyncio.subprocess.Process) -> None:
    with contextlib.suppress(ProcessLookupError):
        process.terminate()
    try:
        async with asyncio.timeout(_TERMINATION_GRACE_SECONDS):
            await process.communicate()
    except TimeoutError:
        process.kill()
        await process.wait()


def _with_offline_values(addon: sources.Addon) -> sources.Addon:
    return msgspec.structs.replace(addon, values=addon.offline_values or addon.values)


def _chart_arguments(addon: sources.Addon, namespace: str) -> list[str]:
    chart = addon.settings.chart
    return [
        addon.chart,
        f"--namespace={namespace}",
        *([f"--repo={chart.repository}"] if chart.repository and not addon.is_saved else []),
        *([f"--version={chart.version}"] if chart.version and not addon.is_saved else []),
        *(f"--values={file}" for file in addon.value_files),
        "--values=-",  # keep values out of files and the process list
    ]


def _error_message(stderr: str) -> str:
    lines = [line.strip() for line in stderr.splitlines() if line.strip()]
    error_starts = [number for number, line in enumerate(lines) if line.startswith("Error: ")]
    text = " ".join(lines[error_starts[-1] :] if error_starts else lines[-1:])
    return text.removeprefix("Error: ") or "it gave no reason"


def to_verify_error(addon: sources.Addon, error: HelmError, details: str = "") -> errors.VerifyError:
    namespace = addon.settings.namespace or "default"
    hint = f"see: helm history {addon.name} -n {namespace}; then: kubeforge up"
    if "missing in charts/" in str(error):
        hint = f"run: helm dependency build {addon.chart}"
    cause = " keeps crashing" if isinstance(error, Stopped) else f": helm: {error}"
    return errors.VerifyError(f"add-on {addon.name}{cause}{details}", hint=hint)
