"""Generates sequences for the workload controllers."""

import random
from collections.abc import Callable
from typing import Any

from tests.parity.controllers import nodes
from tests.parity.controllers.steps import (
    PODS_STOP,
    PREFIX,
    SHARED_NODE,
    Action,
    Sequence,
    Step,
    create,
    delete,
    delete_with_finalizer,
    patch_metadata,
    patch_spec,
    patch_status,
    pod_spec,
    random_propagation_policy,
    random_sequence,
    random_subset,
    remove_finalizers,
    set_pod_state,
)

LABELS = {"app": "web"}
SELECTOR = {"matchLabels": LABELS}
_POD_WRITES = ("CREATE-pods", "DELETE-pods", "UPDATE-pods")
type Choices = dict[Callable[[], Step], int]


def _pod_template(**fields: Any) -> dict[str, Any]:
    return {"metadata": {"labels": LABELS}, "spec": pod_spec(**fields)}


def _random_placement(rng: random.Random) -> dict[str, str]:
    """Pods without a node vanish at once when they are deleted, and the others stay terminating."""
    return random_subset(rng, 0.5, nodeName=SHARED_NODE)


def _change_image_step(rng: random.Random, kind: str) -> Step:
    return [patch_spec(kind, "web", template={"spec": pod_spec(rng.choice(("v1", "v2", "v3")))})]


def _common_step_choices(rng: random.Random, owner: Action) -> Choices:
    """Returns the steps that apply to every owner of pods."""
    return {
        lambda: [set_pod_state("ready")]: 8,
        lambda: [set_pod_state(rng.choice(("ready", "unready", "failed", "succeeded")), rng.randrange(9))]: 4,
        lambda: [PODS_STOP]: 4,
        lambda: [delete("Pod", rng.randrange(9))]: 2,
        lambda: [delete_with_finalizer("Pod", rng.randrange(9))]: 1,
        lambda: [patch_metadata("Pod", rng.randrange(9), labels={"app": "other"})]: 1,
        lambda: [patch_metadata("Pod", rng.randrange(9), ownerReferences=None)]: 1,
        lambda: [delete(owner.kind, "web", random_propagation_policy(rng))]: 1,
        lambda: (
            [delete_with_finalizer(owner.kind, "web")] if rng.random() < 0.5 else [remove_finalizers("Pod")]
        ): 1,
        lambda: [remove_finalizers(owner.kind), owner]: 2,
    }


def replica_set_sequence(rng: random.Random) -> Sequence:
    kind = rng.choice(("ReplicaSet", "ReplicationController"))
    spec = {"replicas": rng.randint(0, 3), "template": _pod_template(**_random_placement(rng))}
    spec |= {
        "selector": SELECTOR if kind == "ReplicaSet" else LABELS,
        **random_subset(rng, minReadySeconds=5),
    }
    owner = create(kind, "web", spec=spec)
    # The lowest deletion cost decides which pod goes, instead of its age.
    low_cost = {"controller.kubernetes.io/pod-deletion-cost": "-1"}
    stray = create("Pod", "stray", {"labels": LABELS, "annotations": low_cost}, spec=pod_spec())
    choices = _common_step_choices(rng, owner) | {
        lambda: [patch_spec(kind, "web", replicas=rng.randint(0, 4))]: 8,
        lambda: [stray]: 2,
        lambda: [patch_metadata("Pod", rng.randrange(9), annotations=low_cost)]: 1,
        lambda: [patch_spec(kind, "web", minReadySeconds=rng.choice((0, 2_000_000_000)))]: 1,
    }
    return random_sequence(rng, [owner], choices, (*_POD_WRITES, f"UPDATE-{kind.lower()}s.status"))


def _deployment_strategy(rng: random.Random) -> dict[str, Any]:
    if rng.random() < 0.3:
        return {"type": "Recreate", "rollingUpdate": None}
    surge, unavailable = rng.choice(((1, 0), (0, 1), ("25%", "25%"), (2, 1), ("100%", 0), (0, "10%")))
    return {"type": "RollingUpdate", "rollingUpdate": {"maxSurge": surge, "maxUnavailable": unavailable}}


