"""Each Pulumi program in `examples/` creates its cluster with the real engine and its Pulumi.yaml defaults.
It runs inside the test, because the engine's Python language host is a separate program.
"""

import runpy
from pathlib import Path

import msgspec
import pytest
import yaml
from pulumi import automation

from kubeforge.config import cloud
from kubeforge.providers.local import keys
from tests.cloud import leftovers
from tests.component.cloud_controller_manager.gcp_world import PROJECT
from tests.component.kubeforge.cloud import aws_admin_host
from tests.component.kubeforge.cloud.accounts import (
    SUBSCRIPTION,
    Account,
    azure,  # noqa: F401  (a fixture)
    gcp,  # noqa: F401  (a fixture)
)
from tests.component.kubeforge.cloud.aws_admin_host import (
    AdminHost,
    operator,  # noqa: F401  (a fixture)
)

#: Modules of the SDKs warn of their own old names when they are loaded, at their first use.
pytestmark = [*aws_admin_host.pytestmark, pytest.mark.filterwarnings("ignore::DeprecationWarning")]
EXAMPLES = Path(__file__).parents[4] / "examples"


def open_stack(name: str, directory: Path, config: dict[str, str]) -> automation.Stack:
    project = yaml.safe_load((EXAMPLES / name / "Pulumi.yaml").read_text())
    declared = project["config"]
    values = {key: str(entry["default"]) for key, entry in declared.items() if "default" in entry} | config
    assert set(values) == set(declared), "what has no default is given here"
    backend = f"file://{directory}"
    options = automation.LocalWorkspaceOptions(
        work_dir=str(directory),
        project_settings=automation.ProjectSettings(
            name=project["name"], runtime="python", backend=automation.ProjectBackend(url=backend)
        ),
        env_vars={"PULUMI_CONFIG_PASSPHRASE": "testing"},
    )
    stack = automation.create_stack(
        stack_name="prod",
        project_name=project["name"],
        program=lambda: runpy.run_path(str(EXAMPLES / name / "__main__.py")) and None,
        opts=options,
    )
    stack.set_all_config({key: automation.ConfigValue(value) for key, value in values.items()})
    return stack


@pytest.mark.parametrize(
    ("account", "name", "config", "user"),
    [
        pytest.param("operator", "pulumi-aws", {}, "admin", id="aws"),
        pytest.param("azure", "pulumi-azure", {"subscription": SUBSCRIPTION}, "kubeforge", id="azure"),
        pytest.param("gcp", "pulumi-gcp", {"project": PROJECT}, "kubeforge", id="google"),
    ],
)
def test_pulumi_example_creates_cluster_with_arm_pool_and_cleans_up(
    account: str, name: str, config: dict[str, str], user: str, request: pytest.FixtureRequest, tmp_path: Path
) -> None:
    simulated: AdminHost | Account = request.getfixturevalue(account)
    directory = tmp_path / "stack"
    directory.mkdir()
    stack = open_stack(name, directory, {"ssh-public-key": keys.generate_key_pair().public, **config})
    outputs = msgspec.convert(stack.up().outputs["cluster"].value, cloud.CloudOutputs)
    workers = ["default-1", "default-2", "default-3", "batch-1"]
    assert [machine.name for machine in outputs.machines] == ["cp1", "cp2", "cp3", *workers, "bastion"]
    assert (outputs.ssh_user, bool(outputs.api_host)) == (user, True)
    stack.destroy()
    if isinstance(simulated, AdminHost):
        assert leftovers.aws_leftovers("prod", *simulated.clients) == []
    else:
        assert simulated.world.remaining_resources == set()
