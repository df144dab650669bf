"""Provider `aws` with the real Pulumi engine on a simulated AWS: up, no-op, scaling up and down, failures,
down. An engine run takes seconds, so tests share what they create.
"""

import datetime
import stat
import sys

import pytest

from kubeforge import progress
from kubeforge.change.step import Context
from kubeforge.cli import main
from kubeforge.commands import plan
from kubeforge.commands.results import Machines
from kubeforge.inventory import clouds
from kubeforge.providers import interface, provisioning
from kubeforge.providers.stacks import automation, provider
from kubeforge.pulumi import credentials
from kubeforge.state import local as states
from tests.component.kubeforge.cloud.aws_admin_host import AdminHost
from tests.component.kubeforge.cloud.aws_admin_host import operator as operator
from tests.component.kubeforge.cloud.aws_admin_host import pytestmark as pytestmark
from tests.component.kubeforge.cloud.aws_cloud import AwsCloud
from tests.support.steps import run_step

_NOBODY = """
apiVersion: v1
kind: Config
current-context: c
contexts: [{name: c, context: {cluster: c, user: u}}]
clusters: [{name: c, cluster: {server: "http://127.0.0.1:9"}}]
users: [{name: u, user: {}}]
"""
"""Of an API server that is gone."""
_BACKUP = "      backup: {target: 's3://backups/prod'}\n"


def test_up_creates_machines_and_second_run_changes_nothing(
    operator: AdminHost, monkeypatch: pytest.MonkeyPatch
) -> None:
    planned = operator.preview()
    assert ("create", "prod-cp1") in planned and ("create", "prod-work-2") in planned
    assert operator.instances() == {}

    machines = operator.up()
    assert [machine.name for machine in machines] == ["cp1", "work-1", "work-2"]
    created = operator.instances()
    assert {name: vm["PrivateIpAddress"] for name, vm in created.items() if "bastion" not in name} == {
        machine.name: machine.address for machine in machines
    }
    assert ("cp1", "creating") in operator.steps
    assert ("", "creating Vpc prod") in operator.steps
    bastion = created["prod-bastion"]["PublicIpAddress"]
    assert operator.ssh_logins[0] == ("bastion", f"admin@{bastion}")
    inventory = operator.inventory
    assert inventory.machines[0].address == created["cp1"]["PrivateIpAddress"]
    assert inventory.api_host.startswith("prod-api-")

    # What an engine leaves that is killed while it writes its state.
    (checkpoint,) = clouds.cloud_directory(operator.state).glob("backend/.pulumi/stacks/*/prod.json")
    checkpoint.with_name("prod.json.attrs").touch()
    # One of the operator's own environment does not win over the cluster's passphrase.
    monkeypatch.setenv("PULUMI_CONFIG_PASSPHRASE", "another")
    assert operator.preview() == []
    operator.up()
    assert operator.instances() == created

    directory = clouds.cloud_directory(operator.state)
    for name in ("passphrase", "id_ed25519", "outputs.json"):
        assert stat.S_IMODE((directory / name).stat().st_mode) == 0o600
    assert stat.S_IMODE(directory.stat().st_mode) == 0o700
    (directory / "passphrase").unlink()
    with pytest.raises(interface.ProvisionError, match="the passphrase of the stack's state is missing"):
        operator.preview()


def test_up_recreates_deleted_machines_and_starts_stopped_ones(operator: AdminHost) -> None:
    operator.up()
    old = operator.instances()
    deleted, survivor = old["work-1"], old["work-2"]
    states.write_atomic(
        operator.state.known_hosts,
        f"{deleted['PrivateIpAddress']} ssh-ed25519 A\n{survivor['PrivateIpAddress']} ssh-ed25519 B\n",
    )
    operator.ec2.terminate_instances(InstanceIds=[deleted["InstanceId"]])
    assert operator.preview() == [("create", "prod-work-1")]
    stopped = [old[name]["InstanceId"] for name in ("cp1", "prod-bastion")]
    operator.ec2.stop_instances(InstanceIds=stopped)
    operator.up()
    new = operator.instances()
    changed = {name for name, vm in new.items() if vm["InstanceId"] != old[name]["InstanceId"]}
    assert changed == {"work-1"}
    assert {vm["State"]["Name"] for vm in new.values()} == {"running"}
    assert operator.state.known_hosts.read_text() == f"{survivor['PrivateIpAddress']} ssh-ed25519 B\n"
    # A machine that was stopped has another public address.
    outputs = clouds.read_outputs(operator.state)
    assert outputs is not None
    (bastion,) = [machine for machine in outputs.machines if machine.group == "bastion"]
    assert bastion.public_address == new["prod-bastion"]["PublicIpAddress"]


