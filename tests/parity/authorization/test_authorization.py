"""Both API servers allow, forbid, route and audit the same requests in the same way."""

from pathlib import Path

from tests.parity import outcomes
from tests.parity.authorization import runner, scenarios
from tests.parity.authorization.cluster import cluster
from tests.parity.authorization.explanations import explain_difference

RECORDING = Path(__file__).with_name("upstream.json")


def test_authorization_of_every_resource_matches_upstream(upstream, ours, tmp_path):
    with cluster(upstream, tmp_path / "upstream") as reference, cluster(ours, tmp_path / "ours") as tested:
        with reference.server.client() as first, tested.server.client() as second:
            resources = scenarios.discover(first)
            assert scenarios.discover(second) == resources
        names = scenarios.generate(resources)
        expected = runner.run(reference, names)
        sample = scenarios.sample(names, {name for name in names if expected[name]["status"] in (403, 404)})
        outcomes.write_recording(RECORDING, {name: expected[name] for name in sample})
        explained = outcomes.assert_same(expected, runner.run(tested, names), explain_difference)
    print(f"{len(names)} requests; accepted differences: {dict(explained)}")


def test_authorization_sample_matches_recorded_upstream_outcomes(ours, tmp_path):
    expected = outcomes.read_recording(RECORDING)
    with cluster(ours, tmp_path) as tested:
        outcomes.assert_same(expected, runner.run(tested, list(expected)), explain_difference)
