"""What a backup file contains, and what another cluster restores from it."""

import base64
import ipaddress
from pathlib import Path
from typing import Any

import msgspec
import pytest

from control_plane.api import node_storage
from control_plane.api.node_credentials import Revocation
from control_plane.apiserver.storage import sqlite_table
from control_plane.lib.datastore_files import archive, entries, keys
from kubeforge.backups import locations, restored_objects
from kubeforge.pki import encryption
from tests.unit.kubeforge.backups.stored_objects import fake_ca_pem, live_node, root_ca, stored_entry


def target_cluster(text: str = "", **changes: Any) -> restored_objects.Cluster:
    target = restored_objects.Cluster(
        authority=fake_ca_pem("new"),
        nodes=frozenset({"w1"}),
        pod_cidr=ipaddress.IPv4Network("10.244.0.0/16"),
        service_cidr=ipaddress.IPv4Network("10.96.0.0/12"),
        keys=keys.Keys(text),
    )
    return msgspec.structs.replace(target, **changes)


NONE = keys.Keys("")


def changed_object(adaptation: restored_objects.Adaptation, path: str) -> Any:
    value = adaptation.changes[f"/registry/{path}"]
    return None if value is None else entries.decode(value)


@pytest.mark.parametrize("ca", ["new", "old"])
@pytest.mark.parametrize("has_record", [False, True])
def test_restore_gives_no_node_its_former_access(ca: str, has_record: bool) -> None:
    record, machines = (f"configmaps/kube-system/kubeforge-{name}" for name in ("revocations", "machines"))
    token = "secrets/kube-system/bootstrap-token-abcdef"
    labels = {"app.kubernetes.io/managed-by": "kubeforge"}
    saved = {"w2": "replaced 1970-01-01T00:00:01Z", "w3": "removed 1970-01-01T00:00:01Z"}
    data = [
        root_ca(ca),
        stored_entry(machines, data={"api": "[]"}),
        stored_entry(token, metadata={"labels": labels}, type="bootstrap.kubernetes.io/token"),
        *([stored_entry(record, data=saved)] if has_record else []),
    ]
    target = target_cluster(revocations={"w2": Revocation(2, True)}, gateways=["w1"])
    adaptation = restored_objects.adapt_backup(data, target, NONE)
    kept = saved if has_record and ca == "new" else {}
    assert changed_object(adaptation, record)["data"] == kept | {"w2": "removed 1970-01-01T00:00:02Z"}
    assert changed_object(adaptation, machines)["data"] == {"api": "[]", "gateways": '["w1"]'}
    assert changed_object(adaptation, token) is None


def test_restore_to_same_cluster_changes_only_removed_machines() -> None:
    data = [
        root_ca("new"),
        stored_entry("minions/w1", spec={"providerID": "here"}),
        stored_entry("minions/gone", spec={}),
        stored_entry("pods/default/left", spec={"nodeName": "gone"}),
        stored_entry("pods/default/stays", spec={"nodeName": "w1"}),
        stored_entry("pods/default/waits", spec={}),
        stored_entry("leases/default/leader", spec={}),
        stored_entry("leases/kube-system/apiserver-abc", spec={}),
    ]
    adaptation = restored_objects.adapt_backup(data, target_cluster(), NONE)
    assert not adaptation.foreign
    assert adaptation.changes == {
        "/registry/minions/gone": None,
        "/registry/pods/default/left": None,
        "/registry/leases/kube-system/apiserver-abc": None,
    }


