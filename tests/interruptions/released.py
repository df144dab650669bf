"""Release 0.7.0 from this repository's history, as an installer of the same machines and cluster."""

import os
import pickle
import subprocess
import sys
from pathlib import Path

from tests.e2e.released import unpack_release
from tests.interruptions import effects

COMMIT, NAME = "d0d2644a", "0.7.0+00000000"
"""The release, and the name that its machines report."""


class Installer:
    """Unpacks the release in `directory`, which also has its rendered playbooks. It uses our libraries."""

    def __init__(self, directory: Path) -> None:
        self.cache, source = directory / "cache", directory / "source"
        if not self.cache.exists():
            source.mkdir(parents=True, exist_ok=True)
            unpack_release(COMMIT, source)
            self.cache.mkdir()
        self._process = subprocess.Popen(
            [sys.executable, "-P", Path(__file__).with_name("released_installer.py")],
            cwd=source,
            env=os.environ | {"PYTHONPATH": f"{source}:{source}/playbooks/collections"},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
        )

    def run(self, output: Path, log: Path, pending: effects.Interruptions | None, arguments: tuple) -> int:
        """Return the exit code of its `installer.run`, whose `arguments` come before the writes."""
        pickle.dump((output, log, pending, arguments), self._process.stdin)
        self._process.stdin.flush()
        return int(self._process.stdout.readline())

    def close(self) -> None:
        with self._process:
            self._process.kill()  # Forked clusters can hold its input open.
