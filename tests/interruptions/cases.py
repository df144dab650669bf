"""Runs an operation without interruption, and then compares each interrupted one with that."""

import contextlib
import difflib
import fcntl
import itertools
import os
import shutil
import signal
import subprocess
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

import msgspec

from tests.interruptions import effects, end_state, machines, points, released
from tests.interruptions.operations import OPERATIONS, WITH_VOLUMES, Operation
from tests.interruptions.sites import Run, Site

VARIANTS = (("after", "same"), ("after", "new"), ("fail", "same"))
"""The modes and admin hosts. Before one write is after the previous one."""


class Case(NamedTuple):
    """A command that is interrupted at each of `points` in turn, and run again whenever it has stopped.

    `admin_host` says whether each rerun has the state directory of the run before it.
    """

    operation: str
    points: tuple[str, ...]
    mode: str
    admin_host: str

    @classmethod
    def parse(cls, text: str) -> Case:
        operation, names, mode, admin_host = text.split("|")
        return cls(operation, tuple(names.split(" + ")), mode, admin_host)

    def __str__(self) -> str:
        return "|".join((self.operation, " + ".join(self.points), self.mode, self.admin_host))

    def at(self, names: Sequence[str]) -> Case:
        return self._replace(points=tuple(names))


class Result(NamedTuple):
    """`reached` has the points at which the command was interrupted."""

    reached: list[str]
    problems: list[str]


class Reference(NamedTuple):
    """An uninterrupted run."""

    writes: list[points.Write]
    end_state: dict[str, str]


