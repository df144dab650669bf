"""An option that has no effect is never ignored silently.

It gets a warning if the command still does its job, as in earlier releases, and is otherwise rejected.
"""

from pathlib import Path

import pytest
from ansible.parsing import vault

from kubeforge.cli import main


@pytest.fixture(autouse=True)
def empty_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))


@pytest.mark.parametrize(
    "command",
    [
        "backup --list --fetch",
        "backup --verify --list a.tar",
        "dashboard --kubeconfig a -i b",
    ],
)
def test_option_without_effect_is_a_usage_error(command: str) -> None:
    assert main.run(command.split()) == 64


@pytest.mark.parametrize(
    ("command", "warning", "code"),
    [
        ("adopt --plan --yes -i missing", "--yes has no effect with --plan", 3),
        ("adopt --plan --accept-destructive -i missing", "--accept-destructive has no effect with --plan", 3),
        ("adopt --undo --accept-destructive -i missing", "--accept-destructive has no effect with --undo", 3),
        ("adopt --finish --skip-rehearsal -i missing", "--skip-rehearsal has no effect with --finish", 3),
        ("backup --fetch backups -i missing", "backups is ignored", 3),
        ("backup --list backups -i missing", "backups is ignored", 3),
        ("dev --stop --port 1 --data x", "--data has no effect with --stop", 10),
        ("dev --stop --port 1 --background", "--background has no effect with --stop", 10),
        ("dev --nodes-file missing --nodes 3", "--nodes has no effect with --nodes-file", 10),
        (
            "dev --nodes-file missing --output json",
            "--output has no effect without --check or --background",
            10,
        ),
        ("init -J", "the vault options have no effect without --from", 0),
    ],
)
def test_command_warns_and_continues(command: str, warning: str, code: int, capsys) -> None:
    assert main.run(command.split()) == code
    assert f"warning: {warning}" in capsys.readouterr().err


def test_init_has_the_vault_option_that_it_suggests(capsys, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("ANSIBLE_VAULT_PASSWORD_FILE", raising=False)
    Path("password").write_text("s3cret")
    Path("hosts.ini").write_text("[server]\n10.0.0.11\n")
    Path("group_vars").mkdir()
    secret = vault.VaultSecret(b"s3cret")
    Path("group_vars/all.yml").write_bytes(vault.VaultLib().encrypt("ansible_user: deploy\n", secret))
    command = ["init", "--from", "k3s-ansible", "hosts.ini"]
    assert main.run(command) == 3
    assert "--vault-password-file" in capsys.readouterr().err
    assert main.run([*command, "--vault-password-file", "password"]) == 0
    assert "ansible_user: deploy" in Path("inventory.yml").read_text()
