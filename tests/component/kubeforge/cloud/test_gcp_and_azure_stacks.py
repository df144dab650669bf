"""Google Cloud and Azure stacks, created by the real Pulumi engine in simulated accounts."""

import json
import stat
from pathlib import Path
from typing import Any

import pytest

from kubeforge.inventory import clouds, load
from kubeforge.providers import interface, provisioning
from kubeforge.state import local as states
from tests.component.kubeforge.cloud.accounts import INVENTORY, SUBSCRIPTION, Account
from tests.component.kubeforge.cloud.accounts import azure as azure
from tests.component.kubeforge.cloud.accounts import gcp as gcp

#: The Automation API leaves the event loops of its threads open.
pytestmark = [
    pytest.mark.filterwarnings("ignore::ResourceWarning"),
    pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning"),
]


def identities(account: Account) -> dict[str, str]:
    return {machine.name: machine.identity for machine in account.provider().describe()}


@pytest.mark.parametrize("cloud", ["gcp", "azure"])
def test_stack_is_created_updated_repaired_and_fully_destroyed(
    cloud: str, request: pytest.FixtureRequest
) -> None:
    account: Account = request.getfixturevalue(cloud)
    machines = {"cp1", "work-1", "bastion"}
    assert account.plan() == {("create", name) for name in (*machines, "other")}
    assert account.world.remaining_resources == set()

    assert account.up() == ["cp1", "work-1"]
    assert "cp1: creating" in account.steps and account.ssh_logins[0] == "bastion"
    complete = load.load(account.path)
    assert all(machine.address for machine in complete.machines) and complete.api_host
    scheme = {"gcp": "gce://testing-1/europe-west3-a/", "azure": f"azure:///subscriptions/{SUBSCRIPTION}/"}
    assert str(complete.machines[0].variables["kubeforge_provider_id"]).startswith(scheme[cloud])
    passphrase = clouds.cloud_directory(account.state) / "passphrase"
    assert stat.S_IMODE(passphrase.stat().st_mode) == 0o600

    assert "MaxStartups 100:30:300" in account.world.boot_script("bastion")
    assert account.world.boot_script("cp1") == ""

    account.world.attach_disk("cp1")
    account.cloud.calls.clear()
    account.up()
    assert account.world.attached_disks("cp1") == ["pvc-1"]
    assert account.cloud.calls == [], "the second run changes something"

    # Somebody stops a machine and deletes another, and the pool grows, for which there is no room at first.
    before = identities(account)
    account.world.stop("cp1")
    account.world.delete_machine("work-1")
    account.cloud.fail("work-2", "there is no room")
    with pytest.raises(interface.ProvisionError, match="there is no room"):
        account.up(count=2)
    account.cloud.fail("work-2")
    assert account.up(count=2) == ["cp1", "work-1", "work-2"]
    assert {name for name, _ in identities(account).items() - before.items()} == {"work-1", "work-2"}
    assert account.world.is_running("cp1")
    assert account.world.attached_disks("cp1") == ["pvc-1"]
    assert account.plan(count=2) == set()

    # Azure would delete a disk with its resource group.
    account.down(account.world.add_disk())


@pytest.mark.parametrize("cloud", ["gcp", "azure"])
def test_machines_of_an_earlier_release_are_not_replaced(
    cloud: str, request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch
) -> None:
    account: Account = request.getfixturevalue(cloud)

    def as_released(kind: str, name: str, inputs: dict[str, Any]) -> dict[str, Any]:
        inputs.get("metadata", {}).pop("startup-script", None)
        if "osProfile" in inputs:
            inputs["osProfile"].pop("customData", None)
            inputs["storageProfile"]["osDisk"].setdefault("diskSizeGB", 32)
        return inputs

    with monkeypatch.context() as patch:
        patch.setattr(account.world, "check", as_released)
        account.up()
    assert account.world.boot_script("bastion") == ""
    path = clouds.outputs_file(account.state)
    outputs = json.loads(path.read_text())
    for machine in outputs["machines"]:
        del machine["instance_id"], machine["generation"]
    path.write_text(json.dumps(outputs))
    before = identities(account)
    account.cloud.calls.clear()
    account.up()
    calls = [(verb, urn.rpartition("::")[2]) for verb, urn in account.cloud.calls]
    assert calls == {"gcp": [("update", "prod-bastion")], "azure": []}[cloud]
    assert identities(account) == before


def test_azure_reports_a_restricted_size_first_but_keeps_machines_that_have_it(azure: Account) -> None:
    azure.world.world.restricted_zones["Standard_B2ats_v2"] = ["1"]
    with pytest.raises(interface.ProvisionError, match=r"cloud.bastion_size.* only in 2, 3") as raised:
        azure.up()
    assert "az vm list-skus" in raised.value.hint
    assert azure.cloud.calls == []

    restrictions = azure.world.world.restricted_zones.copy()
    azure.world.world.restricted_zones.clear()
    azure.up()
    azure.world.world.restricted_zones |= restrictions
    assert azure.plan() == set()


def test_azure_reports_low_quota_and_unavailable_region_without_leaving_resources(azure: Account) -> None:
    azure.world.world.quotas["standardDSv5Family"] = 2
    with pytest.raises(interface.ProvisionError, match=r"need 4 vCPUs.* allows 2 .*DSv5Family") as raised:
        azure.up()
    assert "az vm list-usage" in raised.value.hint
    assert azure.cloud.calls == []

    azure.world.world.quotas["standardDSv5Family"] = 4
    azure.world.closed_regions.add("westeurope")
    with pytest.raises(interface.ProvisionError, match="not accepting new customers") as raised:
        azure.up()
    assert "cloud.region" in raised.value.hint
    assert azure.world.remaining_resources == set()


@pytest.mark.parametrize(("name", "account"), [("gcp", "project: mine"), ("azure", "zones: ['1']")])
def test_missing_cloud_credentials_give_one_line_error(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str, account: str
) -> None:
    for key in ("GOOGLE_APPLICATION_CREDENTIALS", "GOOGLE_OAUTH_ACCESS_TOKEN", "ARM_CLIENT_ID"):
        monkeypatch.delenv(key, raising=False)
    monkeypatch.setenv("HOME", str(tmp_path))
    path = tmp_path / "cloud.yml"
    path.write_text(INVENTORY.format(name=name, region="europe-west3", account=account, count=1))
    inventory = load.load(path)
    stack_provider = provisioning.provider(inventory, states.ClusterState.for_inventory(path, "prod"))
    assert stack_provider is not None
    monkeypatch.setattr("kubeforge.pulumi.credentials.runs_on", lambda vendor: False)
    with pytest.raises(interface.ProvisionError, match="there are no credentials for"):
        stack_provider.ensure(provisioning.machine_specs(inventory), lambda machine, message: None)
