"""The effect of changes on workloads, with a real API server and controllers, and simulated nodes."""

import contextlib
import datetime
import json
from collections.abc import Iterator

import msgspec
import pytest

from control_plane.api import meta, node_storage, resources
from kubeforge import api_session, errors, progress
from kubeforge.addons import objects, server_side_apply
from kubeforge.change.step import Context
from kubeforge.commands import pending_objects, workload_guard
from kubeforge.commands.steps import addons as addon_step
from kubeforge.config import kubelets, metal
from kubeforge.consent import Consent
from kubeforge.dev import launch
from kubeforge.effects import guard, report, scheduler_filters, snapshot
from kubeforge.effects.model import Disruption, Effects, Ref, Replacement
from kubeforge.inventory import model as inventories
from kubeforge.objects import node_labeling
from kubeforge.status import cluster_objects, diagnosis, problems
from kubeforge.workloads import eviction, recovery
from tests.component.dev.effects_site import FIRST, HOSTNAME, SECOND, Site, machine
from tests.support.waiting import eventually

EVERY_POD = [Replacement("a migration", lambda pod, node: True)]


def outcomes(effects: Effects) -> dict[str, str]:
    return {effect.workload.name: effect.outcome for effect in effects.workloads}


def reasons(effects: Effects) -> dict[str, str]:
    return {effect.workload.name: effect.reason for effect in effects.blockers}


@pytest.fixture(scope="module")
def running() -> Iterator[launch.RunningCluster]:
    with launch.start(launch.Options(nodes=2)) as cluster:
        yield cluster


@pytest.fixture
def site(running: launch.RunningCluster, tmp_path) -> Iterator[Site]:
    site = Site(running, tmp_path, f"t-{meta.new_uid()[:8]}")
    yield site
    site.delete(resources.NAMESPACES, site.namespace)
    eventually(lambda: not site.items(), "the pods' deletion")


def test_removed_node_takes_down_the_pods_that_fit_nowhere_else(site: Site) -> None:
    cpus = int(site.items(resources.NODES)[0]["status"]["allocatable"]["cpu"])
    site.deploy("web", 2, on=SECOND, volumes=[{"name": "cache", "emptyDir": {}}])
    site.deploy("db", volumes=site.local_volume(SECOND))
    site.deploy("pinned", nodeSelector={HOSTNAME: SECOND})
    site.deploy("large", 2, cpu=f"{cpus * 600}m")
    site.deploy("agent", kind=resources.DAEMON_SETS)
    site.create(
        resources.PODS, "bare", spec={"nodeName": SECOND, "containers": [{"name": "a", "image": "a"}]}
    )
    site.wait_for_ready(9)

    effects = site.effects(removed={SECOND: "removed"})
    assert outcomes(effects) == {"web": "restarts"} | dict.fromkeys(("db", "pinned", "large", "bare"), "down")
    assert reasons(effects) == {
        "db": f"its local volume data is on {SECOND}, which is removed",
        "pinned": "0/1 nodes are available: 1 node(s) didn't match Pod's node affinity/selector",
        "large": "0/1 nodes are available: 1 Insufficient cpu",
        "bare": "no controller would recreate it",
    }
    assert [(loss.type, loss.owner.name) for loss in effects.data] == [("emptyDir", "web")]
    replaced = site.inventory(machine(FIRST), machine("new"))
    assert reasons(site.effects(replaced, removed={SECOND: "removed"})).keys() == {"db", "pinned", "bare"}
    small = {"new": {"cpu": "1m"}}
    assert "large" in reasons(site.effects(replaced, removed={SECOND: "removed"}, capacities=small))
    assert reasons(site.effects(site.inventory(), drained={SECOND: "drained"})).keys() == {"bare"}

    context = Context(state=site.state, reporter=progress.SilentReporter(), now=None)
    check = workload_guard.drain_check(context, site.inventory(), "kubeforge up --packages")
    check([FIRST])
    with pytest.raises(guard.WorkloadsAtRisk, match="/bare: 1 pod would stay down") as refusal:
        check([SECOND])
    assert "kubeforge up --packages --allow-downtime would accept" in refusal.value.hint
    assert refusal.value.hint.endswith("to avoid it, fix those workloads")
    allowed = msgspec.structs.replace(context, consent=Consent(downtime=True))
    workload_guard.drain_check(allowed, site.inventory(), "")([SECOND])