def test_restore_to_new_cluster_replaces_old_ca_everywhere() -> None:
    old = base64.b64encode(fake_ca_pem("old").encode()).decode()
    third_party_ca = base64.b64encode(fake_ca_pem("of cert-manager").encode()).decode()
    hook = "validatingwebhookconfigurations/hook"
    data = [
        root_ca("old"),
        stored_entry("configmaps/web/kube-root-ca.crt", data={"ca.crt": fake_ca_pem("old")}),
        stored_entry("configmaps/web/settings", data={"a": "b"}),
        stored_entry(
            hook,
            webhooks=[{"clientConfig": {"caBundle": old}}, {"clientConfig": {"caBundle": third_party_ca}}],
        ),
        stored_entry("apiregistration.k8s.io/apiservices/v1.example.com", spec={"caBundle": third_party_ca}),
    ]
    adaptation = restored_objects.adapt_backup(data, target_cluster(), NONE)
    assert adaptation.foreign
    assert changed_object(adaptation, "configmaps/web/kube-root-ca.crt")["data"] == {
        "ca.crt": fake_ca_pem("new")
    }
    first, second = (
        webhook["clientConfig"]["caBundle"] for webhook in changed_object(adaptation, hook)["webhooks"]
    )
    bundle = restored_objects.split_certificates(base64.b64decode(first).decode())
    assert [restored_objects.split_certificates(fake_ca_pem(name))[0] for name in ("new", "old")] == list(
        bundle
    )
    assert second == third_party_ca
    assert len(adaptation.changes) == 3


def test_restore_to_new_cluster_leaves_other_fields_named_ca_bundle_alone() -> None:
    """cert-manager's CRDs have such a property."""
    old = base64.b64encode(fake_ca_pem("old").encode()).decode()
    schema = {"properties": {"caBundle": {"type": "string"}}, "default": {"caBundle": "x"}}
    versions = [{"name": "v1", "schema": {"openAPIV3Schema": schema}}]
    key = "apiextensions.k8s.io/customresourcedefinitions/issuers.cert-manager.io"
    spec = {"versions": versions, "conversion": {"webhook": {"clientConfig": {"caBundle": old}}}}
    data = [root_ca("old"), stored_entry(key, spec=spec)]
    restored = changed_object(restored_objects.adapt_backup(data, target_cluster(), NONE), key)["spec"]
    assert restored["versions"] == versions
    assert restored["conversion"]["webhook"]["clientConfig"]["caBundle"] != old


def test_restore_drops_old_node_state_and_keeps_user_settings() -> None:
    taints = [{"key": "node.kubernetes.io/unreachable"}, {"key": "gpu"}]
    node = {
        "metadata": {"name": "w1", "labels": {"disk": "fast"}},
        "spec": {"podCIDR": "10.200.1.0/24", "podCIDRs": ["10.200.1.0/24"], "taints": taints},
        "status": {"conditions": [{"type": "Ready", "status": "True"}]},
    }
    data = [
        root_ca("old"),
        stored_entry("minions/w1", **node),
        stored_entry("leases/default/leader", spec={}),
    ]
    adaptation = restored_objects.adapt_backup(data, target_cluster(), NONE)
    assert changed_object(adaptation, "minions/w1") == {
        "metadata": node["metadata"],
        "spec": {"taints": [{"key": "gpu"}]},
        "status": {},
    }
    assert "/registry/leases/default/leader" not in adaptation.changes


def test_restore_drops_only_leases_of_old_cluster_components() -> None:
    dropped = ("kube-node-lease/w1", "kube-system/kube-scheduler", "kube-system/apiserver-abc")
    paths = (*dropped, "shop/migration-lock", "kube-system/cert-manager-controller")
    adaptation = restored_objects.adapt_backup(
        [root_ca("old"), *(stored_entry(f"leases/{path}") for path in paths)], target_cluster(), NONE
    )
    assert {key for key in adaptation.changes if "leases" in key} == {
        f"/registry/leases/{path}" for path in dropped
    }


OLD_NODE: dict[str, Any] = {
    "metadata": {
        "name": "w1",
        "labels": {"disk": "fast", "zone": "old", "node-role.kubernetes.io/control-plane": ""},
    },
    "spec": {
        "podCIDR": "10.244.3.0/24",
        "podCIDRs": ["10.244.3.0/24"],
        "unschedulable": True,
        "taints": [
            {"key": "node-role.kubernetes.io/control-plane", "effect": "NoSchedule"},
            {"key": "dedicated", "value": "batch", "effect": "NoSchedule"},
        ],
    },
}


