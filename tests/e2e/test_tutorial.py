"""The commands of docs/tutorial.md work as they are printed. test_first_run.py adds the installation."""

import os
import re
import sys
from pathlib import Path

from tests.e2e.cluster import REPOSITORY, kubeforge_command, run
from tests.support import egress


def test_tutorial_commands_deploy_application_behind_https(tmp_path: Path) -> None:
    _, *steps = re.findall(r"^```sh\n(.*?)^```", (REPOSITORY / "docs/tutorial.md").read_text(), re.S | re.M)
    # The first step installs what this test already runs from, and sudo would reset the PATH.
    steps.insert(0, 'sudo() { "$@"; }\n')
    path = f"{Path(sys.executable).parent}:{REPOSITORY / '.cache/bin'}:{os.environ['PATH']}"
    egress.restrict_egress("tutorial", "10.78.0.0/24")
    try:
        result = run(
            "bash", "-ec", "".join([f"cd {tmp_path}\n", *steps]), seconds=1200, environment={"PATH": path}
        )
    finally:
        run(*kubeforge_command(), "down", "--yes", "-i", tmp_path / "inventory.yml", seconds=300)
        egress.remove_egress_rules("tutorial")
    assert re.search(r"^hello-\w+-\w+", result.stdout, re.M)
    assert "Cluster tutorial is gone" in result.stdout
