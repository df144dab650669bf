"""A machine is rebooted only for a newer kernel that it would boot."""

import subprocess

import pytest

from kubeforge.rollout import os_updates
from kubeforge.ssh import shell

PI = "6.12.25+rpt-rpi-2712 6.12.25+rpt-rpi-v8"


@pytest.mark.parametrize(
    ("running", "installed", "needs_reboot"),
    [
        ("6.12.25+rpt-rpi-2712", PI, False),
        ("6.12.25+rpt-rpi-v8", PI, False),
        ("6.1.0-rpi7-rpi-2712", f"6.1.0-rpi7-rpi-2712 {PI}", True),
        ("6.1.0-9-cloud-amd64", "6.1.0-9-cloud-amd64 6.1.0-18-cloud-amd64", True),
        ("6.1.0-18-amd64", "6.1.0-18-amd64 6.12.41+deb13-amd64", True),
        ("6.1.0-18-amd64", "6.1.0-18-amd64 6.1.0-18-rt-amd64", False),
        ("6.6.87.2-microsoft-standard-WSL2", "", False),
    ],
)
def test_only_a_newer_kernel_of_the_running_flavor_needs_a_reboot(tmp_path, running, installed, needs_reboot):
    programs = {
        "systemd-detect-virt": "exit 1",
        "uname": f"echo {running}",
        "linux-version": f"if [ $1 = sort ]; then sort -V; else printf '%s\\n' {installed}; fi",
    }
    for name, script in programs.items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{script}\n")
        (tmp_path / name).chmod(0o755)
    script = shell.render(os_updates.NEEDS_REBOOT_SCRIPT).replace("/run/", f"{tmp_path}/")
    result = subprocess.run(["sh", "-c", script], env={"PATH": f"{tmp_path}:/usr/bin:/bin"}, check=False)
    assert (result.returncode == 0) == needs_reboot
