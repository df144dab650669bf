"""Every command runs the steps that it has planned, and harms only the pods and machines that it names."""

import json
import re

import pytest

from kubeforge.change import executor
from kubeforge.commands.transfers import Transfers
from tests.interruptions import hosting, installer
from tests.interruptions.operations import OPERATIONS
from tests.interruptions.sites import run_with_output
from tests.support.run_steps import steps_in

IN_CI = ("feature-removal", "last-workers", "upgrade", "remove")
STOPPED_POD = re.compile(r"api (?:POST|DELETE) /api/v1/namespaces/([^/]+)/pods/([^/]+)(?:/eviction)?$")
DESTROYED_MACHINE = re.compile(r"(?:api DELETE /api/v1/nodes/(\w+)|(\w+) reset)$")


def report_confirmed_plans(patch):
    """The forked commands inherit this."""
    confirm = executor.confirm

    def confirm_and_report(context, plan):
        plan = confirm(context, plan)
        transfers = [change for _, change in plan.changes if isinstance(change, Transfers)]
        effects = [plan.effects, *(change.chosen.harm.effects for change in transfers)]
        report = {
            "steps": plan.steps,
            "pods": [
                [it.workload.namespace, pod] for part in effects for it in part.workloads for pod in it.pods
            ],
            "machines": [departure.name for departure in plan.departures],
        }
        print(f"*** plan {json.dumps(report)}", flush=True)
        return plan

    patch.setattr(executor, "confirm", confirm_and_report)


def plan_as_json(site):
    start = len((site.directory / "output").read_text())
    preview = site.run(" ".join(["plan -o json", *re.findall(r"--packages\S*", site.operation.command)]))
    assert (preview.code, preview.writes) == (2, []), site.output()
    text = (site.directory / "output").read_text()[start:]
    return json.loads(text[text.rindex("\n{\n") :])


def unplanned_steps(output):
    """Return the steps that started although no confirmed plan had them left."""
    left, unplanned = [], []
    for plan, step in re.findall(r"^\*\*\* plan (.*)|^\[ *[\d.]+s\] (\w+): started$", output, re.MULTILINE):
        if plan:
            left += json.loads(plan)["steps"]
        elif step in left:
            left.remove(step)
        elif step != "plan":
            unplanned.append(step)
    return unplanned


@pytest.mark.parametrize(
    "name",
    [
        pytest.param(name, marks=() if name in IN_CI else pytest.mark.tier3)
        for name, operation in OPERATIONS.items()
        if operation.succeeds
    ],
)
def test_command_does_what_it_has_planned(harness, monkeypatch, name):
    report_confirmed_plans(monkeypatch)
    with harness.site(OPERATIONS[name]) as site:
        is_up = site.operation.command.split()[0] == "up"
        shown = plan_as_json(site) if is_up else None
        start = len((site.directory / "output").read_text())
        run = site.run(site.operation.command)
        output = (site.directory / "output").read_text()[start:]
        assert run.code == 0, output
        # `volumes resume` continues the plan of the command that was killed.
        planning = (site.directory / "output").read_text() if "resume" in site.operation.command else output
        plans = [json.loads(text) for text in re.findall(r"^\*\*\* plan (.*)", planning, re.MULTILINE)]
        assert not unplanned_steps(output), output
        writes = [write.description for write in run.writes]
        named = {
            (namespace, installer.without_generated_names(pod))
            for it in plans
            for namespace, pod in it["pods"]
        }
        stopped = {match.groups() for write in writes if (match := STOPPED_POD.match(write))}
        for namespace, pod in stopped - named:
            is_probe = namespace.startswith("kubeforge-") or pod.startswith("kubeforge-")
            # A restore prints its own comparison with the backup.
            assert is_probe or (name == "restore" and pod.removesuffix("*") in output), (
                namespace,
                pod,
                output,
            )
        destroyed = {match[1] or match[2] for write in writes if (match := DESTROYED_MACHINE.match(write))}
        assert destroyed == {machine for plan in plans for machine in plan["machines"]}
        if shown:
            assert steps_in(output) == shown["steps"]
            assert site.run("plan").code == 0, site.output()


def test_change_of_an_addon_alone_runs_no_playbook_and_creates_no_test_pods(harness):
    with harness.site(OPERATIONS["settings"]._replace(settings={})) as site:
        manifest = site.directory / "greeting.yml"
        site.operation = site.operation._replace(
            settings={"addons": [{"name": "greeting", "manifests": [str(manifest)]}]}
        )
        for text in ("hello", "goodbye"):
            greeting = {
                "apiVersion": "v1",
                "kind": "ConfigMap",
                "metadata": {"name": "greeting", "namespace": "default"},
            }
            manifest.write_text(json.dumps(greeting | {"data": {"text": text}}))
            run = site.run("up")
            assert run.code == 0, site.output()
            writes = [write.description for write in run.writes]
            assert [write for write in writes if "/configmaps/greeting" in write], writes
            assert not [write for write in writes if re.search(r"/pods|/jobs|^\w+ (files|unit)\b", write)], (
                writes
            )
        assert "nothing else has changed" in site.output()
        code, output = run_with_output(site, "up")
        assert code == 0 and "nothing else has changed" not in output, "without a change, `up` is a check"


def test_plan_shows_the_other_machines_while_one_does_not_exist(harness, monkeypatch):
    with harness.site(OPERATIONS["last-workers"]._replace(workers=("w1",))) as site:
        hosting.install(monkeypatch)
        assert site.run("up --yes").code == 0, site.output()
        assert not site.machines["w2"].root.exists()
        site.operation = OPERATIONS["settings"]
        shown = plan_as_json(site)
        changes = {(change["machine"], change["text"].split(" (")[0]) for change in shown["changes"]}
        assert {("w2", "create the machine"), (None, "join Node w2")} <= changes
        assert {machine for machine, text in changes if "Run the kubelet" in text} == {"cp1", "w1"}, changes
        code, output = run_with_output(site, "up")
        assert (code, steps_in(output)) == (0, shown["steps"]), output
