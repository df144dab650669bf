"""What the restore of a namespace creates, leaves out and refuses, and where its data comes from."""

import base64
import datetime
import json
from pathlib import Path

import msgspec
import pytest

from control_plane.api import legacy_tokens, meta, node_storage
from control_plane.lib.datastore_files import archive, keys
from control_plane.lib.gateway import host_ownership
from control_plane.lib.volume_copies import messages, records
from kubeforge import errors, helm_records
from kubeforge.backups.partial import adapting, decision, finding, model, reading, storage
from kubeforge.backups.restore_preparation import Contents
from kubeforge.cli import restore_namespace
from kubeforge.state import encryption
from kubeforge.volumes import copies
from kubeforge.volumes.observation import Observed

NOW = datetime.datetime(2027, 1, 9, tzinfo=datetime.UTC)
VOLUME = "pvc-00000000-0000-0000-0000-000000000001"
SIZE = {
    "accessModes": ["ReadWriteOnce"],
    "resources": {"requests": {"storage": "1Gi"}},
    "storageClassName": "local",
}


def obj(kind, name, api_version="v1", owner=None, metadata=(), **fields):
    metadata = {"name": name, "namespace": "shop", "uid": f"old-{name}", **dict(metadata)}
    if owner:
        metadata["ownerReferences"] = [meta.new_controller_reference(owner, meta.gvk_of(owner))]
    return {"apiVersion": api_version, "kind": kind, "metadata": metadata, **fields}


def by_key(objects):
    return {model.key_of(item): item for item in objects}


NAMESPACE = obj("Namespace", "shop", metadata={"namespace": ""})
PVC = obj("PersistentVolumeClaim", "data", spec=SIZE | {"volumeName": VOLUME})


def pv(policy="Delete", driver=node_storage.DRIVER, claim="data"):
    spec = {"persistentVolumeReclaimPolicy": policy, "csi": {"driver": driver, "volumeHandle": VOLUME}}
    spec["claimRef"] = {"namespace": "shop", "name": claim}
    return obj("PersistentVolume", VOLUME, metadata={"labels": {node_storage.NODE_LABEL: "w1"}}, spec=spec)


def copy(hours_ago, volume=VOLUME):
    claim = records.Claim(
        namespace="shop", name="data", size="2Gi", storage_class="local", access_modes=("ReadWriteOnce",)
    )
    time = NOW - datetime.timedelta(hours=hours_ago)
    return records.Copy(
        volume=volume,
        id=f"{hours_ago:08}",
        time=time,
        node="w1",
        claim=claim,
        consistency="paused",
        bytes=600,
        added_bytes=0,
    )


def saved(*objects, shared=(), **fields):
    found = by_key([NAMESPACE, *objects])
    aliases = {model.kind_of(key): frozenset({key.kind.lower()}) for key in found}
    return model.Saved(file="b.tar", objects=found, shared=by_key(shared), aliases=aliases, **fields)


def request(**fields):
    return model.Request(**{"namespace": "shop", "target": "shop"} | fields)


def decide(backup, *present, created=(), volumes=None, **fields):
    live = model.Live(objects=by_key(present))
    return decision.decide(backup, request(**fields), live, volumes or decision.Volumes(), created)


def written(decided):
    return [str(write.key) for write in decided.writes]


def test_dependents_come_before_their_operator_and_quotas_last():
    owner = obj("Database", "db", "example.com/v1")
    children = [obj("StatefulSet", "db", "apps/v1", owner, spec={}), obj("Secret", "db", owner=owner)]
    decided = decide(saved(obj("ResourceQuota", "all"), owner, *children))
    assert written(decided) == [
        "Namespace shop",
        "Secret db",
        "StatefulSet db",
        "Database db",
        "ResourceQuota all",
    ]
    assert [write.is_early for write in decided.writes] == [True, True, False, False, False]


def test_what_would_run_again_or_was_revoked_is_left_out():
    cron_job, token = obj("CronJob", "nightly", "batch/v1"), "kubernetes.io/service-account-token"
    deleted = obj("ConfigMap", "deleted", metadata={"deletionTimestamp": "2027-01-01T00:00:00Z"})
    omitted = [
        obj("Job", "nightly-1", "batch/v1", cron_job),
        obj("Pod", "done", spec={}, status={"phase": "Succeeded"}),
        obj("Secret", "join", type="bootstrap.kubernetes.io/token"),
        obj("Secret", "old", type=token, metadata={"labels": {legacy_tokens.INVALID_SINCE: "2026-01-01"}}),
        obj("ConfigMap", "kubeforge-user-ann", metadata={"namespace": "kube-system"}),
        obj("RoleBinding", "kubeforge-user-ann", "rbac.authorization.k8s.io/v1"),
        obj("Secret", "child", owner=deleted),
        deleted,
    ]
    bare = obj("Pod", "bare", spec={"nodeName": "w1", "priority": 0})
    decided = decide(saved(cron_job, bare, obj("Secret", "ci", type=token, data={"token": "old"}), *omitted))
    assert decided.omitted.keys() == by_key(omitted).keys()
    bodies = {write.key.name: write.body for write in decided.writes}
    assert (bodies["bare"]["spec"], bodies["ci"]["data"]) == ({}, {})


