"""`up` runs the steps that `plan` has printed, and `plan` writes nothing."""

import json

import pytest

from tests.interruptions.operations import OPERATIONS
from tests.support.run_steps import steps_in

IN_CI = ("feature-removal", "last-workers", "upgrade")


@pytest.mark.parametrize(
    "name",
    [
        pytest.param(name, marks=() if name in IN_CI else pytest.mark.tier3)
        for name, operation in OPERATIONS.items()
        if operation.command.split()[0] == "up" and operation.succeeds
    ],
)
def test_up_runs_the_steps_that_plan_has_printed(harness, name):
    with harness.site(OPERATIONS[name]) as site:
        output = site.directory / "output"
        preview = site.run("plan -o json")
        assert (preview.code, preview.writes) == (2, []), site.output()
        text = output.read_text()
        planned = json.loads(text[text.rindex("\n{\n") :])["steps"]
        assert site.run(site.operation.command).code == 0, site.output()
        assert steps_in(output.read_text()[len(text) :]) == planned
        assert site.run("plan").code == 0, site.output()
