"""No command harms a healthy workload, wherever it is interrupted. See README.md."""

import os
import random
import re
import shlex

import pytest

from tests.interruptions import cases
from tests.interruptions.operations import OPERATIONS

SEED = os.environ.get("INTERRUPTIONS_SEED", "1")
SINGLES = int(os.environ.get("INTERRUPTIONS_SINGLES", "2"))
"""The number of random points of each chain that are also tested alone."""
SAMPLE = {"bad-setting": 4, "remove": 8, "restore": 3}
"""The length of one random chain of each operation in CI."""
REGRESSIONS = (
    "bad-setting|cp1 rollout revert #1|before|same",
    "bad-setting|api POST /api/v1/namespaces/kube-system/pods #1|after|new",
    "remove|cp1 script publish_state #2|after|same",
)


def check(harness: cases.Harness, case: cases.Case) -> list[str]:
    """Run a case, and return the points that it has reached."""
    if (result := harness.check(case)).problems:
        case, result = harness.shorten(case, result)
        replay = f"INTERRUPTION={shlex.quote(str(case))} .venv/bin/pytest tests/interruptions -k replay"
        pytest.fail("\n".join([f"Replay with: {replay}", *result.problems]), pytrace=False)
    return result.reached


@pytest.mark.parametrize("operation", SAMPLE)
def test_sample_of_interruptions_ends_like_an_uninterrupted_run(harness, operation):
    choices = random.Random(f"{SEED} {operation}")
    chain = harness.chain(operation, *choices.choice(cases.VARIANTS))
    assert check(harness, chain.at(choices.sample(sorted(chain.points), SAMPLE[operation])))


@pytest.mark.parametrize(
    "case", os.environ["INTERRUPTION"].splitlines() if "INTERRUPTION" in os.environ else REGRESSIONS
)
def test_replay_of_an_interruption_ends_like_an_uninterrupted_run(harness, case):
    assert check(harness, cases.Case.parse(case)), "the command no longer makes this write"


@pytest.mark.tier3
@pytest.mark.parametrize(("mode", "admin_host"), cases.VARIANTS)
@pytest.mark.parametrize("operation", OPERATIONS)
def test_every_interruption_ends_like_an_uninterrupted_run(harness, operation, mode, admin_host):
    chain, pattern = harness.chain(operation, mode, admin_host), os.environ.get("INTERRUPTIONS", "")
    selected = [point for point in chain.points if re.search(pattern, str(chain.at([point])))]
    remaining, chains = selected, 0
    # A rerun does not make every write of the first run. Further chains reach those that it has omitted.
    while remaining and (reached := check(harness, chain.at(remaining))):
        remaining, chains = [point for point in remaining if point not in reached], chains + 1
    assert len(remaining) <= max(len(selected) // 10, 1), f"too many points were not reached: {remaining}"
    # In a chain, a later rerun can repair what an earlier one has left.
    choices = random.Random(f"{SEED} {operation} {mode} {admin_host}")
    singles = choices.sample(sorted(selected), min(SINGLES, len(selected)))
    alone = sum(len(check(harness, chain.at([point]))) for point in singles)
    print(f"{len(selected) - len(remaining)} interruptions in {chains} chains and {alone} alone have passed")
    print(*(f"not reached: {chain.at([point])}" for point in remaining), sep="\n")
