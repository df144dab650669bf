"""One machine's part of a rollout, with real files and a real validating program; systemd is simulated."""

from __future__ import annotations

import base64
import getpass
import grp
import os
import random
import sys
from contextlib import nullcontext, suppress
from pathlib import Path
from typing import Any

import jinja2
import pytest
import yaml
from ansible.plugins.test.core import search
from ansible_collections.kubeforge.machine.plugins.remote import (
    command,
    eviction,
    files,
    health,
    rollout,
    systemd,
    undo,
    unit,
)
from ansible_collections.kubeforge.machine.plugins.remote.failure import Failure

from kubeforge import resources

NAME = "kube-scheduler"
PROGRAM = f"""#!{sys.executable} -S
import sys
sys.exit("Error: cannot read typo.yaml" if "--config=typo" in sys.argv else 0)
"""


def rendered(program: str, flags: dict[str, str]) -> str:
    environment = jinja2.Environment(trim_blocks=True, lstrip_blocks=True)
    environment.tests["search"] = search
    template = environment.from_string(resources.path("templates/service.j2").read_text())
    return template.render(unit={"description": "", "program": program, "flags": flags})


@pytest.mark.parametrize("text", ["a\nUser=root", "a\rb\tc", "100% $HOME ${X}", "it's", '"\\n\\', "a \\\nb"])
def test_a_flag_stays_one_argument(text: str) -> None:
    written = rendered("/bin/program", {"first": text, "second": "2"})
    assert command.parse(written).words == ["/bin/program", f"--first={text}", "--second=2"]
    assert len(written.splitlines()) == len(rendered("/bin/program", {"a": "1", "b": "2"}).splitlines())
    assert "'" not in text or f'"--first={text}"' in written


def test_services_are_killed_after_any_pod_when_memory_runs_out() -> None:
    assert "\nOOMScoreAdjust=-999\n" in rendered("/bin/program", {})


class Killed(BaseException):
    pass


class Machine:
    """Its service crashes with `--config=crash`, and does not validate with `--config=typo`."""

    def __init__(self, root: Path) -> None:
        self.program, self.unit = root / "program", root / f"systemd/system/{NAME}.service"
        self.program.write_text(PROGRAM)
        self.program.chmod(0o755)
        self.unit.parent.mkdir(parents=True)
        self.unit.write_text(rendered(str(self.program), {"config": "old"}))
        self.runs, self.restarts, self.crashes = "old", 0, 0
        self.calls_left = -1

    def _call(self) -> None:
        self.calls_left -= 1
        if self.calls_left == 0:
            raise Killed

    def on_disk(self) -> str:
        return str(command.of(NAME).flag("config"))

    def show_all(self, names: list[str]) -> dict[str, dict[str, str]]:
        self._call()
        self.crashes += self.runs == "crash"
        found = {
            "ActiveState": "activating" if self.runs == "crash" else "active",
            "UnitFileState": "enabled",
            "NRestarts": str(self.crashes),
            "NeedDaemonReload": "yes" if self.runs != self.on_disk() else "no",
        }
        return {name: dict(found) if name == NAME else {} for name in names}

    def systemctl(self, verb: str, *arguments: str) -> str:
        self._call()
        if verb == "restart":
            self.runs, self.restarts = self.on_disk(), self.restarts + 1
        return ""

    def play(self, step: str, config: str) -> bool:
        """What site.yml does for the service; return whether a change was held back."""
        given = {"rollout": {"step": step}}
        rollout.run(given | {"operation": "begin"}, False)
        entry = {
            "dest": str(self.unit),
            "content": base64.b64encode(rendered(str(self.program), {"config": config}).encode()),
            "mode": f"{self.unit.stat().st_mode & 0o777:o}",
            "owner": getpass.getuser(),
            "group": grp.getgrgid(os.getegid()).gr_name,
            "secret": False,
        }
        wrote = files.run(given | {"files": [entry], "directories": [], "absent": [], "tidy": []}, False)
        params: dict[str, Any] = {"name": NAME, "state": "started", "changed": wrote["changed"], "reads": []}
        ran = unit.run(given | params | {"reload": False, "rolling": False, "guard": []}, False)
        if step == "apply":
            rollout.run(given | {"operation": "finish"}, False)
        return "held" in wrote or "held" in ran

    def up(self, config: str) -> None:
        if self.play("hold", config):
            try:
                self.play("apply", config)
            except Failure:
                rollout.run({"rollout": {"step": "apply"}, "operation": "revert"}, False)
                raise