def test_restore_keeps_pod_cidr_and_taints_of_new_node_with_old_name() -> None:
    live = live_node("w1", "10.244.0.0/24")
    adaptation = restored_objects.adapt_backup(
        [root_ca("old"), stored_entry("minions/w1", **OLD_NODE)], target_cluster(live={"w1": live}), NONE
    )
    node = changed_object(adaptation, "minions/w1")
    assert node["spec"] == live["spec"]
    assert node["metadata"]["labels"] == {"disk": "fast", "zone": "new"}
    assert "kubectl taint node w1 dedicated=batch:NoSchedule" in adaptation.notes[0]
    assert "cordoned" in adaptation.notes[1]


def test_restore_without_api_uses_inventory_taints_for_new_node() -> None:
    target = target_cluster(taints={"w1": [{"key": "gpu", "effect": "NoSchedule"}]})
    adaptation = restored_objects.adapt_backup(
        [root_ca("old"), stored_entry("minions/w1", **OLD_NODE)], target, NONE
    )
    assert changed_object(adaptation, "minions/w1")["spec"]["taints"] == [
        {"key": "gpu", "effect": "NoSchedule"}
    ]


def test_machines_that_joined_after_the_backup_keep_their_pod_cidrs() -> None:
    live = {"w1": live_node("w1", "10.244.0.0/24"), "w2": live_node("w2", "10.244.3.0/24")}
    target = target_cluster(nodes=frozenset(live), live=live)
    adaptation = restored_objects.adapt_backup(
        [root_ca("new"), stored_entry("minions/w1", **OLD_NODE)], target, NONE
    )
    assert changed_object(adaptation, "minions/w1")["spec"] == OLD_NODE["spec"] | live["w1"]["spec"]
    added = changed_object(adaptation, "minions/w2")
    assert added["spec"] == live["w2"]["spec"] and "resourceVersion" not in added["metadata"]


@pytest.mark.parametrize("provider", encryption.PROVIDERS)
def test_restore_reencrypts_secrets_with_new_clusters_key(provider: str) -> None:
    old = keys.Keys(encryption.render((encryption.generate_key("key1"),), provider))
    new_text = encryption.render((encryption.generate_key("key1"),), "secretbox")
    new = keys.Keys(new_text)
    secret, token = "secrets/default/password", "secrets/default/token"
    plaintexts = dict(
        [
            stored_entry(secret, data={"a": "b"}),
            stored_entry(
                token, type="kubernetes.io/service-account-token", data={"token": "x", "namespace": "y"}
            ),
        ]
    )
    data = [root_ca("old"), *((key, old.encrypt(key, value)) for key, value in plaintexts.items())]
    adaptation = restored_objects.adapt_backup(data, target_cluster(new_text), old)
    decrypted = {
        key: new.decrypt(key, value or b"") for key, value in adaptation.changes.items() if "secrets" in key
    }
    assert decrypted[f"/registry/{secret}"] == plaintexts[f"/registry/{secret}"]
    assert entries.decode(decrypted[f"/registry/{token}"] or b"")["data"] == {"namespace": "y"}
    assert restored_objects.adapt_backup(data, target_cluster(new_text), NONE).unreadable == tuple(
        f"/registry/{path}" for path in (secret, token)
    )


def test_restore_rejects_services_outside_service_cidr() -> None:
    data = [
        root_ca("old"),
        stored_entry("services/specs/default/kubernetes", spec={"clusterIP": "10.32.0.1"}),
    ]
    (problem,) = restored_objects.adapt_backup(data, target_cluster(), NONE).problems
    assert "10.32.0.1" in problem and "10.96.0.0/12" in problem


