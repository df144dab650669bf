"""A control plane and two nodes with their real programs, which the installer reaches without SSH."""

import contextlib
import datetime
import json
import os
import select
import shutil
import socket
import subprocess
import sys
import threading
import uuid
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

import yaml

from control_plane.api import resources
from control_plane.api.node_storage import NODE_LABEL
from control_plane.lib.volume_copies import messages, records
from kubeforge import api_session, progress
from kubeforge.inventory import load
from kubeforge.ssh import shell
from kubeforge.state import local as states
from kubeforge.state import volume_keys
from kubeforge.volumes import agents, copies, observation, planning, selection, transfer
from tests.component.live_apiserver import RunningServer
from tests.component.node_storage import storage_node
from tests.support import releases, waiting

NODES = ("n1", "n2")
type Volumes = Callable[..., str]
"""The fixture that runs `kubeforge volumes`, and returns its output."""
#: Stands in for systemd, which passes the listening socket as descriptor 3.
_ACTIVATE = "import os, sys; os.dup2(int(sys.argv[1]), 3); os.execv(sys.executable, sys.argv[2:])"


class Killed(BaseException):
    """The installer dies, so none of its handlers runs."""


class Notes(progress.SilentReporter):
    def __init__(self) -> None:
        self.lines: list[str] = []

    def note(self, text: str) -> None:
        self.lines.append(text)


class LocalAgents(agents.Agents):
    """``before`` is called ahead of each request. Machines in ``down`` are unreachable."""

    site: Site
    down: frozenset[str] = frozenset()
    before: Callable[[str, str], None] = staticmethod(lambda name, request: None)

    def run_script(self, name: str, script: shell.Script, stdin: str, seconds: float = 0) -> str:
        self.before(name, stdin)
        if name in self.down:
            raise agents.Unreachable([f"{name} is down"])
        if "volume-backup.keys" in shell.render(script):
            (self.site.pki / "volume-backup.keys").write_text(stdin)
            return ""
        is_store = "volume-store" in shell.render(script)
        command = self.site.store_command() if is_store else self.site.node_command(name)
        return subprocess.run([*command, "--request"], input=stdin, text=True, stdout=-1, check=True).stdout


