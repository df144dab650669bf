"""The local Pulumi CLI: found, missing, too old, or installed with the user's consent."""

import subprocess
import sys
from pathlib import Path

import pytest
import typer
from pulumi import automation as pulumi_automation

from kubeforge.cli import common
from kubeforge.inventory import load, model
from kubeforge.providers import interface
from kubeforge.providers.stacks import automation

INVENTORIES = Path(__file__).parents[5] / "inventories"


@pytest.fixture
def home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The installer's target directory. PATH has only basic shell programs."""
    monkeypatch.setenv("PULUMI_HOME", str(tmp_path / "home"))
    monkeypatch.setenv("HOME", str(tmp_path / "user"))
    monkeypatch.setenv("PATH", "/usr/bin:/bin")
    return tmp_path


@pytest.fixture
def in_aws() -> model.Inventory:
    return load.load(INVENTORIES / "aws.yml")


def put(directory: Path, version: str) -> None:
    directory.mkdir(parents=True)
    program = directory / "pulumi"
    program.write_text(f"#!/bin/sh\necho {version}\n")
    program.chmod(0o755)


def test_pulumi_is_found_in_path_and_in_its_install_directory(
    home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with pytest.raises(automation.EngineMissing) as raised:
        automation.find_engine()
    put(home / "home" / "versions" / raised.value.version / "bin", f"v{raised.value.version}")
    assert automation.find_engine().command.endswith("/bin/pulumi")
    put(home / "bin", f"v{raised.value.version}")
    monkeypatch.setenv("PATH", str(home / "bin"), prepend=":")
    assert automation.find_engine().command == "pulumi"


def test_installed_pulumi_is_found_although_pulumi_home_is_elsewhere(
    home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def run_installer(root: str, version: object) -> None:
        put(Path(root, "bin"), f"v{version}")

    monkeypatch.setattr(pulumi_automation.PulumiCommand, "_install_posix", run_installer)
    automation.install_engine()
    assert automation.find_engine().command.startswith(str(home / "user" / ".pulumi"))


def test_pulumi_from_the_official_installer_is_found_although_pulumi_home_is_elsewhere(home: Path) -> None:
    put(home / "user" / ".pulumi" / "bin", f"v{automation.MIN_ENGINE_VERSION}")
    assert automation.find_engine().command == str(home / "user" / ".pulumi" / "bin" / "pulumi")


def test_too_old_pulumi_is_reported_as_incompatible(home: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    put(home / "bin", "v2.0.0")
    monkeypatch.setenv("PATH", str(home / "bin"), prepend=":")
    with pytest.raises(interface.ProvisionError, match="is incompatible"):
        automation.find_engine()


def test_pulumi_is_not_installed_without_terminal(
    home: Path, in_aws: model.Inventory, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(automation, "install_engine", lambda: pytest.fail("installed unasked"))
    monkeypatch.setattr(sys.stdin, "isatty", lambda: False, raising=False)
    with pytest.raises(automation.EngineMissing):
        common.offer_pulumi_install(in_aws)


@pytest.mark.parametrize("agreed", [True, False])
def test_pulumi_is_installed_only_after_confirmation(
    home: Path, in_aws: model.Inventory, monkeypatch: pytest.MonkeyPatch, agreed: bool
) -> None:
    installed: list[bool] = []
    monkeypatch.setattr(automation, "install_engine", lambda: installed.append(True))
    monkeypatch.setattr(sys.stdin, "isatty", lambda: True, raising=False)
    monkeypatch.setattr(typer, "confirm", lambda prompt: agreed)
    if agreed:
        common.offer_pulumi_install(in_aws)
    else:
        with pytest.raises(automation.EngineMissing):
            common.offer_pulumi_install(in_aws)
    assert installed == [True] * agreed


def test_non_cloud_inventory_needs_no_pulumi(home: Path) -> None:
    common.offer_pulumi_install(load.load(INVENTORIES / "local.yml"))


def test_failed_pulumi_installation_gives_one_line_error(monkeypatch: pytest.MonkeyPatch) -> None:
    def fail() -> None:
        raise subprocess.CalledProcessError(1, ["install.sh"], output=b"...\nerror: no network\n")

    monkeypatch.setattr(pulumi_automation.PulumiCommand, "install", fail)
    with pytest.raises(interface.ProvisionError, match="could not be installed: error: no network"):
        automation.install_engine()
