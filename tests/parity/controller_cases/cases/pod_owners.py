"""ReplicaSets, ReplicationControllers, StatefulSets and DaemonSets."""

import re

from control_plane.api.meta import controller_of, is_deleting, labels_of, name_of, uid_of
from control_plane.api.resources import PODS
from tests.parity.controller_cases.case import field, owner_reference
from tests.parity.controller_cases.cases import _workloads as workloads
from tests.parity.controller_cases.cases._workloads import (
    LABELS,
    ago,
    container_status,
    image_of,
    running,
    template,
)
from tests.parity.controller_cases.suite import Suite
from tests.parity.controllers.steps import HOLD, SHARED_NODE

SUITE = Suite("replicaset,replicationcontroller,statefulset,daemonset")
_PVC = "PersistentVolumeClaim"
_HASH = "controller-revision-hash"
_POD_NAME, _POD_INDEX = "statefulset.kubernetes.io/pod-name", "apps.kubernetes.io/pod-index"
_STORAGE = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
_SIDECAR = {"initContainers": [{"name": "proxy", "image": "v1", "restartPolicy": "Always"}]}


# --- ReplicaSets


@SUITE.table(
    {
        # The statuses of the pod that goes and of the one that stays.
        "unknown-phase": (lambda: {"phase": "Unknown"}, lambda: running(False)),
        "recently-ready": (lambda: running(since=ago(3600)), running),
        "ready-without-a-time": (lambda: running(since=None), lambda: running(since=ago(0))),
        "restarted": (lambda: running(containerStatuses=[container_status(restarts=2)]), running),
        "restarted-sidecar": (lambda: running(initContainerStatuses=[container_status("proxy", 2)]), running),
    }
)
async def scale_down_prefers_the_pod_that_is(case, statuses):
    for name, status in zip(("goes", "stays"), statuses, strict=True):
        await case.create_pod(name, {"labels": LABELS}, status(), nodeName=SHARED_NODE, **_SIDECAR)
    await workloads.wait_for_pod_cache(case)
    await workloads.create_workload(case, "ReplicaSet", 1)
    case.note("pods", list(map(name_of, await workloads.wait_for_pods(case, 1))))


@SUITE.table(
    {"replica-set": ("ReplicaSet", workloads.SELECTOR), "controller": ("ReplicationController", LABELS)}
)
async def rejected_deletion_is_a_condition_until_it_succeeds(case, row):
    kind, selector = row
    await case.create_pod("only", {"labels": LABELS})
    await workloads.wait_for_pod_cache(case)
    await case.reject("DELETE-pods")
    await workloads.create_workload(case, kind, 0, selector=selector)
    case.note("failed", workloads.conditions_of(await case.wait_for(kind, "web", "status.conditions")))
    case.note("events", await workloads.events_with(case, "FailedDelete"))
    await case.reject(None)
    await case.patch(kind, "web", metadata={"labels": {"retry": "now"}})
    await case.wait_for(kind, "web", "status.replicas", 0)
    case.note("recovered", await case.get(kind, "web", "status.conditions"))


@SUITE.case
async def pods_of_a_set_with_the_longest_name_get_valid_names(case):
    await case.create("ReplicaSet", "w" * 253, spec={"selector": workloads.SELECTOR, "template": template()})
    case.note("length", [len(name_of(pod)) for pod in await workloads.wait_for_pods(case, 1)])


@SUITE.table({kind: kind for kind in ("ReplicaSet", "StatefulSet", "DaemonSet")})
async def pod_becomes_available_without_an_event(case, kind):
    counter = "numberAvailable" if kind == "DaemonSet" else "availableReplicas"
    await workloads.create_workload(case, kind, None, minReadySeconds=3)
    await workloads.start_pods(case, 1, since=ago(0))
    case.note("available", field(await case.wait_for(kind, "web", f"status.{counter}"), f"status.{counter}"))


# --- StatefulSets


async def _create_stateful_set(case, replicas: int, *pvcs: str, retention: str = "", **spec) -> dict:
    """``retention`` has the policies for deletion and for scaling, such as ``Retain Delete``."""
    policy = dict(zip(("whenDeleted", "whenScaled"), retention.split(), strict=False))
    templates = [{"metadata": {"name": name, "labels": {"pvc": name}}, "spec": _STORAGE} for name in pvcs]
    return await workloads.create_workload(
        case,
        "StatefulSet",
        replicas,
        volumeClaimTemplates=templates,
        persistentVolumeClaimRetentionPolicy=policy,
        **spec,
    )


