"""A restore takes what is wanted from the backup, and what exists from the data that it replaces."""

import base64
import ipaddress
import json

import pytest

from control_plane.lib.datastore_files import keys
from kubeforge.backups import restored_objects
from kubeforge.backups.carry import plan
from kubeforge.commands import restore_report
from kubeforge.objects import restore_leftovers

PROVIDER = {"secretbox": {"keys": [{"name": "k", "secret": base64.b64encode(bytes(32)).decode()}]}}
KEYS = keys.Keys(json.dumps({"resources": [{"resources": ["secrets"], "providers": [PROVIDER]}]}))
KINDS = {
    "pods": "v1/Pod",
    "deployments": "apps/v1/Deployment",
    "replicasets": "apps/v1/ReplicaSet",
    "statefulsets": "apps/v1/StatefulSet",
    "daemonsets": "apps/v1/DaemonSet",
    "jobs": "batch/v1/Job",
    "cronjobs": "batch/v1/CronJob",
    "configmaps": "v1/ConfigMap",
    "controllerrevisions": "apps/v1/ControllerRevision",
    "example.org/databases": "example.org/v1/Database",
}
CLUSTER_SCOPED = ("minions", "namespaces", "persistentvolumes", "volumeattachments")


def obj(path, uid="", owner=None, metadata=None, **fields):
    resource, _, name = path.rpartition("/")
    api_version, _, kind = KINDS.get(resource, "v1/Other").rpartition("/")
    metadata = {"name": name, "uid": uid or path, **(metadata or {})}
    if resource not in CLUSTER_SCOPED:
        metadata["namespace"], path = "shop", f"{resource}/shop/{name}"
    if owner:
        reference = {field: owner[1][field] for field in ("apiVersion", "kind")} | {"controller": True}
        metadata["ownerReferences"] = [
            reference | {key: owner[1]["metadata"][key] for key in ("name", "uid")}
        ]
    return f"/registry/{path}", {
        "apiVersion": api_version,
        "kind": kind,
        "metadata": metadata,
        "spec": {},
    } | fields


def pod(name, uid="", owner=None, phase="Running", image="app", metadata=None, **spec):
    spec = {"nodeName": "w1", "containers": [{"name": "main", "image": image}], **spec}
    return obj(f"pods/{name}", uid, owner, metadata, spec=spec, status={"phase": phase, "podIP": "10.0.0.7"})


def encode(value):
    return value if isinstance(value, bytes) else json.dumps(value).encode()


class Restored(dict):
    """The objects after a restore, by their resource and name."""

    def __init__(self, saved, live):
        saved, live = (
            {key: KEYS.encrypt(key, encode(value)) for key, value in (*self.BASE, *objects)}
            for objects in (saved, live)
        )
        network = ipaddress.ip_network("10.0.0.0/16")
        target = restored_objects.Cluster(
            authority="", nodes=frozenset({"w1"}), pod_cidr=network, service_cidr=network, keys=KEYS
        )
        self.plan = plan.decide(saved.items(), restored_objects.Adaptation(changes={}), target, live.items())
        for key, value in (saved | self.plan.changes).items():
            if value is not None:
                assert value.startswith(b"k8s:enc:") == ("/secrets/" in key)
                name = key.removeprefix("/registry/").replace("/shop/", "/")
                self[name] = json.loads(KEYS.decrypt(key, value))
        self.effects = [f"{effect.outcome}: {effect.text}" for effect in self.plan.effects]

    BASE = (obj("minions/w1"), obj("namespaces/shop"))

    def uid(self, name):
        return self[name]["metadata"]["uid"]

    def owners(self, name):
        return [owner["uid"] for owner in self[name]["metadata"].get("ownerReferences", ())]


def test_unchanged_cluster_needs_no_changes():
    owner = obj("statefulsets/db", status={"replicas": 1})
    objects = [owner, pod("db-0", owner=owner), pod("bare"), obj("minions/w1", status={})]
    restored = Restored(objects, objects)
    assert (restored.plan.changes, restored.effects, restored.plan.kept_pod_count) == ({}, [], 2)