def test_named_workload_brings_its_missing_pvcs_and_nothing_else():
    spec = {"template": {"spec": {"volumes": [{"persistentVolumeClaim": {"claimName": "data"}}]}}}
    backup = saved(obj("Deployment", "web", "apps/v1", spec=spec), PVC, obj("Secret", "other"))
    assert written(decide(backup, NAMESPACE, names=("deployment/web",))) == [
        "PersistentVolumeClaim data",
        "Deployment web",
    ]
    assert written(decide(backup, NAMESPACE, PVC, names=("deployment/web",))) == ["Deployment web"]


def test_missing_owner_and_cluster_objects_are_named():
    storage_class = obj("StorageClass", "local", "storage.k8s.io/v1", metadata={"namespace": ""})
    storage_class["metadata"]["annotations"] = {"storageclass.kubernetes.io/is-default-class": "true"}
    backup = saved(
        PVC, obj("Secret", "db", owner=obj("Tenant", "oil", "example.com/v1")), shared=[storage_class]
    )
    decided = decide(backup)
    assert list(map(str, decided.missing)) == ["StorageClass local"]
    assert "without its owner Tenant oil" in decided.warnings[0]
    restored = next(it for it in decide(backup, cluster_objects=True).writes if it.key.kind == "StorageClass")
    assert not restored.body["metadata"]["annotations"]


def test_terminating_namespace_is_refused():
    live = model.Live(namespace=meta.with_metadata(NAMESPACE, deletionTimestamp="2027-01-01T00:00:00Z"))
    assert "still being deleted" in decision.decide(saved(), request(), live, decision.Volumes()).problems[0]


def test_secret_that_somebody_else_created_after_an_interruption_needs_consent():
    secret = obj("Secret", "db", data={"password": "one"})
    for password, action in (("one", "finish"), ("two", "replace")):
        decided = decide(
            saved(secret), NAMESPACE, secret | {"data": {"password": password}}, created=by_key([secret])
        )
        assert [write.action for write in decided.writes] == [action]


def test_job_of_an_old_cluster_gets_a_status_that_the_api_accepts():
    conditions = [{"type": "Failed", "status": "True", "lastTransitionTime": "2027-01-01T00:00:00Z"}]
    status = adapting.status_to_restore(obj("Job", "once", "batch/v1", status={"conditions": conditions}))
    assert [condition["type"] for condition in status["conditions"]] == ["FailureTarget", "Failed"]
    assert adapting.status_to_restore(obj("Job", "once", "batch/v1", status={"active": 1})) is None


def test_copy_of_a_release_lists_none_of_the_originals_objects_and_claims_no_host():
    role = {"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRole", "metadata": {"name": "app"}}
    documents = [obj("Secret", "own"), obj("Secret", "other", metadata={"namespace": "blog"}), role]
    manifest = "".join(f"---\n{json.dumps(item)}\n" for item in documents)
    record = {
        "namespace": "shop",
        "manifest": manifest,
        "hooks": [{"manifest": manifest, "events": ["pre-delete"]}],
    }
    data = {"release": base64.b64encode(base64.b64encode(json.dumps(record).encode())).decode()}
    secret = obj(
        "Secret", "release", metadata={"labels": {"owner": "helm", "status": "pending-upgrade"}}, data=data
    )
    decided = decide(saved(secret, obj("Ingress", "web", "networking.k8s.io/v1")), target="copy")
    body = decided.writes[-1].body
    result = helm_records.decode(helm_records.unpack(base64.b64decode(body["data"]["release"])))
    listed = helm_records.parse_objects(result.manifest, result.hooks[0].manifest)
    assert [str(meta.key_of(item)) for item in listed] == ["copy/own"] * 2
    assert (result.namespace, meta.labels_of(body)["status"]) == ("copy", "failed")
    assert [key.kind for key in decided.omitted] == ["Ingress"]


