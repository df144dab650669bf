"""Runs one `kubeforge` command in a forked process, with every write passing through `effects`."""

import asyncio
import contextlib
import errno
import functools
import json
import os
import re
import tempfile
import time
import urllib.parse
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import msgspec
import pytest
import typer

from control_plane.api import errors as api_errors
from control_plane.client import config, rest
from kubeforge import resources, waiting
from kubeforge.cli import error_reporting, main
from kubeforge.inventory import model, reader
from kubeforge.migrations import api_address
from kubeforge.objects import manifests
from kubeforge.software import debian_restic, packages
from kubeforge.software.bundle import bundles, cpython, release
from kubeforge.ssh import client as ssh
from kubeforge.state import encryption
from kubeforge.state import local as states
from tests.component.kubeforge import mock_machines
from tests.interruptions import cluster, effects, logins, machines, playbooks, programs, volumes

_SHORTEST_SLEEP = 2.5
"""Polls are rarer than in a real run, because the cluster has finished all its work before each."""
_GENERATED_NAME = re.compile(
    r"(-[bcdfghjklmnpqrstvwxz2-9]{5,10}){1,2}(?=/|$)|(?<=-token-)\w+|\d{8}-\d{6}[^/]*"
    r"|(?<=/pvc-)(?!0{8})[\w-]+"
)
_STORES_NOTHING = re.compile(r"^/apis/auth\w+\.k8s\.io/|/token$")
_TEMPORARY_FILE = re.compile(r"/logs/|/\.(?!kubeforge/)|/restore\.")


@functools.cache
def load_before_forking() -> None:
    """Do once what each command would repeat: the imports, and compiling the templates."""
    for command in typer.main.get_group(main.build_app()).commands.values():
        for parameter in command.params:
            parameter.get_runtime_param()
    with tempfile.NamedTemporaryFile("w", suffix=".json") as file:
        json.dump({"all": {"hosts": {"any": {}}}}, file)
        file.flush()
        reader.open_reader(model.Sources(paths=(file.name,)))
    for path in (templates := resources.path("templates/addons")).iterdir():
        manifests._environment(templates).get_template(path.name)


def run(
    arguments: Sequence[str],
    directory: Path,
    cache: Path,
    api: cluster.Cluster,
    release_name: str,
    writes: effects.Effects,
) -> int:
    """Replace the machines, the bundles and the clock, and return the command's exit code."""
    patch, stand_ins = pytest.MonkeyPatch(), machines.all_machines(directory)
    patch.setenv("XDG_CACHE_HOME", str(cache))
    patch.setenv("TMPDIR", str(directory / "tmp"))
    patch.setattr("tempfile.tempdir", None)
    patch.delenv(encryption.PASSPHRASE_VARIABLE, raising=False)
    if (directory / "passphrase").exists():
        patch.setenv(encryption.PASSPHRASE_FILE_VARIABLE, str(directory / "passphrase"))
    patch.setattr(os, "fsync", lambda descriptor: None)
    sessions = logins.Logins(stand_ins, writes, api.follow_machines, volumes.Programs(stand_ins, api.objects))
    mock_machines.replace_ssh_client(patch, sessions)
    _refuse_logins(patch, stand_ins)
    programs.install(patch)
    playbooks.Player(cache, stand_ins, sessions).install(patch)
    _replace_bundles(patch, release_name)
    patch.setattr(waiting, "clock", _Clock(api))
    _intercept_api(patch, api, stand_ins["cp1"], writes)
    _intercept_state(patch, writes)
    patch.setattr(error_reporting, "_write_traceback", _crash)
    return error_reporting.run(main.build_app(), list(arguments))


def without_generated_names(text: str) -> str:
    return _GENERATED_NAME.sub("*", text)


def _refuse_logins(patch: pytest.MonkeyPatch, stand_ins: Mapping[str, machines.Machine]) -> None:
    log_in = ssh._open_ssh_client

    def log_in_unless_off(stack: Any, machine: Any, known_hosts: Path) -> Any:
        if stand_ins[machine.name].is_off:
            raise ssh.Unreachable(machine.name, "no route to host", "check that it runs")
        return log_in(stack, machine, known_hosts)

    patch.setattr(ssh, "_open_ssh_client", log_in_unless_off)


def _crash() -> None:
    raise