@pytest.mark.parametrize("uid", ["same", "recreated"])
def test_stateful_set_keeps_the_running_pod_of_the_same_name(uid):
    saved, live = obj("statefulsets/db", "same"), obj("statefulsets/db", uid)
    restored = Restored([saved, pod("db-0", "old", saved)], [live, pod("db-0", "new", live)])
    assert (restored.uid("pods/db-0"), restored.owners("pods/db-0")) == ("new", ["same"])


def test_pods_of_a_recreated_controller_with_another_selector_are_marked():
    saved, live = (obj("statefulsets/db", app, spec={"selector": {"app": app}}) for app in ("a", "b"))
    restored = Restored([saved, pod("db-0", "old", saved)], [live, pod("db-0", "new", live)])
    assert restore_leftovers.workload_of(restored["pods/db-0"]) == "StatefulSet shop/db"
    assert restored.uid("pods/db-0") == "new"


def test_deployment_gets_its_saved_spec_and_keeps_its_present_replica_sets():
    saved = obj("deployments/web", metadata={"generation": 1}, spec={"replicas": 2, "template": 1})
    live = obj("deployments/web", metadata={"generation": 5}, spec={"replicas": 3, "template": 2})
    old, new = (obj(f"replicasets/{name}", owner=saved, spec={"replicas": 2}) for name in ("old", "new"))
    restored = Restored([saved, old, pod("a", owner=old)], [live, new, pod("b", owner=new)])
    assert restored["deployments/web"]["spec"] == saved[1]["spec"]
    assert restored["deployments/web"]["metadata"]["generation"] == 6
    assert [restored[f"replicasets/{name}"]["spec"]["replicas"] for name in ("old", "new")] == [0, 2]
    assert "pods/a" not in restored and restored.owners("pods/b") == ["replicasets/new"]
    assert restored.effects == [
        "scales: Deployment shop/web, from 3 to 2 replicas",
        "rolls back: Deployment shop/web, in a rolling update",
    ]


def test_autoscaled_deployment_keeps_its_replicas():
    autoscaler = obj(
        "horizontalpodautoscalers/web", spec={"scaleTargetRef": {"kind": "Deployment", "name": "web"}}
    )
    saved, live = (obj("deployments/web", spec={"replicas": count}) for count in (2, 9))
    assert Restored([saved, autoscaler], [live])["deployments/web"]["spec"] == {"replicas": 9}


def test_recreated_daemon_set_does_not_take_pods_of_another_template_for_current():
    name = "deprecated.daemonset.template.generation"
    saved, live = (
        obj("daemonsets/agent", text, metadata={"annotations": {name: "1"}}, spec={"template": text})
        for text in ("old", "new")
    )
    assert Restored([saved], [live])["daemonsets/agent"]["metadata"]["annotations"] == {name: "2"}


def test_deleted_workload_starts_again_without_its_old_addresses():
    owner = obj("statefulsets/db")
    restored = Restored([owner, pod("db-0", owner=owner)], [])
    assert restored["pods/db-0"]["status"] == {"phase": "Pending"}
    assert restored.effects == ["starts: StatefulSet shop/db, 1 pod"]


def test_jobs_that_have_finished_do_not_run_again():
    cron_job, done = obj("cronjobs/nightly"), obj("jobs/once", status={"succeeded": 1})
    pruned, current = (obj(f"jobs/{name}", owner=cron_job) for name in ("monday", "tuesday"))
    saved = [obj("jobs/once"), pod("once", owner=done), cron_job, pruned, pod("monday", owner=pruned)]
    restored = Restored(saved, [done, cron_job, current, pod("tuesday", owner=current)])
    assert restored["jobs/once"]["status"] == {"succeeded": 1}
    names = sorted(name for name in restored if name.startswith(("jobs", "pods")))
    assert names == ["jobs/once", "jobs/tuesday", "pods/tuesday"]


def test_workloads_of_an_operators_object_stay_only_if_that_object_is_in_the_backup():
    known, unknown = (obj(f"example.org/databases/{name}") for name in ("a", "b"))
    first, second = obj("statefulsets/a", owner=known), obj("statefulsets/b", owner=unknown)
    live = [known, unknown, first, second, pod("a-0", owner=first), pod("b-0", owner=second)]
    restored = Restored([known], live)
    assert restored.owners("pods/a-0") == [restored.uid("statefulsets/a")]
    assert "statefulsets/b" not in restored and restore_leftovers.workload_of(restored["pods/b-0"])