@pytest.mark.parametrize(
    ("old", "present", "has_copy", "fields", "how"),
    [
        (pv(), None, True, {}, "copy"),
        (pv(), None, False, {}, "lost"),
        (pv("Retain"), pv("Retain"), True, {}, "pv"),
        (pv("Retain"), pv("Retain", claim="other"), True, {}, "copy"),
        (pv("Retain"), pv("Retain"), True, {"target": "copy"}, "copy"),
        (pv("Retain", "ebs"), None, False, {}, "pv"),
        (pv("Retain", "ebs"), None, False, {"target": "copy"}, "lost"),
        (pv("Delete", "ebs"), None, False, {}, "lost"),
    ],
)
def test_source_of_a_new_pvc(old, present, has_copy, fields, how):
    live, catalog = model.Live(pvs={VOLUME: present} if present else {}), copies.Catalog([copy(1)] * has_copy)
    assert storage.choose(PVC, saved(shared=[old]), request(**fields), live, catalog, None).how == how


def test_another_clusters_disk_is_never_attached():
    backup = saved(shared=[pv("Retain", "ebs")], is_foreign=True)
    assert storage.choose(PVC, backup, request(), model.Live(), copies.Catalog([]), None).how == "lost"


def test_chosen_backup_gets_the_copy_of_its_own_time():
    backup, catalog = (
        saved(time=NOW - datetime.timedelta(hours=25)),
        copies.Catalog([copy(48), copy(24), copy(1)]),
    )
    assert storage.find_copy(PVC, backup, request(), catalog).copy == copy(1)
    assert storage.find_copy(PVC, backup, request(file="b.tar"), catalog).copy == copy(24)


def test_volumes_of_one_pod_go_to_one_node_that_has_room():
    def node(name):
        status = {"conditions": [{"type": "Ready", "status": "True"}], "allocatable": {"pods": "10"}}
        return obj("Node", name, metadata={"labels": {node_storage.NODE_LABEL: name}}, spec={}, status=status)

    claims = [obj("PersistentVolumeClaim", name, spec=SIZE) for name in ("data", "log")]
    volumes = [{"name": name, "persistentVolumeClaim": {"claimName": name}} for name in ("data", "log")]
    backup = saved(obj("Pod", "db", spec={"nodeName": "gone", "containers": [], "volumes": volumes}))
    disks = {"w1": messages.Reply(free_bytes=1300), "w2": messages.Reply(free_bytes=1000)}
    observed = Observed(
        pvs={}, pvcs={}, pods=[], nodes={name: node(name) for name in disks}, namespaces={}, disks=disks
    )
    new = [(claim, storage.Source("copy", copy=copy(1))) for claim in claims]
    selection = storage.place(new, {}, backup, "shop", observed, allows_data_loss=False)
    assert [transfer.target for transfer in selection.transfers] == ["w1", "w1"]
    with pytest.raises(errors.ConfigError, match="are free"):
        full = msgspec.structs.replace(observed, disks={"w2": disks["w2"]})
        storage.place(new, {}, backup, "shop", full, allows_data_loss=False)


@pytest.mark.parametrize("passphrase", ["right", "wrong"])
def test_only_the_namespace_is_decoded_with_the_keys_in_the_backup(monkeypatch, passphrase):
    provider = {"secretbox": {"keys": [{"name": "a", "secret": base64.b64encode(bytes(32)).decode()}]}}
    configuration = json.dumps({"resources": [{"resources": ["secrets"], "providers": [provider]}]})
    key = "/registry/secrets/shop/db"
    stored = [
        ("/registry/namespaces/shop", json.dumps(NAMESPACE).encode()),
        (key, keys.Keys(configuration).encrypt(key, json.dumps(obj("Secret", "db")).encode())),
        ("/registry/pods/blog/shop", b"this is never decoded"),
    ]
    backup = archive.Backup(None, Path(), encryption.encrypt(configuration.encode(), "right"))
    monkeypatch.setenv(encryption.PASSPHRASE_VARIABLE, passphrase)
    found = reading.read(Contents("b.tar", backup, stored), "shop", keys.Keys(""), "")
    monkeypatch.setattr(finding, "read", lambda *_: found)
    if passphrase == "right":
        assert finding.find(None, None, request(names=("secrets/db",)), "b.tar", None, print) is found
        with pytest.raises(errors.ConfigError, match="does not have secret/other"):
            finding.find(None, None, request(names=("secret/other",)), "b.tar", None, print)
    else:
        with pytest.raises(errors.StateError, match="the passphrase is wrong"):
            finding.find(None, None, request(), "b.tar", None, print)


