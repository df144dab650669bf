"""Files as users save them give the same result as a clean file, or an error that names the cause."""

from pathlib import Path

import pytest

from kubeforge import errors, vault_values
from kubeforge.inventory import load, model, yaml_reader
from kubeforge.state import encryption

YAML = """\
# Zürich
all:
  vars:
    ansible_user: ana
    kubeforge: {name: "prod", api: {port: 8443}}
  children:
    control_plane:
      hosts:
        cp1: {ansible_host: 192.0.2.1, note: 'a b'}
"""
INI = """\
# Zürich
[control_plane]
cp1 ansible_host=192.0.2.1 note="a b"
[all:vars]
ansible_user=ana
kubeforge={"name": "prod", "api": {"port": 8443}}
"""


@pytest.mark.parametrize(
    ("name", "content", "encoding"),
    [("i.yml", YAML, "utf-8-sig"), ("i.yml", YAML, "utf-16"), ("i", YAML, "utf-16"), ("i", INI, "utf-8-sig")],
    ids=["yaml", "yaml-from-powershell", "yaml-without-extension", "ini"],
)
def test_inventory_saved_on_windows_is_read_alike(
    tmp_path: Path, name: str, content: str, encoding: str
) -> None:
    file = tmp_path / name
    file.write_text(content)
    clean = load.load(file)
    assert (clean.settings.name, clean.settings.api.port, clean.machines[0].ssh_user) == ("prod", 8443, "ana")
    file.write_text(content, encoding, newline="\r\n")
    assert load.load(file) == clean


@pytest.mark.parametrize("value", ["“quoted”", "room\u00a0#4", "Attention\u00a0:\u00a0‘x’", "a\u200db\u00a0"])
def test_values_keep_typographic_quotes_and_spaces(tmp_path: Path, value: str) -> None:
    (tmp_path / "i.yml").write_text(YAML.replace("ansible_user: ana", f"motd: {value}"))
    assert yaml_reader.read(tmp_path / "i.yml").value["all"]["vars"]["motd"] == value
    assert load.load(tmp_path / "i.yml").machines[0].variables["motd"] == value


def test_ini_values_keep_typographic_quotes_and_spaces(tmp_path: Path) -> None:
    (tmp_path / "i").write_text(INI.replace('note="a b"', "note=“quoted”") + "motd=a\u00a0b\n")
    variables = load.load(tmp_path / "i").machines[0].variables
    assert (variables["note"], variables["motd"]) == ("“quoted”", "a\u00a0b")


def test_quoted_and_block_scalars_may_contain_any_space(tmp_path: Path) -> None:
    (tmp_path / "a.yml").write_text('"\u00a0a": |\n  \u00a0b:\u00a0c\n# \u00a0\nd:\n  - "\u00a0"\n')
    assert yaml_reader.read(tmp_path / "a.yml").value == {"\u00a0a": "\u00a0b:\u00a0c\n", "d": ["\u00a0"]}


@pytest.mark.parametrize(
    ("content", "expected"),
    [
        ("kubeforge:\n\u00a0\u00a0name: prod\n".encode(), "2: U+00A0 (no-break space)"),
        ("kubeforge:\n  name:\u00a0prod\n".encode(), "2: U+00A0 (no-break space)"),
        ("a: b\nc:\u00a0d\ne: f\n".encode(), "3: not valid YAML: "),
        ("a: {b: c,\u00a0d: e}\n".encode(), "1: U+00A0 (no-break space)"),
        ("a: b\n  \u00a0\nc: d\n".encode(), "2: U+00A0 (no-break space)"),
        ("a:\n  -\u00a0b\n".encode(), "2: U+00A0 (no-break space)"),
        ("a: b\n\ufeffansible_user: ana\n".encode(), "2: U+FEFF (zero width no-break space)"),
        ("ansible_user\u200b: ana\n".encode(), "1: U+200B (zero width space)"),
        ("“ansible_user”: ana\n".encode(), "1: U+201C (left double quotation mark)"),
        ("a: b\n# Zürich\n".encode("cp1252"), "2: not UTF-8: the byte 0xfc"),
        ("a: b\n".encode("utf-16-le"), "1: not UTF-8 text"),
    ],
)
def test_variables_that_would_be_misread_are_reported_with_file_line_and_cause(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, content: bytes, expected: str
) -> None:
    monkeypatch.chdir(tmp_path)
    Path("i.yml").write_text(YAML)
    Path("group_vars").mkdir()
    Path("group_vars/all.yml").write_bytes(content)
    with pytest.raises(errors.ConfigError) as raised:
        load.load(Path("i.yml"))
    assert raised.value.message.startswith(f"group_vars/all.yml:{expected}")
    assert "UTF-8" in expected or "U+" in raised.value.message


