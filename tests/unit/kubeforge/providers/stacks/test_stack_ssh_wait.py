"""Waiting for SSH login on cloud machines, with a fake ssh program."""

from pathlib import Path

import pytest

from kubeforge.providers import interface
from kubeforge.providers.stacks import provider


def install_fake_ssh(directory: Path, monkeypatch: pytest.MonkeyPatch, script: str) -> Path:
    program = directory / "ssh"
    program.write_text(f'#!/bin/sh\nprintf "%s\\n" "$*" >> {directory}/calls\n{script}\n')
    program.chmod(0o755)
    monkeypatch.setenv("PATH", str(directory), prepend=":")
    monkeypatch.setattr(provider, "SSH_POLL", 0.0)
    return directory / "calls"


def test_ssh_login_is_retried_until_it_succeeds(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    calls = install_fake_ssh(tmp_path, monkeypatch, f'[ "$(wc -l < {tmp_path}/calls)" -ge 3 ]')
    provider.wait_for_login(["-i", "key", "admin@192.0.2.1"], "cp1")
    invocations = calls.read_text().splitlines()
    ready = "! command -v cloud-init >/dev/null || cloud-init status --wait >/dev/null; true"
    assert invocations == [f"-o BatchMode=yes -o ConnectTimeout=10 -i key admin@192.0.2.1 {ready}"] * 3


def test_ssh_login_timeout_reports_last_ssh_error(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    install_fake_ssh(tmp_path, monkeypatch, "echo 'Connection refused' >&2; exit 255")
    monkeypatch.setattr(provider, "SSH_TIMEOUT", 0.2)
    with pytest.raises(
        interface.ProvisionError, match=r"^cp1: SSH login failed .*: Connection refused$"
    ) as e:
        provider.wait_for_login(["admin@192.0.2.1"], "cp1")
    assert "ssh_from" in e.value.hint


def test_missing_ssh_client_gives_one_line_error(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", "/nonexistent")
    with pytest.raises(interface.ProvisionError, match="ssh is not installed on this computer"):
        provider.wait_for_login(["admin@192.0.2.1"], "cp1")