def test_bare_pod_stays_if_it_is_like_the_saved_one_and_is_replaced_otherwise():
    saved = [pod(name, "old") for name in ("alike", "other", "edited", "deleting")]
    live = [
        pod("alike", "new"),
        pod("other", "new", image="other"),
        pod("edited", "old", image="edited"),
        pod("deleting", "old", metadata={"deletionTimestamp": "2026-01-01T00:00:00Z"}),
    ]
    restored = Restored(saved, live)
    assert (restored.uid("pods/alike"), restored["pods/edited"]) == ("new", saved[2][1])
    for name in ("pods/other", "pods/deleting"):
        assert restored.uid(name) not in ("old", "new") and restored[name]["status"] == {"phase": "Pending"}


def test_what_a_running_pod_uses_stays_as_long_as_that_pod():
    running = pod("new", volumes=[{"name": "v", "secret": {"secretName": "used"}}], serviceAccountName="app")
    live = [running, obj("secrets/used"), obj("secrets/unused"), obj("serviceaccounts/app", "recreated")]
    restored = Restored([obj("serviceaccounts/app")], live)
    assert restored.owners("secrets/used") == ["pods/new"] and "secrets/unused" not in restored
    assert restored.uid("serviceaccounts/app") == "recreated"


def bound(claim, volume):
    spec = {
        "claimRef": {"namespace": "shop", "name": claim, "uid": f"of-{volume}"},
        "persistentVolumeReclaimPolicy": "Delete",
        "capacity": {},
    }
    return (
        obj(f"persistentvolumeclaims/{claim}", f"of-{volume}", spec={"volumeName": volume}),
        obj(f"persistentvolumes/{volume}", spec=spec, status={"phase": "Bound"}),
    )


def test_recreated_pvc_keeps_its_present_volume():
    restored = Restored(bound("data", "old"), bound("data", "new"))
    assert restored["persistentvolumeclaims/data"]["spec"] == {"volumeName": "new"}
    assert "persistentvolumes/new" in restored and "persistentvolumes/old" not in restored


def test_moved_volume_stays_on_its_new_node():
    saved, live = bound("data", "same"), bound("data", "same")
    for (claim, volume), node in ((saved, "w1"), (live, "w2")):
        claim[1]["metadata"]["annotations"] = {"volume.kubernetes.io/selected-node": node}
        volume[1]["spec"]["nodeAffinity"] = {"required": {"nodeSelectorTerms": [], "node": node}}
    restored = Restored(saved, live)
    assert restored["persistentvolumes/same"]["spec"] == live[1][1]["spec"]
    assert "w2" in restored["persistentvolumeclaims/data"]["metadata"]["annotations"].values()


def test_backup_wins_over_a_datastore_that_has_started_empty():
    saved, live = ([obj("namespaces/kube-system", name), *bound("data", name)] for name in ("old", "new"))
    restored = Restored(saved, live)
    assert restored["persistentvolumeclaims/data"]["spec"] == {"volumeName": "old"}
    assert "started empty" in restored.plan.obstacle


def test_former_volume_of_a_recreated_pvc_is_not_reclaimed():
    available = obj("persistentvolumes/old", spec={"persistentVolumeReclaimPolicy": "Retain"})
    restored = Restored(bound("data", "old"), [*bound("data", "new"), available])
    assert restored["persistentvolumes/old"] == available[1]


@pytest.mark.parametrize(("has_owner", "policy"), [(True, "Delete"), (False, "Retain")])
def test_volume_that_is_newer_than_the_backup_is_never_deleted(has_owner, policy):
    owner = obj("statefulsets/db")
    running = pod(
        "db-1", owner=owner, volumes=[{"name": "v", "persistentVolumeClaim": {"claimName": "data"}}]
    )
    restored = Restored([owner] if has_owner else [], [owner, running, *bound("data", "new")])
    assert restored["persistentvolumes/new"]["spec"]["persistentVolumeReclaimPolicy"] == policy
    assert restored.owners("persistentvolumeclaims/data") == ([] if has_owner else ["pods/db-1"])


