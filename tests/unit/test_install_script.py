"""install.sh touches only its own files, and keeps the old installation if the new one fails.

tests/e2e/first_run/test_first_run.py runs it with a package index.
"""

import os
import platform
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from kubeforge.software.bundle import cpython

SCRIPT = Path(__file__).parents[2] / "install.sh"
_PROGRAMS = (
    "awk",
    "cat",
    "dirname",
    "id",
    "install",
    "ln",
    "ls",
    "mkdir",
    "mktemp",
    "mv",
    "readlink",
    "rm",
    "touch",
)


def install(prefix, *arguments, python=sys.executable):
    # Without apt-get and sudo on the PATH, it cannot change this computer.
    programs = prefix / "programs"
    if not programs.exists():
        programs.mkdir()
        for name in _PROGRAMS:
            (programs / name).symlink_to(shutil.which(name))
    environment = {"PATH": str(programs), "PYTHON": str(python), "PIP_NO_INDEX": "1"}
    environment["PIP_CONFIG_FILE"] = "/dev/null"
    command = [SCRIPT, "--prefix", prefix, *arguments]
    return subprocess.run(command, env=environment, capture_output=True, text=True, check=False)


@pytest.mark.parametrize("name", ["bin/kubeforge", "lib/kubeforge/notes"])
@pytest.mark.parametrize("arguments", [(), ("--uninstall",)])
def test_files_of_another_installation_are_left_alone(tmp_path, name, arguments):
    (tmp_path / name).parent.mkdir(parents=True)
    (tmp_path / name).write_text("mine")
    result = install(tmp_path, *arguments)
    assert result.returncode == 1 and "another --prefix" in result.stderr
    assert (tmp_path / name).read_text() == "mine"


def test_failed_upgrade_restores_the_previous_installation(tmp_path):
    target = tmp_path / "lib/kubeforge"
    target.mkdir(parents=True)
    (target / "installed-by-kubeforge").write_text("old")
    result = install(tmp_path)
    assert result.returncode == 1 and "pip failed" in result.stderr
    assert [path.read_text() for path in tmp_path.glob("lib/*/*")] == ["old"]
    assert install(tmp_path, "--uninstall").returncode == 0
    assert not target.exists()


@pytest.mark.skipif(sys.platform != "linux", reason="on macOS, Python belongs to the administrator")
def test_command_for_root_is_not_linked_to_a_python_that_a_user_can_change(tmp_path):
    prefix, python = tmp_path / "prefix", tmp_path / "home/python3"
    (prefix / "lib").mkdir(parents=True, mode=0o555)
    python.parent.mkdir()
    python.symlink_to(Path(sys.executable).resolve())
    os.chown(python.parent, os.getuid() or 1000, -1)
    result = install(prefix, python=python)
    assert result.returncode == 1 and f"a user can change {python.parent}\n" in result.stderr
    assert not list((prefix / "lib").iterdir())


@pytest.mark.skipif(sys.platform != "linux", reason="elsewhere the administrator installs Python")
def test_damaged_python_download_is_refused_by_name_before_any_change(tmp_path):
    first = cpython.pinned(platform.machine()).packages[0]
    (tmp_path / "mirror" / first.path).parent.mkdir(parents=True)
    (tmp_path / "mirror" / first.path).write_text("half")
    # The script must not install these on this computer. It stops before it needs more than the copy.
    for name in ("curl", "unzip", "zstd", "apt-get"):
        (tmp_path / name).write_text(
            '#!/bin/sh\nwhile [ $# -gt 2 ]; do shift; done; cp "${2#file://}" "$1"\n'
        )
        (tmp_path / name).chmod(0o755)
    environment = {"PATH": f"{tmp_path}:/usr/bin:/bin", "CONDA_MIRROR": (tmp_path / "mirror").as_uri()}
    command = [SCRIPT, "--prefix", tmp_path / "prefix"]
    result = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
    assert result.returncode == 1 and f"{first.file_name} does not have the checksum" in result.stderr
    assert not list(tmp_path.glob("prefix/*/*"))
