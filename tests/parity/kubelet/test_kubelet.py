"""Our kubelet treats pods as upstream's does, whatever happens to the runtime or the kubelet. Needs root."""

import functools
import zlib
from collections import Counter
from pathlib import Path

import pytest

from tests.parity import differences, outcomes
from tests.parity.kubelet import (
    accepted,
    api_features,
    harness,
    image_features,
    pod_features,
    probe_features,
    scenarios,
    volume_features,
)

RECORDING = Path(__file__).with_name("upstream.json")
ALL = {
    scenario.name: scenario
    for scenario in (
        *scenarios.lifecycle_scenarios(),
        *pod_features.scenarios(),
        *volume_features.scenarios(),
        *probe_features.scenarios(),
        *image_features.scenarios(),
        *api_features.scenarios(),
    )
}
_ALWAYS_SAMPLED = (
    "never-only-lost-no",
    "never-only-unknown-during",
    "never-only-exit-0-after",
    "always-init-unknown-no",
    "csi-attached-restart",
    "csi-block-stage-fails",
    "csi-expands-online",
    "csi-expansion-internal-start",
    "csi-inline",
    "csi-publish-uncertain",
    "csi-unstage-recovers",
    "commands",
    "dns-many-servers",
    "env-sources",
    "environment",
    "failed-elsewhere",
    "groups",
    "hook-kinds",
    "http-hooks-host",
    "image-names",
    "logs",
    "logs-json",
    "missing-pull-secret",
    "plugin-nulls",
    "plugin-registry",
    "probe-headers",
    "probe-paths",
    "probe-redirects",
    "probe-responses-0",
    "pulled-same",
    "secret-order",
    "secret-wrapped",
    "static-not-ready",
    "token-account",
    "volume-group",
)
SAMPLE = [
    scenario
    for name, scenario in ALL.items()
    if name in _ALWAYS_SAMPLED or zlib.crc32(name.encode()) % 17 == 0
]


def assert_same(upstream: harness.Outcomes, ours: harness.Outcomes) -> None:
    """Sets aside each value that an accepted difference explains, because a scenario can show several."""
    remaining, explained = {name: dict(outcome) for name, outcome in ours.items()}, Counter()
    for name in ours.keys() & upstream.keys():
        for key, difference in accepted.differences(ALL[name], upstream[name], ours[name]).items():
            if difference is not None:
                explained[difference] += 1
                remaining[name].pop(key, None)
                if key in upstream[name]:
                    remaining[name][key] = upstream[name][key]
    assert explained.keys() <= {difference.name for difference in differences.accepted_differences()}
    outcomes.assert_same(upstream, remaining)
    print(f"{len(ours)} scenarios. Values with an accepted difference: {dict(explained)}")


@pytest.mark.long
def test_kubelet_scenarios_match_upstream(upstream, ours, tmp_path):
    run = functools.partial(harness.run, scenarios=list(ALL.values()))
    expected = run(upstream, directory=tmp_path / "upstream")
    outcomes.write_recording(RECORDING, {scenario.name: expected[scenario.name] for scenario in SAMPLE})
    assert_same(expected, run(ours, directory=tmp_path / "ours", expected=expected))


def test_kubelet_sample_matches_recorded_upstream_outcomes(ours, tmp_path):
    expected = outcomes.read_recording(RECORDING)
    assert_same(expected, harness.run(ours, SAMPLE, tmp_path, expected))
