"""The GitHub Actions workflows agree with the Makefile, and follow our rules for permissions and inputs."""

import re
from pathlib import Path

import pytest
import yaml

from scripts import suite_table

ROOT = Path(__file__).parents[2]
MAKEFILE = (ROOT / "Makefile").read_text().replace("\\\n", " ")
WORKFLOWS = {path.stem: yaml.safe_load(path.read_text()) for path in ROOT.glob(".github/workflows/*.yml")}
each_workflow = pytest.mark.parametrize("name", sorted(WORKFLOWS))


def jobs(name):
    """Return the workflow's jobs, except those that call another workflow."""
    return [job for job in WORKFLOWS[name]["jobs"].values() if "steps" in job]


def make_targets(name):
    """Return the targets that a workflow runs, directly or through the variables of a matrix."""
    targets = []
    for job in jobs(name):
        matrix = job.get("strategy", {}).get("matrix", {})
        for step in job["steps"]:
            command = step.get("run", "")
            targets += re.findall(r"(?:^|CI=true )make ([a-z][\w-]*)", command, re.MULTILINE)
            if 'make "$TARGET"' in command:
                targets += matrix["target"]
            if 'SUITES="$SUITES"' in command:
                targets += [suite for entry in matrix["include"] for suite in entry["suites"].split()]
    return targets


@each_workflow
def test_workflow_runs_only_make_targets_that_exist(name):
    defined = " ".join(re.findall(r"^([a-z][\w -]*):(?!=)", MAKEFILE, re.MULTILINE)).split()
    assert make_targets(name)
    assert set(make_targets(name)) <= {*defined, *(suite.target for suite in suite_table.load_suites())}


def test_scheduled_workflow_runs_every_third_tier_suite_once():
    names = [suite.target for suite in suite_table.select(suite_table.load_suites(), ["tier3"])]
    assert sorted(make_targets("tier3")) == sorted(["test-all", *names])
    assert "schedule" in WORKFLOWS["tier3"][True]  # YAML 1.1 reads the key `on` as a boolean.


def test_test_workflow_runs_the_same_targets_as_the_ci_script():
    assert make_targets("test") == re.findall(r"^make (\S+)", (ROOT / ".ci/run").read_text(), re.MULTILINE)


@each_workflow
def test_workflow_jobs_have_timeouts_and_no_write_permissions_for_project_code(name):
    assert WORKFLOWS[name]["permissions"] == {"contents": "read"}
    for job in jobs(name):
        assert job["timeout-minutes"] <= 360
        if any(step.get("uses", "").startswith("actions/checkout@") for step in job["steps"]):
            assert "permissions" not in job


@each_workflow
def test_workflow_steps_pin_actions_and_keep_expressions_out_of_shell_commands(name):
    for step in (step for job in jobs(name) for step in job["steps"]):
        if "run" in step:
            assert "${{" not in step["run"]
        else:
            assert re.fullmatch(r"\./.+|.+@[0-9a-f]{40}", step["uses"])
