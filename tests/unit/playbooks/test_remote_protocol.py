"""Programs reach a machine intact, and always respond with one line."""

import ast
import json
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from ansible_collections.kubeforge.machine.plugins.action import ready
from ansible_collections.kubeforge.machine.plugins.plugin_utils import protocol
from ansible_collections.kubeforge.machine.plugins.remote import packages
from ansible_collections.kubeforge.machine.plugins.remote import ready as services

ACTIONS = protocol.PROGRAMS.parent / "action"


def run_programs(programs: tuple[str, ...], params: dict[str, Any], *, check: bool = False) -> dict[str, Any]:
    """Run programs as a machine would: alone, from standard input, with nothing of ours importable."""
    data = protocol.encode_request(programs, params, check=check)
    result = subprocess.run(
        [sys.executable, "-I", "-c", protocol.START], input=data, capture_output=True, check=True, cwd="/"
    )
    (line,) = [line for line in result.stdout.decode().splitlines() if line.startswith(protocol.MARK)]
    response: dict[str, Any] = json.loads(line.removeprefix(protocol.MARK))
    return response


FILES = ("systemd", "managed_files", "files")


def files_params(
    *entries: dict[str, Any], absent: list[str] | None = None, tidy: list[str] | None = None
) -> dict[str, Any]:
    return {"files": list(entries), "directories": [], "absent": absent or [], "tidy": tidy or []}


def test_remote_program_returns_its_result() -> None:
    assert run_programs(FILES, files_params()) == {
        "changed": False,
        "written": [],
        "attributes": [],
        "before": {},
    }


def test_remote_program_can_import_earlier_programs() -> None:
    response = run_programs(ready.ActionModule.programs, {"names": [], "timeout": 1, "release": ""})
    assert response == {"changed": False}


def test_failed_unit_with_pending_restart_job_is_waited_for() -> None:
    restarting = {"ActiveState": "failed", "SubState": "failed", "NRestarts": "0", "Job": "373"}
    assert not services.should_stop_waiting({}, restarting)
    assert services.should_stop_waiting({}, restarting | {"Job": ""})


def test_remote_program_failure_returns_plain_message() -> None:
    entry = {"dest": "/nonexistent/x", "content": "", "mode": "0644", "secret": False}
    response = run_programs(FILES, files_params({**entry, "owner": "no-such-user", "group": "root"}))
    assert response == {"failed": True, "msg": "user no-such-user does not exist on this machine"}


def test_os_error_in_remote_program_names_file(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("")
    response = run_programs(FILES, files_params(absent=[str(tmp_path / "file" / "below")]))
    assert response["changed"] is False
    params = files_params() | {"directories": [{"path": str(tmp_path / "file" / "below")}]}
    assert str(tmp_path / "file") in run_programs(FILES, params)["msg"]


def test_obsolete_managed_files_are_removed(tmp_path: Path) -> None:
    for name in ("kept", "gone", "theirs"):
        (tmp_path / name).write_text("" if name == "theirs" else "# Written by KubeForge\n")
    owner = {"owner": tmp_path.owner(), "group": tmp_path.group(), "mode": "0644", "secret": False}
    entry = {"dest": str(tmp_path / "kept"), "content": "", **owner}
    response = run_programs(FILES, files_params(entry, tidy=[f"{tmp_path}/*"]))
    assert response["attributes"] == [f"{tmp_path}/gone: removed"]
    assert sorted(path.name for path in tmp_path.iterdir()) == ["kept", "theirs"]


def test_unexpected_exception_in_remote_program_includes_traceback() -> None:
    response = run_programs(("kernel",), {})
    assert response["failed"] is True
    assert "KeyError" in response["msg"]


@pytest.mark.parametrize("program", sorted(path.stem for path in protocol.PROGRAMS.glob("*.py")))
def test_remote_programs_import_only_standard_library(program: str) -> None:
    lines = (protocol.PROGRAMS / f"{program}.py").read_text().splitlines()
    imported = {line.split()[1].split(".")[0] for line in lines if line.startswith(("import ", "from "))}
    assert imported <= sys.stdlib_module_names | {"ansible_collections"}


@pytest.mark.parametrize("action", sorted(path.stem for path in ACTIONS.glob("[a-z]*.py")))
def test_remote_programs_are_loaded_after_their_imports(action: str) -> None:
    programs = next(
        ast.literal_eval(node.value)
        for node in ast.walk(ast.parse((ACTIONS / f"{action}.py").read_text()))
        if isinstance(node, ast.Assign) and ast.unparse(node.targets[0]) == "programs"
    )
    loaded: set[str] = set()
    for program, source in protocol.program_sources(programs).items():
        for node in ast.walk(ast.parse(source)):
            if isinstance(node, ast.ImportFrom) and node.module == protocol.PACKAGE:
                assert {alias.name for alias in node.names} <= loaded, program
        loaded.add(program)
    assert program == programs[-1]


def test_package_install_waits_for_concurrent_apt_update(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    lock = tmp_path / "lock"
    lock_script = (
        f"import fcntl; file = open({str(lock)!r}, 'w'); fcntl.lockf(file, fcntl.LOCK_EX); "
        "print('held', flush=True); input()"
    )
    monkeypatch.setattr(packages, "LISTS_LOCK", str(lock))
    with subprocess.Popen(
        [sys.executable, "-c", lock_script], stdin=subprocess.PIPE, stdout=subprocess.PIPE
    ) as lock_holder:
        assert lock_holder.stdout is not None and lock_holder.stdout.readline() == b"held\n"
        waited: list[float] = []

        def sleep(seconds: float) -> None:
            waited.append(seconds)
            if lock_holder.poll() is None:
                lock_holder.communicate(b"\n")

        monkeypatch.setattr(packages.time, "sleep", sleep)
        packages.wait_for_apt_lists_lock()
        assert len(waited) == 1


def test_unit_wait_is_extended_while_units_become_active(monkeypatch) -> None:
    now = [0.0]

    def show_all(names):
        return {name: {"ActiveState": "active" if now[0] > int(name) else "activating"} for name in names}

    monkeypatch.setattr(services.systemd, "show_all", show_all)
    monkeypatch.setattr(services.systemd, "journal", lambda name: "")
    clock = SimpleNamespace(monotonic=lambda: now[0], sleep=lambda seconds: now.insert(0, now[0] + seconds))
    monkeypatch.setattr(services, "time", clock)
    with pytest.raises(services.Failure, match="not running: 900 is activating"):
        services.wait_for_units({"names": ["80", "160", "240", "900"], "timeout": 100})
    assert 340 < now[0] < 350
    assert len(now) < 400


def test_unit_wait_polls_rarely_on_overloaded_machine(monkeypatch) -> None:
    polling, sleeping = [], []

    def show_all(names):
        polling.append(2.0)
        return {"kubelet": {"ActiveState": "active" if len(polling) > 10 else "activating"}}

    monkeypatch.setattr(services.systemd, "show_all", show_all)
    clock = SimpleNamespace(monotonic=lambda: sum(polling + sleeping), sleep=sleeping.append)
    monkeypatch.setattr(services, "time", clock)
    services.wait_for_units({"names": ["kubelet"], "timeout": 300})
    assert sum(sleeping) > 4 * sum(polling)
