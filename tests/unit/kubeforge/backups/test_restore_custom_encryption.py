"""Restores backups that a user's own EncryptionConfiguration has encrypted."""

from pathlib import Path

import msgspec
import pytest
import yaml

from control_plane.apiserver.storage import sqlite_table
from control_plane.lib.datastore_files import entries, keys
from kubeforge.backups import check, restore_preparation
from kubeforge.inventory import load
from kubeforge.pki import encryption
from kubeforge.state.local import ClusterState
from tests.unit.kubeforge.backups.stored_objects import fake_ca_pem, live_node, root_ca, stored_entry

INVENTORY = load.load(Path(__file__).parents[4] / "inventories" / "local.yml")
NODE, LATER_NODE = (machine.name for machine in INVENTORY.cluster[:2])
MANAGED = encryption.render((encryption.generate_key("key1"),), "secretbox")
ROOT_CA = "/registry/configmaps/kube-system/kube-root-ca.crt"
SECRET = "/registry/secrets/default/password"
API_SERVER_LEASE = "/registry/leases/kube-system/apiserver-abc"


def custom_keys(*resources):
    document = yaml.safe_load(encryption.render((encryption.generate_key("custom"),), "aescbc"))
    document["resources"][0]["resources"] = list(resources)
    return keys.Keys(yaml.safe_dump(document))


CUSTOM = custom_keys("secrets", "configmaps", "services", "leases", "minions")


def kms_encrypt(key, value):
    return b"k8s:enc:kms:v2:vault:" + bytes(len(value))


def backup(directory, encrypt=CUSTOM.encrypt, ca="new", cluster_ip="10.96.0.1"):
    table = sqlite_table.Table(directory / "state.db")
    for key, value in (
        root_ca(ca),
        stored_entry(
            "configmaps/kube-system/kubeadm-config", data={"ClusterConfiguration": "clusterName: shop"}
        ),
        stored_entry("secrets/default/password", data={"a": "Yg=="}),
        stored_entry("services/specs/default/kubernetes", spec={"clusterIP": cluster_ip}),
        stored_entry("leases/kube-system/apiserver-abc", spec={"renewTime": "2026-12-01T03:00:00.000000Z"}),
        stored_entry(f"minions/{NODE}", spec={}),
    ):
        table.create(key, encrypt(key, value), 0)
    table.commit()
    table.close()
    return directory / "state.db"


def adapt(file, custom=True, **options):
    state = ClusterState(file.parent / "state")
    state.pki_dir.mkdir(parents=True)
    (state.pki_dir / "ca.crt").write_text(fake_ca_pem("new"))
    state.encryption_config_file.write_text(MANAGED)
    flags = {"kube-apiserver": {"encryption-provider-config": "/etc/keys.yaml"}} if custom else {}
    settings = msgspec.structs.replace(INVENTORY.settings, datastore="sqlite", component_flags=flags)
    inventory = msgspec.structs.replace(INVENTORY, settings=settings)
    live = {NODE: live_node(NODE, "10.244.0.0/24"), LATER_NODE: live_node(LATER_NODE, "10.244.1.0/24")}
    with restore_preparation.open_backup(file) as contents:
        return restore_preparation.plan_adaptation(contents, inventory, state, live=live, **options)


@pytest.mark.parametrize("encrypt", [CUSTOM.encrypt, kms_encrypt])
def test_objects_that_only_the_api_server_can_decrypt_are_restored_unchanged(tmp_path, encrypt):
    result = adapt(backup(tmp_path, encrypt))
    assert result.changes == {API_SERVER_LEASE: None}
    assert "configmaps, nodes, secrets, services" in " ".join(result.notes)
    assert "treated as this cluster's" in " ".join(result.notes)


def test_restore_keeps_custom_encryption_key_of_modified_objects(tmp_path):
    result = adapt(backup(tmp_path, ca="old"), given=CUSTOM)
    assert result.foreign and SECRET not in result.changes
    written = {key: value for key, value in result.changes.items() if value}
    assert set(written) == {ROOT_CA, f"/registry/minions/{NODE}", f"/registry/minions/{LATER_NODE}"}
    assert all(value.startswith(b"k8s:enc:aescbc:v1:custom:") for value in written.values())
    assert entries.decode(CUSTOM.decrypt(ROOT_CA, written[ROOT_CA]))["data"] == {"ca.crt": fake_ca_pem("new")}


def test_restore_does_not_reencrypt_secrets_with_key_unused_by_apiserver(tmp_path):
    secrets_keys = custom_keys("secrets")
    assert SECRET not in adapt(backup(tmp_path, secrets_keys.encrypt), given=secrets_keys).changes


def test_restore_into_managed_keys_cluster_reencrypts_all_objects(tmp_path):
    result = adapt(backup(tmp_path, ca="old"), custom=False, given=CUSTOM)
    assert result.foreign and len(result.changes) == 7
    assert all(keys.Keys(MANAGED).decrypt(key, value) for key, value in result.changes.items() if value)


def test_restore_into_managed_keys_cluster_requires_custom_keys(tmp_path):
    with pytest.raises(restore_preparation.InvalidBackup, match="lacks their keys"):
        adapt(backup(tmp_path), custom=False)


def test_restore_checks_service_cidr_of_encrypted_services(tmp_path):
    with pytest.raises(restore_preparation.InvalidBackup, match=r"10\.32\.0\.1"):
        adapt(backup(tmp_path, cluster_ip="10.32.0.1"), given=CUSTOM)


def test_without_unreadable_flag_is_reported_as_having_no_effect(tmp_path):
    result = adapt(backup(tmp_path, custom_keys("secrets").encrypt), without_unreadable=True)
    assert SECRET not in result.changes
    assert "--without-unreadable has no effect" in " ".join(result.notes)


@pytest.mark.parametrize(("resource", "shown"), [("leases", "cluster shop"), ("configmaps", "2026-12-01")])
def test_backup_summary_shows_unencrypted_resources(tmp_path, resource, shown):
    with restore_preparation.open_backup(backup(tmp_path, custom_keys(resource).encrypt)) as contents:
        assert shown in next(check.describe_backup(contents))