async def _pod_states(case) -> dict[str, str]:
    await case.settle()
    return {name_of(pod): image_of(pod) + " terminating" * is_deleting(pod) for pod in await case.list("Pod")}


async def _pvc_owners(case) -> dict[str, list[str]]:
    return {
        name_of(pvc): [
            f"{owner['kind']} {owner.get('controller')}"
            for owner in pvc["metadata"].get("ownerReferences", ())
        ]
        for pvc in await case.list(_PVC)
    }


@SUITE.table({"name": {_POD_INDEX: "0"}, "index": {_POD_NAME: "web-0"}})
async def adopted_stateful_pod_lacks_the_label_for_its(case, labels):
    volumes = [
        {"name": "injected", "emptyDir": {}},
        {"name": "data", "persistentVolumeClaim": {"claimName": "data-web-0"}},
    ]
    await case.create_pod("web-0", {"labels": LABELS | labels}, running(), volumes=volumes)
    await workloads.wait_for_pod_cache(case)
    await _create_stateful_set(case, 2, "data", updateStrategy={"type": "OnDelete"})
    await case.wait_for("Pod", "web-1")
    case.note("labels", await case.get("Pod", "web-0", "metadata.labels"))


@SUITE.case
async def adopted_stateful_pod_without_its_volume_blocks_the_next(case):
    await case.create_pod("web-0", {"labels": LABELS}, running())
    await workloads.wait_for_pod_cache(case)
    await _create_stateful_set(case, 2, "data", updateStrategy={"type": "OnDelete"})
    await workloads.wait_for_event(case, "FailedUpdate")
    case.note("objects", [await case.names("Pod"), await case.names(_PVC)])


@SUITE.case
async def stateful_pod_gets_its_identity_instead_of_the_templates(case):
    volumes = [{"name": "scratch", "emptyDir": {}}, {"name": "data", "emptyDir": {}}]
    pod = template(hostname="fixed", subdomain="fixed", volumes=volumes)
    await _create_stateful_set(case, 1, "data", template=pod, ordinals={"start": 7})
    spec = (await case.wait_for("Pod", "web-7"))["spec"]
    case.note("pod", {key: spec.get(key) for key in ("hostname", "subdomain", "volumes")})
    case.note("pvc", await case.get(_PVC, "data-web-7", "metadata.labels"))


@SUITE.case
async def terminating_pvc_holds_back_the_pod_but_not_its_other_pvcs(case):
    await case.create(_PVC, "a-web-0", {"finalizers": [HOLD]}, spec=_STORAGE)
    await case.delete(_PVC, "a-web-0")
    await case.settle()
    await _create_stateful_set(case, 1, "a", "b")
    case.note("events", await workloads.events_with(case, "FailedCreate"))
    case.note("objects", [await case.names("Pod"), await case.names(_PVC)])


@SUITE.case
async def rejected_pvc_is_reported_for_the_pod_too(case):
    await case.reject("CREATE-persistentvolumeclaims")
    await _create_stateful_set(case, 1, "data")

    async def both() -> list[str] | None:
        events = await workloads.events_with(case, "FailedCreate")
        return events if len(events) == 2 else None

    case.note("events", await case.wait_until(both, "two Events"))


@SUITE.table(
    {
        f"{retention}-{owner}": (retention, owner)
        for retention in ("Delete Retain", "Retain Delete", "Delete Delete")
        for owner in ("other-controller", "other-owner", "set-without-control")
    }
)
async def retention_policy_with_an_existing_owner(case, row):
    retention, owner = row
    other = await case.create("ConfigMap", "other")
    stateful_set = await _create_stateful_set(case, 0, "data", retention=retention)
    reference = owner_reference(
        stateful_set if owner.startswith("set") else other, controller=owner == "other-controller"
    )
    await case.create(_PVC, "data-web-0", {"ownerReferences": [reference]}, spec=_STORAGE)
    await case.settle()
    await case.patch("StatefulSet", "web", spec={"replicas": 1})
    await workloads.start_pods(case, 1)
    await case.settle()
    case.note("running", await _pvc_owners(case))
    await case.patch("StatefulSet", "web", spec={"replicas": 0})
    await workloads.wait_for_pods(case, 0)
    case.note("scaled down", await _pvc_owners(case))
    if owner == "other-controller":
        case.note("events", await workloads.events_with(case, "ConflictingController"))


