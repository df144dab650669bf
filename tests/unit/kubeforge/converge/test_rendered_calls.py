"""A rollout makes the calls of some roles itself, so these roles must not decide anything else."""

from types import SimpleNamespace

import msgspec
import pytest
import yaml

from kubeforge import resources
from kubeforge.converge import events, rendered_calls

FILES, UNIT = "kubeforge.machine.files", "kubeforge.machine.unit"


@pytest.mark.parametrize("unit", sorted(rendered_calls.UNITS - {"gateway-haproxy"}))
def test_role_only_writes_files_and_restarts_its_unit_if_they_changed(unit):
    directory = resources.path(f"roles/{unit.replace('-', '_')}/tasks")
    steps, (configure,), run = (
        yaml.safe_load((directory / f"{name}.yml").read_text()) for name in ("main", "configure", "run")
    )
    assert [step["ansible.builtin.import_tasks"] for step in steps[-2:]] == ["configure.yml", "run.yml"]
    assert FILES in configure
    assert all(task.keys() <= {"name", FILES, UNIT} for task in run)
    condition = "{{ FILES is changed or python_services_installed | default({}) is changed }}"
    conditions = {
        task[UNIT]["name"]: task[UNIT].pop("changed") for task in run if "changed" in task.get(UNIT, ())
    }
    assert conditions == {unit: condition.replace("FILES", configure["register"])}
    assert configure["register"] not in str(run)


@pytest.mark.parametrize(("held", "expected"), [("", []), ("kubelet", ["bootstrap-kubelet.conf"])])
def test_bootstrap_token_that_the_kubelet_has_used_is_not_sent_again(held, expected, monkeypatch):
    calls, sent = rendered_calls.RenderedCalls(SimpleNamespace(machines=()), None, {}, print), []
    monkeypatch.setattr(calls, "_run", lambda name, made, rollout: sent.extend(made))
    for unit, files in (("kube-network", []), (held, [{"dest": "bootstrap-kubelet.conf"}])):
        call = rendered_calls.Call(task="", programs=("files",), params={"files": files}, held=unit)
        calls.collect(events.Event(event="result", host="w1", rendered_call=msgspec.json.encode(call)))
    calls.apply("w1")
    assert [file["dest"] for call in sent for file in call.params.get("files", ())] == expected


def test_no_task_is_delegated_because_shared_connections_are_chosen_by_the_inventory_name():
    files = [resources.path("playbooks/site.yml"), *resources.path("roles").glob("*/tasks/*.yml")]
    assert [file for file in files if "delegate_to" in file.read_text()] == []
