"""Runs end-to-end tests, which otherwise run on Debian 12, on the other supported releases.

To repeat a failed test:

    E2E_RELEASE=noble .venv/bin/pytest tests/e2e/test_features.py
"""

import os
import subprocess
import sys

import pytest

from tests.e2e.cluster import REPOSITORY

_HA_LAYOUT = (
    "layouts/test_layouts.py::test_each_layout_passes_up_plan_status_backup_restore_and_down[load-balancers]"
)


@pytest.mark.parametrize(
    ("release", "tests"),
    [
        ("trixie", "test_single_machine.py"),
        pytest.param("trixie", "test_features.py", marks=pytest.mark.long),
        pytest.param("trixie", _HA_LAYOUT, id="trixie-ha"),
        ("noble", "test_features.py"),
        ("jammy", "test_single_machine.py"),
    ],
)
def test_end_to_end_tests_pass_on_the_release(release, tests):
    command = [sys.executable, "-m", "pytest", "-q", f"tests/e2e/{tests}"]
    process = subprocess.Popen(command, cwd=REPOSITORY, env=os.environ | {"E2E_RELEASE": release})
    try:
        assert process.wait() == 0, "The captured output has the failures."
    finally:
        process.wait()  # It has got Ctrl-C too, and must not be killed while it removes its cluster.
