"""The two implementations that parity tests compare, and the commands that start their components.

| variable | selects |
| --- | --- |
| ``PEER_BIN`` | the directory with upstream's binaries; see ``tests/support/releases.py`` |
| ``PARITY_CHECKOUT`` | a commit or another checkout of KubeForge to test instead of this checkout |
"""

import contextlib
import os
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from tests.support import releases

ROOT = Path(__file__).parents[2]
_MODULES = {
    "kube-apiserver": "control_plane.apiserver",
    "kube-controller-manager": "control_plane.controller_manager",
    "kube-scheduler": "control_plane.scheduler",
    "kube-proxy": "control_plane.node.kube_proxy",
    "kubelet": "control_plane.node.kubelet",
}


@dataclass(frozen=True)
class Implementation:
    name: str
    #: Upstream's binaries, or a checkout of KubeForge.
    directory: Path

    @property
    def is_upstream(self) -> bool:
        return self.name == "upstream"

    def command(self, component: str) -> list[str]:
        """Returns the command that starts a component such as ``kubelet``. Append its flags."""
        if self.is_upstream:
            return [str(self.directory / component)]
        # -P keeps the working directory, which may be another checkout, off the module path.
        return ["env", f"PYTHONPATH={self.directory}", sys.executable, "-P", "-m", _MODULES[component]]


def upstream_implementation() -> Implementation:
    """Returns upstream's binaries, or fails with a hint. Only tier 3 tests may use them."""
    return Implementation("upstream", releases.peer_directory())


def our_implementation() -> Implementation:
    """Returns this checkout, or the one that ``PARITY_CHECKOUT`` names."""
    selected = os.environ.get("PARITY_CHECKOUT") or str(ROOT)
    if (Path(selected) / "control_plane").is_dir():
        return Implementation("ours", Path(selected).resolve())
    return Implementation("ours", _export_revision(selected))


def _export_revision(revision: str) -> Path:
    """Extracts the components of a commit into ``.cache/parity``, unless they are already there."""
    git = ["git", "-C", str(ROOT)]
    commit = subprocess.check_output([*git, "rev-parse", "--verify", f"{revision}^{{commit}}"], text=True)
    target = ROOT / ".cache" / "parity" / commit.strip()
    if not target.exists():
        target.parent.mkdir(parents=True, exist_ok=True)
        archive = subprocess.check_output([*git, "archive", commit.strip(), "control_plane"])
        with tempfile.TemporaryDirectory(dir=target.parent) as scratch:
            staged = Path(scratch, "checkout")
            staged.mkdir()
            subprocess.run(["tar", "-x", "-C", staged], input=archive, check=True)
            try:
                staged.rename(target)
            except OSError:
                if not target.exists():  # Otherwise another test process was faster.
                    raise
    return target.resolve()


@contextlib.contextmanager
def running_process(command: Sequence[str | Path], log: Path) -> Iterator[subprocess.Popen[bytes]]:
    """Runs a command with its output appended to ``log``, and kills it and its children afterwards."""
    with log.open("ab") as output:
        process = subprocess.Popen(
            command, stdin=subprocess.DEVNULL, stdout=output, stderr=output, start_new_session=True
        )
    try:
        yield process
    finally:
        if process.returncode is None:  # Once it is reaped, its ID may belong to another process.
            os.killpg(process.pid, signal.SIGKILL)
            process.wait()
