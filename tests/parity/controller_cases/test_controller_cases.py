"""Both controller managers bring the scripted cases to the same outcomes.

``-k`` selects a file of cases, and ``PARITY_CASES`` is a regular expression that selects cases by name.
"""

import asyncio
import json
import os
import re
import traceback
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import pytest

from tests.parity import differences, outcomes
from tests.parity.controller_cases.case import ACCEPTED, Case
from tests.parity.controller_cases.cluster import case_cluster
from tests.parity.controller_cases.suite import DIRECTORY, Script, Suite, load_suite, suite_names
from tests.parity.implementations import Implementation

_ERROR = "error"


@pytest.mark.parametrize("name", suite_names())
def test_controller_cases_match_upstream(upstream, ours, tmp_path, name):
    """The recording changes only if all of its cases are selected."""
    suite = load_suite(name)
    scripts = _selected(suite)
    expected = run(upstream, suite, scripts, tmp_path / "upstream")
    errors = [f"{key}: {outcome[_ERROR]}" for key, outcome in expected.items() if _ERROR in outcome]
    assert not errors, "\n".join(("Cases failed on upstream:", *errors))
    sample = [key for key, script in suite.scripts.items() if not script.slow]
    if expected.keys() >= set(sample):
        outcomes.write_recording(DIRECTORY / f"{name}.json", {key: expected[key] for key in sample})
    _assert_same(expected, run(ours, suite, scripts, tmp_path / "ours"))


@pytest.mark.parametrize("name", suite_names())
def test_controller_cases_match_recorded_upstream_outcomes(ours, tmp_path, name):
    suite = load_suite(name)
    scripts = {key: script for key, script in _selected(suite).items() if not script.slow}
    _assert_same(outcomes.read_recording(DIRECTORY / f"{name}.json"), run(ours, suite, scripts, tmp_path))


def _selected(suite: Suite) -> dict[str, Script]:
    pattern = os.environ.get("PARITY_CASES", "")
    return {name: script for name, script in suite.scripts.items() if re.search(pattern, name)}


def _assert_same(expected: outcomes.Outcomes, actual: outcomes.Outcomes) -> None:
    named = {key.partition(ACCEPTED)[2] for outcome in actual.values() for key in outcome if ACCEPTED in key}
    assert named <= {difference.name for difference in differences.accepted_differences()}

    def compared(results: outcomes.Outcomes) -> outcomes.Outcomes:
        return {
            name: {key: value for key, value in outcome.items() if ACCEPTED not in key}
            for name, outcome in results.items()
        }

    outcomes.assert_same(compared(expected), compared(actual))


def run(
    implementation: Implementation, suite: Suite, scripts: Mapping[str, Script], directory: Path
) -> dict[str, Any]:
    """Runs the cases at once. Their outcomes are also written to ``outcomes.json``, beside the logs."""

    async def play(case: Case, script: Script) -> dict[str, Any]:
        try:
            await case.create("Namespace", case.namespace)
            await script.function(case)
            assert case.outcome, "The case noted nothing."
        except Exception as error:  # The other cases go on, and the comparison reports this one.
            frames = traceback.extract_tb(error.__traceback__)
            lines = [frame.lineno for frame in frames if Path(frame.filename).parent == DIRECTORY]
            case.outcome[_ERROR] = f"lines {lines}: {type(error).__name__}: {error}"
        return case.outcome

    async def main() -> dict[str, Any]:
        async with case_cluster(implementation, suite, directory) as cluster:
            if suite.setup:
                await suite.setup(Case(cluster, "setup"))
            await cluster.start_controllers()
            results = await asyncio.gather(*(play(Case(cluster, key), scripts[key]) for key in scripts))
            return dict(zip(scripts, results, strict=True))

    results = asyncio.run(main())
    (directory / "outcomes.json").write_text(json.dumps(results, indent=1))
    return results
