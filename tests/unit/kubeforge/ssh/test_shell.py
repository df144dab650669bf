"""Values in a t-string reach the machine's shell as single words."""

import ast
import subprocess
from pathlib import Path, PurePosixPath

import pytest

import kubeforge
from kubeforge.ssh import shell

WORDS = ["", "two words", "it's", '"$HOME"', "$(echo a) `echo b`", "*", "a;b\nc", "{a}", "\\"]


@pytest.mark.parametrize(
    "script",
    [
        pytest.param(["printf", "%s|", *WORDS], id="arguments"),
        pytest.param(t"printf '%s|' {WORDS}", id="collection"),
        pytest.param(shell.lines(t"printf '%s|' {word}" for word in WORDS), id="lines"),
        pytest.param(t"sh -c {shell.render(t'printf %s\\| {WORDS}')}", id="second-shell"),
    ],
)
def test_shell_receives_each_value_unchanged(script):
    output = subprocess.check_output(["sh", "-c", shell.render(script)], text=True)
    assert output.split("|") == [*WORDS, ""]


def test_nested_template_is_code_and_a_formatted_value_is_quoted():
    files = t"{PurePosixPath('/a b')}/*.conf"
    assert shell.render(t"ls {[files, 1]} {0.5:4} {'a'!r}") == """ls '/a b'/*.conf 1 ' 0.5' ''"'"'a'"'"''"""


@pytest.mark.parametrize("script", ["ls", t"ls {None}", t"ls {b'a'}"], ids=["str", "none", "bytes"])
def test_plain_string_and_values_without_text_are_rejected(script):
    with pytest.raises(TypeError, match="shell command"):
        shell.render(script)


def test_template_constructor_gets_only_constant_scripts():
    """`Template(text)` quotes nothing, and mypy accepts any string there."""
    for path in set(Path(kubeforge.__file__).parent.rglob("*.py")) - {Path(shell.__file__)}:
        if "templatelib" in (source := path.read_text()):
            for node in ast.walk(ast.parse(source)):
                if isinstance(node, ast.Call) and ast.unparse(node.func) == "Template":
                    assert all(isinstance(part, ast.Constant) for part in node.args), f"{path}:{node.lineno}"
