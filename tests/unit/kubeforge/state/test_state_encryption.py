"""Encrypted files can be decrypted only with the passphrase, also by Ansible's own tool."""

import subprocess
import sysconfig
from pathlib import Path

import pytest

from kubeforge import errors
from kubeforge.state import encryption

_KEYS = b"\x00\xff keys \r\n" * 1000


def test_encrypted_file_decrypts_only_with_correct_passphrase() -> None:
    encrypted = encryption.encrypt(_KEYS, "correct horse")
    assert encryption.is_encrypted(encrypted) and b"keys" not in encrypted
    assert encryption.decrypt(encrypted, "correct horse") == _KEYS
    for wrong_passphrase in ("battery staple", ""):
        with pytest.raises(errors.StateError, match="passphrase") as caught:
            encryption.decrypt(encrypted, wrong_passphrase)
        assert "KUBEFORGE_PASSPHRASE_FILE" in caught.value.hint


def test_decrypting_non_vault_or_truncated_data_raises_error() -> None:
    with pytest.raises(errors.StateError, match="not encrypted"):
        encryption.decrypt(_KEYS, "correct horse")
    with pytest.raises(errors.StateError):
        encryption.decrypt(encryption.encrypt(_KEYS, "correct horse")[:200], "correct horse")


def test_ansible_vault_decrypts_encrypted_file(tmp_path: Path) -> None:
    (tmp_path / "keys.vault").write_bytes(encryption.encrypt(_KEYS, "correct horse"))
    (tmp_path / "passphrase").write_text("correct horse\n")
    executable = Path(sysconfig.get_path("scripts")) / "ansible-vault"
    subprocess.run(
        [executable, "decrypt", "--vault-password-file", "passphrase", "--output", "keys", "keys.vault"],
        cwd=tmp_path,
        check=True,
        capture_output=True,
    )
    assert (tmp_path / "keys").read_bytes() == _KEYS


def test_passphrase_is_read_from_environment_or_passphrase_file(tmp_path: Path) -> None:
    file = tmp_path / "passphrase"
    file.write_text("from the file\n")
    variables = {"KUBEFORGE_PASSPHRASE_FILE": str(file)}
    assert encryption.read_passphrase({}) == ""
    assert encryption.read_passphrase(variables) == "from the file"
    assert encryption.read_passphrase(variables | {"KUBEFORGE_PASSPHRASE": "direct"}) == "direct"
    file.write_text("\n")
    with pytest.raises(errors.StateError, match="is empty"):
        encryption.read_passphrase(variables)
    file.unlink()
    with pytest.raises(errors.StateError, match="No such file"):
        encryption.read_passphrase(variables)
