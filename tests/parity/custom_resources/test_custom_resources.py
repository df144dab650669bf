"""Both API servers give the same verdicts on random schemas, objects and updates."""

import functools
import json
import os
import zlib
from pathlib import Path

from tests.parity import outcomes
from tests.parity.custom_resources import accepted, runner, scenarios

RECORDING = Path(__file__).with_name("upstream.json")
SAMPLE = scenarios.names(objects=8, damaged_schemas=4)


def shortened(results):
    """Replaces the thousands of errors for a format with a checksum, to keep the recording small."""
    return {
        name: zlib.crc32(json.dumps(outcome, sort_keys=True).encode()) if name.endswith(" list") else outcome
        for name, outcome in results.items()
    }


def test_custom_resource_verdicts_match_upstream(upstream, ours, tmp_path):
    """``PARITY_SCHEMAS=500`` generates more schemas."""
    count = int(os.environ.get("PARITY_SCHEMAS", "150"))
    names = scenarios.names(objects=count, damaged_schemas=count // 2)
    expected = runner.run(upstream, names, tmp_path / "upstream")
    sampled = {name: outcome for name, outcome in expected.items() if name.split()[0] in SAMPLE}
    outcomes.write_recording(RECORDING, shortened(sampled))
    actual = runner.run(ours, names, tmp_path / "ours")
    explained = outcomes.assert_same(expected, actual, functools.partial(accepted.explain, actual))
    print(f"{len(actual)} requests. Accepted differences: {dict(explained)}")


def test_custom_resource_sample_matches_recorded_upstream_outcomes(ours, tmp_path):
    actual = shortened(runner.run(ours, SAMPLE, tmp_path))
    outcomes.assert_same(
        outcomes.read_recording(RECORDING), actual, functools.partial(accepted.explain, actual)
    )