@pytest.mark.parametrize(
    ("content", "expected"),
    [
        (INI.encode("utf-16"), "i:1: not UTF-8: the byte 0xff"),
        (INI.replace(" ansible_host", "\u00a0ansible_host").encode(), "i:3: U+00A0 (no-break space)"),
        (INI.replace(" note", "\u00a0note").encode(), "i:3: U+00A0 (no-break space)"),
        (INI.replace("ansible_user", "\u200bansible_user").encode(), "i:5: U+200B (zero width space)"),
        (INI.replace("=ana", "=ana\u200b").encode(), "contains U+200B (zero width space)"),
        (INI.replace("=ana", "=“ana”").encode(), "contains U+201C (left double quotation mark)"),
    ],
    ids=["utf-16", "after-host", "between-variables", "before-name", "invisible-in-user", "quoted-user"],
)
def test_ini_that_would_be_misread_is_reported(tmp_path: Path, content: bytes, expected: str) -> None:
    (tmp_path / "i").write_bytes(content)
    with pytest.raises(errors.ConfigError) as raised:
        load.load(tmp_path / "i")
    assert expected in raised.value.message


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_vault_saved_on_windows_is_decrypted(tmp_path: Path, encoding: str) -> None:
    (tmp_path / "i.yml").write_text(YAML)
    (tmp_path / "password").write_text("a long password")
    (tmp_path / "group_vars").mkdir()
    vault = encryption.encrypt("motd: kept in a vault".encode(encoding), "a long password")
    (tmp_path / "group_vars/all.yml").write_text(vault.decode(), encoding)
    sources = model.Sources(
        paths=(str(tmp_path / "i.yml"),), vault_password_files=(str(tmp_path / "password"),)
    )
    assert load.load(sources).machines[0].variables["motd"] == "kept in a vault"
    assert "kept in a vault" not in vault_values.hide("kept in a vault")


@pytest.mark.parametrize(
    ("content", "expected"),
    [
        pytest.param(
            "# Zurich\nall: {vars: {ort: Zürich}}\n".encode("cp1252"),
            "i.yml:2: not UTF-8: the byte 0xfc",
            id="latin",
        ),
        pytest.param(
            b"all:\n  vars:\n\t  a: b\n", "i.yml:3: not valid YAML: the line is indented with a tab", id="tab"
        ),
        pytest.param(
            b"```yaml\nall: {}\n```\n",
            "i.yml:1: not valid YAML: '```yaml' cannot start a key or value",
            id="fence",
        ),
        pytest.param(
            b"all:\n  vars:\n    *.home.arpa: 192.0.2.7\n",
            "i.yml:3: not valid YAML: '*.home.arpa' starts with *; put it in quotes",
            id="wildcard-key",
        ),
        pytest.param(
            b"all: {vars: {port: *:10264, b: c}}\n",
            "i.yml:1: not valid YAML: '*:10264' starts with *; put it in quotes",
            id="wildcard-value",
        ),
        pytest.param(b"PK\x03\x04\x00\x00\x00\x00", "i.yml:1: not UTF-8 text", id="binary"),
    ],
)
def test_invalid_inventory_text_is_reported_with_line_number(
    tmp_path: Path, content: bytes, expected: str
) -> None:
    file = tmp_path / "i.yml"
    file.write_bytes(content)
    for reader in (yaml_reader.read, yaml_reader.read_all_documents, load.load):
        with pytest.raises(errors.ConfigError) as raised:
            reader(file)
        assert expected in raised.value.message


def test_inline_comment_after_ini_value_is_reported(tmp_path: Path) -> None:
    file = tmp_path / "i"
    file.write_text(
        "[control_plane]\ncp1 ansible_host=192.0.2.1 ansible_port=ssh\n[all:vars]\nansible_user=ana # me\n"
    )
    with pytest.raises(errors.ConfigError) as raised:
        load.load(file)
    user, port = raised.value.problems
    assert f"{file}:4: " in user and "cannot be followed by a comment" in user
    assert f"{file}:2: " in port and "'ssh' is not a port number" in port
