"""A dead package source matters only if a package is missing. apt works in a temporary root."""

import hashlib

import pytest
from ansible_collections.kubeforge.machine.plugins.remote import packages
from ansible_collections.kubeforge.machine.plugins.remote.failure import Failure

from kubeforge.providers import interface
from kubeforge.providers.local import host


@pytest.fixture
def downloads(tmp_path, monkeypatch):
    """The directory into which apt downloads. It installs nothing."""
    for name in (
        "repo",
        "etc/apt/preferences.d",
        "var/lib/apt/lists/partial",
        "var/cache/apt/archives/partial",
    ):
        (tmp_path / name).mkdir(parents=True)
    (tmp_path / "status").touch()
    (tmp_path / "repo/tool.deb").write_bytes(b"tool")
    (tmp_path / "repo/Packages").write_text(
        "Package: tool\nVersion: 1\nArchitecture: all\nFilename: ./tool.deb\nSize: 4\n"
        f"SHA256: {hashlib.sha256(b'tool').hexdigest()}\n"
    )
    (tmp_path / "etc/apt/sources.list").write_text(
        f"deb file:{tmp_path}/gone stable main\ndeb [trusted=yes] copy:{tmp_path}/repo ./\n"
    )
    (tmp_path / "apt.conf").write_text(
        f'Dir "{tmp_path}"; Dir::State::status "{tmp_path}/status"; APT::Get::Download-Only "true";\n'
        'APT::Sandbox::User "root"; Debug::NoLocking "true"; Acquire::Retries::Delay "false";\n'
    )
    monkeypatch.setenv("APT_CONFIG", str(tmp_path / "apt.conf"))
    monkeypatch.setattr(packages, "LISTS_LOCK", str(tmp_path / "lock"))
    return tmp_path / "var/cache/apt/archives"


@pytest.mark.parametrize(
    ("install", "error"),
    [
        pytest.param(lambda name: packages.install_missing([[name]]), Failure, id="machine"),
        pytest.param(lambda name: host.install_packages((name,)), interface.ProvisionError, id="admin-host"),
    ],
)
def test_dead_apt_source_is_an_error_only_if_a_package_is_unavailable(downloads, install, error):
    install("tool")
    assert (downloads / "tool_1_all.deb").exists()
    with pytest.raises(error, match=r"(?s)locate package other.*gone stable Release"):
        install("other")
