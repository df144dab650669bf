"""Builds and installs the Ansible collection as a user would, away from this repository's configuration."""

import os
import re
import subprocess
import sys
from pathlib import Path

from scripts import collection

_PAGE = collection.ROOT / "docs/ansible-collection.md"


class Project:
    """A user's directory with the installed collection and the manual's example as `site.yml`."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.ansible(
            "galaxy", "collection", "install", str(collection.build_collection_archive(directory / "dist"))
        )
        self.installed = directory / "home/collections/ansible_collections/kubeforge/machine"
        (example,) = re.findall(r"```yaml\n(.*?)```", _PAGE.read_text(), re.DOTALL)
        (directory / "site.yml").write_text(example)

    def ansible(self, *arguments: str) -> str:
        environment = {name: value for name, value in os.environ.items() if not name.startswith("ANSIBLE_")}
        result = subprocess.run(
            [sys.executable, "-m", "ansible", *arguments],
            cwd=self.directory,
            env=environment | {"ANSIBLE_HOME": str(self.directory / "home"), "LC_ALL": "C.UTF-8"},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=600,
            check=False,
        )
        assert result.returncode == 0, result.stdout + result.stderr
        return result.stdout