@pytest.fixture
def machine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Machine:
    made = Machine(tmp_path)
    monkeypatch.setattr(undo, "ROOT", str(tmp_path / "undo"))
    monkeypatch.setattr(command, "UNITS", str(made.unit.parent))
    monkeypatch.setattr(health, "SERVICES", str(tmp_path))
    monkeypatch.setattr(health, "POLL", 0)
    monkeypatch.setattr(health, "STABLE", 0)
    monkeypatch.setattr(systemd, "own_journal", lambda name, seconds: "starting\nError: port in use")
    monkeypatch.setattr(systemd, "show_all", made.show_all)
    monkeypatch.setattr(systemd, "systemctl", made.systemctl)
    return made


def test_a_change_to_a_working_service_is_held_back_until_its_wave(machine: Machine) -> None:
    assert not machine.play("hold", "old")
    assert machine.play("hold", "new")
    assert (machine.on_disk(), machine.restarts) == ("old", 0)
    machine.play("apply", "new")
    assert not machine.play("hold", "new")
    assert (machine.on_disk(), machine.runs, machine.restarts) == ("new", "new", 1)


def test_a_service_that_is_down_is_repaired_at_once(machine: Machine) -> None:
    machine.runs = "crash"
    assert not machine.play("hold", "new")
    assert machine.runs == "new"


def test_an_invalid_configuration_restarts_nothing_and_leaves_no_trace(machine: Machine) -> None:
    before = machine.unit.stat().st_mtime_ns
    with pytest.raises(Failure, match="rejects its new configuration: Error: cannot read typo"):
        machine.up("typo")
    assert (machine.on_disk(), machine.restarts, machine.unit.stat().st_mtime_ns) == ("old", 0, before)


def test_a_service_that_crashes_is_restored_and_its_log_is_shown(machine: Machine) -> None:
    machine.up("new")
    with pytest.raises(Failure, match="exits with its new configuration: Error: port in use"):
        machine.up("crash")
    assert (machine.on_disk(), machine.runs) == ("new", "new")


@pytest.mark.parametrize(("config", "result"), [("new", "new"), ("crash", "old"), ("typo", "old")])
def test_a_rollout_that_is_killed_at_any_step_ends_the_same(
    machine: Machine, config: str, result: str
) -> None:
    for calls in random.Random(config).sample(range(1, 16), 15):
        machine.calls_left = calls
        with suppress(Killed, Failure):
            machine.up(config)
        machine.calls_left = -1
        with suppress(Failure):
            machine.up(config)
        assert (machine.on_disk(), machine.runs) == (result, result), calls
        machine.up("old")


def test_a_file_that_was_changed_since_is_not_reverted(machine: Machine) -> None:
    undo.record_file(str(machine.unit), b"of the rollout")
    machine.unit.write_text("of something later")
    assert undo.restore_files() == []


@pytest.mark.parametrize(
    ("before", "after", "flags", "is_rejected"),
    [
        pytest.param("10%", "30%", {}, True, id="percentage"),
        pytest.param("10%", "25Gi", {}, True, id="quantity"),
        pytest.param("10%", "10%", {"eviction-soft": "nodefs.available<30%"}, True, id="flag"),
        pytest.param("10%", "15%", {}, False, id="not-crossed"),
        pytest.param("10%", "100%", {}, False, id="turned-off"),
        pytest.param("40%", "30%", {}, False, id="crossed-before"),
    ],
)
def test_eviction_threshold_that_is_already_crossed_is_rejected_before_the_restart(
    machine: Machine,
    monkeypatch: pytest.MonkeyPatch,
    before: str,
    after: str,
    flags: dict[str, str],
    is_rejected: bool,
) -> None:
    config, unit_file = machine.unit.with_name("config.yaml"), machine.unit.with_name("kubelet.service")
    monkeypatch.setattr(eviction, "CONFIG", str(config))
    monkeypatch.setattr(eviction, "observe", lambda: {"nodefs.available": (20 * 2**30, 100 * 2**30)})
    config.write_text(yaml.safe_dump({"evictionHard": {"nodefs.available": before}}))
    unit_file.write_text(rendered(str(machine.program), {}))
    for path, text in (
        (config, yaml.safe_dump({"evictionHard": {"nodefs.available": after}})),
        (unit_file, rendered(str(machine.program), flags)),
    ):
        undo.record_file(str(path), text.encode())
        path.write_text(text)
    with (
        pytest.raises(Failure, match=r"would evict pods .* is 20480Mi \(20%\)")
        if is_rejected
        else nullcontext()
    ):
        health.validate("kubelet")


def test_eviction_signals_are_read_from_the_machine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(eviction, "DISKS", {"nodefs": str(tmp_path)})
    thresholds = [("nodefs.available", "1Ei"), ("memory.available", "1Ei"), ("nodefs.inodesFree", "0")]
    assert list(eviction.crossed(thresholds, eviction.observe())) == ["nodefs.available", "memory.available"]
