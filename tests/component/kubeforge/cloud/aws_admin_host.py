"""An admin host that runs commands against a simulated AWS account."""

from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import pytest

from kubeforge.inventory import clouds, load, model
from kubeforge.providers import interface, provisioning
from kubeforge.providers.stacks import provider
from kubeforge.state import local as states
from tests.cloud import leftovers
from tests.component.cloud_controller_manager.aws_world import ENVIRONMENT, REGION, AwsServer
from tests.component.kubeforge.cloud import conftest, plugin
from tests.component.kubeforge.cloud.aws_cloud import AwsCloud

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
      provider: aws
      cloud:
        region: {region}
        control_plane: {{count: 1}}
        pools: [{{name: work, {pool}}}]
"""


class AdminHost:
    """An administrator with an inventory, credentials and an engine whose provider is `cloud`."""

    def __init__(self, directory: Path, aws: AwsServer, cloud: plugin.Plugin) -> None:
        self.path, self.cloud = directory / "aws.yml", cloud
        self.clients = [aws.client(name) for name in ("ec2", "elbv2", "iam")]
        self.ec2 = self.clients[0]
        self.steps: list[tuple[str, str]] = []
        self.ssh_logins: list[tuple[str, str]] = []
        self.write("count: 2")

    def write(self, pool: str) -> None:
        self.path.write_text(_INVENTORY.format(region=REGION, pool=pool))

    @property
    def inventory(self) -> model.Inventory:
        return load.load(self.path)

    @property
    def state(self) -> states.ClusterState:
        return states.ClusterState.for_inventory(self.path, "prod")

    @property
    def provider(self) -> provider.StackProvider:
        stack_provider = provisioning.provider(self.inventory, self.state)
        assert isinstance(stack_provider, provider.StackProvider)
        stack_provider._wait_for_login = self._login
        return stack_provider

    def _login(self, arguments: Sequence[str], machine: str) -> None:
        self.ssh_logins.append((machine, arguments[-1]))

    def step(self, machine: str, message: str) -> None:
        self.steps.append((machine, message))

    def up(self) -> tuple[interface.Machine, ...]:
        return self.provider.ensure(provisioning.machine_specs(self.inventory), self.step)

    def down(self) -> None:
        self.provider.destroy(self.step)
        assert leftovers.aws_leftovers("prod", *self.clients) == []
        assert not clouds.cloud_directory(self.state).exists()
        assert not self.provider.exists()

    def preview(self) -> list[tuple[str, str]]:
        changes = self.provider.preview(provisioning.machine_specs(self.inventory), self.step)
        return [(change.action, change.name) for change in changes]

    def leaving_machines(self) -> set[str]:
        return {machine.name for machine in self.provider.describe() if machine.leaving}

    def instances(self) -> dict[str, Any]:
        return {
            next(tag["Value"] for tag in vm["Tags"] if tag["Key"] == "Name"): vm
            for reservation in self.ec2.describe_instances()["Reservations"]
            for vm in reservation["Instances"]
            if vm["State"]["Name"] != "terminated"
        }


@pytest.fixture
def operator(tmp_path: Path, aws: AwsServer, monkeypatch: pytest.MonkeyPatch) -> Iterator[AdminHost]:
    for name, value in {**ENVIRONMENT, "AWS_REGION": REGION}.items():
        monkeypatch.setenv(name, value)
    with conftest.engine("aws", AwsCloud(aws.client), monkeypatch) as provider_plugin:
        yield AdminHost(tmp_path, aws, provider_plugin)
