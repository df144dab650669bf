"""Fixtures for simulated Google Cloud and Azure accounts."""

from collections.abc import Collection, Iterator, Sequence
from pathlib import Path
from typing import Any

import pytest

from kubeforge.inventory import load
from kubeforge.providers import provisioning
from kubeforge.providers.stacks import provider
from kubeforge.pulumi.azure import power
from kubeforge.state import local as states
from tests.component.kubeforge.cloud import azure_account, conftest, gcp_account, plugin

INVENTORY = """\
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
        self.path.write_text(INVENTORY.format(name=self.name, region=region, account=account, count=count))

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