def deployment_sequence(rng: random.Random) -> Sequence:
    spec = {
        "replicas": rng.randint(0, 3),
        "selector": SELECTOR,
        "template": _pod_template(**_random_placement(rng)),
    }
    spec |= random_subset(rng, 0.2, revisionHistoryLimit=rng.randint(0, 1), progressDeadlineSeconds=2**31 - 1)
    spec |= {"progressDeadlineSeconds": 36000, **spec, "strategy": _deployment_strategy(rng)}
    owner = create("Deployment", "web", spec=spec | random_subset(rng, 0.1, paused=True))
    choices = _common_step_choices(rng, owner) | {
        lambda: _change_image_step(rng, "Deployment"): 10,
        lambda: [patch_spec("Deployment", "web", replicas=rng.randint(0, 4))]: 5,
        lambda: [patch_spec("Deployment", "web", paused=rng.random() < 0.5)]: 3,
        lambda: [patch_spec("Deployment", "web", strategy=_deployment_strategy(rng))]: 1,
        lambda: [patch_spec("Deployment", "web", minReadySeconds=rng.choice((0, 5)))]: 1,
        lambda: [patch_metadata("Deployment", "web", annotations={"note": rng.choice(("a", "b", None))})]: 1,
        lambda: [delete("ReplicaSet", rng.randrange(9), random_propagation_policy(rng))]: 1,
        lambda: [patch_spec("ReplicaSet", rng.randrange(9), replicas=rng.randint(0, 3))]: 1,
    }
    writes = ("CREATE-pods", "CREATE-replicasets", "UPDATE-replicasets", "UPDATE-deployments.status")
    return random_sequence(rng, [owner], choices, writes)


def stateful_set_sequence(rng: random.Random) -> Sequence:
    def retention() -> dict[str, str]:
        return {trigger: rng.choice(("Retain", "Delete")) for trigger in ("whenDeleted", "whenScaled")}

    def strategy() -> dict[str, Any]:
        if rng.random() < 0.2:
            return {"type": "OnDelete", "rollingUpdate": None}
        limits = {"partition": rng.choice((0, 0, 1, 2, 5)), "maxUnavailable": rng.choice((1, 1, 2, "70%"))}
        return {"type": "RollingUpdate", "rollingUpdate": limits}

    claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    spec = {
        "replicas": rng.randint(1, 3),
        "selector": SELECTOR,
        "template": _pod_template(**_random_placement(rng)),
    }
    spec |= {"serviceName": "web", "updateStrategy": strategy()}
    spec |= random_subset(rng, podManagementPolicy="Parallel")
    spec |= random_subset(rng, 0.2, ordinals={"start": 2}, revisionHistoryLimit=0, minReadySeconds=5)
    spec |= random_subset(
        rng,
        0.5,
        volumeClaimTemplates=[{"metadata": {"name": "data"}, "spec": claim}],
        persistentVolumeClaimRetentionPolicy=retention(),
    )
    owner = create("StatefulSet", "web", random_subset(rng, annotations={"note": "a"}), spec=spec)
    choices = _common_step_choices(rng, owner) | {
        lambda: [set_pod_state("ready")]: 6,
        lambda: _change_image_step(rng, "StatefulSet"): 7,
        lambda: [patch_spec("StatefulSet", "web", replicas=rng.randint(0, 3))]: 6,
        lambda: [patch_spec("StatefulSet", "web", updateStrategy=strategy())]: 2,
        lambda: [patch_spec("StatefulSet", "web", ordinals={"start": rng.randint(0, 2)})]: 1,
        lambda: [patch_spec("StatefulSet", "web", persistentVolumeClaimRetentionPolicy=retention())]: 2,
        lambda: [delete("PersistentVolumeClaim", rng.randrange(9))]: 1,
        lambda: [delete("ControllerRevision", rng.randrange(9))]: 1,
    }
    writes = (*_POD_WRITES, "CREATE-persistentvolumeclaims", "CREATE-controllerrevisions")
    return random_sequence(rng, [owner], choices, writes)


def daemon_set_sequence(rng: random.Random) -> Sequence:
    def strategy() -> dict[str, Any]:
        if rng.random() < 0.2:
            return {"type": "OnDelete", "rollingUpdate": None}
        # With a lower limit, upstream picks the nodes to update at random.
        surge, unavailable = rng.choice(((0, "100%"), ("100%", 0), (0, 2), (2, 0)))
        return {"type": "RollingUpdate", "rollingUpdate": {"maxSurge": surge, "maxUnavailable": unavailable}}

    def any_node() -> str:
        return nodes.name(rng.randrange(2))

    pool = {"pool": PREFIX}
    template = _pod_template(
        nodeSelector=pool, **random_subset(rng, tolerations=[{"key": "a", "operator": "Exists"}])
    )
    template["spec"] |= random_subset(rng, 0.2, hostNetwork=True)
    spec = {"selector": SELECTOR, "template": template, "updateStrategy": strategy()}
    spec |= random_subset(rng, 0.2, revisionHistoryLimit=0, minReadySeconds=5)
    owner = create("DaemonSet", "web", random_subset(rng, annotations={"note": "a"}), spec=spec)
    choices = _common_step_choices(rng, owner) | {
        lambda: _change_image_step(rng, "DaemonSet"): 7,
        lambda: [patch_spec("DaemonSet", "web", updateStrategy=strategy())]: 1,
        lambda: [patch_metadata("Node", any_node(), labels={"pool": rng.choice((PREFIX, None))})]: 3,
        lambda: [
            patch_spec("Node", any_node(), taints=rng.choice((None, [nodes.taint("a", "NoSchedule")])))
        ]: 3,
        lambda: [patch_spec("Node", any_node(), unschedulable=True)]: 1,
        lambda: [nodes.node(1, pool)]: 2,
        lambda: [delete("ControllerRevision", rng.randrange(9))]: 1,
    }
    setup = [*(nodes.node(number, pool) for number in range(rng.randint(1, 2))), owner]
    return random_sequence(rng, setup, choices, (*_POD_WRITES, "CREATE-controllerrevisions"))