class Site:
    """``target`` and ``store`` are those of volume-store's configuration."""

    def __init__(self, server: RunningServer, directory: Path, target: str, store: dict[str, Any]) -> None:
        self.server, self.directory, self.target = server, directory, target
        self.nodes = {name: storage_node.StorageNode(server, name) for name in NODES}
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.address = f"127.0.0.1:{self.listener.getsockname()[1]}"
        self._store: subprocess.Popen[bytes] | None = None
        self._store_lock, self._is_closed = threading.Lock(), threading.Event()
        self._activator = threading.Thread(target=self._activate_store, daemon=True)
        self._activator.start()
        backup = {"schedule": "1h", "volumes": True}
        hosts = {name: {"ansible_host": f"127.0.0.{11 + number}"} for number, name in enumerate(NODES)}
        groups = {"control_plane": {"hosts": {"n1": hosts["n1"]}}, "workers": {"hosts": {"n2": hosts["n2"]}}}
        content = {"all": {"vars": {"kubeforge": {"name": "site", "backup": backup}}, "children": groups}}
        (directory / "inventory.yml").write_text(yaml.safe_dump(content))
        self.inventory = load.load(directory / "inventory.yml", strict=False)
        self.state = states.ClusterState.for_inventory(self.inventory.path, "site")
        states.write_atomic(self.state.super_admin_kubeconfig, server.kubeconfig().read_bytes())
        self.pki = directory / "pki"
        self.pki.mkdir()
        self.replace_key()
        for name, source in zip(
            ("apiserver.crt", "apiserver.key"),
            server.authority.issue("volume-store", usage="server"),
            strict=True,
        ):
            shutil.copy(source, self.pki / name)
        shutil.copy(server.authority.cafile, self.pki / "ca.crt")
        self.store_config = {"address": self.address, "target": target, "store": store, "pki": str(self.pki)}
        self.store_config |= {"kubeconfig": str(server.kubeconfig()), "keep": 2, "schedule": "* * * * *"}
        self.store_config["restic"] = releases.restic()
        (directory / "store.json").write_text(json.dumps(self.store_config))
        for name, node in self.nodes.items():
            config = {"servers": [self.address], "path": str(node.volumes), "restic": releases.restic()}
            config |= {"cache": str(node.folder / "cache"), "run_directory": str(node.folder / "run")}
            kubeconfig = server.kubeconfig(f"system:node-storage:{name}", "system:node-storages")
            (node.folder / "backup.json").write_text(json.dumps(config | {"kubeconfig": str(kubeconfig)}))

    def replace_key(self) -> None:
        """Gives the cluster a new key and no other, as a new cluster has."""
        for path in (volume_keys.keys_path(self.state), volume_keys.sealed_path(self.state)):
            path.unlink(missing_ok=True)
        volume_keys.ensure(self.state)
        for path in (volume_keys.keys_path(self.state), volume_keys.sealed_path(self.state)):
            shutil.copy(path, self.pki)

    @contextlib.contextmanager
    def as_second_cluster(self) -> Iterator[None]:
        """Gives the site the key of a new cluster that was restored from its backup."""
        paths = [*self.state.pki_dir.glob("volume-backup.*"), *self.pki.glob("volume-backup.*")]
        contents = {path: path.read_bytes() for path in paths}
        self.replace_key()
        try:
            yield
        finally:
            for path, content in contents.items():
                path.write_bytes(content)

    def start(self) -> None:
        self.api(self.nodes["n1"].install)
        self.api(
            lambda api: api.create(
                resources.NODES, {"metadata": {"name": "n2", "labels": {NODE_LABEL: "n2"}}}
            )
        )
        for name, node in self.nodes.items():
            self.set_ready(name, True)
            node.start()

    def close(self) -> None:
        self._is_closed.set()
        self._activator.join()
        if self._store:
            self._store.kill()
            self._store.wait()
        self.listener.close()
        for node in self.nodes.values():
            node.close()

    def _activate_store(self) -> None:
        """Stands in for systemd. On a busy disk, volume-store can become idle in the middle of a backup."""
        while not self._is_closed.wait(0.5):
            if self._store and self._store.poll() == 0 and select.select([self.listener], [], [], 0)[0]:
                self.wake_store()

    def wake_store(self) -> None:
        """Starts volume-store unless it runs. It exits by itself when it is idle."""
        with self._store_lock:
            if self._store is None or self._store.poll() is not None:
                descriptor = self.listener.fileno()
                self._store = subprocess.Popen(
                    [sys.executable, "-c", _ACTIVATE, str(descriptor), *self.store_command()],
                    pass_fds=[descriptor],
                    env=os.environ | {"LISTEN_FDS": "1"},
                )
        socket.create_connection(self.listener.getsockname()).close()  # This restarts its idle time.

    @property
    def store_pid(self) -> int:
        assert self._store
        return self._store.pid

    def restart_store(self) -> None:
        if self._store:
            self._store.kill()
            self._store.wait()
        self.wake_store()

    def store_command(self) -> list[str]:
        return [
            sys.executable,
            "-m",
            "control_plane.services.volume_store",
            f"--config={self.directory / 'store.json'}",
        ]

    def node_command(self, node: str) -> list[str]:
        self.wake_store()
        config = self.nodes[node].folder / "backup.json"
        return [sys.executable, "-m", "control_plane.node.storage.backup", f"--config={config}"]

    def api(self, work: Callable[[Any], Any]) -> Any:
        return api_session.run(self.state, work)

    def agents(self, *down: str) -> LocalAgents:
        local = LocalAgents(self.inventory, self.state)
        local.site, local.down = self, frozenset(down)
        return local

    def killed_at(self, step: str, *down: str) -> LocalAgents:
        """Returns agents that kill the installer before its first request of this type."""

        def kill(node: str, request: str) -> None:
            if f'"{step}"' in request:
                raise Killed

        local = self.agents(*down)
        local.before = kill
        return local

    @contextlib.contextmanager
    def not_ready(self, node: str) -> Iterator[None]:
        self.set_ready(node, False)
        try:
            yield
        finally:
            self.set_ready(node, True)

    def set_ready(self, node: str, is_ready: bool) -> None:
        patch = {"status": {"conditions": [{"type": "Ready", "status": str(is_ready)}]}}
        self.api(lambda api: api.patch(resources.NODES, node, patch, subresource="status"))

    def create_volume(self, node: str = "n1", **files: str) -> str:
        """Returns the name of a bound volume with these files."""
        claim = f"data-{uuid.uuid4().hex[:8]}"
        volume: str = self.api(lambda api: storage_node.create_pvc(api, claim, node=node))
        waiting.eventually(lambda: storage_node.is_bound(self.pvc(claim)), "a bound PVC")
        for name, text in files.items():
            (self.path(volume, node) / name).write_text(text)
        return volume

    def path(self, volume: str, node: str = "n1") -> Path:
        return self.nodes[node].volumes / volume

    def pv(self, volume: str) -> Any:
        return self.api(lambda api: api.get(resources.PERSISTENT_VOLUMES, volume))

    def pvc(self, name: str) -> Any:
        return self.api(lambda api: api.get(resources.PERSISTENT_VOLUME_CLAIMS, name, "default"))

    def claim_name(self, volume: str) -> str:
        return records.claim_of(self.pv(volume)).name

    def back_up(self, volume: str, node: str = "n1") -> records.Copy:
        return self.agents().ask_node(node, messages.Backup(volume=volume)).copies[0]

    def plan_move(self, volume: str, to: str) -> list[planning.Transfer]:
        return selection.moves(self.agents(), observation.observe(self.agents()), [volume], [], to).transfers

    def plan_restore(self, volume: str, at: str = "", down: Sequence[str] = ()) -> list[planning.Transfer]:
        catalog = copies.read_catalog(self.agents(), imports_keys=True)
        return selection.restores(observation.observe(self.agents(*down)), catalog, [volume], at).transfers

    def run(self, transfers: Sequence[planning.Transfer], local: LocalAgents | None = None) -> list[str]:
        notes = Notes()
        for each in transfers:
            transfer.Runner(local or self.agents(), notes).run(each, datetime.datetime.now(datetime.UTC))
        return notes.lines