def test_host_path_data_is_named_and_a_pv_with_it_stops_a_removal(site: Site) -> None:
    size, modes = {"storage": "1Gi"}, {"accessModes": ["ReadWriteOnce"], "storageClassName": ""}
    site.create(
        resources.PERSISTENT_VOLUMES,
        site.namespace,
        spec={"capacity": size, "hostPath": {"path": "/srv/db"}} | modes,
    )
    claim = {"resources": {"requests": size}, "volumeName": site.namespace}
    site.create(resources.PERSISTENT_VOLUME_CLAIMS, "data", spec=claim | modes)
    site.deploy("db", on=SECOND, volumes=[{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}])
    paths = {"cache": "/srv/cache", "logs": "/var/log/pods", "shared": "/srv/shared"}
    mounts = [{"name": name, "mountPath": f"/{name}", "readOnly": name == "shared"} for name in paths]
    spec = {
        "containers": [{"name": "main", "image": "web", "volumeMounts": mounts}],
        "volumes": [{"name": name, "hostPath": {"path": path}} for name, path in paths.items()],
    }
    site.deploy("web", on=SECOND, **spec)
    site.deploy("pinned", nodeSelector={HOSTNAME: SECOND}, **spec)
    site.wait_for_ready(3)
    effects = site.effects(site.inventory(), drained={SECOND: "drained"})
    assert {(loss.owner.name, loss.volume) for loss in effects.data} == {
        ("data", f"/srv/db on {SECOND}"),
        ("web", f"/srv/cache on {SECOND}"),
    }
    assert reasons(effects) == {"db": f"the data of its hostPath volume data stays in /srv/db on {SECOND}"}


def test_pdb_stops_a_command_unless_it_only_waits_for_pods_that_are_starting(site: Site, monkeypatch) -> None:
    site.deploy("web", 2, on=FIRST, readinessGates=[{"conditionType": "example.com/never"}])
    eventually(lambda: [pod["status"]["phase"] for pod in site.items()] == ["Running"] * 2, "running pods")
    spec = {"maxUnavailable": 1, "selector": {"matchLabels": {"app": "web"}}}
    site.create(resources.POD_DISRUPTION_BUDGETS, "web", spec=spec)
    eventually(lambda: site.items(resources.POD_DISRUPTION_BUDGETS)[0]["status"].get("expectedPods"), "it")
    for start_time, blocks in ((datetime.timedelta(days=1), False), (datetime.timedelta(days=-1), True)):
        monkeypatch.setattr(snapshot, "_START_TIME", start_time)
        (effect,) = site.effects(removed={FIRST: "removed"}).workloads
        assert (effect.outcome, effect.blocks) == ("blocked", blocks)
        assert "its PodDisruptionBudget web allows 0 disruptions" in effect.reason
    with pytest.raises(guard.WorkloadsAtRisk) as refusal:
        guard.enforce(site.effects(removed={FIRST: "removed"}), print, allows_downtime=False, command="up")
    assert refusal.value.hint == "no pod was disrupted; add replicas or relax the PDB"


def test_drain_is_tried_if_an_operator_may_lift_the_pdb_of_a_single_pod(site: Site) -> None:
    """Longhorn deletes the PDB of a cordoned node's instance manager, and CloudNativePG switches over."""
    pods = {
        "instance-manager": ("instance-manager", SECOND, []),
        "primary": ("replicated", SECOND, volumes := site.local_volume(SECOND)),
        "standby": ("replicated", FIRST, []),
        "single": ("single", SECOND, volumes),
    }
    for name, (owner, node, pod_volumes) in pods.items():
        reference = {"apiVersion": "example.com/v1", "kind": "Custom", "name": owner, "uid": owner}
        metadata = {
            "name": name,
            "labels": {"app": name},
            "ownerReferences": [reference | {"controller": True}],
        }
        spec = {"nodeName": node, "containers": [{"name": "a", "image": "a"}], "volumes": pod_volumes}
        pod = {"metadata": metadata, "spec": spec}
        site.call(lambda api, pod=pod: api.create(resources.PODS, pod, site.namespace))
    site.deploy("web", on=SECOND)
    site.wait_for_ready(5)
    for name in ("instance-manager", "primary", "single", "web"):
        spec = {"minAvailable": 1, "selector": {"matchLabels": {"app": name}}}
        site.create(resources.POD_DISRUPTION_BUDGETS, name, spec=spec)
    eventually(
        lambda: all(
            pdb["status"].get("expectedPods") for pdb in site.items(resources.POD_DISRUPTION_BUDGETS)
        ),
        "the PDBs' status",
    )

    effects = site.effects(site.inventory(), drained={SECOND: "drained"})
    assert reasons(effects).keys() == {"single", "web"}
    assert "instance-manager" not in reasons(site.effects(removed={SECOND: "removed"}))
    (effect,) = (effect for effect in effects.workloads if effect.workload.name == "instance-manager")
    assert effect.reason.startswith("until its operator responds to the cordon, its PodDisruptionBudget")
    assert "instance-manager" in reasons(site.effects(replacements=EVERY_POD))