class Harness:
    """Keeps the installed cluster, the rendered playbooks and the uninterrupted runs in `directory`.

    Several processes can share it. If there is an `older` release, that installs and runs the commands.
    """

    def __init__(self, directory: Path, older: released.Installer | None = None) -> None:
        self._directory, self._cache, self.older = directory, directory / "cache", older
        self._cache.mkdir(parents=True, exist_ok=True)
        with self._once("installed") as self._installed:
            if not self._installed.exists():
                self._install()
        self._old_keys = end_state.keys_in(self._installed)

    @contextlib.contextmanager
    def _once(self, name: str) -> Iterator[Path]:
        with (self._directory / f"{name}.lock").open("w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            yield self._directory / name

    def _install(self) -> None:
        directory = self._directory / "installing"
        shutil.rmtree(directory, ignore_errors=True)
        (directory / "tmp").mkdir(parents=True)
        for machine in machines.all_machines(directory).values():
            machine.create()
        with contextlib.closing(Site(directory, self._cache, Operation(), self.older)) as site:
            assert site.run("up").code == 0, site.output()
            site.cluster.act("deploy")
            # The second run removes the bootstrap kubeconfigs.
            assert site.run("up").code == 0, site.output()
            site.settle()
        directory.rename(self._installed)

    def _with_volumes(self) -> Path:
        with self._once("with-volumes") as path:
            if not path.exists():
                with self.site(WITH_VOLUMES) as site:
                    pass
                site.directory.rename(path)
            return path

    @contextlib.contextmanager
    def site(self, operation: Operation) -> Iterator[Site]:
        origin = self._with_volumes() if operation.has_volumes else self._installed
        directory = self._directory / f"case-{os.getpid()}"
        shutil.rmtree(directory, ignore_errors=True)
        _copy(origin, directory)
        with contextlib.closing(Site(directory, self._cache, operation, self.older)) as site:
            site.settle()  # The controllers have only just started, and a PDB's status may be outdated.
            for step in operation.preparation:
                if callable(step):
                    step(site)
                elif " " in step:
                    assert site.run(step).code == 0, site.output()
                else:
                    site.cluster.act(step)
                    if step == "change_workloads":
                        for _ in range(3):  # Its rollout has several steps.
                            site.settle()
            yield site

    def end_state(self, site: Site) -> dict[str, str]:
        site.settle()
        return end_state.describe(site.directory, site.state, site.cluster.objects(), self._old_keys)

    def reference(self, name: str) -> Reference:
        with self._once(f"uninterrupted-{name}.json") as path:
            if not path.exists():
                with self.site(OPERATIONS[name]) as site:
                    run = site.run(site.operation.command)
                    problems = [*_check_exit_code(site, run), *site.cluster.violations()]
                    assert not problems, "\n".join(
                        [f"{name} fails without an interruption:", *problems, site.output()]
                    )
                    path.write_bytes(msgspec.json.encode(Reference(run.writes, self.end_state(site))))
            return msgspec.json.decode(path.read_bytes(), type=Reference)

    def chain(self, operation: str, mode: str, admin_host: str) -> Case:
        """Return the case with every point."""
        last_write, writes = OPERATIONS[operation].last_write, self.reference(operation).writes
        unfinished = itertools.takewhile(lambda write: write.description != last_write, writes)
        distinct = points.distinct_points(unfinished, admin_host)
        return Case(operation, tuple(point.name for point in distinct), mode, admin_host)

    def check(self, case: Case) -> Result:
        reference, reached = self.reference(case.operation), []
        position = points.Position(points.distinct_points(reference.writes, case.admin_host))
        with self.site(OPERATIONS[case.operation]) as site:
            # Each run but the last uses up a point.
            for _ in range(len(case.points) + 1):
                pending = set(case.points) - set(reached)
                run = site.run(site.operation.command, effects.Interruptions(position, pending, case.mode))
                reached += run.interrupted
                assert (run.code == -signal.SIGKILL) == bool(run.interrupted and case.mode != "fail")
                # A write that failed may have been repeated, or not have been needed.
                if run.code == 0 or not run.interrupted or site.cluster.violations():
                    break
                for write in run.writes:
                    position.advance(write)
                position.is_rerun = True
                if case.admin_host == "new":
                    site.replace_admin_host()
            problems = (
                site.cluster.violations()
                or _check_exit_code(site, run)
                or [*differences(reference.end_state, self.end_state(site)), *site.cluster.violations()]
            )
            return Result(reached, [*problems, site.output()] if problems else [])

    def shorten(self, case: Case, result: Result) -> tuple[Case, Result]:
        """Return a case with as few of the points as still fail, and its result."""
        while (count := len(reached := result.reached)) > 1:
            for part in dict.fromkeys(
                map(tuple, (reached[-1:], reached[count // 2 :], reached[: count // 2]))
            ):
                if (shorter := self.check(case.at(part))).problems:
                    result = shorter
                    break
            else:
                break
        return case.at(result.reached), result


def _check_exit_code(site: Site, run: Run) -> list[str]:
    if run.code > 0 and (expected := site.operation.repeated_error):
        is_expected = expected in site.output().rpartition("$ kubeforge")[2]
        return [] if is_expected else [f"the command exited with {run.code}"]
    if run.code < 0 or (run.code == 0) != site.operation.succeeds:
        return [f"the command exited with {run.code}"]
    if run.code == 0 and site.run("status").code:
        return ["the command exited with 0, but the status is not healthy"]
    return []


def differences(expected: dict[str, str], found: dict[str, str]) -> list[str]:
    problems = []
    for key in sorted(expected.keys() | found.keys()):
        if key not in found or key not in expected:
            problems.append(f"{key} is {'missing' if key in expected else 'left over'}")
        elif expected[key] != found[key]:
            lines = difflib.unified_diff(
                expected[key].splitlines(), found[key].splitlines(), n=1, lineterm=""
            )
            problems.append("\n    ".join([f"{key} differs:", *list(lines)[3:15]]))
    return problems


def _copy(source: Path, target: Path) -> None:
    """Copy a directory with its owners and times, which the programs on the machines compare."""
    subprocess.run(["cp", "-a", source, target], check=True)
    (target / "output").write_text("")
