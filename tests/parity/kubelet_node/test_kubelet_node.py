"""Our kubelet manages its node's resources, devices and volumes as upstream's does. Needs root."""

import functools
from pathlib import Path

from tests.parity import outcomes
from tests.parity.kubelet_node import accepted, harness, placement, scenarios

RECORDING = Path(__file__).with_name("upstream.json")
_SAMPLED = (
    "memory-pressure",
    "storage-limits",
    "summary",
    "device-plugin",
    "resource-claims",
    "volume-files",
    "registration",
    "placement-single-numa-node-1",
)


def _completed(observed: harness.Outcomes) -> harness.Outcomes:
    for name, outcome in observed.items():
        assert harness.FAILURE not in outcome, f"{name}: {outcome[harness.FAILURE]}"
    return observed


def _assert_same(expected: harness.Outcomes, actual: harness.Outcomes) -> None:
    outcomes.assert_same(_completed(expected), _completed(actual), accepted.explain)


def test_kubelet_node_scenarios_match_upstream(upstream, ours, tmp_path):
    observed = _completed(harness.run(upstream, scenarios.ALL, tmp_path / "upstream"))
    outcomes.write_recording(RECORDING, {name: observed[name] for name in _SAMPLED})
    expected = accepted.adjust(observed)
    _assert_same(expected, harness.run(ours, scenarios.ALL, tmp_path / "ours", expected))


def test_kubelet_resumes_from_the_checkpoints_of_upstream(upstream, ours, tmp_path):
    def run(name: str, **options: object) -> harness.Outcomes:
        seeds = ("cpus-2", "single-numa-node-2")
        scripts = {seed: functools.partial(placement.run_sequence, seed, **options) for seed in seeds}
        return harness.run(upstream, scripts, tmp_path / name)

    _assert_same(run("upstream"), run("replaced", successor=ours))


def test_kubelet_node_sample_matches_recorded_upstream_outcomes(ours, tmp_path):
    expected = accepted.adjust(outcomes.read_recording(RECORDING))
    sample = {name: scenarios.ALL[name] for name in _SAMPLED}
    _assert_same(expected, harness.run(ours, sample, tmp_path, expected))
