"""Values from Ansible vaults are hidden in all output."""

import base64
import difflib
import io
import json
import shlex
import textwrap
import urllib.parse

import pytest
import typer
import yaml
from rich import table
from rich.text import Text

from kubeforge import errors, progress, vault_values
from kubeforge.addons import objects
from kubeforge.cli import error_reporting, output
from kubeforge.converge import ansible, events
from kubeforge.effects import report
from kubeforge.inventory import load, model
from kubeforge.state import encryption, run_logs
from kubeforge.support import redaction

PASSWORD = 'Xq7 it\'s "Zk9" <&> \\ é Wv5'
PARTS = ("Xq7", "Zk9", "Wv5")


def b64(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


def assert_hidden(text: str) -> None:
    assert "(hidden" in text and not any(part in text for part in PARTS), text


def encrypted(text: str) -> str:
    return encryption.encrypt(text.encode(), "open sesame").decode()


def inline(text: str) -> str:
    return "!vault |\n" + textwrap.indent(encrypted(text), " " * 8)


@pytest.fixture
def read(tmp_path):
    def read(variables: str, value: str = "{{ vault_db }}", settings: str = "") -> model.Inventory:
        (tmp_path / "password").write_text("open sesame")
        (tmp_path / "group_vars").mkdir()
        (tmp_path / "group_vars/all.yml").write_text(variables)
        (tmp_path / "inventory.yml").write_text(
            "control_plane: {hosts: {cp1: {ansible_host: 10.0.0.1}}}\nall:\n  vars:\n    kubeforge:\n"
            f"      addons: [{{name: a, chart: {{name: ./db, values: {{password: {json.dumps(value)}}}}}}}]\n"
            f"      {settings}\n"
        )
        (tmp_path / "db").mkdir()
        paths, passwords = (str(tmp_path / "inventory.yml"),), (str(tmp_path / "password"),)
        return load.load(model.Sources(paths=paths, vault_password_files=passwords))

    return read


@pytest.mark.parametrize("source", ["inline", "file", "lookup", "filter"])
def test_every_decrypted_value_is_hidden(read, tmp_path, source):
    (tmp_path / "secret.txt").write_text(encrypted(PASSWORD))
    variables = {
        "inline": f"vault_db: {inline(PASSWORD)}",
        "file": encrypted(yaml.safe_dump({"vault_db": PASSWORD, "other": {"enabled": True, "count": 3}})),
        "lookup": "vault_db: \"{{ lookup('file', 'secret.txt') }}\"",
        "filter": f"text: {json.dumps(encrypted(PASSWORD))}\n"
        "vault_db: \"{{ text | unvault('open sesame', 'kubeforge') }}\"",
    }
    inventory = read(variables[source], "postgres://{{ vault_db }}@db")
    url = inventory.settings.addons[0].chart.values["password"]
    assert url == f"postgres://{PASSWORD}@db"
    assert vault_values.hide(url) == "postgres://(hidden)@db"
    assert vault_values.hide("vault_db enabled: true, count: 3") == "vault_db enabled: true, count: 3"


def test_error_about_a_setting_hides_its_value(read, capsys):
    app = typer.Typer()

    @app.command()
    def run() -> None:
        read(f"vault_db: {inline(PASSWORD)}", settings='datastore: "{{ vault_db }}"')

    assert error_reporting.run(app, []) == errors.ConfigError.exit_code
    assert_hidden(capsys.readouterr().err)


def test_what_our_own_passphrase_protects_is_no_value():
    from kubeforge.inventory import ansible_reader  # noqa: F401 - it starts the tracking

    encryption.decrypt(encrypted("resources: [secrets]").encode(), "open sesame")
    assert vault_values.hide("secrets") == "secrets"


@pytest.mark.parametrize(
    "encode",
    [
        json.dumps,
        repr,
        lambda text: json.dumps(json.dumps(text)),
        lambda text: yaml.safe_dump(text, width=1000),
        lambda text: yaml.safe_dump(json.dumps(text, ensure_ascii=False), allow_unicode=True),
        urllib.parse.quote_plus,
        shlex.quote,
    ],
)
def test_quoted_value_is_hidden(encode):
    vault_values.add([PASSWORD])
    assert_hidden(vault_values.hide(encode(PASSWORD)))


@pytest.mark.parametrize("user", ["a", "ab", "abc"])
def test_base64_is_hidden_wherever_the_value_starts(user):
    vault_values.add([PASSWORD])
    once = b64(f"{user}:{PASSWORD}")
    wrapped = base64.encodebytes(f"{user * 45}{PASSWORD}".encode()).decode().strip()
    assert vault_values.hide(f"auth: {once} {b64('harmless')}") == f"auth: (hidden) {b64('harmless')}"
    assert vault_values.hide(b64(json.dumps({"auth": once}))) == vault_values.hide(f"x/{once}") == "(hidden)"
    assert set(vault_values.hide(wrapped).split()) == {"(hidden)"}


def test_short_words_are_hidden_only_where_they_stand_alone():
    vault_values.add(["prod", "no", "true", "12345678", b64("decoded by the chart")])
    assert vault_values.hide("prod, production, no, true") == "(hidden), production, no, true"
    assert vault_values.hide("1.2345678e+07 decoded by the chart") == "(hidden) (hidden)"


def config_map(**data: str) -> dict:
    return {"kind": "ConfigMap", "metadata": {"name": "db"}, "data": data}


@pytest.mark.parametrize(
    "template", ["{}", "word " * 19 + "{}", "a: 1\nb:\n  password: {}\n", "trailing \n{}\n", "x={}\ny=1"]
)
def test_diff_hides_a_value_and_the_one_that_it_replaces(template):
    vault_values.add([PASSWORD])
    old, new = (
        config_map(config=template.format(password), level=level)
        for password, level in (("Previous1", "info"), (PASSWORD, "debug"))
    )
    diff = objects.redacted_diff(old, new)
    assert_hidden(diff)
    assert "Previous1" not in diff and "-  level: info" in diff and "+  level: debug" in diff
    assert_hidden(objects.redacted_diff(None, new) + objects.redacted_diff(new, None))


def test_diff_hides_the_lines_that_a_value_has_lost():
    vault_values.add(["Xq7-first\nWv5-third\n"])
    old, new = (config_map(keys=text) for text in ("Xq7-first\nZk9=\nWv5-third\n", "Xq7-first\nWv5-third\n"))
    assert_hidden(objects.redacted_diff(old, new))


@pytest.mark.parametrize(("old", "new"), [("", "a"), ("a", ""), ("a", "a"), ("abcdefghij", "aXcdefghjk")])
def test_diff_without_values_is_a_unified_diff(old, new):
    expected = list(difflib.unified_diff(list(old), list(new), lineterm="", n=2))[2:]
    assert vault_values.diff("\n".join(old), "\n".join(new)) == expected


def test_wrapped_and_cut_text_hides_values():
    vault_values.add([PASSWORD])
    console, cells = output.Console(file=io.StringIO(), width=20), table.Table("a", "b")
    cells.add_row(PASSWORD, Text(PASSWORD))
    console.print(PASSWORD, Text(PASSWORD), cells)
    progress.PlainReporter(console.file).step("cp1", PASSWORD)
    assert_hidden(console.file.getvalue())
    assert_hidden(report.clip("x " * (report.MOST_CHARACTERS // 2 - 5) + PASSWORD))


def test_json_stays_valid_and_a_kubeconfig_stays_usable(capsys):
    vault_values.add([PASSWORD, "name", "6443"])
    output.print_json({"name": [PASSWORD], "port": 6443})
    assert json.loads(capsys.readouterr().out) == {"name": ["(hidden)"], "port": 6443}
    output.echo_exactly("server: https://api:6443")
    assert capsys.readouterr().out == "server: https://api:6443\n"


def test_logs_and_support_bundles_hide_values(tmp_path):
    vault_values.add([PASSWORD])
    log = io.StringIO()
    ansible.log_event(log, events.parse(json.dumps({"event": "result", "output": {"msg": PASSWORD}})))
    (file := tmp_path / "converge.log").write_text(f"[ERROR]: {PASSWORD!r}\n")
    run_logs.hide_vault_values(file)
    for text in (log.getvalue(), file.read_text(), redaction.Scrubber([])(PASSWORD)):
        assert_hidden(text)


@pytest.mark.parametrize("style", [None, "'", '"'])
@pytest.mark.parametrize("embed", [str, json.dumps])
def test_value_that_yaml_has_folded_is_hidden(style, embed):
    """Helm's `toYaml` breaks long values at their spaces."""
    value = f"host={'db.' * 25}example password=Xq7 options={'o' * 80} key=Zk9"
    vault_values.add([value])
    text = embed(yaml.safe_dump({"database": {"dsn": value, "pool": "large"}}, default_style=style))
    shown = vault_values.hide(text)
    assert_hidden(shown)
    assert "large" in shown and shown.count("\n") == text.count("\n")
