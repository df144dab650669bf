"""No list or map that a tenant controls costs a service more than linear CPU and memory, or stalls it.

``fields.py`` takes the fields from the API schemas, so a new one is covered, or fails for lack of an example.
Set ``GROWTH`` to a regular expression to run only the cases with a matching field, and ``PARITY_CHECKOUT`` to
measure another commit. Without ``GROWTH`` or ``FULL=1``, each field grows in at least one case, not in all.
"""

import itertools
import json
import os
import re
import sys
from pathlib import Path

import pytest

from tests.growth import cases, examples, extremes, fields
from tests.parity.implementations import ROOT, running_process
from tests.support.full_run import IS_FULL

_RUNS_EVERY_CASE = IS_FULL or bool(os.environ.get("GROWTH"))
_UNSHARE = ("unshare", "--mount", "--net", "--pid", "--fork", "--kill-child", "--mount-proc")
#: One case or more for each service.
_SAMPLE = (
    ("Pod.spec.containers.volumeMounts",),
    ("Pod.spec.containers.env", "Pod.spec.containers.args", "Secret.data", "Pod.spec.tolerations"),
    ("Service.spec.ports",),
    ("Endpoints.subsets.addresses",),
    ("NetworkPolicy.spec.ingress.from",),
    ("Ingress.spec.rules.http.paths",),
    ("PersistentVolumeClaim.metadata.annotations",),
)


def measure(selected: list[tuple[str, ...]], directory: Path, meter: str = "cpu") -> None:
    if os.geteuid() != 0:
        pytest.skip("needs root")
    pattern = re.compile(os.environ.get("GROWTH", ""))
    selected = [case for case in selected if any(map(pattern.search, case))]
    (directory / "cases.json").write_text(json.dumps(selected))
    program = ["env", f"--chdir={ROOT}", sys.executable, "-m", "tests.growth.measure", directory, meter]
    with running_process([*_UNSHARE, *program], directory / "results.log") as process:
        code = process.wait(600 + 120 * len(selected))
    lines = (directory / "results.log").read_text().splitlines()
    failures = "\n".join(line for line in lines if not line.startswith("ok "))
    assert code == 0 and len(lines) == len(selected), f"The logs are in {directory}:\n{failures}"


def test_every_pair_of_fields_of_a_kind_grows_together_in_some_case() -> None:
    covered = {frozenset(pair) for case in cases.pairs() for pair in itertools.combinations(case, 2)}
    for kind in examples.OBJECTS:
        paths = [path for path in fields.growable() if fields.kind_of(path) == kind]
        assert {frozenset(pair) for pair in itertools.combinations(paths, 2)} <= covered


def test_every_field_grows_in_the_short_variant() -> None:
    assert {path for case in cases.covering_pairs() for path in case} >= set(fields.growable())


@pytest.mark.parametrize("meter", ["calls", pytest.param("cpu", marks=pytest.mark.tier3)])
def test_sample_of_fields_costs_linear_work(tmp_path: Path, meter: str) -> None:
    assert {path for case in _SAMPLE for path in case} <= set(fields.growable())
    measure(list(_SAMPLE), tmp_path, meter)


@pytest.mark.timeout(1800)
def test_extreme_values_and_unusual_spellings_harm_no_service(tmp_path: Path) -> None:
    measure([(name,) for name in (*extremes.CASES, *extremes.NODE_STATUSES)], tmp_path, "calls")


@pytest.mark.timeout(24 * 3600)
@pytest.mark.tier3
def test_each_field_alone_costs_linear_work(tmp_path: Path) -> None:
    measure(cases.singles()[:: 1 if _RUNS_EVERY_CASE else 40], tmp_path)


@pytest.mark.timeout(24 * 3600)
@pytest.mark.tier3
def test_fields_in_pairs_cost_linear_work(tmp_path: Path) -> None:
    measure(cases.pairs() if _RUNS_EVERY_CASE else cases.covering_pairs(), tmp_path)
