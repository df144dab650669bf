"""No command harms a healthy workload, wherever it is interrupted. See README.md."""

from __future__ import annotations

import os
import random
import re
import shlex

import pytest

from tests.interruptions import cases
from tests.interruptions.operations import OPERATIONS

SEED = os.environ.get("INTERRUPTIONS_SEED", "1")
SAMPLE = {"bad-setting": 1, "remove": 2, "restore": 1}
"""The number of random cases of each operation in CI."""
REGRESSIONS = (
    "bad-setting|cp1 rollout revert #1|before|same",
    "bad-setting|api POST /api/v1/namespaces/kube-system/pods #1|after|new",
    "remove|cp1 script publish_state #1|after|same",
)
_MAX_FAILURES = 10

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="needs root for the machines' chroots")


@pytest.fixture(scope="module")
def harness(tmp_path_factory: pytest.TempPathFactory) -> cases.Harness:
    return cases.Harness(tmp_path_factory.mktemp("interruptions"))


def check(harness: cases.Harness, selected: list[cases.Case]) -> list[cases.Case]:
    """Run the cases, and return those whose write did not happen this time, because it depends on a race."""
    failures, unreached = [], []
    for case in selected:
        problems = harness.check(case)
        if problems is None:
            unreached.append(case)
        elif problems:
            replay = f"INTERRUPTION={shlex.quote(str(case))} .venv/bin/pytest tests/interruptions -k replay"
            failures.append("\n".join([f"=== Replay with: {replay}", *problems]))
        if len(failures) == _MAX_FAILURES:
            break
    if failures:
        pytest.fail("\n\n".join(failures), pytrace=False)
    print(
        f"{len(selected) - len(unreached)} cases passed",
        *(f"not reached: {case}" for case in unreached),
        sep="\n",
    )
    return unreached


@pytest.mark.tier2
@pytest.mark.parametrize("operation", SAMPLE)
def test_sample_of_interruptions_ends_like_an_uninterrupted_run(harness, operation):
    check(harness, random.Random(SEED).sample(harness.cases(operation), SAMPLE[operation]))


@pytest.mark.tier2
@pytest.mark.parametrize(
    "case", os.environ["INTERRUPTION"].splitlines() if "INTERRUPTION" in os.environ else REGRESSIONS
)
def test_replay_of_an_interruption_ends_like_an_uninterrupted_run(harness, case):
    unreached = check(harness, [cases.Case(*case.split("|"))])
    assert not unreached, "the command no longer makes this write"


@pytest.mark.tier3
@pytest.mark.parametrize("mode", [mode for mode, _ in cases.VARIANTS])
@pytest.mark.parametrize("operation", OPERATIONS)
def test_every_interruption_ends_like_an_uninterrupted_run(harness, operation, mode):
    pattern = os.environ.get("INTERRUPTIONS", "")
    check(
        harness,
        [case for case in harness.cases(operation) if case.mode == mode and re.search(pattern, str(case))],
    )
