"""The process name by which other programs find a service."""

import subprocess
import sys
from pathlib import Path

import pytest

from control_plane.component_base import process_title


@pytest.mark.parametrize(
    ("words", "shown"),
    [
        ([b"/opt/bin/python3.11", b"/opt/bin/kubelet", b"--v=2"], [b"/opt/bin/kubelet", b"--v=2"]),
        (
            [b"python3", b"-m", b"control_plane.node.kubelet"],
            [b"python3", b"-m", b"control_plane.node.kubelet"],
        ),
        ([b"/opt/bin/kubelet", b"--v=2"], [b"/opt/bin/kubelet", b"--v=2"]),
        ([b"python3", b"-I", b"-m", b"kubelet"], [b"python3", b"-I", b"-m", b"kubelet"]),
        ([b"python3"], [b"python3"]),
    ],
)
def test_process_title_omits_interpreter(words: list[bytes], shown: list[bytes]) -> None:
    assert process_title.without_interpreter(words) == shown


def test_process_title_of_an_installed_program_starts_with_its_name(tmp_path: Path) -> None:
    program = tmp_path / "kubelet"
    program.write_text(
        "from control_plane.component_base import process_title\n"
        "process_title.hide_interpreter()\n"
        "print(open('/proc/self/cmdline').read())\n"
    )
    result = subprocess.run(
        [sys.executable, "-I", str(program), "--v=2"],
        capture_output=True,
        text=True,
        check=True,
    )
    assert result.stdout.rstrip("\0\n").split("\0") == [str(program), "--v=2"]


def test_launcher_process_name_and_cmdline_show_program_not_interpreter(tmp_path: Path) -> None:
    """Longhorn reads the first word of the command line, and pgrep and pidof read the name."""
    launcher = tmp_path / "kubelet"
    launcher.write_text(
        f"#!{sys.executable} -I\n"
        "from control_plane.component_base import process_title\n"
        "process_title.hide_interpreter()\n"
        "print(open('/proc/self/comm').read() + open('/proc/self/cmdline').read())\n"
    )
    launcher.chmod(0o755)
    result = subprocess.run([launcher, "--root-dir=/data"], capture_output=True, text=True, check=True)
    name, command_line = result.stdout.splitlines()
    assert (name, command_line.rstrip("\0").split("\0")) == ("kubelet", [str(launcher), "--root-dir=/data"])
