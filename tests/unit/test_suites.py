"""The table of suites agrees with the Makefile, and its runner reports every failure."""

import re
import subprocess
from xml.etree import ElementTree

import pytest

from scripts import suites
from scripts.suites import Suite


def run(reports, *commands, keep_going=False, background=()):
    table = [Suite(f"b{number}", "", command, background=True) for number, command in enumerate(background)]
    table += [Suite(f"s{number}", "", command) for number, command in enumerate(commands)]
    return suites.run_suites(table, reports, keep_going=keep_going)


def outcomes(results):
    return [str(result).split()[0] for result in results]


def test_makefile_defines_what_each_suite_needs():
    defined = re.findall(r"^(need-[\w-]+):", (suites.ROOT / "Makefile").read_text(), re.MULTILINE)
    assert {need for suite in suites.load_suites().values() for need in suite.needs} == set(defined)


def test_make_help_lists_every_suite():
    text = subprocess.check_output(["make", "help"], cwd=suites.ROOT, text=True)
    for suite in suites.load_suites().values():
        assert re.search(rf"^{suite.name} +{re.escape(suite.about)}$", text, re.MULTILINE)


def test_unknown_suite_is_rejected():
    with pytest.raises(SystemExit, match="no suite test-nothing"):
        suites.select(suites.load_suites(), ["tier1", "test-nothing"])


def test_run_stops_at_the_first_failed_suite(tmp_path):
    assert outcomes(run(tmp_path, "true", "false", "true")) == ["passed", "FAILED", "NOT"]


def test_run_continues_after_a_failure_with_keep_going(tmp_path):
    assert outcomes(run(tmp_path, "false", "true", keep_going=True)) == ["FAILED", "passed"]


def test_suite_fails_without_running_if_a_need_cannot_be_built(tmp_path):
    result = suites.run_suite(Suite("s", "", "echo started", needs=["need-nothing"]), tmp_path)
    assert result.failed and "started" not in result.output


def test_background_suite_runs_next_to_the_others_and_its_failure_counts(tmp_path):
    pipe = tmp_path / "pipe"
    subprocess.run(["mkfifo", pipe], check=True)
    first, background = run(tmp_path, f"echo 'a: error: b' >{pipe}", background=[f"cat {pipe}; false"])
    assert not first.failed
    assert background.failed and background.failure_lines() == ["a: error: b"]


def test_suite_without_pytest_gets_a_junit_report(tmp_path):
    (result,) = run(tmp_path, "false")
    suites.write_report(result, tmp_path)
    case = ElementTree.parse(tmp_path / "s0.xml").find("testcase")
    assert case.find("failure") is not None and float(case.get("time")) >= 0
