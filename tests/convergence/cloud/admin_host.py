"""Runs the cloud's part of `plan`, `up` and `down`. Nothing is installed on the simulated machines."""

import datetime
import json
from pathlib import Path

from kubeforge import progress
from kubeforge.change.step import Action, Context
from kubeforge.commands import control_plane_replacement, new_machines, up
from kubeforge.commands.results import Machines, Provided
from kubeforge.config import cloud
from kubeforge.consent import Consent
from kubeforge.health import verify
from kubeforge.inventory import clouds, load, model
from kubeforge.providers import interface, provisioning
from kubeforge.providers.stacks import provider
from kubeforge.remote_state import archive
from kubeforge.state import local as states
from tests.convergence.cloud import examples


def _ignore(machine: str, text: str) -> None:
    """Discard progress."""


def _remove_replaced(context: Context) -> None:
    """Stand in for the stages after `provision`: the new machines work, and the old ones are deleted."""
    new_machines.forget_recreated(context)
    if leaving := context.results[Provided].leaving:
        _stack_provider(context.results[Machines].inventory, context.state).delete_machines(_ignore, leaving)
    context.results.add(verify.Result(nodes=(), checks=()))


def _stack_provider(inventory: model.Inventory, state: states.ClusterState) -> provider.StackProvider:
    stack_provider = provisioning.provider(inventory, state)
    assert isinstance(stack_provider, provider.StackProvider)
    return stack_provider


_STAGES = (
    *up.steps_named("provision"),
    Action("remove_replaced", _remove_replaced),
)


class AdminHost:
    """A directory with an inventory and its state."""

    def __init__(self, directory: Path) -> None:
        directory.mkdir()
        self.path = directory / "cloud.yml"
        self.state = states.ClusterState.for_inventory(self.path, "prod")

    def write(self, settings: examples.Settings) -> None:
        self.path.write_text(json.dumps(examples.inventory(settings)))

    def load(self) -> model.Inventory:
        return load.load(self.path)

    @property
    def outputs(self) -> cloud.CloudOutputs:
        outputs = clouds.read_outputs(self.state)
        assert outputs is not None
        return outputs

    def colleague(self, directory: Path, *, sealed: bool = True) -> AdminHost:
        """Return a new directory that has the inventory, and only the state that the control plane shares."""
        other = AdminHost(directory)
        other.path.write_text(self.path.read_text())
        archive.replace_shared_files(
            other.state, archive.read_files(self.state, sealed=sealed), sealed=sealed
        )
        return other

    def plan(self) -> tuple[interface.Change, ...]:
        inventory = self.load()
        return _stack_provider(inventory, self.state).preview(provisioning.machine_specs(inventory), _ignore)

    def up(self) -> None:
        now = datetime.datetime.now(datetime.UTC)
        context = Context(
            state=self.state, reporter=progress.SilentReporter(), now=now, consent=Consent(removals=True)
        )
        control_plane_replacement.run(context, self.load(), self.load, _STAGES)

    def down(self) -> None:
        _stack_provider(self.load(), self.state).destroy(_ignore)
