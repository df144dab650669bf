"""Both API servers convert custom resources between versions in the same way."""

import json
import re
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tests.parity import outcomes
from tests.parity.api_server import api_server
from tests.parity.conversion.scenarios import SCENARIOS
from tests.parity.conversion.session import Session
from tests.parity.conversion.webhook import running_webhook

RECORDING = Path(__file__).with_name("upstream.json")
_CORRUPT_OBJECT = re.compile(r"Internal error occurred: StorageError: corrupt object, .*? revision=N: ")


def run(implementation, directory):
    with api_server(implementation, directory) as server, running_webhook(server.pki) as webhook:

        def run_scenario(number, name):
            with server.client() as client:
                session = Session(client, webhook, f"g{number}.example.com", name.partition("/")[0])
                try:
                    SCENARIOS[name](session)
                except AssertionError as error:
                    session.note("unfinished", str(error))
                return session.outcome

        with ThreadPoolExecutor(8) as pool:
            return dict(zip(SCENARIOS, pool.map(run_scenario, range(len(SCENARIOS)), SCENARIOS), strict=True))


def explain(name, expected, actual):
    if json.loads(_CORRUPT_OBJECT.sub("", json.dumps(expected))) == actual:
        return "unconverted-object-is-intact"
    # Upstream converts to the field managers' versions in a random order. The recording has its success.
    if name != "Webhook/server_side_apply":
        return None
    last = max(expected)
    lacked_metadata = expected[last][0] == 500 and "missing metadata in converted object" in expected[last][1]
    if lacked_metadata and actual == expected | {last: outcomes.read_recording(RECORDING)[name][last]}:
        return "apply-removes-last-label"
    return None


def test_crd_conversion_matches_upstream(upstream, ours, tmp_path):
    expected = run(upstream, tmp_path / "upstream")
    assert not [name for name, outcome in expected.items() if any("unfinished" in step for step in outcome)]
    outcomes.write_recording(RECORDING, expected)
    outcomes.assert_same(expected, run(ours, tmp_path / "ours"), explain)


def test_crd_conversion_matches_recorded_upstream_outcomes(ours, tmp_path):
    outcomes.assert_same(outcomes.read_recording(RECORDING), run(ours, tmp_path), explain)