def test_pod_comes_back_if_its_volume_is_moved_or_its_node_joins_again(site: Site) -> None:
    site.deploy("db", volumes=site.local_volume(SECOND))
    site.wait_for_ready(1)
    removed = {SECOND: "removed"}
    assert outcomes(site.effects(removed=removed)) == {"db": "down"}
    assert outcomes(site.effects(removed=removed, moves_volumes=True)) == {"db": "restarts"}
    assert outcomes(site.effects(site.inventory(), removed=removed, returning={SECOND})) == {"db": "restarts"}


def test_new_address_pool_names_the_services_that_lose_their_address(site: Site) -> None:
    for name, address in (("stays", "192.0.2.100"), ("moves", "192.0.2.200"), ("fixed", "192.0.2.201")):
        request = {"loadBalancerIP": address} if name == "fixed" else {}
        site.create(
            resources.SERVICES, name, spec={"type": "LoadBalancer", "ports": [{"port": 80}], **request}
        )
        status = {"status": {"loadBalancer": {"ingress": [{"ip": address}]}}}
        site.call(
            lambda api, n=name, s=status: api.patch(
                resources.SERVICES, n, s, site.namespace, subresource="status"
            )
        )
    pool = metal.MetalLoadBalancerSettings(addresses=("192.0.2.100-192.0.2.120",))
    settings = msgspec.structs.replace(site.inventory().settings, metal_load_balancer=pool)
    fixed, moves = site.effects(msgspec.structs.replace(site.inventory(), settings=settings)).notes
    assert "/fixed loses the address 192.0.2.201" in fixed and fixed.endswith("gets none")
    assert "/moves loses the address 192.0.2.200" in moves and "gets another one" in moves


@pytest.mark.parametrize("policy", ["whenDeleted", "whenScaled"])
def test_addon_that_makes_a_stateful_set_delete_its_pvcs_loses_data(site: Site, policy: str) -> None:
    size, modes = {"storage": "1Gi"}, {"accessModes": ["ReadWriteOnce"], "storageClassName": site.namespace}
    volume = {"capacity": size, "hostPath": {"path": "/db"}, "persistentVolumeReclaimPolicy": "Delete"}
    site.create(resources.PERSISTENT_VOLUMES, site.namespace, spec=volume | modes)
    labels, key = {"app": "db"}, objects.Key("apps", "StatefulSet", site.namespace, "db")
    pod = {"terminationGracePeriodSeconds": 0, "containers": [{"name": "main", "image": "db"}]}
    spec = {
        "selector": {"matchLabels": labels},
        "template": {"metadata": {"labels": labels}, "spec": pod},
        "volumeClaimTemplates": [
            {"metadata": {"name": "data"}, "spec": {"resources": {"requests": size}} | modes}
        ],
        "persistentVolumeClaimRetentionPolicy": {policy: "Delete"},
    }

    def apply(replicas, **options):
        obj = {"apiVersion": "apps/v1", "kind": key.kind, "spec": spec | {"replicas": replicas}}
        obj["metadata"] = {"name": key.name, "namespace": key.namespace}
        return site.call(lambda api: server_side_apply.apply(api, resources.STATEFUL_SETS, obj, **options))

    def lost(change):
        disruption = addon_step.disruption_of([("the add-on db", change)])
        return [
            loss.owner.name for loss in site.effects(**msgspec.structs.asdict(disruption)).data if loss.blocks
        ]

    apply(1)
    site.wait_for_ready(1)
    assert lost(server_side_apply.Change(action="delete", key=key)) == ["data-db-0"] * (
        policy == "whenDeleted"
    )
    assert lost(apply(0, dry_run=True)) == ["data-db-0"] * (policy == "whenScaled")