@SUITE.case
async def pod_is_not_created_for_a_pvc_that_goes_with_its_predecessor(case):
    keeper = owner_reference(await case.create("ConfigMap", "keeper"), controller=False)
    predecessor = {"apiVersion": "v1", "kind": "Pod", "name": "web-0", "uid": "earlier", "controller": True}
    await case.reject("UPDATE-persistentvolumeclaims")  # The garbage collector would remove the reference.
    await case.create(_PVC, "data-web-0", {"ownerReferences": [keeper, predecessor]}, spec=_STORAGE)
    await case.settle()
    await _create_stateful_set(case, 1, "data", retention="Retain Delete")
    await case.wait_for("StatefulSet", "web", "status.updateRevision")
    case.note("pods", await case.names("Pod"))


@SUITE.table({"both": ("web-1", "web-2"), "lower": ("web-1",), "higher": ("web-2",)})
async def ordered_scale_down_with_unready_pods(case, unready):
    await _create_stateful_set(case, 3)
    for count in (1, 2, 3):
        await workloads.start_pods(case, count)
    for name in unready:
        await case.set_status("Pod", name, **running(False))
    await workloads.wait_for_pod_cache(case)
    await case.patch("StatefulSet", "web", spec={"replicas": 1})
    case.note("pods", await _pod_states(case))


@SUITE.case
async def ordered_pods_wait_for_min_ready_seconds(case):
    await _create_stateful_set(case, 2, minReadySeconds=3600)
    await workloads.start_pods(case, 1, since=ago(0))
    case.note("pods", await _pod_states(case))


# --- revisions


async def _revisions(case) -> list:
    await case.settle()
    items = await case.list("ControllerRevision")
    return sorted([item["revision"], image_of(item["data"]), bool(controller_of(item))] for item in items)


async def _first_revision(case, kind: str) -> dict:
    await workloads.create_workload(case, kind)
    await workloads.start_pods(case, 1)
    await case.settle()
    return (await case.list("ControllerRevision"))[0]


@SUITE.table({"stateful-set": "StatefulSet", "daemon-set": "DaemonSet"})
async def revision_name_that_another_template_has_is_a_collision(case, kind):
    revision = await _first_revision(case, kind)
    await case.delete(kind, "web", "Foreground")
    for pod in await case.list("Pod"):
        await case.delete("Pod", name_of(pod), grace=0)
    await case.wait_for_deletion(kind, "web")
    await case.settle()
    await case.create(
        "ControllerRevision", name_of(revision), revision=1, data={"spec": {"template": template("v0")}}
    )
    await workloads.create_workload(case, kind)
    await case.wait_for(kind, "web", "status.collisionCount", 1)
    case.note("revisions", await _revisions(case))


@SUITE.case
async def stateful_set_revision_without_later_defaults_replaces_no_pod(case):
    pod = template(nodeName=SHARED_NODE)
    data = {"spec": {"template": {**pod, "$patch": "replace"}}}
    await case.create("ControllerRevision", "web-old", {"labels": LABELS}, revision=1, data=data)
    await case.create_pod(
        "web-0", {"labels": {**LABELS, _HASH: "web-old", _POD_NAME: "web-0"}}, running(), nodeName=SHARED_NODE
    )
    await workloads.wait_for_pod_cache(case)
    await case.settle()
    await _create_stateful_set(case, 1, template=pod)
    case.note("state", [await _revisions(case), await _pod_states(case)])


@SUITE.case
async def duplicate_revision_of_a_daemon_set_is_merged(case):
    revision = await _first_revision(case, "DaemonSet")
    [pod] = await case.list("Pod")
    await case.create("ControllerRevision", "copy", {"labels": LABELS}, revision=5, data=revision["data"])
    await case.wait_for_deletion("ControllerRevision", name_of(revision))
    case.note("revisions", await _revisions(case))
    case.note(
        "pods",
        [[uid_of(item) == uid_of(pod), labels_of(item)[_HASH]] for item in await workloads.active_pods(case)],
    )


@SUITE.case
async def relabeled_revision_of_a_daemon_set_is_released(case):
    revision = await _first_revision(case, "DaemonSet")
    await workloads.set_image(case, "DaemonSet", "v2")
    await case.settle()
    await case.patch("ControllerRevision", name_of(revision), metadata={"labels": {"app": "other"}})
    case.note("revisions", await _revisions(case))


