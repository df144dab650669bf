"""Helpers for tests that install add-ons in a development cluster."""

import json
import os
import shutil
import subprocess
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
import yaml

from kubeforge.addons import reconciliation, sources
from kubeforge.inventory import load, model
from kubeforge.state import local as states

_BINARIES = Path(__file__).parents[3] / ".cache/bin"
_HOSTS = {"control_plane": {"hosts": {"cp1": {"ansible_host": "192.0.2.11"}}}}


class InventoryDirectory:
    """An administrator's directory with an inventory, for a cluster that several of them share."""

    def __init__(self, directory: Path, kubeconfig: Path) -> None:
        self.folder = directory
        self.state = states.ClusterState(directory / "state")
        self.state.root.mkdir()
        shutil.copy(kubeconfig, self.state.super_admin_kubeconfig)
        self.messages: list[str] = []
        self.settings: dict[str, Any] = {}
        self.groups: dict[str, Any] = dict(_HOSTS)

    def write(self, name: str, *objects: Any) -> str:
        path = self.folder / name
        path.parent.mkdir(parents=True, exist_ok=True)
        texts = [item if isinstance(item, str) else yaml.safe_dump(item) for item in objects]
        path.write_text("\n---\n".join(texts))
        return name

    def inventory(self, *addons: dict[str, Any]) -> model.Inventory:
        path = self.folder / "cluster.yml"
        settings = {"vars": {"kubeforge": {**self.settings, "addons": list(addons)}}, "children": self.groups}
        path.write_text(yaml.safe_dump({"all": settings}))
        return load.load(path)

    def read(self, *addons: dict[str, Any]) -> tuple[sources.Addon, ...]:
        return sources.read(self.inventory(*addons))

    def up(self, *addons: dict[str, Any]) -> tuple[list[str], tuple[str, ...]]:
        """Returns what was changed and what is reported to the administrator."""
        result = reconciliation.run(
            self.read(*addons), self.state, lambda name, text: self.messages.append(text)
        )
        return [f"{change.action} {change.key}" for change in result.changes], result.notes

    def plan(self, *addons: dict[str, Any]) -> dict[str, str]:
        changes = reconciliation.plan(self.read(*addons), self.state)
        return {f"{name}: {change.action} {change.key}": change.diff for name, change in changes}

    def run(self, program: str, *arguments: str) -> str:
        environment = {**os.environ, "KUBECONFIG": str(self.state.super_admin_kubeconfig)}
        result = subprocess.run(
            [program, *arguments], env=environment, capture_output=True, text=True, check=False, timeout=60
        )
        assert result.returncode == 0, result.stderr
        return result.stdout

    def get(self, *arguments: str) -> Any:
        return json.loads(self.run("kubectl", "get", *arguments, "-o", "json"))


def helm_releases() -> list[str]:
    """Returns the oldest and the newest Helm, and those between them that have been fetched."""
    return sorted({"helm-3.12", "helm-4.3", *(path.name for path in _BINARIES.glob("helm-[0-9]*"))})


def program_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Callable[[str, str], None]:
    """Returns a function that puts a released program on the PATH, as the only version of it there."""
    directory = tmp_path / "programs"
    directory.mkdir()
    monkeypatch.setenv("PATH", f"{directory}:/bin:/usr/bin")

    def add(name: str, release: str) -> None:
        if not (_BINARIES / release).exists():
            pytest.skip(f"{release} is not there: scripts/fetch_clients.py brings it")
        (directory / name).symlink_to(_BINARIES / release)

    return add