def test_first_worker_puts_local_volumes_at_risk_and_status_names_their_pods(site: Site) -> None:
    site.deploy("db", volumes=site.local_volume(FIRST))
    site.deploy("web", on=FIRST)
    site.wait_for_ready(2)
    grown = site.inventory(machine(FIRST), machine(SECOND, "workers"))
    pending = pending_objects.read(grown, site.state, compares_builtin=False)
    assert pending.changes_nodes and not pending.notes
    effects = site.effects(grown, changes_nodes=True)
    assert outcomes(effects) == {"db": "at_risk"}
    with pytest.raises(guard.WorkloadsAtRisk, match="control-plane:NoSchedule") as refusal:
        guard.enforce(effects, print, allows_downtime=False, command="kubeforge up")
    assert f"set `kubeforge_node_taints: []` for {FIRST}" in refusal.value.hint
    untainted = site.inventory(machine(FIRST, taints=()), machine(SECOND, "workers"))
    assert not site.effects(untainted, changes_nodes=True).workloads
    evicting = site.inventory(machine(FIRST, taints=({"key": "a", "effect": "NoExecute"},)), machine(SECOND))
    assert outcomes(site.effects(evicting, changes_nodes=True)) == {"db": "down", "web": "restarts"}

    def apply(inventory: inventories.Inventory) -> None:
        node = site.items(resources.NODES)[0]
        site.patch(resources.NODES, FIRST, node_labeling.patch(inventory, inventory.machines[0], node))

    def stranded() -> list[problems.Problem]:
        nodes = site.items(resources.NODES)
        objects = site.call(lambda api: cluster_objects.read(api, nodes))
        found = diagnosis.find_problems(objects, datetime.datetime.now(datetime.UTC))
        return [problem for problem in found if "its local volume" in problem.cause]

    apply(grown)
    try:
        assert not stranded()
        site.delete(resources.PODS, meta.name_of(site.items()[0]))
        (problem,) = eventually(stranded, "the Pending pod")
        assert f"is Pending: its local volume data is on {FIRST}, which has the taint" in problem.cause
        assert problem.severity is problems.Severity.ERROR
        site.patch(resources.NODES, FIRST, {"spec": {"unschedulable": True}})
        apply(untainted)
        (problem,) = stranded()
        assert problem.severity is problems.Severity.WORKLOAD and problem.cause.endswith("which is cordoned.")
    finally:
        site.patch(resources.NODES, FIRST, {"spec": {"unschedulable": None, "taints": None}})


def test_admission_is_asked_once_for_each_workload_and_a_pod_frees_its_quota(site: Site, monkeypatch) -> None:
    site.create(resources.RESOURCE_QUOTAS, "a-full", spec={"hard": {"pods": "4"}})
    site.create(resources.RESOURCE_QUOTAS, "b-cpu", spec={"hard": {"requests.cpu": "400m"}})
    site.deploy("web", 3, cpu="100m")
    site.deploy("db", cpu="100m", kind=resources.STATEFUL_SETS)
    site.wait_for_ready(4)
    requests, send = [], api_session.Client.send

    async def record(self, method, path, **options):
        requests.append((method, "dryRun" in (options.get("params") or {})))
        return await send(self, method, path, **options)

    with monkeypatch.context() as patch:
        patch.setattr(api_session.Client, "send", record)
        assert outcomes(site.effects(replacements=EVERY_POD)) == {"web": "restarts", "db": "restarts"}
    assert [request for request in requests if request[0] != "GET"] == [("POST", True)] * 2

    site.patch(resources.RESOURCE_QUOTAS, "b-cpu", {"spec": {"hard": {"requests.cpu": "300m"}}})
    eventually(
        lambda: site.items(resources.RESOURCE_QUOTAS)[1]["status"]["hard"]["requests.cpu"] == "300m", "it"
    )
    assert (
        "exceeded quota: b-cpu, even without the old pod"
        in reasons(site.effects(replacements=EVERY_POD))["web"]
    )
    labels = {"pod-security.kubernetes.io/enforce": "restricted"}
    site.patch(resources.NAMESPACES, site.namespace, {"metadata": {"labels": labels}})
    eventually(
        lambda: "violates PodSecurity" in reasons(site.effects(replacements=EVERY_POD))["db"], "the rejection"
    )