def write_sqlite_datastore(path: Path) -> Path:
    table = sqlite_table.Table(path)
    for number in range(3):
        table.create(f"/registry/configmaps/default/{number}", b'{"a":1}\n', 0)
    table.delete("/registry/configmaps/default/1", table.revision - 1)
    table.commit()
    table.close()
    return path


def test_backup_archive_round_trips_and_tampered_one_is_rejected(tmp_path: Path) -> None:
    data, file = write_sqlite_datastore(tmp_path / "state.db"), tmp_path / "backup.tar"
    archive.write(file, archive.Manifest(cluster="one"), data, b"sealed")
    with archive.open_backup(file) as backup, entries.open_datastore(backup.data) as stored:
        assert backup.manifest is not None and backup.manifest.store == "sqlite"
        assert (backup.manifest.cluster, backup.keys) == ("one", b"sealed")
        assert [key[-1] for key, _ in stored] == [key[-1] for key, _ in stored] == ["0", "2"]
    assert not backup.data.exists()
    assert file.stat().st_mode & 0o777 == 0o600
    assert {path.name for path in tmp_path.iterdir()} == {"state.db", "backup.tar"}
    content = bytearray(file.read_bytes())
    content[content.index(b'{"a":1}')] = 0
    file.write_bytes(content)
    with pytest.raises(entries.Damaged, match="checksum"), archive.open_backup(file):
        pass
    file.write_bytes(content[:3000])
    with pytest.raises(entries.Damaged), archive.open_backup(file):
        pass


def test_bare_datastore_file_is_accepted_as_backup(tmp_path: Path) -> None:
    file = write_sqlite_datastore(tmp_path / "state.db")
    with archive.open_backup(file) as backup, entries.open_datastore(backup.data) as stored:
        assert backup.manifest is None and len(list(stored)) == 2
    assert file.exists()


def test_only_new_backups_within_retention_are_fetched() -> None:
    names = [f"one-2026120{day}-030000.tar" for day in range(1, 6)]
    on_machines = {
        "cp1": [names[0], names[2], "one-more-20261209-030000.tar"],
        "cp2": [names[1], names[3], names[4]],
    }
    assert locations.missing_backups("one", [names[3], "notes"], on_machines, 3) == {
        names[2]: "cp1",
        names[4]: "cp2",
    }
    assert locations.missing_backups("one", names, on_machines, 3) == {}


def test_backups_that_are_dated_in_the_future_do_not_keep_new_ones_from_being_fetched() -> None:
    future, new = ["one-29990101-030000.tar", "one-29990102-030000.tar"], "one-20260101-030000.tar"
    assert locations.missing_backups("one", future, {"cp1": [*future, new]}, 2) == {new: "cp1"}
    assert locations.missing_backups("one", [new], {"cp1": [future[0], new]}, 1) == {future[0]: "cp1"}


@pytest.mark.parametrize("origin", ["new", "old"])
def test_restore_names_the_local_volumes_whose_node_or_data_is_missing(origin: str) -> None:
    def volume(name: str, key: str, value: str) -> restored_objects.Entry:
        term = {"matchExpressions": [{"key": key, "operator": "In", "values": [value]}]}
        spec = {
            "claimRef": {"namespace": "shop", "name": name},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}},
        }
        return stored_entry(f"persistentvolumes/{name}", spec=spec)

    data = [
        root_ca(origin),
        volume("lost", node_storage.NODE_LABEL, "w7"),
        volume("manual", "kubernetes.io/hostname", "w7"),
        volume("kept", node_storage.NODE_LABEL, "w1"),
        volume("disk", "topology.kubernetes.io/zone", "a"),
    ]
    *other_notes, missing = restored_objects.adapt_backup(data, target_cluster(), NONE).notes
    assert "belong to w7, which this cluster lacks" in missing
    assert "lost (PVC shop/lost), manual (PVC shop/manual)." in missing
    assert ["of w1: kept (PVC shop/kept)" in note for note in other_notes] == [True] * (origin == "old")
