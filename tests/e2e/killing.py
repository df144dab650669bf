"""Kills a command at a step that a seed chooses. E2E_SEED chooses other steps."""

import os
import random
import subprocess
from pathlib import Path

from kubeforge.progress import CHANGED_PREFIX
from tests.e2e.cluster import Cluster, eventually, kubeforge_command

SEED = os.environ.get("E2E_SEED", "1")


def kill_at_random_step(cluster: Cluster, *command: str, steps: int, after: str = "") -> None:
    """SIGKILL the command at one of the first `steps` lines of progress after the line that has `after`."""
    remaining = random.Random(f"{SEED} {command} {after}").randint(1, steps)
    argv = [*kubeforge_command(), command[0], "-i", str(cluster.inventory), *command[1:]]
    if command[0] == "up":
        argv.append("--verbose")  # The other commands always print every step.
    output = ""
    with subprocess.Popen(argv, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as process:
        assert process.stdout is not None
        for line in process.stdout:
            output += line
            # A step that changes something prints a second line.
            remaining -= after in output and f": {CHANGED_PREFIX}" not in line
            if not remaining:
                process.kill()
                break
    assert not remaining, f"{command[0]} ended before it was killed:\n{output}"
    print(f"seed {SEED}: {command[0]} killed at: {output.splitlines()[-1]}")
    eventually(
        lambda: _running_playbooks(cluster), lambda pids: not pids, seconds=5, what="the end of Ansible"
    )


def _running_playbooks(cluster: Cluster) -> list[str]:
    matches = []
    for file in Path("/proc").glob("[0-9]*/cmdline"):
        try:
            if str(cluster.state / "ansible/inventory.yml").encode() in file.read_bytes():
                matches.append(file.parent.name)
        except OSError:
            continue
    return matches
