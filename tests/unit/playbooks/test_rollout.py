"""One machine's part of a rollout, with real files and a real validating program; systemd is simulated."""

import base64
import functools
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


@functools.cache
def unit_template() -> jinja2.Template:
    environment = jinja2.Environment(trim_blocks=True, lstrip_blocks=True)
    environment.tests["search"] = search
    return environment.from_string(resources.path("templates/service.j2").read_text())


def render_unit(program: str, flags: dict[str, str], **variables) -> str:
    return unit_template().render(unit={"description": "", "program": program, "flags": flags}, **variables)


@pytest.mark.parametrize("text", ["a\nUser=root", "a\rb\tc", "100% $HOME ${X}", "it's", '"\\n\\', "a \\\nb"])
def test_flag_with_special_characters_stays_one_unit_argument(text: str) -> None:
    written = render_unit("/bin/program", {"first": text, "second": "2"})
    assert command.parse(written).words == ["/bin/program", f"--first={text}", "--second=2"]
    assert len(written.splitlines()) == len(render_unit("/bin/program", {"a": "1", "b": "2"}).splitlines())
    assert "'" not in text or f'"--first={text}"' in written


def test_truncated_unit_does_not_run_a_users_service_as_root() -> None:
    """It would leave files that the repaired service cannot read."""
    templates = [resources.path("templates/service.j2"), *resources.path("roles").glob("*/templates/*")]
    with_user = {path.name: text for path in templates if "\nUser=" in (text := path.read_text())}
    assert {"service.j2", "haproxy.service.j2"} <= set(with_user)
    for name, text in with_user.items():
        service_section = text.partition("\n\n[Install]")[0]
        assert service_section.splitlines()[-1].startswith("ExecStart="), name


def test_service_units_have_oom_score_adjust_minus_999() -> None:
    assert "\nOOMScoreAdjust=-999\n" in render_unit("/bin/program", {})


@pytest.mark.parametrize(
    ("program", "gibibytes", "limit"),
    [
        ("/opt/kubeforge/venv/bin/kube-proxy", 16, "25%"),
        ("/opt/kubeforge/venv/bin/kube-proxy", 1, "512M"),
        ("/opt/kubeforge/venv/bin/kube-controller-manager", 2, "50%"),
        ("/opt/kubeforge/venv/bin/kube-apiserver", 16, None),
        ("/usr/local/bin/kubelet", 16, None),
    ],
)
def test_services_that_consume_tenants_objects_have_a_memory_limit(program, gibibytes, limit) -> None:
    unit = render_unit(program, {}, kubeforge_machine={"memory": gibibytes << 30})
    assert [line[10:] for line in unit.splitlines() if line.startswith("MemoryMax=")] == [limit] * bool(limit)
    assert ("KUBEFORGE_MEMORY_GUARD_FILE" in unit) == bool(limit)


class Killed(BaseException):
    pass


class Machine:
    """Its service crashes with `--config=crash`, and does not validate with `--config=typo`."""

    def __init__(self, root: Path) -> None:
        self.program, self.unit = root / "program", root / f"systemd/system/{NAME}.service"
        self.program.write_text(PROGRAM)
        self.program.chmod(0o755)
        self.unit.parent.mkdir(parents=True)
        self.unit.write_text(render_unit(str(self.program), {"config": "old"}))
        self.runs, self.restarts, self.crashes = "old", 0, 0
        self.calls_left = -1
        self.guard: list[str] = []

    def _count_call(self) -> None:
        self.calls_left -= 1
        if self.calls_left == 0:
            raise Killed

    def config_on_disk(self) -> str:
        return str(command.read_unit_command(NAME).flag("config"))

    def show_all(self, names: list[str]) -> dict[str, dict[str, str]]:
        self._count_call()
        self.crashes += self.runs == "crash"
        properties = {
            "ActiveState": "activating" if self.runs == "crash" else "active",
            "UnitFileState": "enabled",
            "NRestarts": str(self.crashes),
            "NeedDaemonReload": "yes" if self.runs != self.config_on_disk() else "no",
        }
        return {name: dict(properties) if name == NAME else {} for name in names}

    def systemctl(self, verb: str, *arguments: str) -> str:
        self._count_call()
        if verb == "restart":
            self.runs, self.restarts = self.config_on_disk(), self.restarts + 1
        return ""

    def file_entry(self, path: Path, text: str) -> dict[str, Any]:
        return {
            "dest": str(path),
            "content": base64.b64encode(text.encode()),
            "mode": f"{self.unit.stat().st_mode & 0o777:o}",
            "owner": getpass.getuser(),
            "group": grp.getgrgid(os.getegid()).gr_name,
            "secret": False,
        }

    def run_rollout_step(self, step: str, config: str) -> bool:
        """What site.yml does for the service; return whether a change was held back."""
        rollout_params = {"rollout": {"step": step}}
        rollout.run(rollout_params | {"operation": "begin"}, False)
        entry = self.file_entry(self.unit, render_unit(str(self.program), {"config": config}))
        files_result = files.run(
            rollout_params | {"files": [entry], "directories": [], "absent": [], "tidy": []}, False
        )
        params: dict[str, Any] = {
            "name": NAME,
            "state": "started",
            "changed": files_result["changed"],
            "reads": [],
        }
        unit_result = unit.run(
            rollout_params
            | params
            | {"reload": False, "rolling": False, "guard": self.guard, "guard_timeout": -1},
            False,
        )
        if step == "apply":
            rollout.run(rollout_params | {"operation": "finish"}, False)
        return "held" in files_result or "held" in unit_result

    def up(self, config: str) -> None:
        if self.run_rollout_step("hold", config):
            try:
                self.run_rollout_step("apply", config)
            except Failure:
                rollout.run({"rollout": {"step": "apply"}, "operation": "revert"}, False)
                raise
            rollout.run({"rollout": {"step": "apply"}, "operation": "commit"}, False)


