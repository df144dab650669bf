"""`up --plan` does what `plan --out` has shown, or refuses before any change."""

import json
import re

import pytest

from tests.interruptions import hosting
from tests.interruptions.operations import OPERATIONS, RELEASE
from tests.interruptions.sites import run_with_output

SAVE, APPLY = "plan --out {directory}/plan.json", "up --yes --plan {directory}/plan.json"


def save(site, options=""):
    run = site.run(f"{SAVE} {options}")
    assert run.code == 2, site.output()


def expect_refusal(site, reason, options=""):
    start = len((site.directory / "output").read_text())
    run = site.run(f"{APPLY} {options}")
    output = (site.directory / "output").read_text()[start:]
    assert run.code == 13 and reason in output, output
    assert [it.description for it in run.writes if not it.description.startswith("state ")] == []


def test_plan_binds_the_inputs_and_what_it_overwrites(harness):
    with harness.site(OPERATIONS["settings"]._replace(settings={})) as site:
        manifest, saved = site.directory / "greeting.yml", site.directory / "plan.json"

        def greet(text):
            metadata = {"name": "greeting", "namespace": "default"}
            greeting = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": {"text": text}}
            manifest.write_text(json.dumps(greeting))

        addons = {"addons": [{"name": "greeting", "manifests": [str(manifest)]}]}
        site.operation = reviewed = site.operation._replace(settings=addons)
        greet("hello")
        assert site.run("up").code == 0, site.output()
        greet("goodbye")
        save(site)
        original = saved.read_text()
        assert "goodbye" not in original and "hello" not in original

        greet("so long")
        expect_refusal(site, "the files or values of the add-on greeting")
        greet("goodbye")
        site.operation = reviewed._replace(settings=addons | OPERATIONS["settings"].settings)
        expect_refusal(site, "the inventory differs in component_flags")
        site.operation = reviewed._replace(release="1.1.0+bbbbbbbb")
        expect_refusal(site, f"it was saved with the release {RELEASE}")
        site.operation = reviewed
        expect_refusal(site, "up has --limit w1", "--limit w1")
        saved.write_text(original.replace('"verify"', '"os_updates", "verify"'))
        expect_refusal(site, "was edited or damaged")
        saved.write_text(original)

        site.replace_admin_host()
        assert site.run(APPLY).code == 0, site.output()
        again = site.run(APPLY)
        assert again.code == 0 and not [it for it in again.writes if "greeting" in it.description]
        # An old checkout must not undo a later change.
        greet("welcome back")
        assert site.run("up").code == 0, site.output()
        greet("goodbye")
        expect_refusal(site, "has other values than were shown")


def test_replaced_pods_are_no_difference_but_a_new_workload_is(harness):
    with harness.site(OPERATIONS["remove"]) as site:
        save(site)
        site.cluster.act("deploy_newcomer")
        site.settle()
        expect_refusal(site, "more harm: Deployment shop/newcomer", "--allow-downtime")
        save(site)
        site.cluster.act("replace_web_pods")
        site.settle()
        assert site.run(APPLY).code == 0, site.output()


@pytest.mark.tier3
def test_suggested_command_stays_bound_to_the_plan(harness):
    with harness.site(OPERATIONS["last-workers"]._replace(preparation=())) as site:
        site.run(SAVE)
        code, output = run_with_output(site, APPLY)
        assert code and "kubeforge up --plan /" in " ".join(output.split()), output


@pytest.mark.tier3
def test_interrupted_run_continues_with_the_same_plan_until_another_inventory_is_applied(harness):
    with harness.site(OPERATIONS["settings"]) as site:
        save(site)
        site.kill_after(APPLY, "state write files/_journal/applied.json")
        assert site.run(APPLY).code == 0, site.output()
        site.operation = OPERATIONS["feature-removal"]
        assert site.run("up").code == 0, site.output()
        site.operation = OPERATIONS["settings"]
        expect_refusal(site, "another inventory was applied")


@pytest.mark.tier3
def test_plan_with_a_machine_that_does_not_exist_yet_applies(harness, monkeypatch):
    with harness.site(OPERATIONS["last-workers"]._replace(workers=("w1",))) as site:
        hosting.install(monkeypatch)
        assert site.run("up --yes").code == 0, site.output()
        site.operation = OPERATIONS["settings"]
        save(site)
        assert site.run(APPLY).code == 0, site.output()


@pytest.mark.tier3
@pytest.mark.parametrize(
    "name", [name for name, it in OPERATIONS.items() if it.succeeds and it.command.split()[0] == "up"]
)
def test_fresh_plan_of_each_operation_applies(harness, name):
    with harness.site(OPERATIONS[name]) as site:
        save(site, " ".join(re.findall(r"--packages\S*", site.operation.command)))
        code, output = run_with_output(site, f"{site.operation.command} --plan {{directory}}/plan.json")
        assert code == 0, output
