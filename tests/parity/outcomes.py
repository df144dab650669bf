"""Records upstream's outcomes, and compares ours with them.

An outcome is a normalized JSON value. A run's outcomes are a dict from scenario name to outcome.
"""

import json
import os
from collections import Counter
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

from tests.parity import differences
from tests.support import releases

type Outcomes = Mapping[str, Any]
#: Given a scenario's name, upstream's outcome and ours, returns the name of the accepted difference that
#: explains why they differ, or None.
type Explainer = Callable[[str, Any, Any], str | None]
_REPORTED = 25


def write_recording(path: Path, outcomes: Outcomes) -> None:
    """Writes upstream's outcomes, one scenario a line, for ``make test-parity TIER=3 RECORD=1``."""
    if not os.environ.get("PARITY_RECORD"):
        return
    lines = (
        f"{json.dumps(name)}:{json.dumps(outcome, sort_keys=True, separators=(',', ':'))}"
        for name, outcome in sorted(outcomes.items())
    )
    version = json.dumps(releases.upstream_version(releases.peer_directory()))
    path.write_text(f'{{"version":{version},"outcomes":{{\n' + ",\n".join(lines) + "\n}}\n")


def read_recording(path: Path) -> dict[str, Any]:
    """Returns upstream's outcomes as ``write_recording`` wrote them."""
    return json.loads(path.read_text())["outcomes"]


def assert_same(upstream: Outcomes, ours: Outcomes, explain: Explainer = lambda *_: None) -> Counter[str]:
    """Fails if one of our outcomes differs from upstream's without an accepted reason.

    Returns how many scenarios each accepted difference explained.
    """
    assert ours, "No scenario ran."
    missing = sorted(ours.keys() - upstream.keys())
    assert not missing, f"Upstream has no outcome for {missing[:5]}. Run: make test-parity TIER=3 RECORD=1"
    accepted = {difference.name for difference in differences.accepted_differences()}
    explained: Counter[str] = Counter()
    unexplained = []
    for name in ours:
        # A recording has lists instead of tuples.
        expected, actual = json.loads(json.dumps([upstream[name], ours[name]]))
        if expected == actual:
            continue
        if difference := explain(name, expected, actual):
            assert difference in accepted, f"{difference} is not in {differences.FILE.name}."
            explained[difference] += 1
        else:
            unexplained.append("\n".join((name, *_describe_differences(expected, actual))))
    if unexplained:
        summary = f"{len(unexplained)} of {len(ours)} scenarios differ from upstream:"
        raise AssertionError("\n".join((summary, *unexplained[:_REPORTED])))
    return explained


def _describe_differences(expected: Any, actual: Any, path: str = "") -> list[str]:
    """Returns a line for each field in which two outcomes differ."""
    if isinstance(expected, dict) and isinstance(actual, dict):
        return [
            line
            for key in sorted(expected.keys() | actual.keys())
            for line in _describe_differences(
                expected.get(key, "(absent)"), actual.get(key, "(absent)"), f"{path}.{key}"
            )
        ]
    if expected == actual:
        return []
    return [f"  {path or '.'}: upstream {expected!r:.600}, ours {actual!r:.600}"]
