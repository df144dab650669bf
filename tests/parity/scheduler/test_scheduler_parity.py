"""Both schedulers bind, nominate, preempt and reject the same pods after the same steps."""

import dataclasses
import itertools
import json
import re
from functools import partial
from pathlib import Path

import pytest

from tests.parity import outcomes
from tests.parity.scheduler import runner, sequences
from tests.parity.scheduler.cases import CASES
from tests.parity.scheduler.pods import REQUIRED

RECORDING = Path(__file__).with_name("upstream.json")
CASES_RECORDING = Path(__file__).with_name("upstream_cases.json")
SAMPLE = sequences.generate_batch(seed=227, size=21)
_NOMINATION_WITHOUT_VOLUME = re.compile(r" \$S-\w(?=: (persistentvolume|pod has unbound))")
_SPREAD_STOPS_PREEMPTION = re.compile("preemption: .*match pod topology spread constraints")
_WAITS_FOR_VICTIMS = re.compile(r"(\$S-\w: .*) preemption: (not eligible due to a terminating|found a).*")


def find_accepted_difference(batch: sequences.Batch, name: str, upstream: dict, ours: dict) -> str | None:
    """Returns the accepted difference that explains the first step whose results differ."""
    before: dict[str, str] = {}
    for step, changes in sorted(upstream.items()):
        if step.startswith("events"):
            return None
        if changes != ours[step]:
            break
        before = {pod: state for pod, state in (before | changes).items() if state}
    if _keeps_displaced_nomination(before, changes, ours[step]):
        return "displaced-nomination"
    if ours[step] == {
        pod: state and _NOMINATION_WITHOUT_VOLUME.sub("", state) for pod, state in changes.items()
    }:
        return "nominated-without-volume"
    if _without_preemption_message(changes) == _without_preemption_message(ours[step]):
        return "message-after-preemption"
    requests = itertools.chain(*batch.sequences[name])
    specs = {pod["metadata"]["name"]: pod["spec"] for _, path, pod in requests if path.endswith("/pods")}
    differing = {
        pod for pod in changes | ours[step] if changes.get(pod) != ours[step].get(pod)
    } & specs.keys()
    nominated = {pod for pod, state in before.items() if state.startswith("Unschedulable $S")}
    if (
        nominated
        and differing - nominated
        and any(_has_anti_affinity_or_hard_spread(specs[pod]) for pod in nominated | differing)
    ):
        return "nominated-topology"
    if any(state.endswith("terminating") for state in before.values()) and any(
        _SPREAD_STOPS_PREEMPTION.search(ours[step].get(pod) or "") for pod in differing
    ):
        return "spread-with-terminating-pods"
    return None


def _without_preemption_message(changes: dict) -> dict:
    return {pod: state and _WAITS_FOR_VICTIMS.sub(r"\1", state) for pod, state in changes.items()}


def _keeps_displaced_nomination(before: dict, upstream: dict, ours: dict) -> bool:
    """Returns whether only upstream leaves a pod nominated after another got its node without new victims."""
    placements = [
        {pod: (state or "").partition(":")[0] for pod, state in states.items()}
        for states in (before, before | upstream, before | ours)
    ]
    earlier, upstreams, own = placements
    return not any("PreemptionByScheduler" in (state or "") for state in upstream.values()) and any(
        place.startswith("Unschedulable $S")
        and upstreams[pod] == place != own[pod]
        and any(upstreams[other] == own.get(other) == place != earlier.get(other) for other in upstream)
        for pod, place in earlier.items()
    )


def _has_anti_affinity_or_hard_spread(spec: dict) -> bool:
    actions = {constraint["whenUnsatisfiable"] for constraint in spec.get("topologySpreadConstraints", ())}
    return "DoNotSchedule" in actions or REQUIRED in spec["affinity"].get("podAntiAffinity", ())


def _unexplained_sequences(batch: sequences.Batch, expected: dict, actual: dict) -> list[str]:
    different = (name for name in actual if expected[name] != actual[name])
    return [
        name for name in different if not find_accepted_difference(batch, name, expected[name], actual[name])
    ]


def _shrink_sequence(
    upstream, ours, batch: sequences.Batch, name: str, directory: Path
) -> list[sequences.Step]:
    """Removes steps from a sequence for as long as it still differs. All variants of a round run at once."""
    steps, removable = batch.sequences[name], []
    for attempt in range(4):
        nonempty_steps = [index for index, step in enumerate(steps) if step and index]
        removals = [{index} for index in nonempty_steps]
        removals += itertools.accumulate(({index} for index in removable if steps[index]), set.union)
        variants = {
            f"variant-{number}": [[] if index in removal else step for index, step in enumerate(steps)]
            for number, removal in enumerate(removals)
        }
        smaller = dataclasses.replace(batch, sequences=variants)
        expected = runner.run(upstream, smaller, directory / f"upstream-{attempt}")
        differing = _unexplained_sequences(
            smaller, expected, runner.run(ours, smaller, directory / f"ours-{attempt}", expected)
        )
        if not differing:
            break
        removable = [index for number, index in enumerate(nonempty_steps) if f"variant-{number}" in differing]
        steps = min((variants[variant] for variant in differing), key=lambda steps: sum(map(bool, steps)))
    return [step for step in steps if step]


@pytest.mark.parametrize("seed", range(1, 7))
@pytest.mark.long
def test_scheduler_sequences_match_upstream(upstream, ours, tmp_path, seed):
    batch = sequences.generate_batch(seed, size=63)
    expected = runner.run(upstream, batch, tmp_path / "upstream")
    actual = runner.run(ours, batch, tmp_path / "ours", expected)
    for name in _unexplained_sequences(batch, expected, actual)[:1]:
        steps = _shrink_sequence(upstream, ours, batch, name, tmp_path)
        print(f"{name} still differs with these steps:", *map(json.dumps, steps), sep="\n")
    explained = outcomes.assert_same(expected, actual, partial(find_accepted_difference, batch))
    print(f"{len(actual)} sequences of {len(batch.kinds)} steps; accepted differences: {dict(explained)}")


def test_scheduler_sample_matches_upstream(upstream, ours, tmp_path):
    expected = runner.run(upstream, SAMPLE, tmp_path / "upstream")
    actual = runner.run(ours, SAMPLE, tmp_path / "ours", expected)
    outcomes.assert_same(expected, actual, partial(find_accepted_difference, SAMPLE))
    # The replay would spend all its patience on an accepted difference.
    outcomes.write_recording(
        RECORDING, {name: expected[name] for name in actual if expected[name] == actual[name]}
    )


def test_scheduler_sample_matches_recorded_upstream_outcomes(ours, tmp_path):
    expected = outcomes.read_recording(RECORDING)
    batch = dataclasses.replace(SAMPLE, sequences={name: SAMPLE.sequences[name] for name in expected})
    outcomes.assert_same(expected, runner.run(ours, batch, tmp_path, expected, patience=30))


def test_scheduler_cases_match_upstream(upstream, ours, tmp_path):
    expected = runner.run(upstream, CASES, tmp_path / "upstream")
    outcomes.write_recording(CASES_RECORDING, expected)
    outcomes.assert_same(expected, runner.run(ours, CASES, tmp_path / "ours", expected))


def test_scheduler_cases_match_recorded_upstream_outcomes(ours, tmp_path):
    expected = outcomes.read_recording(CASES_RECORDING)
    outcomes.assert_same(expected, runner.run(ours, CASES, tmp_path, expected, patience=30))
