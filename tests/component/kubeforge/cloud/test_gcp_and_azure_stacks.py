"""Google Cloud and Azure stacks, created by the real Pulumi engine in simulated accounts."""

from __future__ import annotations

import stat
from collections.abc import Collection, Iterator, Sequence
from pathlib import Path
from typing import Any

import pytest

from kubeforge.inventory import clouds, load
from kubeforge.pulumi.azure import power
from kubeforge.stages.provision import interface
from kubeforge.stages.provision import stage as provisioning
from kubeforge.stages.provision.stacks import provider
from kubeforge.state import local as states
from tests.component.kubeforge.cloud import azure_account, conftest, gcp_account, plugin

#: The Automation API leaves the event loops of its threads open.
pytestmark = [
    pytest.mark.filterwarnings("ignore::ResourceWarning"),
    pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning"),
]
_INVENTORY = """\
all:
  vars:
    kubeforge:
      name: prod
      provider: {name}
      cloud:
        region: {region}
        {account}
        control_plane: {{count: 1}}
        pools: [{{name: work, count: {count}}}]
"""


class Account:
    """A simulated account, and a cluster's stack in it."""

    def __init__(self, directory: Path, name: str, world: Any, provider_plugin: plugin.Plugin) -> None:
        self.name, self.world, self.cloud = name, world, provider_plugin
        self.path = directory / "cloud.yml"
        self.state = states.ClusterState.for_inventory(self.path, "prod")
        self.steps: list[str] = []
        self.ssh_logins: list[str] = []
        self.write()

    def write(self, count: int = 1) -> None:
        region = {"gcp": "europe-west3", "azure": "westeurope"}[self.name]
        account = {"gcp": "project: testing-1", "azure": f"subscription: {SUBSCRIPTION}"}[self.name]
        self.path.write_text(_INVENTORY.format(name=self.name, region=region, account=account, count=count))

    def provider(self, count: int = 1) -> provider.StackProvider:
        self.write(count)
        stack_provider = provisioning.provider(load.load(self.path), self.state)
        assert isinstance(stack_provider, provider.StackProvider)
        stack_provider._wait_for_login = self._login
        return stack_provider

    def _login(self, arguments: Sequence[str], machine: str) -> None:
        self.ssh_logins.append(machine)

    def _step(self, machine: str, message: str) -> None:
        self.steps.append(f"{machine}: {message}" if machine else message)

    def up(self, count: int = 1) -> list[str]:
        """Returns the machines' names. `steps` records what was done."""
        self.steps.clear()
        stack_provider = self.provider(count)
        machines = stack_provider.ensure(provisioning.machine_specs(load.load(self.path)), self._step)
        return [machine.name for machine in machines]

    def plan(self, count: int = 1) -> set[tuple[str, str]]:
        """The planned action for each machine, and counts for the other resources."""
        stack_provider = self.provider(count)
        changes = stack_provider.preview(provisioning.machine_specs(load.load(self.path)), self._step)
        return {(change.action, change.machine or "other") for change in changes}

    def down(self, retained: Collection[str] = ()) -> None:
        """Destroys the stack. Only the given volume disks and their parent resources may remain."""
        self.provider().destroy(self._step, disks_stay=bool(retained))
        assert self.world.remaining_resources == {*retained}
        assert not self.provider().exists()


SUBSCRIPTION = "00000000-0000-0000-0000-000000000001"


@pytest.fixture
def gcp(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Account]:
    monkeypatch.setenv("GOOGLE_OAUTH_ACCESS_TOKEN", "testing")
    with (
        gcp_account.empty_project(tmp_path) as project,
        conftest.engine("gcp", project, monkeypatch) as provider_plugin,
    ):
        yield Account(tmp_path, "gcp", project, provider_plugin)


@pytest.fixture
def azure(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Account]:
    monkeypatch.setenv("ARM_CLIENT_ID", "testing")
    with (
        azure_account.empty_subscription(tmp_path) as subscription,
        conftest.engine("azure-native", subscription, monkeypatch) as provider_plugin,
    ):
        monkeypatch.setattr(power, "MANAGER", subscription.world.url)
        monkeypatch.setattr(power, "PAUSE", 0.01)
        monkeypatch.setenv("SSL_CERT_FILE", subscription.world.environment["REQUESTS_CA_BUNDLE"])
        yield Account(tmp_path, "azure", subscription, provider_plugin)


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
    account.world.stop("cp1")
    account.world.delete_machine("work-1")
    account.cloud.fail("work-2", "there is no room")
    with pytest.raises(interface.ProvisionError, match="there is no room"):
        account.up(count=2)
    account.cloud.fail("work-2")
    assert account.up(count=2) == ["cp1", "work-1", "work-2"]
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
    account.cloud.calls.clear()
    account.up()
    calls = [(verb, urn.rpartition("::")[2]) for verb, urn in account.cloud.calls]
    assert calls == {"gcp": [("update", "prod-bastion")], "azure": []}[cloud]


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
    path.write_text(_INVENTORY.format(name=name, region="europe-west3", account=account, count=1))
    inventory = load.load(path)
    stack_provider = provisioning.provider(inventory, states.ClusterState.for_inventory(path, "prod"))
    assert stack_provider is not None
    monkeypatch.setattr("kubeforge.pulumi.credentials.runs_on", lambda vendor: False)
    with pytest.raises(interface.ProvisionError, match="there are no credentials for"):
        stack_provider.ensure(provisioning.machine_specs(inventory), lambda machine, message: None)
