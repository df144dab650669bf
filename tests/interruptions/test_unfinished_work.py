"""`status` names interrupted work on any admin host, and only `up` applies edits of the inventory."""

import json
import shutil

import pytest

from control_plane.api import meta
from kubeforge.rollout import lasting_changes
from kubeforge.state import journal
from tests.interruptions.machines import BAD_RELEASE
from tests.interruptions.operations import OPERATIONS, Operation
from tests.interruptions.sites import run_with_output

EDITS = {
    "taints": {name: ["broken=yes:NoExecute"] for name in ("w1", "w2")},
    "settings": {"component_flags": {"kubelet": {"v": "7"}}},
}
RESTORE = OPERATIONS["restore"]


def kill_after(site, point):
    site.kill_after(site.operation.command, point)


def unfinished_commands(site):
    code, output = run_with_output(site, "status -o json")
    document = json.loads(output[output.index("\n{\n") :])
    assert (code, document["healthy"]) == ((8, False) if document["unfinished"] else (0, True)), output
    return [entry["command"] for entry in document["unfinished"]]


def node_specs(site):
    return {meta.name_of(obj): obj["spec"] for obj in site.cluster.objects() if obj["kind"] == "Node"}


def has_edits(site):
    flags = "".join(path.read_text() for path in site.directory.glob("**/w1/**/kubelet.service"))
    assert flags
    return "--v=7" in flags or "broken" in json.dumps(node_specs(site))


def forget_applied_inventory(site):
    """A cluster that release 0.6 or an earlier one has installed lacks this directory."""
    shutil.rmtree(site.state.journal_dir)


@pytest.mark.parametrize(
    ("operation", "point", "command"),
    [
        ("rotate-ca", "cp1 script publish_state", "kubeforge rotate ca"),
        ("rotate-encryption", "cp1 script publish_state", "kubeforge rotate encryption"),
        ("remove", "api PATCH /api/v1/nodes/w2", "kubeforge remove w2"),
        ("restore", "cp1 script publish_state", "kubeforge restore {directory}/backup.tar"),
        ("settings", "cp1 unit kubelet", "kubeforge up"),
    ],
)
def test_status_on_a_new_admin_host_names_the_command_that_continues(harness, operation, point, command):
    with harness.site(OPERATIONS[operation]) as site:
        kill_after(site, point)
        site.replace_admin_host()
        assert unfinished_commands(site) == [command.format(directory=site.directory)]


def test_up_undoes_the_cordon_of_an_abandoned_removal_and_keeps_the_administrators(harness):
    with harness.site(OPERATIONS["remove"]._replace(preparation=("cordon_w1",))) as site:
        site.operation = site.operation._replace(command="remove w2 --yes --allow-downtime")
        kill_after(site, "api PATCH /api/v1/nodes/w2")
        site.operation = Operation()
        code, output = run_with_output(site, "rotate ca")
        assert code and "the removal of w2 is not finished" in output
        assert site.run("up").code == 0, site.output()
        assert [name for name, spec in node_specs(site).items() if spec.get("unschedulable")] == ["w1"]
        assert unfinished_commands(site) == []


def test_unchanged_up_writes_nothing_to_the_shared_state(harness):
    with harness.site(Operation()) as site:
        writes = [write.description for write in site.run("up").writes]
        assert writes == [write for write in writes if "publish" not in write and "_journal" not in write]


@pytest.mark.parametrize(
    "operation", [Operation("rotate front-proxy-ca"), RESTORE], ids=["rotate", "restore"]
)
def test_command_names_the_edits_that_up_has_refused_and_applies_none(harness, operation):
    with harness.site(operation) as site:
        site.operation = operation._replace(**EDITS)
        assert site.run("up").code != 0
        site.replace_admin_host()
        code, output = run_with_output(site, operation.command)
        assert code == 0 and "does not apply: component_flags, the taints of w1" in output, output
        assert not has_edits(site) and site.cluster.violations() == []
        site.operation = operation
        assert site.run("plan").code == 0, site.output()


def test_without_a_record_nothing_that_up_refuses_is_applied(harness):
    with harness.site(RESTORE) as site:
        forget_applied_inventory(site)
        site.operation = RESTORE._replace(**EDITS)
        code, output = run_with_output(site, "rotate front-proxy-ca")
        assert code and "--allow-downtime" in output, output
        assert unfinished_commands(site) == []
        site.operation = site.operation._replace(settings={"service_cidr": "10.97.0.0/16"})
        assert site.run(RESTORE.command).code == 0, site.output()
        assert not has_edits(site) and site.cluster.violations() == []
        assert "10.97." not in json.dumps(site.cluster.objects())


@pytest.mark.parametrize(
    ("operation", "message"),
    [
        (OPERATIONS["upgrade"], "the upgrade to 1.1.0+bbbbbbbb is pending"),
        (OPERATIONS["settings"]._replace(preparation=("up --limit w1",)), "did not finish on all machines"),
    ],
    ids=["upgrade", "limit"],
)
def test_rotation_does_not_finish_what_up_has_to_roll_out(harness, operation, message):
    with harness.site(operation) as site:
        code, output = run_with_output(site, "rotate ca")
        assert code and message in output, output
        assert ("has not reached all machines" in run_with_output(site, "status")[1]) == bool(
            operation.preparation
        )
        assert not list(site.state.pki_dir.glob("*-next.*"))


def test_rollback_leaves_no_journal_and_applies_no_edit(harness):
    with harness.site(OPERATIONS["upgrade"]._replace(preparation=("up --yes",))) as site:
        site.operation = site.operation._replace(**EDITS)
        code, output = run_with_output(site, "rollback --yes")
        assert code == 0 and "pending edits" in output, output
        # The Secrets stay encrypted, so that record is still true.
        assert not has_edits(site)
        assert set(site.state.journal_dir.iterdir()) == {site.state.encrypted_secrets_marker}


@pytest.mark.parametrize(("point", "admin_host"), [("cp1 unit kube-proxy", "same"), ("cp1 ready", "new")])
def test_bad_release_does_not_get_past_an_interrupted_wave(harness, point, admin_host):
    with harness.site(Operation(release=BAD_RELEASE)) as site:
        kill_after(site, point)
        assert site.machines["cp1"].problem("kube-proxy")
        if admin_host == "new":
            site.replace_admin_host()
        assert "control plane cp1" in run_with_output(site, "plan")[1]
        assert site.run("up").code == 8, site.output()
        assert site.cluster.violations() == []
        assert not any(machine.problem("kube-proxy") for machine in site.machines.values())


def test_interrupted_wave_is_not_reverted_to_an_old_address(harness):
    with harness.site(OPERATIONS["upgrade"]) as site:
        kill_after(site, "cp1 ready")
        change = {"release": site.operation.release, "subject": "the address of cp1"}
        journal.write_record(lasting_changes._path(site.state), change)
        run = site.run("up")
        assert run.code == 0, site.output()
        assert not [write for write in run.writes if "cp1 rollback" in str(write)]