def test_service_has_the_present_endpoints_at_once():
    labels = {
        "endpointslice.kubernetes.io/managed-by": "endpointslice-controller.k8s.io",
        "kubernetes.io/service-name": "web",
    }
    saved, live = (
        [
            service := obj("services/specs/web", name, spec={"selector": {"a": "b"}, "clusterIP": address}),
            obj(f"endpointslices/{name}", owner=service, metadata={"labels": labels}),
        ]
        for name, address in (("old", "10.96.0.5"), ("new", "10.96.0.6"))
    )
    restored = Restored(saved, live)
    assert "endpointslices/old" not in restored and restored.owners("endpointslices/new") == ["old"]
    assert restored.effects == ["changes: Service shop/web moves from 10.96.0.6 to 10.96.0.5"]


def test_saved_node_does_not_evict_the_running_pods():
    gone = [{"key": key, "effect": "NoExecute"} for key in ("node.kubernetes.io/unreachable", "repair")]
    kept = {"key": "dedicated", "effect": "NoSchedule"}
    live = obj("minions/w1", metadata={"labels": {"disk": "ssd", "later": "yes"}})
    restored = Restored(
        [obj("minions/w1", spec={"taints": [*gone, kept]})], [live, pod("a", nodeSelector={"disk": "ssd"})]
    )
    node = restored["minions/w1"]
    assert (node["spec"], node["metadata"]["labels"]) == ({"taints": [kept]}, {"disk": "ssd"})


def test_leases_and_allocations_are_the_present_ones():
    saved, live = (
        [obj("leases/leader", spec={"holderIdentity": name}), obj(f"volumeattachments/{name}")]
        for name in ("old", "new")
    )
    restored = Restored(saved, live)
    assert restored["leases/leader"]["spec"] == {"holderIdentity": "new"}
    assert "volumeattachments/new" in restored and "volumeattachments/old" not in restored


def test_owner_references_that_form_a_cycle_own_nothing():
    first = obj("replicasets/a", owner=obj("replicasets/b"))
    restored = Restored([], [first, obj("replicasets/b", owner=first), pod("p", owner=first)])
    assert "replicasets/a" not in restored and restore_leftovers.workload_of(restored["pods/p"])


@pytest.mark.parametrize(
    "value",
    [b"\0garbage", b"k8s\0garbage", b"{}", b'{"a":' * 100_000],
    ids=["bytes", "protobuf", "no-spec", "nested"],
)
def test_unreadable_present_object_does_not_prevent_the_restore(value):
    restored = Restored([obj("secrets/wanted")], [("/registry/pods/shop/broken", value)])
    assert "secrets/wanted" in restored and "cannot be merged" in restored.plan.obstacle


def test_unreadable_present_node_is_unknown():
    assert plan.read_nodes([("/registry/minions/w1", b"garbage")], KEYS) == {}


def test_long_chain_of_owners_does_not_cost_the_running_pods():
    chain = [obj("replicasets/0")]
    for number in range(1, 500):
        chain.append(obj(f"replicasets/{number}", owner=chain[-1]))
    restored = Restored([pod("a")], [*reversed(chain), pod("a")])
    assert (restored.plan.obstacle, restored.plan.kept_pod_count) == ("", 1)


def test_recreated_custom_owner_may_have_any_spec():
    saved, live = (obj("example.org/databases/a", uid, spec="text") for uid in ("old", "new"))
    assert Restored([saved], [live, pod("a", owner=live)]).owners("pods/a") == ["old"]


def test_nothing_is_written_that_etcd_would_reject():
    huge = {"annotations": {"blob": "x" * 1_572_000}}
    restored = Restored([pod("a")], [pod("a"), pod("huge", metadata=huge)])
    assert "pods/huge" not in restored and restored.plan.kept_pod_count == 1
    assert restored.effects == ["stops: Pod shop/huge: it is too large to be kept"]
    restored = Restored([obj("jobs/a", metadata=huge)], [obj("jobs/a", status={"active": 1})])
    assert restored.plan.changes == {} and "too large" in restored.plan.obstacle