def test_pool_scales_and_replaces_machines_without_touching_others(operator: AdminHost) -> None:
    operator.up()
    before = operator.instances()
    operator.write("count: 3")
    assert operator.preview() == [("create", "prod-work-3")]
    operator.up()
    grown = operator.instances()
    assert set(grown) - set(before) == {"work-3"}
    operator.write("count: 1")
    assert operator.leaving_machines() == {"work-2", "work-3"}
    assert sorted(operator.preview()) == [("delete", "prod-work-2"), ("delete", "prod-work-3")]
    operator.up()
    assert operator.instances() == grown, "nodes are drained first"
    operator.provider.delete_machines(operator.step)
    assert operator.instances() == {name: vm for name, vm in before.items() if name != "work-2"}
    assert operator.leaving_machines() == set()

    # New machines come before those that they replace go.
    operator.write("count: 1, spot: true")
    changes = operator.provider.preview(provisioning.machine_specs(operator.inventory), operator.step)
    assert {change.name: (change.action, change.why) for change in changes} == {
        "prod-work-2": ("create", ""),
        "prod-work-1": ("delete", "replaced by a new one: spot changed from no to yes; drained first"),
    }
    assert [machine.name for machine in operator.up()] == ["cp1", "work-2"]
    assert operator.instances()["work-2"]["InstanceLifecycle"] == "spot"
    assert operator.leaving_machines() == {"work-1"}
    operator.provider.delete_machines(operator.step)
    last = operator.instances()
    assert set(last) == {"prod-bastion", "cp1", "work-2"}

    # A control-plane machine stays until a new one has worked.
    operator.path.write_text(operator.path.read_text().replace("count: 1}", "count: 1, size: m6i.xlarge}", 1))
    assert {("replace", "prod-cp1"), ("create", "prod-cp2")} <= set(operator.preview())
    assert [machine.name for machine in operator.up()] == ["cp1", "cp2", "work-2"]
    assert operator.instances()["cp1"] == last["cp1"]
    assert operator.leaving_machines() == set()
    assert clouds.mark_control_plane_joined(operator.state)
    assert operator.leaving_machines() == {"cp1"}
    operator.provider.delete_machines(operator.step, ["cp1"])
    assert set(operator.instances()) == {"prod-bastion", "cp2", "work-2"}
    assert operator.instances()["cp2"]["InstanceType"] == "m6i.xlarge"


def test_up_resumes_after_failure_and_down_deletes_everything(operator: AdminHost) -> None:
    operator.cloud.fail("work-2", "VcpuLimitExceeded: You have requested more vCPU capacity")
    with pytest.raises(interface.ProvisionError) as raised:
        operator.up()
    assert str(raised.value) == "the account's quota is used up (VcpuLimitExceeded)"
    assert "quota" in raised.value.hint
    first = operator.instances()
    assert "work-2" not in first
    operator.cloud.fail("work-2")
    operator.up()
    assert operator.instances().items() > first.items()

    operator.cloud.fail("Vpc::prod", "DependencyViolation: the vpc has dependencies")
    with pytest.raises(interface.ProvisionError) as raised:
        operator.provider.destroy(operator.step)
    assert "has dependencies" in str(raised.value)
    assert "load balancers of Services" in raised.value.hint
    assert operator.provider.exists()
    assert operator.provider.describe() == (), "a next up makes new machines"
    operator.cloud.fail("Vpc::prod")
    operator.down()
    operator.provider.destroy(operator.step)


def test_insufficient_vcpu_quota_is_reported_before_creating_anything(operator: AdminHost) -> None:
    assert isinstance(operator.cloud.world, AwsCloud)
    operator.cloud.world.vcpus = 5
    with pytest.raises(interface.ProvisionError, match="have 8 vCPUs, and the account may run 5"):
        operator.up()
    assert operator.cloud.calls == []