def _replace_bundles(patch: pytest.MonkeyPatch, release_name: str) -> None:
    def build(
        targets: Sequence[Any], images: object, state: states.ClusterState, *_: object, **__: object
    ) -> Any:
        folder = states.make_dir(state.bundle_dir / release_name)
        (folder / "manifest.json").write_text(
            json.dumps({"target": {"python": "3.15", "interpreter": "i"}, "files": {}})
        )
        fields = {"folder": folder, "checksum": release_name, "runtime": release_name, "images": ()}
        return {
            item.architecture: bundles.Bundle(architecture=item.architecture, **fields) for item in targets
        }

    patch.setattr(release, "release_name", lambda: release_name)
    patch.setattr(bundles, "run", build)
    patch.setattr(cpython, "fetch", lambda *_: {})
    patch.setattr(cpython, "newest", lambda architecture, *_: cpython.pinned(architecture))
    restic = packages.installed_package("restic", debian_restic.VERSION, f"{packages.ROOT}/restic-0.18.0-0")
    patch.setattr(debian_restic, "fetch_package", lambda *_: restic)


class _Clock(waiting.Clock):
    """Moves only when the installer sleeps, so that no deadline depends on this computer's speed."""

    def __init__(self, api: cluster.Cluster) -> None:
        self._api, self._now = api, time.monotonic()

    def now(self) -> float:
        return self._now

    def sleep_sync(self, seconds: float) -> None:
        end = self._now + max(seconds, _SHORTEST_SLEEP)
        self._api.settle(_SHORTEST_SLEEP)
        self._now = max(self._now, end)

    async def sleep(self, seconds: float) -> None:
        await asyncio.to_thread(self.sleep_sync, seconds)


def _intercept_api(
    patch: pytest.MonkeyPatch, api: cluster.Cluster, control_plane: machines.Machine, writes: effects.Effects
) -> None:
    """Connect to the development cluster with the installer's own credentials, and the real TLS checks."""
    initialize, send = rest.Client.__init__, rest.Client.raw

    def connect(client: rest.Client, settings: config.ClientConfig, *arguments: Any, **options: Any) -> None:
        host = urllib.parse.urlsplit(settings.server).hostname
        initialize(
            client, msgspec.structs.replace(settings, server=api.url, server_name=host), *arguments, **options
        )

    async def raw(client: rest.Client, method: str, path: str, **options: Any) -> bytes:
        if "kube-apiserver" not in control_plane.running():
            raise rest.Unavailable(f"{method} {path}: connection refused") from ConnectionRefusedError()
        if method == "GET" or "dryRun" in f"{options.get('params')}{options.get('body')}":
            return await send(client, method, path, **options)
        with writes.write(f"api {method} {without_generated_names(path)}") as write:
            write.has_effect = False
            if write.fails:
                raise api_errors.StatusError(503, "ServiceUnavailable", "injected failure")
            before = await resource_version(client, path) if method in ("PATCH", "PUT") else ""
            response = await send(client, method, path, **options)
            # The response to the removal of the last finalizer still has the previous version.
            is_unchanged = before and before == json.loads(response)["metadata"]["resourceVersion"]
            is_unchanged = is_unchanged and await resource_version(client, path)
            write.has_effect = not (is_unchanged or _STORES_NOTHING.search(path))
            return response

    async def resource_version(client: rest.Client, path: str) -> str:
        with contextlib.suppress(api_errors.StatusError):
            return json.loads(await send(client, "GET", path))["metadata"]["resourceVersion"]
        return ""

    patch.setattr(api_address, "_accepts_connections", lambda host, port: True)
    patch.setattr(rest.Client, "__init__", connect)
    patch.setattr(rest.Client, "raw", raw)


def _intercept_state(patch: pytest.MonkeyPatch, writes: effects.Effects) -> None:
    """Every change of the state directory ends with renaming or deleting a file."""

    def intercept(name: str, verb: str) -> None:
        change = getattr(os, name)

        def intercepted(*paths: Any, **options: Any) -> None:
            path = os.fspath(paths[-1])
            _, is_state, relative_path = path.partition("/.kubeforge/")
            if not is_state or _TEMPORARY_FILE.search(f"/{relative_path}") or not os.path.lexists(paths[0]):
                return change(*paths, **options)
            with writes.write(
                f"state {verb} {without_generated_names(relative_path.split('/', 1)[-1])}"
            ) as write:
                if write.fails:
                    raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC), path)
                return change(*paths, **options)

        patch.setattr(os, name, intercepted)

    intercept("replace", "write")
    intercept("rename", "write")
    intercept("unlink", "delete")