@pytest.mark.parametrize(
    ("revision", "ready", "is_replaced"),
    [("bad", "False", True), ("bad", "True", False), ("good", "False", False)],
)
def test_broken_pod_does_not_block_the_rollback_of_its_stateful_set(revision, ready, is_replaced):
    saved, live = (
        obj("statefulsets/db", spec={"template": name}, status={"updateRevision": name})
        for name in ("good", "bad")
    )
    running = pod("db-0", owner=live, metadata={"labels": {"controller-revision-hash": revision}})
    running[1]["status"]["conditions"] = [{"type": "Ready", "status": ready}]
    metadata = Restored([saved], [live, running])["pods/db-0"]["metadata"]
    assert ("deletionTimestamp" in metadata) == is_replaced
    assert metadata.get("deletionGracePeriodSeconds") == (30 if is_replaced else None)


@pytest.mark.parametrize("cause", ["scale-down", "operator", "namespace"])
def test_new_volume_is_retained_if_the_restore_may_lead_to_the_deletion_of_its_pvc(cause):
    policy = {"whenScaled": "Delete" if cause == "scale-down" else "Retain"}
    owner = obj("statefulsets/db", spec={"replicas": 1, "persistentVolumeClaimRetentionPolicy": policy})
    running = pod(
        "db-1", owner=owner, volumes=[{"name": "v", "persistentVolumeClaim": {"claimName": "data"}}]
    )
    claim, volume = bound("data", "new")
    saved = [owner, operator := obj("example.org/databases/a")]
    if cause == "operator":
        claim = obj("persistentvolumeclaims/data", "of-new", operator, spec=claim[1]["spec"])
    if cause == "namespace":
        saved.append(obj("namespaces/shop", metadata={"deletionTimestamp": "2026-01-01T00:00:00Z"}))
    restored = Restored(saved, [owner, operator, running, claim, volume])
    assert restored["persistentvolumes/new"]["spec"]["persistentVolumeReclaimPolicy"] == "Retain"


@pytest.mark.parametrize("path", ["configmaps/any", "deployments/web", "example.org/databases/a"])
def test_new_workload_that_only_an_owner_reference_keeps_is_named(path):
    owner = obj(path)
    job = obj("jobs/miner", owner=owner)
    restored = Restored([owner], [owner, job, pod("of-job", owner=job), pod("miner", owner=owner)])
    title = f"{owner[1]['kind']} {owner[1]['metadata']['name']}"
    assert restored.effects == [
        f"stays: {kind} shop/miner is not in the backup, but belongs to {title}" for kind in ("Job", "Pod")
    ]


def test_saved_pod_stays_if_its_owner_cannot_be_read():
    running = pod("a", owner=obj("example.org/databases/encrypted"))
    assert Restored([running], [running])["pods/a"] == running[1]


def test_controller_revision_is_stored_with_the_escapes_that_upstream_compares():
    owner = obj("statefulsets/db")
    revision = obj("controllerrevisions/db-1", owner=owner, data={"command": "a > b"})
    assert rb"a \u003e b" in Restored([owner], [owner, revision]).plan.changes[revision[0]]


def test_object_of_an_earlier_release_is_not_marked_as_canonical():
    key, live = obj("deployments/web", status={"replicas": 1})
    restored = Restored([obj("deployments/web")], [(key, encode(live) + b"\n")])
    assert not restored.plan.changes[key].endswith(b"\n")


def test_only_the_report_of_a_merge_promises_the_running_pods():
    assert restore_report.promises_running_pods(restore_report.lines(Restored([], []).plan))
    assert not restore_report.promises_running_pods(restore_report.without_running_pods("it is lost"))


def test_volume_that_goes_back_to_its_former_pvc_is_named_and_retained():
    restored = Restored(bound("former", "disk"), bound("present", "disk"))
    spec = restored["persistentvolumes/disk"]["spec"]
    assert (spec["claimRef"]["name"], spec["persistentVolumeReclaimPolicy"]) == ("former", "Retain")
    assert restored.effects == [
        "changes: PersistentVolume disk goes back from PVC shop/present to shop/former, "
        "with the policy Retain"
    ]
