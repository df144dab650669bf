"""The table of suites agrees with the Makefile, and its runner reports every failure and records honestly."""

import json
import os
import re
import shutil
import signal
import subprocess
import sys
from xml.etree import ElementTree

import pytest

from scripts import suite_results, suite_table, suites
from scripts.suite_table import ROOT, Suite

SUITES = suite_table.load_suites()
_MAIN = (
    "import pathlib, sys; from scripts import suites; sys.exit(suites.main(sys.argv[1:], pathlib.Path.cwd()))"
)
_WAIT_FOR_STOP = (
    "test -e build/stopped && exit; trap 'touch build/stopped; echo >build/pipe; exit 2' INT; "
    "echo waiting; for _ in $(seq 600); do sleep 0.1; done"
)


class Checkout:
    """A git repository with its own suites, which are in tier 3 unless they say otherwise."""

    def __init__(self, root, **table):
        self.root = root
        for directory in ("tests", "build"):
            (root / directory).mkdir()
        os.mkfifo(root / "build/pipe")
        (root / ".gitignore").write_text("build/\n")
        with (root / "tests/suites.toml").open("w") as file:
            for name, entry in table.items():
                fields = {"about": "", "tiers": [3]} | (entry if isinstance(entry, dict) else {"run": entry})
                print(f"[{name}]", file=file)
                file.writelines(f"{key} = {json.dumps(value)}\n" for key, value in fields.items())
        self.git("init", "--quiet")
        self.commit()

    def git(self, *arguments):
        command = ["git", "-c", "user.name=Test", "-c", "user.email=test@example.com", *arguments]
        return subprocess.check_output(command, cwd=self.root, env={"PATH": os.environ["PATH"]}, text=True)

    def commit(self):
        self.git("add", "--all")
        self.git("commit", "--quiet", "--message=Change")

    def start(self, *arguments, **variables):
        environment = {"PATH": os.environ["PATH"], "PYTHONPATH": str(ROOT), **variables}
        command = [sys.executable, "-S", "-c", _MAIN, *(arguments or ("--continue", "tier3"))]
        return subprocess.Popen(command, cwd=self.root, env=environment, stdout=subprocess.PIPE, text=True)

    def run(self, *arguments, **variables):
        """Returns the first word of each suite's line in the summary."""
        with self.start(*arguments, **variables) as process:
            self.output = process.stdout.read()
        self.exit_code = process.returncode
        return [line.split()[1] for line in self.output.rpartition("\n\n")[2].splitlines()[:-1]]

    def recorded(self):
        return {name: entry.result for name, entry in suite_results.read(self.root).items()}


def test_makefile_defines_what_each_suite_needs():
    defined = re.findall(r"^(need-[\w-]+):", (ROOT / "Makefile").read_text(), re.MULTILINE)
    assert {need for suite in SUITES for need in suite.needs} == set(defined)


def test_make_help_lists_every_suite():
    text = subprocess.check_output(["make", "help"], cwd=ROOT, text=True)
    for suite in SUITES:
        assert re.search(rf"^{suite.target} +{re.escape(suite.about)}$", text, re.MULTILINE)


def test_every_test_file_belongs_to_exactly_one_suite():
    for file in ROOT.glob("tests/**/test_*.py"):
        path = file.relative_to(ROOT).as_posix()
        assert len({suite.target for suite in SUITES if suite.contains(path)}) == 1, f"{path} needs one suite"


@pytest.mark.parametrize("suite", SUITES, ids=lambda suite: suite.name)
def test_suite_selects_its_tests_only_by_directory(suite):
    assert all((ROOT / directory).is_dir() for directory in suite.directories)
    assert not re.search(r"pytest .*( -k| -m| --ignore| --deselect| tests/)", suite.run)
    assert "pytest " not in suite.run or "$DIRECTORIES" in suite.run


