"""One `up` replaces a cloud's control plane machines by running the pipeline several times. Here each run
only pretends to create and delete machines.
"""

from pathlib import Path
from typing import Any

import pytest

from kubeforge import errors, progress
from kubeforge.change.step import Context, Results
from kubeforge.commands import control_plane_replacement, up
from kubeforge.commands.results import Machines
from kubeforge.commands.steps import removals
from kubeforge.health import verify
from kubeforge.inventory import clouds, load, members, model
from kubeforge.membership import removal_plan
from kubeforge.providers import provisioning
from kubeforge.providers.stacks import provider
from kubeforge.state import local as states
from tests.support.steps import run_step
from tests.unit.kubeforge.providers.stacks.fake_stack import Stack, ignore_progress
from tests.unit.kubeforge.providers.stacks.fake_stack import stack as stack

_INVENTORY = """\
all:
  vars:
    kubeforge:
      name: prod
      provider: gcp
      cloud:
        region: europe-west3
        project: mine
        access: {{mode: public}}
        control_plane: {{count: {count}, disk: {disk}}}
        pools: [{{name: work, count: 1}}]
"""


class Pipeline:
    """Replaces the stages. `rounds` has the control plane members after each run."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.state = states.ClusterState.for_inventory(path, "prod")
        self.rounds: list[str] = []
        self.fails_at = 0

    def write(self, count: int, disk: int) -> None:
        self.path.write_text(_INVENTORY.format(count=count, disk=disk))

    def run(self, context: Context, inventory: model.Inventory, stages: Any, **options: bool) -> Results:
        machine_provider = provisioning.provider(inventory, self.state)
        assert isinstance(machine_provider, provider.StackProvider)
        machine_provider._wait_for_login = lambda arguments, machine: None
        machine_provider.ensure(provisioning.machine_specs(inventory), ignore_progress)
        current_members = members.read(self.state)
        assert removal_plan.removal_problems(inventory, current_members) == []
        for member in removal_plan.find_removals(inventory, current_members).all_members:
            machine_provider.delete_machines(ignore_progress, [member.name])
            members.remove_members(self.state, [member.name])
        if self.fails_at == len(self.rounds) + 1:
            self.fails_at = 0
            raise errors.VerifyError("the new machine does not answer")
        members.record_members(self.state, inventory)
        names = {
            member.name for member in members.read(self.state).values() if "control_plane" in member.roles
        }
        self.rounds.append(" ".join(sorted(names)))
        results = Results(Machines(inventory), verify.Result(nodes=(), checks=()))
        results.times.append(("provision", 1.0))
        return results

    def up(self) -> Results:
        self.rounds.clear()
        context = Context(state=self.state, reporter=progress.SilentReporter(), now=None)  # type: ignore[arg-type]
        return control_plane_replacement.run(context, load.load(self.path), lambda: load.load(self.path))


@pytest.fixture
def cluster(tmp_path: Path, stack: Stack, monkeypatch: pytest.MonkeyPatch) -> Pipeline:
    fake_pipeline = Pipeline(tmp_path / "cloud.yml")
    monkeypatch.setattr(up, "run", fake_pipeline.run)
    return fake_pipeline


def test_one_up_replaces_control_plane_and_second_up_changes_nothing(cluster: Pipeline) -> None:
    cluster.write(count=3, disk=40)
    cluster.up()
    assert cluster.rounds == ["cp1 cp2 cp3"]
    cluster.write(count=3, disk=50)
    outcome = cluster.up()
    assert cluster.rounds == ["cp1 cp2 cp3 cp4", "cp2 cp3 cp4 cp5", "cp1 cp3 cp4 cp5", "cp1 cp4 cp5"]
    assert outcome.times == [("provision", 4.0)]
    assert [machine.name for machine in outcome[Machines].inventory.control_plane] == ["cp1", "cp4", "cp5"]
    cluster.up()
    assert cluster.rounds == ["cp1 cp4 cp5"]


def test_failed_control_plane_replacement_keeps_old_machine_and_resumes(cluster: Pipeline) -> None:
    cluster.write(count=1, disk=40)
    cluster.up()
    cluster.write(count=1, disk=50)
    cluster.fails_at = 1
    with pytest.raises(errors.VerifyError):
        cluster.up()
    assert set(members.read(cluster.state)) == {"cp1", "work-1"}
    cluster.up()
    assert cluster.rounds == ["cp1 cp2", "cp2"]


class FakeClusterLock:
    """A fake cluster lock that records which machines the published state would show to others."""

    def __init__(self, state: states.ClusterState) -> None:
        self.state = state
        self.reported_machines: list[set[str]] = []

    def publish(self, name: str, *, new: bool) -> None:
        outputs = clouds.read_outputs(self.state)
        assert outputs is not None
        self.reported_machines.append(
            {machine.name for machine in outputs.machines} | set(members.read(self.state))
        )


def test_retiring_pool_machine_publishes_updated_state(
    cluster: Pipeline, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster.write(count=1, disk=40)
    cluster.up()
    cluster.path.write_text(cluster.path.read_text().replace("work, count: 1", "work, count: 0"))
    monkeypatch.setattr(removals.drain, "drain_nodes", lambda *arguments: None)
    cluster_lock = FakeClusterLock(cluster.state)
    context = Context(state=cluster.state, reporter=progress.SilentReporter(), now=None, held=cluster_lock)  # type: ignore[arg-type]
    run_step(
        "remove_replaced", context, load.load(cluster.path), removals.Removal(leaving=(), surplus=("work-1",))
    )
    assert cluster_lock.reported_machines == [{"cp1"}]


def test_one_up_replaces_and_grows_the_control_plane(cluster: Pipeline) -> None:
    cluster.write(count=1, disk=40)
    cluster.up()
    cluster.write(count=5, disk=50)
    cluster.up()
    assert cluster.rounds[-1] == "cp2 cp3 cp4 cp5 cp6"