def test_arguments_are_told_apart():
    arguments = ["secret/db", "cp1:/var/backups/a.tar", "role/system:a"]
    assert restore_namespace.split_arguments(arguments) == (arguments[1], (arguments[0], arguments[2]))
    assert restore_namespace.split_arguments(["backups/a.tar"]) == ("backups/a.tar", ())


@pytest.mark.parametrize("shared", [[pv()], [pv("Retain", "ebs")], []], ids=["local", "cloud", "deleted"])
def test_pvc_that_names_somebody_elses_volume_gets_none_of_its_data(shared):
    pvc = obj("PersistentVolumeClaim", "planted", spec=PVC["spec"])
    backup, catalog = saved(pvc, shared=shared), copies.Catalog([copy(1)])
    source = storage.choose(pvc, backup, request(), model.Live(), catalog, None)
    assert (source.copy, source.pv) == (None, None)


@pytest.mark.parametrize(("claim", "overwritten"), [("data", ["data"]), ("other", [])])
def test_only_a_volume_that_is_bound_to_the_present_pvc_is_overwritten(claim, overwritten):
    pvs = {VOLUME: pv(claim=claim)}
    observed = Observed(pvs=pvs, pvcs={}, pods=[], nodes={}, namespaces={}, disks={})
    live = model.Live(objects=by_key([NAMESPACE, PVC]), pvs=pvs)
    volumes = decision.Volumes(copies.Catalog([copy(1)]), observed)
    decided = decision.decide(saved(PVC, shared=[pv()]), request(), live, volumes)
    assert (list(decided.overwritten), bool(decided.problems)) == (overwritten, not overwritten)


@pytest.mark.parametrize(
    ("target", "is_foreign", "gets_it"),
    [("shop", False, True), ("copy", False, False), ("shop", True, False)],
)
def test_continued_restore_never_attaches_the_originals_disk(target, is_foreign, gets_it):
    backup = saved(PVC, shared=[pv("Retain", "ebs")], is_foreign=is_foreign)
    decided = decide(backup, NAMESPACE, PVC, created=by_key([PVC]), target=target)
    assert any(write.pv for write in decided.writes) == gets_it


def test_namespace_does_not_take_back_hosts_or_lose_its_present_ones():
    old, present = (
        meta.with_metadata(NAMESPACE, annotations={host_ownership.OWNED_HOSTS: hosts}) for hosts in "ab"
    )
    assert not meta.annotations_of(decide(saved(old), target="copy").writes[0].body)
    assert meta.annotations_of(adapting.replacement(adapting.clean(old), present)) == {
        host_ownership.OWNED_HOSTS: "b"
    }


def test_restored_cluster_role_binding_gives_nobody_else_permissions():
    own = {"kind": "ServiceAccount", "namespace": "shop", "name": "app"}
    binding = obj(
        "ClusterRoleBinding",
        "admins",
        "rbac.authorization.k8s.io/v1",
        metadata={"namespace": ""},
        subjects=[{"kind": "User", "name": "ann"}, own | {"namespace": "blog"}, own],
    )
    decided = decide(saved(obj("ServiceAccount", "app"), shared=[binding]), cluster_objects=True)
    assert [write.body["subjects"] for write in decided.writes if write.key.name == "admins"] == [[own]]


@pytest.mark.parametrize(
    "manifest",
    [
        "kind: Secret",
        "{apiVersion: v1, kind: Secret}",
        "{apiVersion: v1, kind: [], metadata: {name: a}}",
        "{apiVersion: v1, kind: Service, metadata: {name: a}, spec: {ports: 1}}",
        '{apiVersion: v1, kind: Secret, metadata: {name: "\\ud800"}}',
    ],
)
def test_odd_helm_record_does_not_stop_the_restore(manifest):
    data = {"release": base64.b64encode(json.dumps({"manifest": manifest}).encode()).decode()}
    record = obj("ConfigMap", "release", metadata={"labels": {"owner": "helm"}}, data=data)
    assert "Secret db" in written(decide(saved(record, obj("Secret", "db")), target="copy"))


def test_deleted_token_of_a_present_service_account_stays_revoked():
    account, annotations = obj("ServiceAccount", "ci"), {"kubernetes.io/service-account.name": "ci"}
    token = obj(
        "Secret", "ci", type="kubernetes.io/service-account-token", metadata={"annotations": annotations}
    )
    assert "Secret ci" in written(decide(saved(account, token), NAMESPACE))
    assert not written(decide(saved(account, token), NAMESPACE, account))
