"""Makes the stand-in machines those of `provider: local`, so that commands delete them and `watch` acts."""

import shutil

import msgspec
import pytest

from kubeforge import providers, waiting
from kubeforge.commands import admin_host
from kubeforge.inventory import load
from kubeforge.providers import interface
from kubeforge.watch import loop, observations
from tests.interruptions import machines

_ITERATIONS, _SECONDS_BETWEEN = 4, 400


class Provider:
    """A machine exists while its directory does. A restart does not end an outage, but a new machine does."""

    def __init__(self, settings: interface.ProvisionSettings) -> None:
        self._state_dir = settings.state_dir
        self._machines = machines.all_machines(settings.state_dir.parents[2])

    def describe(self):
        return tuple(
            interface.MachineState(name=name, address=machine.address, running=True)
            for name, machine in self._machines.items()
            if machine.root.exists()
        )

    def ensure(self, specs, progress):
        key = self._state_dir / "machines/id_ed25519"
        key.parent.mkdir(exist_ok=True)
        key.touch()
        for spec in specs:
            if not self._machines[spec.name].root.exists():
                self._machines[spec.name].create()
        return tuple(interface.Machine(name=spec.name, address=spec.address) for spec in specs)

    def delete_machines(self, progress, names=()):
        for name in names:
            shutil.rmtree(self._machines[name].root, ignore_errors=True)

    def power_off(self, name):
        print(f"*** {name} is powered off", flush=True)


def install(patch: pytest.MonkeyPatch) -> None:
    """Call this before `Site.run` forks. `watch` then cuts off the machine that is named in `outage`."""
    read_inventory, read_nodes = load.load, observations.ready

    def load_as_local(*arguments, **options):
        inventory = read_inventory(*arguments, **options)
        settings = msgspec.structs.replace(inventory.settings, provider="local")
        return msgspec.structs.replace(inventory, settings=settings)

    def ready_unless_cut_off(settings, state):
        """The simulated kubelets keep working."""
        stand_ins = machines.all_machines(state.root.parents[2])
        return {
            name: ready and not stand_ins[name].is_off for name, ready in read_nodes(settings, state).items()
        }

    def watch_an_outage(watch):
        watch.reconcile_once()
        directory = watch._load_inventory().path.parents[1]
        machine = machines.all_machines(directory)[(directory / "outage").read_text()]
        if machine.root.exists():
            machine.write("run/unreachable", "yes")
        for _ in range(_ITERATIONS):
            watch.reconcile_once()
            waiting.sleep_sync(_SECONDS_BETWEEN)

    patch.setattr(load, "load", load_as_local)
    patch.setattr(providers, "provider_for", Provider)
    patch.setattr(admin_host, "prepare_admin_host", lambda *arguments: None)
    patch.setattr(observations, "ready", ready_unless_cut_off)
    patch.setattr(loop.Watch, "run", watch_an_outage)