@pytest.fixture
def machine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Machine:
    fake = Machine(tmp_path)
    monkeypatch.setattr(undo, "ROOT", str(tmp_path / "undo"))
    monkeypatch.setattr(command, "UNITS", str(fake.unit.parent))
    monkeypatch.setattr(health, "SERVICES", str(tmp_path))
    monkeypatch.setattr(health, "POLL", 0)
    monkeypatch.setattr(health, "STABLE", 0)
    monkeypatch.setattr(systemd, "own_journal", lambda name, seconds: "starting\nError: port in use")
    monkeypatch.setattr(systemd, "show_all", fake.show_all)
    monkeypatch.setattr(systemd, "systemctl", fake.systemctl)
    return fake


def test_config_change_of_healthy_service_is_deferred_until_its_rollout_wave(machine: Machine) -> None:
    assert not machine.run_rollout_step("hold", "old")
    assert machine.run_rollout_step("hold", "new")
    assert (machine.config_on_disk(), machine.restarts) == ("old", 0)
    machine.up("new")
    assert not machine.run_rollout_step("hold", "new")
    assert (machine.config_on_disk(), machine.runs, machine.restarts) == ("new", "new", 1)


def test_service_that_is_down_gets_new_config_immediately(machine: Machine) -> None:
    machine.runs = "crash"
    assert not machine.run_rollout_step("hold", "new")
    assert machine.runs == "new"


@pytest.mark.parametrize(
    "path", [f"{NAME}.service.d/own.conf", "second.service", "second.service.d/own.conf"]
)
@pytest.mark.parametrize(
    "state",
    [{"UnitFileState": "bad"}, *({"LoadState": state} for state in ("error", "bad-setting", "masked"))],
)
def test_unit_that_systemd_cannot_read_is_repaired_while_other_files_are_deferred(
    machine: Machine, monkeypatch: pytest.MonkeyPatch, path: str, state: dict[str, str]
) -> None:
    """Otherwise the role would fail to enable or start it, before the rollout reaches the machine."""
    damaged, config = machine.unit.parent / path, machine.program.with_name("config")
    damaged.parent.mkdir(exist_ok=True)
    damaged.write_text("[Service")
    properties = {NAME: {"ActiveState": "active"}, "second": {}}
    properties[path.split(".")[0]] |= state
    monkeypatch.setattr(systemd, "show_all", lambda names: {name: properties[name] for name in names})
    wanted = {machine.unit: machine.unit.read_text(), damaged: "[Service]\n", config: "new"}
    entries = [machine.file_entry(file, text) for file, text in wanted.items()]
    params = {"rollout": {"step": "hold"}, "files": entries, "directories": [], "absent": [], "tidy": []}
    result = files.run(params, False)
    assert (damaged.read_text(), config.exists()) == ("[Service]\n", False)
    assert (result["held"], result["written"]) == (NAME, [str(damaged)])


def test_rollout_restarts_a_running_service_only_when_its_guard_agrees(machine: Machine) -> None:
    machine.guard = ["sh", "-c", "echo quorum would be lost >&2; exit 1"]
    with pytest.raises(
        Failure, match="was not restarted, because that is not safe now: quorum would be lost"
    ):
        machine.up("new")
    assert (machine.config_on_disk(), machine.restarts) == ("old", 0)
    machine.guard = ["true"]
    machine.up("new")
    assert (machine.runs, machine.restarts) == ("new", 1)


def test_guard_does_not_hold_back_the_repair_of_a_service_that_is_down(machine: Machine) -> None:
    machine.runs, machine.guard = "crash", ["false"]
    machine.run_rollout_step("apply", "new")
    assert machine.runs == "new"


