"""Runs the commands of docs/images.md as they are printed there."""

import os
import re
import shutil
import subprocess
import textwrap
from collections.abc import Mapping
from pathlib import Path

ROOT = Path(__file__).parents[2]


def program(name: str) -> str:
    path = shutil.which(name, path=f"{os.environ['PATH']}:{ROOT / '.cache/bin'}")
    assert path, f"{name} is not there: make .cache/bin/{name}"
    return path


def commands(start: str) -> str:
    """The block of commands that begins with this text."""
    blocks = re.findall(r"(?<=\n\n)(?:    .*\n)+", (ROOT / "docs/images.md").read_text())
    (block,) = (text for text in map(textwrap.dedent, blocks) if text.startswith(start))
    return block


class Shell:
    """A user's shell in a directory with the examples. Its podman has its own storage and logins."""

    def __init__(self, directory: Path, kubeconfig: Path) -> None:
        self.directory = directory
        (directory / "examples").symlink_to(ROOT / "examples")
        storage = (
            f'[storage]\ndriver = "vfs"\ngraphroot = "{directory}/images"\nrunroot = "{directory}/run"\n'
        )
        (directory / "storage.conf").write_text(storage)
        (directory / "auth.json").write_text("{}")
        self.environment = os.environ | {
            "PATH": f"{os.environ['PATH']}:{ROOT / '.cache/bin'}",
            "KUBECONFIG": str(kubeconfig),
            "CONTAINERS_STORAGE_CONF": str(directory / "storage.conf"),
            "REGISTRY_AUTH_FILE": str(directory / "auth.json"),
        }

    def run(self, script: str, variables: Mapping[str, str] = {}, *, succeeds: bool = True) -> str:
        result = subprocess.run(
            ["bash", "-e", "-o", "pipefail", "-c", script],
            cwd=self.directory,
            env=self.environment | variables,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=300,
            check=False,
        )
        assert (result.returncode == 0) == succeeds, f"{script}\n{result.stdout}"
        return result.stdout
