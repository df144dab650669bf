"""Text from machines and from the cluster's users neither controls the terminal nor acts as markup."""

import io
import json
import re
from pathlib import Path

import pytest
from rich import table, text

import kubeforge
from kubeforge import errors, progress, terminal
from kubeforge.cli import error_reporting, live, output

HOSTILE = "a\x1b[2J\x9b\u202e\x00[/x][red]b"
SHOWN = r"a\u001b[2J\u009b\u202e\u0000[/x][red]b"


def test_ordinary_text_is_not_escaped():
    assert terminal.escape("größe 名前 C:\\x\t✓\r\nnext\n") == "größe 名前 C:\\x\t✓\nnext\n"
    assert terminal.escape(SHOWN) == SHOWN
    assert terminal.escape("\r\udc80") == r"\u000d\udc80"


@pytest.mark.parametrize("is_terminal", [False, True])
def test_console_shows_strings_texts_and_cells_literally(is_terminal):
    stream = io.StringIO()
    console = output.Console(file=stream, force_terminal=is_terminal, width=200)
    grid = table.Table.grid()
    grid.add_row(HOSTILE)
    for item in (HOSTILE, text.Text(HOSTILE, "red"), grid):
        console.print(item)
    assert stream.getvalue().count(SHOWN) == 3


def test_errors_prompts_and_lines_are_escaped(capsys, monkeypatch):
    monkeypatch.setattr("typer.confirm", print)
    error_reporting._print_error(errors.KubeforgeError(HOSTILE, hint=HOSTILE))
    output.echo(HOSTILE)
    output.confirm(HOSTILE)
    assert "".join(capsys.readouterr()).count(SHOWN) == 4


def test_json_is_escaped_and_keeps_its_values(capsys):
    output.print_json([HOSTILE, "\\\u202e"])
    printed = capsys.readouterr().out
    assert printed.isascii() and json.loads(printed) == [HOSTILE, "\\\u202e"]


def test_dashboard_gets_bidirectional_overrides_as_visible_text():
    assert json.loads(terminal.escape_json_values('["a\u202e"]')) == [r"a\u202e"]


def test_progress_is_escaped_and_a_step_cannot_add_lines():
    stream = io.StringIO()
    progress.PlainReporter(stream).step("w1", f"{HOSTILE}\nverify: done")
    assert stream.getvalue().count("\n") == 1
    view = live.LiveReporter(output.Console(file=stream, width=200))
    view.note(HOSTILE)
    view.stage_ended("verify", 1, HOSTILE)
    view.close()
    assert stream.getvalue().count(SHOWN) == 3


def test_commands_print_only_through_the_output_module():
    direct = re.compile(
        r"typer\.(s?echo|confirm)\(|(?<![.\w])print\(|(?<!output\.)\bConsole\(|from_markup|markup=True"
        r"|std(out|err)\.write\((?!.*terminal\.escape)"
    )
    files = Path(kubeforge.__file__).with_name("cli").glob("*.py")
    assert [file.name for file in files if direct.search(file.read_text())] == ["output.py"]