# --- DaemonSets


async def _create_daemon_set(case, nodes: str, surge: int = 0, **spec) -> None:
    """Creates a node for each letter, and a DaemonSet that selects them."""
    strategy = {"rollingUpdate": {"maxSurge": surge, "maxUnavailable": int(not surge)}}
    pod = template(nodeSelector=await workloads.create_nodes(case, nodes), **spec)
    await workloads.create_workload(case, "DaemonSet", None, pod, updateStrategy=strategy)


def _node_of(pod: dict) -> str:
    return pod["spec"].get("nodeName") or re.findall(r"case\w+-\w", str(pod["spec"]["affinity"]))[-1]


async def _note_daemon_pods(case, name: str = "pods") -> None:
    await case.settle()
    pods = sorted(f"{_node_of(pod)} {image_of(pod)}" for pod in await workloads.active_pods(case))
    case.note(name, [pods, await case.get("DaemonSet", "web", "status")])


@SUITE.table({"available": True, "unavailable": False})
async def surge_removes_the_old_pod_of_a_tainted_node(case, is_ready):
    await _create_daemon_set(case, "ab", surge=1)
    for pod in await workloads.wait_for_pods(case, 2):
        binding = {"apiVersion": "v1", "kind": "Binding", "metadata": {"name": name_of(pod)}}
        binding["target"] = {"kind": "Node", "name": _node_of(pod)}
        await case.client.create(PODS, binding, case.namespace, name=name_of(pod), subresource="binding")
        await case.set_status("Pod", name_of(pod), **running(is_ready or _node_of(pod).endswith("a")))
    await case.patch("Node", case.scoped("b"), spec={"taints": [{"key": "a", "effect": "NoSchedule"}]})
    await case.settle()
    await workloads.set_image(case, "DaemonSet", "v2")
    await _note_daemon_pods(case)


@SUITE.table({"with-surge": 1, "without-surge": 0})
async def second_daemon_pod_on_a_node_is_deleted(case, surge):
    await _create_daemon_set(case, "a", surge)
    [first] = await workloads.wait_for_pods(case, 1)
    await case.create_pod("bound", {"labels": labels_of(first)}, nodeName=case.scoped("a"))
    await case.wait_for_deletion("Pod", name_of(first))
    case.note("pods", await case.names("Pod"))


@SUITE.case
async def unscheduled_daemon_pod_of_a_deleted_node_is_deleted(case):
    await _create_daemon_set(case, "ab")
    await workloads.wait_for_pods(case, 2)
    await case.create_pod("unpinned", {"labels": LABELS})
    await case.delete("Node", case.scoped("b"))
    await case.settle()
    await case.patch("DaemonSet", "web", metadata={"labels": {"sync": "now"}})
    await workloads.wait_for_pods(case, 2)
    await case.delete("Pod", "unpinned")
    await _note_daemon_pods(case)


@SUITE.case
async def daemon_pod_is_replaced_after_each_failure(case):
    await _create_daemon_set(case, "a")
    for phase in ("Failed", "Failed", "Succeeded"):
        [pod] = await workloads.wait_for_pods(case, 1)
        await case.set_status("Pod", name_of(pod), phase=phase)
        await case.wait_for_deletion("Pod", name_of(pod))
    case.note("events", await workloads.events_with(case, "SucceededDaemonPod"))


_TERM = {"matchExpressions": [{"key": "pool", "operator": "Exists"}]}


@SUITE.table(
    {
        "required": {
            "nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [_TERM]}}
        },
        "preferred": {
            "nodeAffinity": {
                "preferredDuringSchedulingIgnoredDuringExecution": [{"weight": 1, "preference": _TERM}]
            }
        },
        "between-pods": {"podAffinity": {}},
    }
)
async def daemon_pod_is_pinned_despite_affinity(case, affinity):
    limited = {
        "key": "node.kubernetes.io/not-ready",
        "operator": "Exists",
        "effect": "NoExecute",
        "tolerationSeconds": 5,
    }
    await _create_daemon_set(case, "a", affinity=affinity, tolerations=[limited])
    [pod] = await workloads.wait_for_pods(case, 1)
    case.note("pod", [pod["spec"]["affinity"], pod["spec"]["tolerations"]])
