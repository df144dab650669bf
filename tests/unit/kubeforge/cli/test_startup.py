"""The program imports only what a command line needs."""

import os
import subprocess
import sys

import pytest

import kubeforge
from kubeforge import errors
from kubeforge.cli import main, version
from kubeforge.inventory import validate

_PROGRAM = """
import sys
from kubeforge import errors
from kubeforge.cli import entry
try:
    entry.main()
finally:
    print(*sys.modules, file=sys.stderr)
"""
_SLOW_LIBRARIES = {"ansible", "cryptography", "jinja2", "paramiko", "pulumi"}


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


@pytest.mark.parametrize(
    ("arguments", "variables", "expected", "command"),
    [
        pytest.param(["--help"], {}, "Delete the cluster.", None, id="help"),
        pytest.param(["--version"], {}, "(Kubernetes 1.", "version", id="version-option"),
        pytest.param(["version"], {}, "(Kubernetes 1.", "version", id="version"),
        pytest.param(["down", "--help"], {}, "--inventory", "down", id="help-of-command"),
        pytest.param([], completion("rem", "bash"), "remove\n", "remove", id="command"),
        pytest.param([], completion("logs -u kube"), '"kubelet"', "logs", id="value"),
        pytest.param([], completion("images pu", "fish"), "push\t", "images", id="subcommand"),
    ],
)
def test_help_version_and_completion_import_no_other_command_or_slow_library(
    arguments, variables, expected, command
):
    result = run_program(arguments, variables)
    assert result.returncode == 0 and expected in result.stdout
    modules = set(result.stderr.split())
    assert {name for name in (*main.COMMANDS, *main.GROUPS) if f"kubeforge.cli.{name}" in modules} <= {
        command
    }
    assert modules.isdisjoint(_SLOW_LIBRARIES)
    assert "rich" not in modules or command not in (None, "version")


def test_reading_an_inventory_imports_no_library_for_machines(tmp_path):
    (tmp_path / "hosts.ini").write_text("[control_plane]\ncp1 ansible_host=127.0.0.2\n")
    result = run_program(["graph", "-i", str(tmp_path / "hosts.ini")], {})
    assert result.returncode == 0 and "cp1" in result.stdout
    assert {"paramiko", "pulumi"}.isdisjoint(result.stderr.split())


def test_misspelled_command_gets_a_suggestion(capsys):
    assert main.run(["stats"]) == errors.UsageError.exit_code
    assert "'status'" in capsys.readouterr().err


def test_installation_without_ansible_says_that_it_has_only_dev():
    result = run_program(["--help"], {}, "import sys; sys.modules.update(ansible=None, jinja2=None)")
    assert "this installation has only `kubeforge dev`" in result.stderr and not result.stdout


def test_version_names_the_supported_kubernetes_version():
    expected = f"kubeforge {kubeforge.__version__} (Kubernetes {validate.SUPPORTED_VERSION})"
    assert version.version_text() == expected
