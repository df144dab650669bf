"""Files as users save them give the same result as a clean file, or an error that names the cause."""

from collections.abc import Callable
from pathlib import Path

import pytest

from kubeforge import errors
from kubeforge.inventory import load, text, yaml_reader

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
SAVED: dict[str, Callable[[str], bytes]] = {
    "byte-order-mark": lambda content: content.encode("utf-8-sig"),
    "powershell": lambda content: content.replace("\n", "\r\n").encode("utf-16"),
    "utf-16-without-a-mark": lambda content: content.encode("utf-16-be"),
    "windows-comment": lambda content: content.encode("cp1252"),
    "line-ends": lambda content: content.replace("\n", "\r\n").encode(),
    "no-break-spaces": lambda content: (
        content.replace("  ", "\u00a0 ").replace(" ansible_host", "\u00a0ansible_host").encode()
    ),
    "word-processor": lambda content: (
        content.replace('"prod"', "“prod”").replace("ana\n", "ana\u200b \n").encode()
    ),
}


@pytest.mark.parametrize(("name", "content"), [("i.yml", YAML), ("i", INI)], ids=["yaml", "ini"])
def test_inventory_is_independent_of_encoding_and_line_ends(tmp_path: Path, name: str, content: str) -> None:
    file = tmp_path / name
    file.write_text(content)
    clean = load.load(file)
    assert (clean.settings.name, clean.settings.api.port, clean.machines[0].ssh_user) == ("prod", 8443, "ana")
    for save in SAVED.values():
        if name == "i" and save is SAVED["word-processor"]:
            continue  # its quotes are Python's there
        file.write_bytes(save(content))
        assert load.load(file) == clean


def test_inventory_text_cleanup_preserves_quoted_values_and_block_scalars() -> None:
    unchanged = "a: 'x “y”\u00a0'\nb: |\n  “z”\u00a0\n  - c:\u00a0d\ne: f\u00a0g\n"
    assert text.clean_yaml(unchanged) == unchanged
    assert text.clean_yaml("“a”:\u00a0‘b’\n\u00a0\n") == "\"a\": 'b'\n \n"
    assert text.clean_ini("a\u00a0b=“c d” e='\u00a0'") == "a b=\"c d\" e='\u00a0'"


@pytest.mark.parametrize(
    ("content", "expected"),
    [
        pytest.param(
            "# Zürich\nall: {vars: {ort: Zürich}}\n".encode("cp1252"),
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
        pytest.param(b"PK\x03\x04\x00\x00\x00\x00", "i.yml: not a text file", id="binary"),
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
