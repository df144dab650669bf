"""Both API servers admit, update and delete built-in objects in the same way."""

import inspect
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tests.parity import outcomes
from tests.parity.api_server import api_server
from tests.parity.registry import admission_scenarios, service_scenarios, storage_scenarios, write_scenarios
from tests.parity.registry.session import Session
from tests.parity.registry.webhook import running_webhook

RECORDING = Path(__file__).with_name("upstream.json")
SCENARIOS = {
    name: function
    for module in (storage_scenarios, service_scenarios, admission_scenarios, write_scenarios)
    for name, function in inspect.getmembers(module, inspect.isfunction)
    if function.__module__ == module.__name__ and not name.startswith("_")
}
#: By scenario and step: the accepted difference, and a part of our outcome.
ACCEPTED = {
    ("binding", 3): ("rejection-details", "Precondition failed: UID"),
    ("binding", 4): ("rejection-details", "Precondition failed: ResourceVersion"),
    ("external_name_services", 3): ("external-name-traffic-policy", "'Cluster'"),
    ("json_in_secrets_and_annotations", 7): ("go-json-errors", "looking for beginning of value"),
    ("json_in_secrets_and_annotations", 18): ("go-json-errors", "Toleration.TolerationSeconds of type int64"),
    ("json_in_secrets_and_annotations", 19): ("go-json-errors", "Toleration.Key of type string"),
    ("json_in_secrets_and_annotations", 21): ("go-json-errors", "Go value of type core.Toleration"),
    ("mountable_secrets", 4): ("rejection-details", "does not reference that secret"),
    ("namespace_deletion", 5): ("finalized-namespace", "[200, {}]"),
    **{("node_ports", step): ("rejection-details", "healthCheckNodePort: Invalid") for step in (6, 7, 8, 12)},
    ("repeated_deletion", 2): ("repeated-deletion", "denied the request"),
    ("webhook_that_fails_closed", 7): ("go-json-errors", "Go value of type jsonpatch.Operation"),
}
#: It runs alone, because the namespace selector of any webhook or policy fails in a missing namespace.
FIRST = "update_without_namespace"


def run(implementation, directory):
    """Returns the outcome of each request, so that an accepted difference hides no other."""
    flags = {"service-cluster-ip-range": "10.96.0.0/16,fd00::/112"}
    if implementation.is_upstream:
        # An update that starts from a stale cache is retried, and then conflicts with its own node port.
        flags["watch-cache"] = "false"
    with api_server(implementation, directory, flags) as server, running_webhook(server.pki) as webhook:

        def run_scenario(name):
            with server.client() as client:
                session = Session(client, "x-" + name.replace("_", "-"), webhook)
                SCENARIOS[name](session)
                return {f"{name} {step}": outcome for step, outcome in session.outcome.items()}

        results = run_scenario(FIRST)
        with ThreadPoolExecutor(8) as pool:
            for steps in pool.map(run_scenario, (name for name in SCENARIOS if name != FIRST)):
                results |= steps
        return results


def explain(name, expected, actual):
    scenario, number = name.split()[:2]
    difference, our_text = ACCEPTED.get((scenario, int(number)), (None, ""))
    return difference if our_text in str(actual) else None


def test_registry_and_admission_match_upstream(upstream, ours, tmp_path):
    expected = run(upstream, tmp_path / "upstream")
    outcomes.write_recording(RECORDING, expected)
    outcomes.assert_same(expected, run(ours, tmp_path / "ours"), explain)


def test_registry_and_admission_match_recorded_upstream_outcomes(ours, tmp_path):
    outcomes.assert_same(outcomes.read_recording(RECORDING), run(ours, tmp_path), explain)
