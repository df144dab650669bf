"""Both controller managers bring the same sequences of steps to the same objects and Event reasons."""

import itertools
import json
import os
from collections import Counter
from collections.abc import Mapping
from pathlib import Path

import pytest

from tests.parity import differences, outcomes
from tests.parity.controllers import accepted, runner, scenarios, shrinking, states
from tests.parity.controllers.steps import STEPS, Action, Sequence

RECORDING = Path(__file__).with_name("upstream.json")
#: These have no race, and no pod on a deleted node, which takes a minute to be collected.
SAMPLE = """
deployment-0 deployment-16 replicaset-1 replicaset-11 statefulset-18 statefulset-25 daemonset-23
daemonset-10 job-2 job-11 cronjob-1 cronjob-6 pdb-8 pdb-0 garbage-0 garbage-1 binding-4 binding-15
ephemeral-2 ephemeral-0 attachment-2 attachment-6 node-9 node-3 endpoints-11 endpoints-6 mirroring-1
mirroring-0 disk-1 disk-0
""".split()  # noqa: SIM905
_BATCH_SIZE = 250
_ATTEMPTS = 4
_SHRUNK = 3


@pytest.mark.long
def test_controller_sequences_match_upstream(upstream, ours, tmp_path):
    """``PARITY_SEQUENCES="job-17 node-3"`` selects sequences by name."""
    names = os.environ.get("PARITY_SEQUENCES", "").split() or scenarios.sequence_names(range(10))
    sequences = {name: scenarios.generate_sequence(name) for name in names}
    directories = (tmp_path / str(number) for number in itertools.count())

    def run(implementation, selected: Mapping[str, Sequence]) -> runner.Outcomes:
        results = {}
        for start in range(0, len(selected), _BATCH_SIZE):
            batch = dict(itertools.islice(selected.items(), start, start + _BATCH_SIZE))
            results |= runner.run(implementation, batch, next(directories))
        return results

    def compare(selected: Mapping[str, Sequence]) -> dict[str, accepted.Comparison]:
        expected, actual = run(upstream, selected), run(ours, selected)
        return {name: accepted.compare(selected[name], expected[name], actual[name]) for name in selected}

    # Controllers race with each other and break ties at random, so a sequence can have several outcomes.
    upstream_runs, our_runs = {name: [] for name in names}, {name: [] for name in names}
    results, differing, repeated = {}, names, set()
    for _ in range(_ATTEMPTS):
        for implementation, runs in ((upstream, upstream_runs), (ours, our_runs)):
            for name, outcome in run(implementation, {name: sequences[name] for name in differing}).items():
                runs[name].append(outcome)
        for name in differing:
            pairs = itertools.product(upstream_runs[name], our_runs[name])
            comparisons = (accepted.compare(sequences[name], *pair) for pair in pairs)
            results[name] = max(comparisons, key=lambda result: (not result.unexplained, result.steps))
        differing = [name for name in differing if results[name].unexplained]
        repeated.update(differing)

    if set(SAMPLE) <= set(names):
        outcomes.write_recording(
            RECORDING, {name: states.to_changes(upstream_runs[name][0]) for name in SAMPLE}
        )
    for name in differing[:_SHRUNK]:
        sequences[name], results[name] = shrinking.shrink_sequence(sequences[name], results[name], compare)
    assert_all_explained(sequences, results)
    print(f"{len(repeated)} sequences had to be repeated.")


def test_controller_sample_matches_recorded_upstream_outcomes(ours, tmp_path):
    expected = {
        name: states.from_changes(changes) for name, changes in outcomes.read_recording(RECORDING).items()
    }
    sequences = {name: scenarios.generate_sequence(name) for name in SAMPLE}
    actual = runner.run(ours, sequences, tmp_path, expected)
    results = {name: accepted.compare(sequences[name], expected[name], actual[name]) for name in SAMPLE}
    assert_all_explained(sequences, results)


def assert_all_explained(
    sequences: Mapping[str, Sequence], results: Mapping[str, accepted.Comparison]
) -> None:
    reports = [
        shrinking.format_difference(name, sequences[name], result)
        for name, result in results.items()
        if result.unexplained
    ]
    assert not reports, "\n".join((f"{len(reports)} of {len(results)} sequences differ.", *reports[:25]))
    explained = Counter(name for result in results.values() for name in result.accepted)
    assert explained.keys() <= {difference.name for difference in differences.accepted_differences()}
    steps = sum(result.steps for result in results.values())
    print(f"{len(results)} sequences, {steps} equal steps. Accepted differences: {json.dumps(explained)}")


def test_parity_sequence_shrinking_keeps_only_actions_that_cause_mismatch():
    def compare(candidates: Mapping[str, Sequence]) -> dict[str, accepted.Comparison]:
        results = {}
        for name, candidate in candidates.items():
            verbs = [action.verb for step in candidate for action in step]
            differs = "create" in verbs and "delete" in verbs
            results[name] = accepted.Comparison(
                4, unexplained={"Pod/web exists": (True, None)} if differs else {}
            )
        return results

    verbs = ["create", "delete", "patch", "hold", "delete", *["patch"] * (STEPS - 5)]
    sequence = [[Action(verb)] for verb in verbs]
    shrunk, _ = shrinking.shrink_sequence(sequence, compare({"whole": sequence})["whole"], compare)
    assert [action.verb for step in shrunk for action in step] == ["create", "delete"]
