"""Runs an operation without interruption, and then compares each interrupted run with that."""

from __future__ import annotations

import contextlib
import difflib
import json
import shutil
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import yaml

from kubeforge.state import local as states
from tests.component.kubeforge import plugin_manifests
from tests.interruptions import cluster, effects, end_state, installer, machines, operations, processes
from tests.interruptions.operations import OPERATIONS, Operation

VARIANTS = (("before", "same"), ("after", "new"), ("fail", "same"))
"""After one write is before the next, so each gap between two writes is continued on both admin hosts."""
_SETTLE_STEPS, _SETTLE_SECONDS = 4, 3.0


class Case(NamedTuple):
    """`admin_host` says whether the second run has the first one's state directory."""

    operation: str
    point: str
    mode: str
    admin_host: str

    def __str__(self) -> str:
        return "|".join(self)


class Run(NamedTuple):
    code: int
    writes: list[str]
    was_interrupted: bool


class Site:
    """The machines, the cluster and the admin hosts of one case, in `directory`."""

    def __init__(self, directory: Path, cache: Path, operation: Operation) -> None:
        self.directory, self._cache, self.operation = directory, cache, operation
        self.admin_host = "same"
        self.cluster = cluster.Cluster(directory, operation.may_change)

    @property
    def state(self) -> states.ClusterState:
        return states.ClusterState.for_inventory(self.directory / self.admin_host / "inventory.yml", "test")

    def run(self, command: str, interruption: effects.Interruption | None = None) -> Run:
        inventory, log, output = (
            self.directory / name for name in (f"{self.admin_host}/inventory.yml", "writes", "output")
        )
        inventory.parent.mkdir(exist_ok=True)
        inventory.write_text(_inventory(self.operation))
        inventory.with_name("flannel.yml").write_text(
            yaml.safe_dump_all(plugin_manifests.MANIFESTS["flannel"])
        )
        log.write_text("")
        arguments = [*command.format(directory=self.directory).split(), "-i", str(inventory)]

        def main() -> int:
            print(f"\n$ kubeforge {command}    # on the {self.admin_host} admin host")
            writes = effects.Effects(log, interruption)
            return installer.run(
                arguments, self.directory, self._cache, self.cluster, self.operation.release, writes
            )

        code = processes.wait(processes.start(main, output))
        assert code != processes.HARNESS_ERROR, f"kubeforge {command} crashed:\n{self.output()}"
        return Run(code, *effects.read_log(log))

    def output(self) -> str:
        return (self.directory / "output").read_text()[-6000:]

    def settle(self) -> None:
        for _ in range(_SETTLE_STEPS):
            self.cluster.settle(_SETTLE_SECONDS)

    def close(self) -> None:
        self.cluster.close()


class Harness:
    """Keeps the installed cluster, the rendered playbooks and the uninterrupted runs in `directory`."""

    def __init__(self, directory: Path) -> None:
        self._directory, self._cache, self._installed = (
            directory,
            directory / "cache",
            directory / "installed",
        )
        self._references: dict[str, tuple[Run, dict[str, str]]] = {}
        self._cache.mkdir(parents=True, exist_ok=True)
        if not self._installed.exists():
            self._install()
        self._old_keys = end_state.keys_in(self._installed)

    def _install(self) -> None:
        directory = self._directory / "installing"
        shutil.rmtree(directory, ignore_errors=True)
        (directory / "tmp").mkdir(parents=True)
        for machine in machines.all_machines(directory).values():
            machine.create()
        with contextlib.closing(Site(directory, self._cache, Operation())) as site:
            assert site.run("up").code == 0, site.output()
            site.cluster.act("deploy")
            # The second run removes the bootstrap kubeconfigs.
            assert site.run("up").code == 0, site.output()
            site.settle()
        directory.rename(self._installed)

    @contextlib.contextmanager
    def _site(self, operation: Operation, name: str) -> Iterator[Site]:
        directory = self._directory / name
        shutil.rmtree(directory, ignore_errors=True)
        _copy(self._installed, directory)
        with contextlib.closing(Site(directory, self._cache, operation)) as site:
            for step in operation.preparation:
                if " " in step:
                    assert site.run(step).code == 0, site.output()
                else:
                    site.cluster.act(step)
            yield site

    def _end_state(self, site: Site) -> dict[str, str]:
        site.settle()
        return end_state.describe(site.directory, site.state, site.cluster.objects(), self._old_keys)

    def reference(self, name: str) -> tuple[Run, dict[str, str]]:
        """Return an operation's uninterrupted run and its end state."""
        if name not in self._references:
            operation = OPERATIONS[name]
            with self._site(operation, f"uninterrupted-{name}") as site:
                run = site.run(operation.command)
                problems = [*_check_exit_code(site, run), *site.cluster.violations()]
                assert not problems, "\n".join(
                    [f"{name} fails without an interruption:", *problems, site.output()]
                )
                self._references[name] = run, self._end_state(site)
        return self._references[name]

    def cases(self, name: str) -> list[Case]:
        points = sorted(self.reference(name)[0].writes)
        return [Case(name, point, *variant) for point in points for variant in VARIANTS]

    def check(self, case: Case) -> list[str] | None:
        """Return a case's problems, or None if the run did not make that write this time."""
        operation, (_, expected) = OPERATIONS[case.operation], self.reference(case.operation)
        with self._site(operation, "case") as site:
            first = site.run(operation.command, effects.Interruption(case.point, case.mode))
            if not first.was_interrupted:
                return None
            assert (first.code == -signal.SIGKILL) == (case.mode != "fail"), site.output()
            problems = []
            if first.code == 0:  # The write was repeated, or was not needed.
                problems += _check_exit_code(site, first)
            else:
                site.admin_host = case.admin_host
                problems += _check_exit_code(site, site.run(operation.command))
            problems = problems or _differences(expected, self._end_state(site))
            problems += site.cluster.violations()
            return [*problems, site.output()] if problems else []


def _check_exit_code(site: Site, run: Run) -> list[str]:
    if run.code < 0 or (run.code == 0) != site.operation.succeeds:
        return [f"the command exited with {run.code}"]
    if run.code == 0 and site.run("status").code:
        return ["the command exited with 0, but the status is not healthy"]
    return []


def _differences(expected: dict[str, str], found: dict[str, str]) -> list[str]:
    differences = []
    for key in sorted(expected.keys() | found.keys()):
        if key not in found or key not in expected:
            differences.append(f"{key} is {'missing' if key in expected else 'left over'}")
        elif expected[key] != found[key]:
            lines = difflib.unified_diff(
                expected[key].splitlines(), found[key].splitlines(), n=1, lineterm=""
            )
            differences.append("\n    ".join([f"{key} differs:", *list(lines)[3:15]]))
    return differences


def _inventory(operation: Operation) -> str:
    def hosts(*names: str) -> dict[str, object]:
        return {"hosts": {name: {"ansible_host": machines.ADDRESSES[name]} for name in names}}

    variables = {"kubeforge": operations.SETTINGS | operation.settings, "ansible_user": "root"}
    groups = {"control_plane": hosts("cp1"), "workers": hosts(*operation.workers)}
    return json.dumps({"all": {"vars": variables, "children": groups}}, indent=2)


def _copy(source: Path, target: Path) -> None:
    """Copy a directory with its owners and times, which the programs on the machines compare."""
    subprocess.run(["cp", "-a", source, target], check=True)
    (target / "output").write_text("")
