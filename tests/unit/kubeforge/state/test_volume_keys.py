"""The keys of backups stay readable with the passphrase that the administrator knows."""

from pathlib import Path

import pytest

from kubeforge import errors
from kubeforge.config import schema
from kubeforge.config.backups import BackupSettings
from kubeforge.converge import backups
from kubeforge.state import encryption, volume_keys
from kubeforge.state import local as states


@pytest.fixture
def state(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> states.ClusterState:
    monkeypatch.setenv(encryption.PASSPHRASE_VARIABLE, "correct horse")
    new_state = states.ClusterState.for_inventory(tmp_path / "inventory.yml", "test")
    volume_keys.ensure(new_state)
    return new_state


def opened_key(state: states.ClusterState, passphrase: str) -> str:
    return encryption.decrypt(volume_keys.sealed_path(state).read_bytes(), passphrase).decode()


def test_mistyped_passphrase_is_rejected(state: states.ClusterState, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(encryption.PASSPHRASE_VARIABLE, "correct house")
    for step in (volume_keys.require_passphrase, volume_keys.ensure):
        with pytest.raises(errors.ConfigError, match="the passphrase is wrong"):
            step(state)
    assert [opened_key(state, "correct horse")] == volume_keys.read(state)


def test_passphrase_is_changed_by_deleting_the_encrypted_key(
    state: states.ClusterState, monkeypatch: pytest.MonkeyPatch
) -> None:
    key = opened_key(state, "correct horse")
    monkeypatch.setenv(encryption.PASSPHRASE_VARIABLE, "battery staple")
    volume_keys.sealed_path(state).unlink()
    volume_keys.ensure(state)
    assert [opened_key(state, "battery staple")] == volume_keys.read(state) == [key]


def test_deleted_key_is_recovered_from_its_encrypted_copy(state: states.ClusterState) -> None:
    keys = volume_keys.read(state)
    volume_keys.keys_path(state).unlink()
    volume_keys.ensure(state)
    assert volume_keys.read(state) == keys


def test_other_passphrase_for_the_keys_of_secrets_is_noticed(
    state: states.ClusterState, monkeypatch: pytest.MonkeyPatch
) -> None:
    settings = schema.ClusterSettings(name="test", backup=BackupSettings(schedule="1d"))
    states.write_atomic(state.encryption_config_file, "kind: EncryptionConfiguration")
    assert not backups.encrypt_keys(settings, state) and not backups.encrypt_keys(settings, state)
    monkeypatch.setenv(encryption.PASSPHRASE_VARIABLE, "correct house")
    assert backups.encrypt_keys(settings, state)