def _job_spec(rng: random.Random) -> dict[str, Any]:
    restart_policy = rng.choice(("Never", "Never", "Never", "OnFailure"))
    spec: dict[str, Any] = {"template": _pod_template(restartPolicy=restart_policy, **_random_placement(rng))}
    spec |= {"parallelism": rng.randint(1, 3), "backoffLimit": rng.choice((0, 1, 2, 6))}
    spec |= random_subset(rng, 0.15, suspend=True, ttlSecondsAfterFinished=0, podReplacementPolicy="Failed")
    actions = ["Ignore", "FailJob", "Count"]
    if rng.random() < 0.5:
        spec |= {"completionMode": "Indexed", "completions": rng.choice((spec["parallelism"], 3))}
        rule = rng.choice(({"succeededCount": 2}, {"succeededIndexes": "0"}, {"succeededIndexes": "0-1"}))
        if spec["completions"] > 1:
            spec |= random_subset(rng, successPolicy={"rules": [rule]})
        if restart_policy == "Never" and rng.random() < 0.5:
            spec |= {
                "backoffLimitPerIndex": rng.randint(0, 1),
                **random_subset(rng, maxFailedIndexes=rng.randint(0, 1)),
            }
            spec["backoffLimit"] = rng.choice((2, None))
            actions.append("FailIndex")
    else:
        spec |= random_subset(rng, 0.7, completions=rng.randint(0, 4))
    if restart_policy == "Never" and rng.random() < 0.4:
        rules = [
            {"action": rng.choice(actions), "onExitCodes": {"operator": "In", "values": [42]}},
            {"action": rng.choice(actions), "onPodConditions": [{"type": "DisruptionTarget"}]},
        ]
        spec["podFailurePolicy"] = {"rules": rules}
    return spec


def job_sequence(rng: random.Random) -> Sequence:
    spec = _job_spec(rng)
    owner = create("Job", "web", spec=spec)
    is_indexed = "completionMode" in spec

    def scale() -> Step:
        size = rng.randint(0, 3)
        # Upstream picks at random which index to stop if only the parallelism is lowered.
        return [patch_spec("Job", "web", parallelism=size, **({"completions": size} if is_indexed else {}))]

    failures = ("failed", "failed-42", "disrupted", "restarted")
    choices: Choices = {
        lambda: [set_pod_state("ready")]: 3,
        lambda: [set_pod_state("succeeded", rng.randrange(9))]: 6,
        lambda: [set_pod_state(rng.choice(failures), rng.randrange(9))]: 7,
        lambda: [PODS_STOP]: 4,
        lambda: [delete("Pod", rng.randrange(9))]: 3,
        lambda: [patch_spec("Job", "web", suspend=rng.random() < 0.5)]: 4,
        scale: 3,
        lambda: [patch_spec("Job", "web", activeDeadlineSeconds=rng.choice((0, 36000)))]: 1,
        lambda: [patch_metadata("Pod", rng.randrange(9), ownerReferences=None)]: 1,
        lambda: rng.choice(
            ([delete("Job", "web", random_propagation_policy(rng))], [delete_with_finalizer("Job", "web")])
        ): 1,
        lambda: [remove_finalizers("Job"), owner]: 1,
    }
    return random_sequence(rng, [owner], choices, (*_POD_WRITES, "UPDATE-jobs.status"))


