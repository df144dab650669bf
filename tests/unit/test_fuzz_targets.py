"""Runs the targets of `make fuzz` on their seeds and on earlier findings."""

import itertools
from pathlib import Path

import pytest

from tests.fuzz import __main__ as runner
from tests.fuzz.findings import FINDINGS
from tests.fuzz.targets import TARGETS


@pytest.mark.parametrize("name", TARGETS)
def test_fuzz_target_passes_on_its_seeds(name: str) -> None:
    target = TARGETS[name]
    for seed in target.seeds():
        target.run(seed)
        target.run(seed[: len(seed) // 2])


@pytest.mark.parametrize(("name", "finding"), FINDINGS)
def test_earlier_fuzz_finding_does_not_regress(name: str, finding: str) -> None:
    TARGETS[name].run(FINDINGS[name, finding])


def test_fuzz_time_limit_grows_with_input_size(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(runner.time, "process_time", itertools.count().__next__)
    runner.check(lambda _: None, runner.inflate_input(b"ab"))
    with pytest.raises(runner.TooExpensive):
        runner.check(lambda _: None, b"ab")


def test_fuzzer_keeps_shortest_input_per_failure_cause(tmp_path: Path) -> None:
    for data in (b"long", b"a", b"longer"):
        try:
            int(data)
        except ValueError as error:
            runner.save(tmp_path, data, error)
    assert [path.read_bytes() for path in tmp_path.iterdir() if not path.suffix] == [b"a"]
