"""No controller, scheduler or kubelet goes wrong, whatever happens at any of its calls. See README.md."""

import os
import random
import subprocess
import sys
from pathlib import Path

import pytest

from control_plane.controller_manager.controllers import CONTROLLERS
from tests.interleavings.scenarios import SCENARIOS, WITHOUT_SCENARIO

ROOT = Path(__file__).resolve().parents[2]
SEED = os.environ.get("INTERLEAVINGS_SEED", "1")
#: CI runs this many random scenarios, with this many cases each, and the regressions.
SAMPLE_SCENARIOS, SAMPLE_CASES = 12, 4
REGRESSIONS = [
    line
    for line in Path(__file__).with_name("regressions.txt").read_text().splitlines()
    if line and not line.startswith("#")
]


def explore(*arguments: str) -> str:
    """The cases need a process of their own, because they replace its clocks."""
    command = [sys.executable, "-m", "tests.interleavings", *arguments]
    result = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    if result.returncode:
        pytest.fail(result.stdout + result.stderr, pytrace=False)
    return result.stdout


def test_every_controller_has_a_scenario_or_a_reason():
    tested = {name for scenario in SCENARIOS.values() for name in scenario.subject}
    assert CONTROLLERS.keys() - tested == WITHOUT_SCENARIO.keys()


def test_sample_of_interleavings_and_regressions_keep_the_invariants():
    names = sorted(SCENARIOS, key=lambda name: random.Random(f"{SEED} {name}").random())[:SAMPLE_SCENARIOS]
    pattern = f"^({'|'.join(names)})$"
    print(explore(pattern, f"--sample={SAMPLE_CASES}", f"--seed={SEED}", "--also", *REGRESSIONS))


@pytest.mark.tier3
def test_replay_of_an_interleaving_repeats_every_step():
    assert explore("--replay", *REGRESSIONS) == explore("--replay", *REGRESSIONS)


@pytest.mark.tier3
@pytest.mark.parametrize("scenario", SCENARIOS)
def test_every_interleaving_keeps_the_invariants(scenario):
    print(explore(f"^{scenario}$", "--cases", os.environ.get("INTERLEAVINGS", "")))