def cron_job_sequence(rng: random.Random) -> Sequence:
    """The schedule is yearly. Moving it by a minute makes exactly one more run overdue."""
    minutes = iter(range(1, 60))
    template = {"spec": {"backoffLimit": 0, "template": _pod_template(restartPolicy="Never")}}
    template |= random_subset(rng, metadata={"labels": {"team": "a"}, "annotations": {"note": "a"}})
    spec = {"schedule": "0 0 1 1 *", "timeZone": "Etc/UTC", "jobTemplate": template}
    spec["concurrencyPolicy"] = rng.choice(("Allow", "Forbid", "Replace"))
    spec |= random_subset(rng, 0.4, successfulJobsHistoryLimit=rng.randint(0, 1), failedJobsHistoryLimit=0)
    spec |= random_subset(rng, 0.1, suspend=True)

    def next_run() -> Step:
        minute = next(minutes)
        # A new schedule alone is not acted on before its next time.
        touch = patch_metadata("CronJob", "web", labels={"run": str(minute)})
        return [patch_spec("CronJob", "web", schedule=f"{minute} 0 1 1 *"), touch]

    choices: Choices = {
        next_run: 8,
        lambda: [set_pod_state(rng.choice(("succeeded", "succeeded", "failed")), rng.randrange(9))]: 7,
        lambda: [patch_spec("CronJob", "web", suspend=rng.random() < 0.4)]: 2,
        lambda: [patch_spec("CronJob", "web", successfulJobsHistoryLimit=0)]: 1,
        lambda: [delete("Job", rng.randrange(9))]: 2,
        lambda: [PODS_STOP]: 1,
        lambda: rng.choice(
            (
                [delete("CronJob", "web", random_propagation_policy(rng))],
                [delete_with_finalizer("CronJob", "web")],
            )
        ): 1,
    }
    overdue = patch_status("CronJob", "web", lastScheduleTime="2020-06-01T00:00:00Z")
    setup = [create("CronJob", "web", spec=spec), overdue]
    return random_sequence(rng, setup, choices, ("CREATE-jobs", "DELETE-jobs", "UPDATE-cronjobs.status"))


def pdb_sequence(rng: random.Random) -> Sequence:
    def limit() -> dict[str, Any]:
        field = rng.choice(("minAvailable", "maxUnavailable"))
        return {"minAvailable": None, "maxUnavailable": None, field: rng.choice((0, 1, 2, "34%", "100%"))}

    kind = rng.choice(("ReplicaSet", "StatefulSet", "Deployment", "ReplicationController", "Job"))
    spec: dict[str, Any] = {"replicas": rng.randint(1, 3), "selector": SELECTOR, "template": _pod_template()}
    if kind == "Job":
        spec = {"template": _pod_template(restartPolicy="Never")}
    elif kind == "ReplicationController":
        spec["selector"] = LABELS
    selector = rng.choice((SELECTOR, SELECTOR, SELECTOR, {}, None))
    pdb = create("PodDisruptionBudget", "web", spec={"selector": selector, **limit()})
    choices: Choices = {
        lambda: [set_pod_state("ready")]: 6,
        lambda: [set_pod_state("unready", rng.randrange(9))]: 2,
        lambda: [Action("evict", "Pod", rng.randrange(9))] if kind != "Job" else []: 4,
        lambda: [PODS_STOP]: 2,
        lambda: [patch_spec("PodDisruptionBudget", "web", **limit())]: 4,
        lambda: [patch_spec(kind, "web", replicas=rng.randint(3, 4))]: 2,
        lambda: [create("Pod", "stray", {"labels": {"app": "stray"}}, spec=pod_spec())]: 1,
        lambda: [delete(kind, "web", "Orphan")]: 1,
    }
    setup = [create(kind, "web", spec=spec), pdb]
    return random_sequence(rng, setup, choices, ("UPDATE-poddisruptionbudgets.status",))


def garbage_collection_sequence(rng: random.Random) -> Sequence:
    """ConfigMaps that own each other, in chains and diamonds."""

    def owners(limit: int) -> list[dict[str, Any]]:
        numbers = rng.sample(range(limit), min(limit, rng.randint(1, 2)))
        blocking = [random_subset(rng, 0.6, blockOwnerDeletion=True) for _ in numbers]
        pairs = zip(numbers, blocking, strict=True)
        return [{"kind": "ConfigMap", "name": f"map-{number}", **extra} for number, extra in pairs]

    def config_map(number: int) -> Action:
        return create("ConfigMap", f"map-{number}", {"ownerReferences": owners(number)})

    def reparent(number: int) -> Step:
        return [patch_metadata("ConfigMap", f"map-{number}", ownerReferences=owners(number))]

    choices: Choices = {
        lambda: [delete("ConfigMap", rng.randrange(9), random_propagation_policy(rng))]: 5,
        lambda: [delete_with_finalizer("ConfigMap", rng.randrange(9))]: 3,
        lambda: [remove_finalizers("ConfigMap")]: 1,
        lambda: [config_map(rng.randrange(6))]: 3,
        lambda: reparent(rng.randint(1, 5)): 2,
    }
    setup = [config_map(number) for number in range(6)]
    return random_sequence(rng, setup, choices, ("DELETE-configmaps", "UPDATE-configmaps"))
