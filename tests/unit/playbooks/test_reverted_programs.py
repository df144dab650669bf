"""Preflight reads from a machine's undo log which binaries the next run puts back."""

import subprocess

import pytest
from ansible_collections.kubeforge.machine.plugins.remote import undo

from kubeforge.software import installed, packages
from kubeforge.ssh import shell


def unit_text(version):
    return f"[Service]\nExecStart={packages.ROOT}/kubelet-{version}-abc123/kubelet \\\n  --v=2\n"


@pytest.mark.parametrize(("has_passed_checks", "expected"), [(False, "1.34.3"), (True, "")])
def test_only_a_wave_that_has_not_passed_its_checks_is_reverted(
    tmp_path, monkeypatch, has_passed_checks, expected
):
    unit = tmp_path / "etc/systemd/system/kubelet.service"
    unit.parent.mkdir(parents=True)
    unit.write_text(unit_text("1.34.3"))
    monkeypatch.setattr(undo, "ROOT", f"{tmp_path}{undo.ROOT}")
    undo.record_file(str(unit), unit_text("1.33.4").encode())
    unit.write_text(unit_text("1.33.4"))
    undo.write(undo.read() | {"healthy": has_passed_checks})
    script = (
        shell.render(installed.SCRIPT)
        .replace("/etc/", f"{tmp_path}/etc/")
        .replace("/run/", f"{tmp_path}/run/")
    )
    output = subprocess.check_output(["sh", "-c", f"systemctl() {{ echo 0; }}\n{script}"], text=True)
    kubelet = installed.parse(output.splitlines())["kubelet"]
    assert (kubelet.version, kubelet.reverted_version) == ("1.33.4", expected)
