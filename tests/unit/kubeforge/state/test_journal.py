"""The journal finds unfinished work, and decides which command waits for which work."""

import pytest

from kubeforge import errors
from kubeforge.pki import encryption, rotation
from kubeforge.remote_state import archive
from kubeforge.state import journal
from kubeforge.state import local as states

MIGRATION = """{"changes": [{"kind": "service_cidr", "old": {"service_cidr": "10.96.0.0/12"},
"new": {"service_cidr": "10.97.0.0/16"}, "is_half_moved": false}], "step": "move"}"""
ADOPTION = '{"direction":"adopt","touched":true,"started":[],"done":[],"proxy":{},"etcd_directories":{}}'
ROLLOUT = (
    "The rollback to 0.5.0 was interrupted or is still running (done: w1; remaining: cp1). "
    "Continue it with: kubeforge rollback"
)
ROLLOUT_ENTRY = '{"kind": "rollout", "subject": "the rollback", "command": "kubeforge rollback"}'
ALL_KEYS = ("ca-next.pem", "etcd/ca-next.pem", "front-proxy-ca-next.pem", "sa-old.key")
TWO_KEYS = encryption.write([encryption.generate_key(), encryption.generate_key("key2")])


@pytest.fixture
def state(tmp_path):
    state = states.ClusterState(tmp_path)
    states.write_atomic(state.pki_dir / encryption.KEY_PATH, encryption.write([encryption.generate_key()]))
    return state


def write(state, files):
    for name, text in files.items():
        states.write_atomic(state.root / name, text)


@pytest.mark.parametrize(
    ("files", "commands"),
    [
        ({}, []),
        ({"migration.json": MIGRATION}, ["up"]),
        ({"adoption.json": ADOPTION}, ["adopt"]),
        ({"files/_journal/rollout.json": ROLLOUT_ENTRY}, ["rollback"]),
        ({"pki/ca-next.pem": ""}, ["rotate ca"]),
        ({"pki/etcd/ca-removed.pem": ""}, ["rotate etcd-ca"]),
        ({"pki/forgetting": "front-proxy-ca"}, ["rotate front-proxy-ca"]),
        ({"pki/encryption-next-name": "key-1"}, ["rotate encryption"]),
        ({"pki/sa-next.key": "", "pki/ca-next.pem": ""}, ["rotate ca", "rotate service-accounts"]),
        ({f"pki/{name}": "" for name in ALL_KEYS}, ["rotate all"]),
        ({"pki/forgetting": "all", "pki/ca-removed.pem": ""}, ["rotate all"]),
    ],
)
def test_unfinished_work_is_found(state, files, commands):
    write(state, files)
    assert [entry.command.removeprefix("kubeforge ") for entry in journal.read(state)] == commands


def test_several_encryption_keys_are_a_rotation_only_if_one_has_begun(state):
    write(state, {"pki/encryption.key": TWO_KEYS})
    assert journal.has_old_encryption_keys(state) and journal.read(state) == ()
    keys = rotation.EncryptionKeyRotation(state)
    keys.begin_rotation()
    assert journal.rotation_targets(state) == ["encryption"]
    keys.remove_old_key()
    assert not journal.has_old_encryption_keys(state) and journal.read(state) == ()


@pytest.mark.parametrize("command", ["up", "plan", "rollback", "rotate", "remove", "restore"])
def test_unfinished_rollout_of_release_0_6_is_refused_by_name(state, command):
    write(state, {"unfinished-rollout": ROLLOUT})
    with pytest.raises(errors.StateError, match=r"KubeForge 0\.6 or earlier") as refused:
        journal.require_allowed(state, command)
    assert ROLLOUT in refused.value.message and "with 0.7.0" in refused.value.hint
    assert "KubeForge 0.6 or earlier" in str(*journal.read(state))
    journal.require_allowed(state, "backup")


def test_rollout_within_a_rotation_is_continued_by_the_rotation(state):
    write(state, {"pki/ca-next.pem": ""})
    journal.record_unfinished_rollout(state, "the change", journal.UP, [], ["w1"])
    assert [entry.kind for entry in journal.read(state)] == [journal.ROTATION]


def test_entries_are_archived_and_cannot_make_the_copies_diverge(state):
    before = archive.read_files(state, sealed=False)
    journal.record_removal(state, ["w1"])
    after = archive.read_files(state, sealed=False)
    assert after.keys() - before.keys() == {"files/_journal/removal.json"}
    assert archive.irreplaceable_files(after) == archive.irreplaceable_files(before)


def test_rollout_is_published_at_its_start_and_end_but_not_for_each_wave(state):
    published = []
    state.publish = lambda: published.append(len(journal.read(state)))
    names = ["w1", "w2", "w3"]
    for count in range(len(names)):
        journal.record_unfinished_rollout(state, "the change", journal.UP, names[:count], names[count:])
    for _ in range(2):
        journal.clear_unfinished_rollout(state)
    assert published == [1, 0]


@pytest.mark.parametrize(
    ("files", "refused"),
    [
        ({"migration.json": MIGRATION}, {"rotate", "rollback", "doctor"}),
        ({"adoption.json": ADOPTION}, {"up", "rotate", "rollback", "restore", "remove"}),
        ({"files/_journal/rollout.json": ROLLOUT_ENTRY}, {journal.NEW_ROTATION}),
        ({"pki/ca-next.pem": ""}, set()),
    ],
)
def test_commands_wait_only_for_work_that_they_would_harm(state, files, refused):
    write(state, files)
    for command in {
        "up",
        "rotate",
        "rollback",
        "restore",
        "remove",
        "doctor",
        "backup",
        journal.NEW_ROTATION,
    }:
        if command in refused:
            with pytest.raises(errors.StateError, match="is not finished"):
                journal.require_allowed(state, command)
        else:
            journal.require_allowed(state, command)


def test_work_goes_on_if_the_state_cannot_be_published(state):
    def fail():
        raise errors.StateError("no passphrase is set")

    state.publish = fail
    journal.record_removal(state, ["w1"])
    assert journal.removing(state) == ("w1",)
    assert journal.share(state) == ["no passphrase is set; share it later with: kubeforge state push"]
