"""The machines, the cluster and the admin host of one case, and the commands that run there."""

import json
import shutil
import signal
from pathlib import Path
from typing import NamedTuple

import yaml

from kubeforge.state import local as states
from tests.component.kubeforge import plugin_manifests
from tests.interruptions import cluster, effects, installer, machines, operations, points, processes, released
from tests.interruptions.operations import Operation

_SETTLE_STEPS, _SETTLE_SECONDS = 4, 3.0


class Run(NamedTuple):
    code: int
    writes: list[points.Write]
    interrupted: list[str]


class Site:
    """`cache` has the rendered playbooks, which sites share. While it is set, `older` runs the commands."""

    def __init__(
        self,
        directory: Path,
        cache: Path,
        operation: Operation,
        older: released.Installer | None = None,
        server_class: type[cluster.Server] = cluster.Server,
    ) -> None:
        self.directory, self._cache, self.operation, self.older = directory, cache, operation, older
        self.admin_host, self.machines = "same", machines.all_machines(directory)
        self.cluster = cluster.Cluster(directory, operation.may_change, server_class)

    @property
    def state(self) -> states.ClusterState:
        return states.ClusterState.for_inventory(self.directory / self.admin_host / "inventory.yml", "test")

    def run(self, command: str, interruptions: effects.Interruptions | None = None) -> Run:
        inventory, log, output = (
            self.directory / name for name in (f"{self.admin_host}/inventory.yml", "writes", "output")
        )
        inventory.parent.mkdir(exist_ok=True)
        inventory.write_text(inventory_text(self.operation))
        inventory.with_name("flannel.yml").write_text(
            yaml.safe_dump_all(plugin_manifests.MANIFESTS["flannel"])
        )
        log.write_text("")
        arguments = [*command.format(directory=self.directory).split(), "-i", str(inventory)]

        with output.open("a") as file:
            installed = ", with the older release" if self.older else ""
            print(f"\n$ kubeforge {command}    # on the {self.admin_host} admin host{installed}", file=file)

        def main() -> int:
            writes = effects.Effects(log, interruptions)
            return installer.run(
                arguments, self.directory, self._cache, self.cluster, self.operation.release, writes
            )

        if self.older:
            name = released.NAME if self.operation.release == operations.RELEASE else self.operation.release
            site = (self.directory, self.older.cache, self.cluster, name)
            code = self.older.run(output, log, interruptions, (arguments, *site))
        else:
            installer.load_before_forking()
            code = processes.wait(processes.start(main, output))
        assert code != processes.HARNESS_ERROR, f"kubeforge {command} crashed:\n{self.output()}"
        return Run(code, *effects.read_log(log))

    def kill_after(self, command: str, description: str) -> None:
        """Kill a command after the first write with this description."""
        run = self.run(command, effects.Interruptions(points.FirstOccurrence(()), {description}, "after"))
        assert run.code == -signal.SIGKILL, self.output()

    def replace_admin_host(self) -> None:
        """Continue on a computer that has only the inventory."""
        self.admin_host = "new"
        shutil.rmtree(self.directory / self.admin_host, ignore_errors=True)

    def output(self) -> str:
        return (self.directory / "output").read_text()[-6000:]

    def settle(self) -> None:
        for _ in range(_SETTLE_STEPS):
            self.cluster.settle(_SETTLE_SECONDS)

    def close(self) -> None:
        self.cluster.close()


def inventory_text(operation: Operation) -> str:
    def hosts(*names: str) -> dict[str, object]:
        found: dict[str, dict[str, object]] = {
            name: {"ansible_host": machines.ADDRESSES[name]} for name in names
        }
        for name in found.keys() & operation.taints.keys():
            found[name]["kubeforge_node_taints"] = operation.taints[name]
        return {"hosts": found}

    variables = {"kubeforge": operations.SETTINGS | operation.settings, "ansible_user": "root"}
    groups = {"control_plane": hosts("cp1"), "workers": hosts(*operation.workers)}
    return json.dumps({"all": {"vars": variables, "children": groups}}, indent=2)


def run_with_output(site, command):
    """Return the exit code and the output."""
    output = site.directory / "output"
    start = len(output.read_text())
    return site.run(command).code, output.read_text()[start:]