def test_invalid_config_restarts_nothing_and_is_reverted(machine: Machine) -> None:
    before = machine.unit.stat().st_mtime_ns
    with pytest.raises(Failure, match="rejects its new configuration: Error: cannot read typo"):
        machine.up("typo")
    assert (machine.config_on_disk(), machine.restarts, machine.unit.stat().st_mtime_ns) == ("old", 0, before)


def test_crashing_service_is_rolled_back_and_its_log_shown(machine: Machine) -> None:
    machine.up("new")
    with pytest.raises(Failure, match="exits with its new configuration: Error: port in use"):
        machine.up("crash")
    assert (machine.config_on_disk(), machine.runs) == ("new", "new")


def test_revert_after_a_reboot_reports_that_the_new_configuration_stays(
    machine: Machine, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    params = {"rollout": {"step": "apply"}}
    machine.run_rollout_step("apply", "new")
    monkeypatch.setattr(undo, "ROOT", str(tmp_path / "after-reboot"))
    rollout.run(params | {"operation": "finish"}, False)
    with pytest.raises(Failure, match="rebooted during the rollout"):
        rollout.run(params | {"operation": "revert"}, False)
    machine.up("old")
    assert machine.runs == "old"


@pytest.mark.parametrize(("is_committed", "expected"), [(False, "old"), (True, "new")])
def test_next_run_reverts_a_change_that_has_not_passed_the_health_gate(
    machine: Machine, is_committed: bool, expected: str
) -> None:
    machine.run_rollout_step("apply", "new")
    if is_committed:
        rollout.run({"rollout": {"step": "apply"}, "operation": "commit"}, False)
    rollout.run({"rollout": {"step": "hold"}, "operation": "begin"}, False)
    assert (machine.config_on_disk(), machine.runs) == (expected, expected)


def test_resumed_step_keeps_its_changes_until_it_is_reverted(machine: Machine) -> None:
    params = {"rollout": {"step": "apply"}}
    rollout.run(params | {"operation": "resume"}, False)
    assert rollout.run(params | {"operation": "revert"}, False) == {"changed": False}
    with pytest.raises(Failure):
        machine.run_rollout_step("apply", "crash")
    rollout.run(params | {"operation": "resume"}, False)
    assert machine.config_on_disk() == "crash"
    rollout.run(params | {"operation": "revert"}, False)
    assert machine.runs == "old"


@pytest.mark.parametrize(("config", "result"), [("new", "new"), ("crash", "old"), ("typo", "old")])
def test_rollout_killed_at_any_step_converges_to_same_result(
    machine: Machine, config: str, result: str
) -> None:
    for calls in random.Random(config).sample(range(1, 16), 15):
        machine.calls_left = calls
        with suppress(Killed, Failure):
            machine.up(config)
        machine.calls_left = -1
        with suppress(Failure):
            machine.up(config)
        assert (machine.config_on_disk(), machine.runs) == (result, result), calls
        machine.up("old")


def test_rollout_undo_skips_file_modified_after_rollout(machine: Machine) -> None:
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
def test_already_crossed_eviction_threshold_is_rejected_before_restart(
    machine: Machine,
    monkeypatch: pytest.MonkeyPatch,
    before: str,
    after: str,
    flags: dict[str, str],
    is_rejected: bool,
) -> None:
    config, unit_file = machine.unit.with_name("config.yaml"), machine.unit.with_name("kubelet.service")
    monkeypatch.setattr(eviction, "CONFIG", str(config))
    monkeypatch.setattr(eviction, "observe_signals", lambda: {"nodefs.available": (20 * 2**30, 100 * 2**30)})
    config.write_text(yaml.safe_dump({"evictionHard": {"nodefs.available": before}}))
    unit_file.write_text(render_unit(str(machine.program), {}))
    for path, text in (
        (config, yaml.safe_dump({"evictionHard": {"nodefs.available": after}})),
        (unit_file, render_unit(str(machine.program), flags)),
    ):
        undo.record_file(str(path), text.encode())
        path.write_text(text)
    with (
        pytest.raises(Failure, match=r"would evict pods .* is 20480Mi \(20%\)")
        if is_rejected
        else nullcontext()
    ):
        health.validate_service_config("kubelet")


def test_eviction_signals_are_read_from_the_machine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(eviction, "DISKS", {"nodefs": str(tmp_path)})
    thresholds = [("nodefs.available", "1Ei"), ("memory.available", "1Ei"), ("nodefs.inodesFree", "0")]
    assert list(eviction.describe_crossed_thresholds(thresholds, eviction.observe_signals())) == [
        "nodefs.available",
        "memory.available",
    ]
