"""A Pulumi stack that records its calls."""

import itertools
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import msgspec
import pytest

from kubeforge.config import cloud, cloud_layout
from kubeforge.providers import interface
from kubeforge.providers.stacks import automation, provider


class Stack:
    """Pretends to create machines. `runs` has each run's machine names and other arguments."""

    def __init__(self) -> None:
        self.runs: list[tuple[Any, ...]] = []
        self.machines: Sequence[cloud_layout.PlannedMachine] = ()
        self.numbers: dict[str, int] = {}
        #: The IDs of the VMs that exist. `up` creates the others.
        self.instance_ids: dict[str, str] = {}
        self._new_ids = map(str, itertools.count(1))

    def up(self, on_resource: Any, *, release: Any = ()) -> automation.Result:
        self.runs.append((tuple(machine.name for machine in self.machines), release))
        rows = [
            {
                **machine.to_machine_fields,
                "address": f"10.80.128.{self.number(machine.name)}",
                "public_address": f"192.0.2.{self.number(machine.name)}",
                "provider_id": f"gce://mine/zone/{machine.name}",
                "instance_id": self.instance_ids.setdefault(machine.name, next(self._new_ids)),
            }
            for machine in self.machines
        ]
        zones = [f"europe-west3-{letter}" for letter in "abc"]
        created = [
            {**row, "zone": zones[machine.zone]} for row, machine in zip(rows, self.machines, strict=True)
        ]
        outputs = {"machines": created, "api_host": "192.0.2.9", "ssh_user": "kubeforge", "zones": zones}
        return automation.Result((), msgspec.to_builtins(outputs))

    def recorded_outputs(self, resource_type: str) -> dict[str, dict[str, str]]:
        return {f"prod-{name}": {"instanceId": value} for name, value in self.instance_ids.items()}

    def number(self, name: str) -> int:
        """Returns a stable number for each name."""
        return self.numbers.setdefault(name, len(self.numbers) + 1)

    def destroy(self, on_resource: Any, *, stays: str = "") -> None:
        self.runs.append((stays,))


def ignore_progress(machine: str, message: str) -> None:
    """No progress is shown."""


@pytest.fixture
def stack(monkeypatch: pytest.MonkeyPatch) -> Stack:
    fake_stack = Stack()

    def open_fake_stack(
        self: provider.StackProvider, machines: Sequence[cloud_layout.PlannedMachine]
    ) -> Stack:
        fake_stack.machines = machines
        return fake_stack

    monkeypatch.setattr(provider.StackProvider, "_stack", open_fake_stack)
    return fake_stack


def stack_provider(directory: Path, name: str, controllers: int, workers: int) -> provider.StackProvider:
    settings = cloud.CloudSettings(
        region="europe-west3",
        control_plane=cloud.ControlPlaneMachines(count=controllers),
        pools=(cloud.NodePool(name="work", count=workers),),
        access=cloud.AccessSettings(mode="public"),
    )
    provision_settings: Any = interface.ProvisionSettings(
        provider=name, cluster_name="prod", state_dir=directory, cloud=settings
    )
    return provider.StackProvider(provision_settings, wait=lambda arguments, machine: None)
