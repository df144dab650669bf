"""There is one version, and every place shows it. `--help` shows every command with its whole summary."""

import json
import tomllib
from pathlib import Path

import control_plane
import kubeforge
from kubeforge.cli import help as summaries
from kubeforge.cli import main
from kubeforge.software.bundle import release, wheel

ROOT = Path(__file__).parents[4]


def test_version_is_defined_once_and_shown_by_version_command(capsys):
    version = control_plane.__version__
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())
    assert "version" not in project["project"]
    assert project["tool"]["hatch"]["version"]["path"] == "control_plane/__init__.py"
    assert kubeforge.__version__ == version
    assert release.release_name().startswith(f"{version}+") and wheel.read_node_package().version.startswith(
        f"{version}+"
    )
    assert main.run(["version"]) == 0
    assert capsys.readouterr().out.startswith(f"kubeforge {version} ")
    assert main.run(["version", "-o", "json"]) == 0
    assert json.loads(capsys.readouterr().out)["kubeforge_version"] == version


def test_newest_release_in_the_changelog_is_this_version():
    headings = [line for line in (ROOT / "CHANGELOG.md").read_text().splitlines() if line.startswith("## ")]
    newest = headings[1] if headings[0] == "## Unreleased" else headings[0]
    assert newest.split()[1] == control_plane.__version__


def test_both_packages_ship_py_typed():
    assert (ROOT / "kubeforge/py.typed").exists() and (ROOT / "control_plane/py.typed").exists()


def test_help_lists_every_command_on_one_line(capsys, monkeypatch):
    monkeypatch.setenv("COLUMNS", "80")
    listed = {name: text for commands in summaries.SECTIONS.values() for name, text in commands.items()}
    assert sorted(listed) == sorted((*main.COMMANDS, *main.GROUPS))
    assert main.run(["--help"]) == 0
    lines = [" ".join(line.split()) for line in capsys.readouterr().out.splitlines()]
    assert [name for name, text in listed.items() if f"{name} {text}" not in lines] == []