def test_aws_free_plan_error_lists_allowed_instance_types(operator: AdminHost) -> None:
    assert isinstance(operator.cloud.world, AwsCloud)
    operator.cloud.world.free_plan = True
    operator.path.write_text(operator.path.read_text() + _BACKUP)
    with pytest.raises(interface.ProvisionError, match="Free plan") as raised:
        operator.up()
    assert "m7i-flex.large" in raised.value.hint
    iam = operator.clients[2]
    policy = iam.get_role_policy(RoleName="prod-control-plane-0a1b2c3", PolicyName="prod-control-plane")
    assert "arn:*:s3:::backups/prod/*" in str(policy["PolicyDocument"])
    operator.down()


def test_missing_pulumi_engine_gives_error_with_install_hint(
    operator: AdminHost, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PATH", "/nonexistent")
    with pytest.raises(automation.EngineMissing, match="the Pulumi engine is not installed") as raised:
        operator.up()
    assert "https://www.pulumi.com/docs/install" in raised.value.hint


def test_missing_aws_credentials_fail_before_creating_stack(
    operator: AdminHost, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("AWS_ACCESS_KEY_ID")
    monkeypatch.setattr(credentials, "runs_on", lambda vendor: False)
    monkeypatch.setenv("HOME", str(operator.path.parent))
    with pytest.raises(interface.ProvisionError, match="there are no credentials for AWS: profile default"):
        operator.up()
    assert not operator.provider.exists()


def test_provision_stage_shows_cost_and_completes_inventory(
    operator: AdminHost, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(provider, "wait_for_login", operator._login)
    context = Context(state=operator.state, reporter=progress.PlainReporter(sys.stdout), now=None)  # type: ignore[arg-type]
    provided = run_step("provision", context, operator.inventory).results[Machines]
    assert all(machine.address for machine in provided.inventory.machines)
    assert "estimated cost: " in capsys.readouterr().out
    assert "ProxyCommand" in provided.inventory.machines[0].variables["ansible_ssh_common_args"]


def test_plan_shows_the_preview_and_changes_nothing(operator: AdminHost) -> None:
    now = datetime.datetime.now(datetime.UTC)
    result = plan.run(operator.inventory, operator.state, now, operator.step).plan
    by_name = {machine.name: [item.text for item in machine.items] for machine in result.machines}
    assert by_name["work-2"] == ["create aws:ec2/instance:Instance prod-work-2"]
    cluster = [(item.kind, item.text) for item in result.cluster]
    assert ("machine", "create aws:lb/loadBalancer:LoadBalancer prod-api") in cluster
    assert any(kind == "certificate" for kind, _ in cluster)
    assert operator.instances() == {}
    assert not operator.state.exists()


def test_cli_plan_and_down_work_on_aws_stack_and_report_errors(
    operator: AdminHost, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    inventory = str(operator.path)
    assert main.run(["plan", "-i", inventory]) == 2
    stdout = capsys.readouterr().out
    assert "create aws:ec2/instance:Instance prod-cp1" in stdout
    assert "estimated cost: " in stdout
    operator.up()

    # Disks are not left behind because the API is away.
    operator.state.super_admin_kubeconfig.write_text(_NOBODY)
    down = ["down", "-i", inventory, "--yes"]
    assert main.run(down) == 8
    stderr = capsys.readouterr().err
    assert "the API of cluster prod is unavailable" in stderr
    assert "the tag kubernetes.io/cluster/prod" in stderr
    assert operator.instances()
    operator.cloud.fail("Vpc::prod", "DependencyViolation: the vpc has dependencies")
    assert main.run([*down, "--force"]) == 5
    assert "load balancers of Services" in capsys.readouterr().err
    assert operator.state.exists()
    operator.cloud.fail("Vpc::prod")
    assert main.run([*down, "--force"]) == 0
    assert "US dollars a month for each GiB" in capsys.readouterr().out
    assert not operator.state.exists()
    assert main.run(down) == 0
    assert "nothing to remove" in capsys.readouterr().out
    with monkeypatch.context() as patch:
        patch.setenv("PATH", "/nonexistent")
        assert main.run(["plan", "-i", inventory]) == 5


def test_down_destroys_machines_of_cluster_that_never_started(operator: AdminHost) -> None:
    operator.up()
    operator.state.super_admin_kubeconfig.write_text(_NOBODY)
    operator.state.uninitialized_marker.touch()
    assert main.run(["down", "-i", str(operator.path), "--yes"]) == 0
    assert operator.instances() == {}