def test_suite_leaves_out_the_directories_of_other_suites_and_the_tests_of_other_tiers(tmp_path):
    outer = {"directories": ["tests/a", "tests/b"], "tiers": [2, 3], "run": "pytest $DIRECTORIES"}
    checkout = Checkout(
        tmp_path, a=outer | {"tier2.directories": ["tests/b"]}, c={"directories": ["tests/a/c"]}
    )
    pytest_program = tmp_path / ".venv/bin/pytest"
    pytest_program.parent.mkdir(parents=True)
    pytest_program.write_text('#!/bin/sh\nshift; printf "%s|" "$@"; echo\n')
    pytest_program.chmod(0o755)
    assert checkout.run("a") == ["passed", "passed"]
    assert "== make a TIER=2\ntests/b|-m|tier2 and not long|\n" in checkout.output
    assert checkout.run("a", TIER="3", FULL="1") == ["passed"]
    assert "== make a TIER=3\ntests/a|tests/b|--ignore=tests/a/c|-m|tier3|\n" in checkout.output


def test_tier_that_a_suite_does_not_have_is_rejected():
    with pytest.raises(SystemExit, match="No test of test-ha is in tier 1"):
        suite_table.select(SUITES, ["test-ha"], "1")


def test_unknown_suite_is_rejected():
    with pytest.raises(SystemExit, match="no suite test-nothing"):
        suite_table.select(SUITES, ["tier1", "test-nothing"])


def test_run_stops_at_the_first_failed_suite_and_continues_with_it(tmp_path):
    checkout = Checkout(tmp_path, a="true", b="false", c="true")
    assert checkout.run() == ["passed", "FAILED", "NOT"] and checkout.exit_code == 1
    assert checkout.recorded() == {"a": "passed", "b": "failed"}
    assert ElementTree.parse(tmp_path / "build/junit/b.xml").find("testcase/failure") is not None
    assert checkout.run(KEEP_GOING="1") == ["NOT", "FAILED", "passed"]


def test_suite_fails_without_running_or_a_record_if_a_need_cannot_be_built(tmp_path):
    checkout = Checkout(tmp_path, a={"run": "echo started", "needs": ["need-nothing"]})
    assert checkout.run() == ["NOT"] and checkout.exit_code == 1
    assert "started" not in checkout.output and not checkout.recorded()


@pytest.mark.parametrize("low_priority", [False, True])
def test_background_suite_runs_next_to_the_others_and_its_failure_counts(tmp_path, low_priority):
    first = {
        "run": "nice >build/nice; cat build/pipe; false",
        "background": True,
        "low_priority": low_priority,
    }
    checkout = Checkout(tmp_path, a=first, b="echo 'x: error: y' >build/pipe")
    assert checkout.run() == ["FAILED", "passed"] and checkout.exit_code == 1
    assert "== output of make a\nx: error: y\n== failures of make a\nx: error: y\n" in checkout.output
    assert int((tmp_path / "build/nice").read_text()) == (19 if low_priority else os.nice(0))


def test_next_tier_waits_for_background_suites(tmp_path):
    first = {"run": "sleep 0.3; touch build/done", "background": True, "tiers": [2]}
    checkout = Checkout(tmp_path, a=first, b={"run": "true", "tiers": [2]}, c="test -e build/done")
    assert checkout.run("tier2", "tier3") == ["passed"] * 3


def test_pass_counts_until_the_code_changes(tmp_path):
    checkout = Checkout(tmp_path, a="true")
    commit = checkout.git("rev-parse", "--short=8", "HEAD").strip()
    assert checkout.run() == ["passed"]
    assert suite_results.read(tmp_path)["a"].commit == commit
    checkout.git("commit", "--quiet", "--allow-empty", "--message=No change")
    assert checkout.run() == ["NOT"] and checkout.exit_code == 0
    assert f"Skipping a: it passed on the same code ({commit}" in checkout.output
    assert checkout.run(RERUN="1") == checkout.run("a") == ["passed"]
    (tmp_path / "code.py").touch()
    checkout.commit()
    assert checkout.run() == ["passed"]


def test_only_the_third_tier_is_recorded_outside_test_all(tmp_path):
    checkout = Checkout(tmp_path, a={"run": "true", "tiers": [1]}, b="true")
    assert checkout.run("tier1") == ["passed"] and not checkout.recorded()
    assert checkout.run("b") == ["passed"] and checkout.recorded() == {"b": "passed"}


