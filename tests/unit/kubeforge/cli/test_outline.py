"""`--help`, `--version` and shell completion print what the real commands would, without importing them."""

import os
import subprocess
import sys

import pytest
import typer

import kubeforge
from kubeforge.cli import entry, error_reporting, main, outline, version
from kubeforge.inventory import validate
from scripts import cli_page

_PROGRAM = """
import sys
from kubeforge.cli import entry
try:
    entry.main()
finally:
    print(*sys.modules, file=sys.stderr)
"""
_ALLOWED = {"cli", "errors", "paths", "terminal", "vault_values"} | {
    f"cli.{name}" for name in ("entry", "equivalents", "help", "main", "outline", "version")
}
_SLOW_LIBRARIES = {
    "ansible",
    "asyncio",
    "cryptography",
    "jinja2",
    "msgspec",
    "pydantic",
    "pygments",
    "rich",
    "yaml",
}


def completion(line, shell="zsh"):
    """Return the environment in which a shell asks to complete the line."""
    line = f"kubeforge {line}"
    return {
        "_KUBEFORGE_COMPLETE": f"complete_{shell}",
        "_TYPER_COMPLETE_ARGS": line,
        "_TYPER_COMPLETE_FISH_ACTION": "get-args",
        "COMP_WORDS": line,
        "COMP_CWORD": str(line.count(" ")),
    }


def run_program(arguments, variables, setup=""):
    command = [sys.executable, "-c", setup + _PROGRAM, *arguments]
    return subprocess.run(command, env=os.environ | variables, capture_output=True, text=True, timeout=120)


def test_outline_matches_the_commands():
    assert outline.PATH.read_text() == cli_page.render_outline(), "run: make docs"


@pytest.mark.parametrize(
    ("arguments", "variables", "expected"),
    [
        pytest.param(["--help"], {}, "Delete the cluster.", id="help"),
        pytest.param(["--version"], {}, "(Kubernetes 1.", id="version"),
        pytest.param([], completion("rem", "bash"), "remove\n", id="command"),
        pytest.param([], completion("up --inv"), '"--inventory":"', id="option"),
        pytest.param([], completion("images pu", "fish"), "push\t", id="subcommand"),
    ],
)
def test_help_version_and_completion_import_no_command_or_slow_library(arguments, variables, expected):
    result = run_program(arguments, variables)
    assert result.returncode == 0 and expected in result.stdout
    modules = result.stderr.split()
    assert {name.removeprefix("kubeforge.") for name in modules if name.startswith("kubeforge.")} <= _ALLOWED
    assert not [name for name in modules if name.startswith("control_plane.")]
    assert _SLOW_LIBRARIES.isdisjoint(modules)


def test_installation_without_ansible_says_that_it_has_only_dev():
    result = run_program(["--help"], {}, "import sys; sys.modules.update(ansible=None, jinja2=None)")
    assert "this installation has only `kubeforge dev`" in result.stderr and not result.stdout


@pytest.mark.parametrize(
    "line", ["", "--help", "-h", "--version", "stat", "reset", "--nope", "-- version", "-- up --help", "--"]
)
def test_lazy_application_prints_the_same_as_the_complete_one(line, capsys):
    expected = error_reporting.run(main.build_app(), line.split()), capsys.readouterr()
    assert (entry._run_lazily(line.split()), capsys.readouterr()) == expected


def _lines(commands, prefix=""):
    for name, command in commands.items():
        yield from (f"{prefix}{name} ", f"{prefix}{name} -")
        yield from _lines(command["commands"], f"{prefix}{name} ")


def test_stand_ins_complete_the_same_words_as_the_commands(capsys, monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    real = typer.main.get_command(main.build_app())
    lines = ["", "s", "-", "nope ", "reset -", "status -o ", "status --output=j", "status -o json --o"]
    lines += ["status -ojson -", "logs -u kube", "logs -u etcd --u", "ssh cp1 -", "dev --port 1 -", "up -- -"]
    outputs = {}
    for line in (*lines, *_lines(outline.read())):
        for name, value in completion(line).items():
            monkeypatch.setenv(name, value)
        with pytest.raises(SystemExit):
            entry._run_lazily([])
        outputs[line] = capsys.readouterr().out
        with pytest.raises(SystemExit):
            real(args=[], prog_name="kubeforge")
        assert outputs[line] == capsys.readouterr().out, line
    assert '"json"' in outputs["status -o "] and '"kubelet"' in outputs["logs -u kube"]


def test_version_names_the_supported_kubernetes_version():
    expected = f"kubeforge {kubeforge.__version__} (Kubernetes {validate.SUPPORTED_VERSION})"
    assert version.version_text() == expected