def test_only_pod_of_a_webhook_cannot_admit_its_own_replacement(site: Site) -> None:
    replicas = {"alone": 1, "pair": 2, "optional": 1, "exempt": 1}
    for name, count in replicas.items():
        site.deploy(name, count)
        site.create(resources.SERVICES, name, spec={"selector": {"app": name}, "ports": [{"port": 443}]})
    site.wait_for_ready(5)
    rule = {"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["pods"]}
    webhooks = [
        {
            "name": f"{name}.example.com",
            "clientConfig": {"service": {"namespace": site.namespace, "name": name}},
            "rules": [rule],
            "failurePolicy": "Ignore" if name == "optional" else "Fail",
            "objectSelector": {"matchLabels": {"app": "other" if name == "exempt" else name}},
        }
        for name in replicas
    ]
    read = snapshot.read

    async def read_with_webhooks(api, namespaces):
        """Simulated pods serve no webhook, so the API server must not call these."""
        cluster, kind = await read(api, namespaces), "MutatingWebhookConfiguration"
        cluster.objects[kind] = {Ref(kind, "", "policy"): {"webhooks": webhooks}}
        return cluster

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(snapshot, "read", read_with_webhooks)
        found = reasons(site.effects(replacements=EVERY_POD))
    assert found == {"alone": "it alone serves the webhook alone.example.com, which must admit its new pod"}


def test_plan_says_when_all_ready_pods_stop_at_once(site: Site) -> None:
    site.deploy("together", 2, on=FIRST)
    site.wait_for_ready(2)
    evicting = site.inventory(machine(FIRST, taints=({"key": "a", "effect": "NoExecute"},)), machine(SECOND))
    assert "all its ready pods stop at once" in site.effects(rebooted={FIRST: "rebooted"}).workloads[0].reason
    assert not site.effects(evicting, changes_nodes=True).workloads[0].reason
    assert not site.effects(site.inventory(), drained={FIRST: "drained"}).workloads[0].reason


def test_missing_objects_block_only_workloads_that_are_ready(site: Site) -> None:
    site.create(resources.CONFIG_MAPS, "settings")
    site.create(resources.SECRETS, "key")
    site.create(resources.SERVICE_ACCOUNTS, "robot")
    settings = [{"name": "a", "configMap": {"name": "settings"}}]
    site.deploy("configured", volumes=settings)
    site.deploy("broken", volumes=settings, readinessGates=[{"conditionType": "example.com/never"}])
    site.deploy("secret", volumes=[{"name": "a", "projected": {"sources": [{"secret": {"name": "key"}}]}}])
    site.deploy("optional", volumes=[{"name": "a", "secret": {"secretName": "key", "optional": True}}])
    site.deploy("robot", serviceAccountName="robot")
    site.wait_for_ready(4)

    def change(action: str, kind: str, name: str):
        key = objects.Key("", kind, site.namespace, name)
        return "the add-on shop", server_side_apply.Change(
            action=action, key=key, replaces_pods=action == "update"
        )

    removal = Disruption()
    deletions = [
        ("ConfigMap", "settings"),
        ("Secret", "key"),
        ("Deployment", "robot"),
        ("ServiceAccount", "robot"),
    ]
    removal = Disruption.combined(
        [
            removal,
            addon_step.disruption_of(
                [*(change("delete", *item) for item in deletions), change("update", "Deployment", "secret")]
            ),
        ]
    )
    effects = site.effects(site.inventory(), **msgspec.structs.asdict(removal))
    assert outcomes(effects) == {
        "configured": "at_risk",
        "broken": "at_risk",
        "robot": "deleted",
        "secret": "restarts",
    }
    assert reasons(effects) == {"configured": "its ConfigMap settings is deleted"}

    site.delete(resources.CONFIG_MAPS, "settings")
    site.delete(resources.SECRETS, "key")
    site.delete(resources.SERVICE_ACCOUNTS, "robot")
    effects = site.effects(replacements=EVERY_POD)
    assert (outcomes(effects)["broken"], outcomes(effects)["optional"]) == ("down", "restarts")
    found = reasons(effects)
    assert "service account" in found.pop("robot")
    assert found == {
        "configured": "its ConfigMap settings does not exist",
        "secret": "its Secret key does not exist",
    }


def test_label_that_regains_its_text_stops_up_if_pods_select_the_old_value(site: Site) -> None:
    site.patch(resources.NODES, SECOND, {"metadata": {"labels": {"gpu": "True"}}})
    try:
        site.deploy("trainer", nodeSelector={"gpu": "True"})
        site.wait_for_ready(1)
        effects = site.effects(site.inventory(machine(SECOND, labels={"gpu": "true"})), changes_nodes=True)
        assert f"on {SECOND}, the label gpu=True becomes gpu=true" in effects.notes[0]
        with pytest.raises(guard.WorkloadsAtRisk, match='write "gpu": "True"'):
            guard.enforce(effects, print, allows_downtime=False, command="kubeforge up")
        kept = site.effects(site.inventory(machine(SECOND, labels={"gpu": "True"})), changes_nodes=True)
        assert not kept.workloads
    finally:
        site.patch(resources.NODES, SECOND, {"metadata": {"labels": {"gpu": None}}})


def test_lower_limits_stop_pods_only_with_the_upstream_kubelet(site: Site) -> None:
    site.deploy("pinned", 3, cpu="1", nodeSelector={HOSTNAME: SECOND})
    site.wait_for_ready(3)
    cpus = int(site.items(resources.NODES)[1]["status"]["capacity"]["cpu"])
    for settings, count in (({"max_pods": 2}, 1), ({"system_reserved": {"cpu": str(cpus - 1)}}, 2)):
        inventory = site.inventory(machine(SECOND, kubelet=kubelets.KubeletSettings(**settings)))
        (effect,) = site.effects(inventory, changes_nodes=True).workloads
        assert (effect.outcome, len(effect.pods), effect.blocks) == ("at_risk", count, False)
        binaries = msgspec.structs.replace(inventory.settings.upstream, components=("kubelet",))
        with_upstream = msgspec.structs.replace(inventory.settings, upstream=binaries)
        inventory = msgspec.structs.replace(inventory, settings=with_upstream)
        (effect,) = site.effects(inventory, changes_nodes=True).blockers
        assert (effect.outcome, len(effect.pods)) == ("down", count)
        assert "lower its allocatable" in effect.cause


def test_removed_features_put_their_users_at_risk(site: Site) -> None:
    site.create(resources.RUNTIME_CLASSES, "sandbox", handler="runsc")
    site.deploy("sandboxed", runtimeClassName="sandbox")
    site.deploy("db", volumes=site.local_volume(FIRST))
    site.deploy("web")
    site.wait_for_ready(3)
    deleted = {Ref("RuntimeClass", "", "sandbox"): "", Ref("CSIDriver", "", node_storage.DRIVER): ""}
    assert reasons(site.effects(site.inventory(), deleted=dict.fromkeys(deleted, "off"))) == {
        "sandboxed": "its RuntimeClass sandbox is deleted",
        "db": f"its CSIDriver {node_storage.DRIVER} is deleted",
    }


def test_extreme_or_damaged_objects_do_not_hide_the_harm_to_other_workloads(site: Site, monkeypatch) -> None:
    site.deploy("pinned", nodeSelector={HOSTNAME: FIRST})
    site.wait_for_ready(1)
    read = snapshot.read

    async def read_extreme(api, namespaces):
        cluster = await read(api, namespaces)
        (victim,) = (pod for pod in cluster.all("Pod") if meta.namespace_of(pod) == site.namespace)
        for name, cpu in (("huge", "1e30"), ("damaged", "many")):
            container = {"name": "a", "resources": {"requests": {"cpu": cpu}}}
            cluster.objects["Pod"][Ref("Pod", "tenant", name)] = victim | {
                "metadata": {"name": name, "namespace": "tenant", "uid": name, "creationTimestamp": ""},
                "spec": {"nodeName": SECOND, "containers": [container]},
            }
        for name, memory in (("huge", "1e30"), ("damaged", "much")):
            node = {"metadata": {"name": name}, "spec": {}, "status": {"allocatable": {"memory": memory}}}
            cluster.objects["Node"][Ref("Node", "", name)] = node
        return cluster

    monkeypatch.setattr(snapshot, "read", read_extreme)
    effects = site.effects(removed={FIRST: "it is removed"})
    assert list(reasons(effects)) == ["pinned"]
    assert sorted(note.partition(" is ")[0] for note in effects.notes) == [
        "Node damaged",
        "Pod tenant/damaged",
    ]


@pytest.mark.parametrize("failing_part", ["filters", "list"])
def test_check_that_fails_while_the_api_responds_stops_the_command(
    site: Site, monkeypatch, failing_part
) -> None:
    site.deploy("web", on=FIRST)
    site.wait_for_ready(1)
    if failing_part == "filters":
        monkeypatch.setattr(scheduler_filters, "TIMEOUT_SECONDS", 0.0)
    else:
        monkeypatch.setattr(
            snapshot, "read", lambda api, _: api.list(resources.PODS, continue_token="damaged")
        )
    effects, warnings = site.effects(removed={FIRST: "it is removed"}), []
    with pytest.raises(guard.WorkloadsAtRisk, match=r"is not known|were not checked"):
        guard.enforce(effects, warnings.append, allows_downtime=False, command="kubeforge up")
    assert report.document(effects)["blocks"] and report.lines(effects)[0].startswith("  not known")
    guard.enforce(effects, warnings.append, allows_downtime=True, command="kubeforge up")
    assert warnings == [f"warning: {effects.failure}"]


def test_tenant_text_is_escaped_and_a_malformed_object_is_skipped(site: Site, monkeypatch) -> None:
    owner = {
        "apiVersion": "x/v1",
        "kind": "Evil\x1b[2J\nline",
        "name": "n" * 5000,
        "uid": "1",
        "controller": True,
    }
    spec = {"nodeName": FIRST, "containers": [{"name": "a", "image": "a"}]}
    pod = {"metadata": {"name": "owned", "ownerReferences": [owner]}, "spec": spec}
    site.call(lambda api: api.create(resources.PODS, pod, site.namespace))
    site.deploy("damaged")
    site.wait_for_ready(2)
    read = snapshot.read

    async def read_damaged(api, namespaces):
        cluster = await read(api, namespaces)
        for replica_set in cluster.all("ReplicaSet"):
            replica_set["spec"]["template"] = None
        return cluster

    monkeypatch.setattr(snapshot, "read", read_damaged)
    effects = site.effects(replacements=EVERY_POD)
    many = msgspec.structs.replace(effects, workloads=effects.workloads * 1500)
    lines = report.lines(many)
    assert "Evil\\u001b[2J\\nline" in lines[0] and lines[-1].endswith("is malformed, and was skipped")
    assert len(lines) < 3 * report.MOST_ROWS and max(map(len, lines)) < 2 * report.MOST_CHARACTERS
    assert json.loads(msgspec.json.encode(report.document(many)))["omitted"] == 500


@pytest.mark.parametrize("obstacle", ["degraded", "budget", "finalizer"])
def test_allowed_downtime_gets_a_migration_past_a_broken_workload(site: Site, obstacle: str) -> None:
    site.deploy("web", 2)
    site.wait_for_ready(2)
    if obstacle == "degraded":
        site.create(resources.RESOURCE_QUOTAS, "none", spec={"hard": {"pods": "0"}})
        site.delete(resources.PODS, meta.name_of(site.items()[0]))
        site.wait_for_ready(1)
    elif obstacle == "budget":
        spec = {"maxUnavailable": 0, "selector": {"matchLabels": {"app": "web"}}}
        site.create(resources.POD_DISRUPTION_BUDGETS, "web", spec=spec)
    stuck = meta.name_of(site.items()[0])
    if obstacle == "finalizer":
        site.patch(resources.PODS, stuck, {"metadata": {"finalizers": ["example.com/forever"]}})
    old, downtime = set(map(meta.uid_of, site.items())), recovery.Downtime(print)

    def replace() -> bool:
        # On a busy machine, the short stall time can also expire right after an eviction.
        with contextlib.suppress(errors.VerifyError):
            request = eviction.Request(
                selects=lambda pod: meta.uid_of(pod) in old, stall_seconds=0.5, downtime=downtime
            )
            site.call(lambda api: eviction.evict_pods(api, request, print))
            return True
        return False

    try:
        eventually(replace, "the migration's end")
        assert all(meta.is_deleting(pod) for pod in site.items() if meta.uid_of(pod) in old)
    finally:
        if obstacle == "finalizer":
            site.patch(resources.PODS, stuck, {"metadata": {"finalizers": None}})