@pytest.mark.parametrize("path", ["new.py", ".gitignore"])
def test_uncommitted_changes_neither_use_nor_change_the_record(tmp_path, path):
    checkout = Checkout(tmp_path, a="test ! -e build/fail")
    checkout.run()
    (tmp_path / "build/fail").touch()
    with (tmp_path / path).open("a") as file:
        file.write("more\n")
    assert checkout.run() == ["FAILED"] and checkout.recorded() == {"a": "passed"}
    assert f"not recorded, because there are uncommitted changes, such as in {path}" in checkout.output


def test_change_during_the_run_prevents_the_record(tmp_path):
    checkout = Checkout(tmp_path, a="touch new.py")
    assert checkout.run() == ["passed"] and not checkout.recorded()


def test_narrowed_run_is_not_recorded(tmp_path):
    checkout = Checkout(tmp_path, a="true")
    assert checkout.run(INTERRUPTIONS="remove") == ["passed"] and not checkout.recorded()
    assert "not recorded, because it runs with INTERRUPTIONS" in checkout.output


@pytest.mark.parametrize(
    ("environment", "expected"),
    [
        ({"PARITY": "kubelet", "GROWTH": "x", "SOAK_MINUTES": "1"}, ["GROWTH", "PARITY", "SOAK_MINUTES"]),
        ({"PYTEST_ADDOPTS": "-k x", "RECORD": "1", "KUBECONFIG": "x"}, ["PYTEST_ADDOPTS", "RECORD"]),
        ({"MAKEFLAGS": "s -- NEW=1 JOBS=2", "NEW": "1", "JOBS": "2"}, ["NEW"]),
        ({"E2E_RELEASE": "", "PYTEST_JOBS": "3", "FULL": "1", "PLATFORM_SOURCES": "x"}, []),
    ],
)
def test_variables_that_narrow_a_suite_are_recognized(environment, expected):
    assert suite_table.narrowing_variables(Suite("s", "", "x $RECORD $PYTEST_JOBS"), environment) == expected


def test_suite_whose_tests_were_all_skipped_is_not_recorded(tmp_path):
    checkout = Checkout(tmp_path, a="echo '<a><testcase><skipped/></testcase></a>' >$JUNIT_XML")
    assert checkout.run() == ["passed"] and not checkout.recorded()


def test_full_run_has_the_long_tests_and_counts_as_the_short_one_too(tmp_path):
    checkout = Checkout(tmp_path, a="type pytest")
    assert checkout.run() == ["passed"] and "not long" in checkout.output
    assert checkout.run(FULL="1") == ["passed"] and "not long" not in checkout.output
    assert checkout.run() == checkout.run(FULL="1") == ["NOT"]


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGKILL])
def test_stopped_run_lets_the_suite_clean_up_and_continues_with_it(tmp_path, number):
    checkout = Checkout(tmp_path, a="true", b=_WAIT_FOR_STOP, c="true")
    with checkout.start() as process:
        assert "waiting\n" in process.stdout
        process.send_signal(number)
        (tmp_path / "build/pipe").read_text()
        summary = process.stdout.read()
    if number != signal.SIGKILL:
        assert process.returncode == 128 + number and "INTERRUPTED" in summary
    assert checkout.recorded() == {"a": "passed"}
    assert checkout.run() == ["NOT", "passed", "passed"]


def test_results_are_recorded_in_a_worktree(tmp_path, tmp_path_factory):
    checkout, worktree = Checkout(tmp_path, a="true"), tmp_path_factory.mktemp("worktree")
    checkout.git("worktree", "add", "--quiet", worktree)
    checkout.root = worktree
    assert checkout.run() == ["passed"] and checkout.recorded() == {"a": "passed"}


def test_suites_run_without_a_record_outside_git(tmp_path):
    checkout = Checkout(tmp_path, a="true")
    shutil.rmtree(tmp_path / ".git")
    assert checkout.run() == ["passed"] and checkout.exit_code == 0
    assert "Not recording this run" in checkout.output and not checkout.recorded()


def test_only_machines_of_tests_count_as_leftovers():
    states = {"test": "/tmp/pytest-of-root/pytest-3/t0/.kubeforge/e2e", "own": "/home/me/.kubeforge/local"}
    containers = [{"Names": [name], "Labels": {"io.kubeforge.state": path}} for name, path in states.items()]
    assert suites.leftover_machines(json.dumps(containers)) == ["test"]
