"""Generates sequences for the workload controllers."""

from __future__ import annotations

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
    any_policy,
    create,
    delete,
    edit,
    edit_metadata,
    edit_status,
    hold,
    pod_spec,
    pods_become,
    release,
    sequence,
    some,
)

LABELS = {"app": "web"}
SELECTOR = {"matchLabels": LABELS}
_POD_WRITES = ("CREATE-pods", "DELETE-pods", "UPDATE-pods")
Choices = dict[Callable[[], Step], int]


def _template(**fields: Any) -> dict[str, Any]:
    return {"metadata": {"labels": LABELS}, "spec": pod_spec(**fields)}


def _placement(rng: random.Random) -> dict[str, str]:
    """Pods without a node vanish at once when they are deleted, and the others stay terminating."""
    return some(rng, 0.5, nodeName=SHARED_NODE)


def _new_image(rng: random.Random, kind: str) -> Step:
    return [edit(kind, "web", template={"spec": pod_spec(rng.choice(("v1", "v2", "v3")))})]


def _common(rng: random.Random, owner: Action) -> Choices:
    """Returns the steps that apply to every owner of pods."""
    return {
        lambda: [pods_become("ready")]: 8,
        lambda: [pods_become(rng.choice(("ready", "unready", "failed", "succeeded")), rng.randrange(9))]: 4,
        lambda: [PODS_STOP]: 4,
        lambda: [delete("Pod", rng.randrange(9))]: 2,
        lambda: [hold("Pod", rng.randrange(9))]: 1,
        lambda: [edit_metadata("Pod", rng.randrange(9), labels={"app": "other"})]: 1,
        lambda: [edit_metadata("Pod", rng.randrange(9), ownerReferences=None)]: 1,
        lambda: [delete(owner.kind, "web", any_policy(rng))]: 1,
        lambda: [hold(owner.kind, "web")] if rng.random() < 0.5 else [release("Pod")]: 1,
        lambda: [release(owner.kind), owner]: 2,
    }


def replica_set(rng: random.Random) -> Sequence:
    kind = rng.choice(("ReplicaSet", "ReplicationController"))
    spec = {"replicas": rng.randint(0, 3), "template": _template(**_placement(rng))}
    spec |= {"selector": SELECTOR if kind == "ReplicaSet" else LABELS, **some(rng, minReadySeconds=5)}
    owner = create(kind, "web", spec=spec)
    # The lowest deletion cost decides which pod goes, instead of its age.
    cheap = {"controller.kubernetes.io/pod-deletion-cost": "-1"}
    stray = create("Pod", "stray", {"labels": LABELS, "annotations": cheap}, spec=pod_spec())
    choices = _common(rng, owner) | {
        lambda: [edit(kind, "web", replicas=rng.randint(0, 4))]: 8,
        lambda: [stray]: 2,
        lambda: [edit_metadata("Pod", rng.randrange(9), annotations=cheap)]: 1,
        lambda: [edit(kind, "web", minReadySeconds=rng.choice((0, 2_000_000_000)))]: 1,
    }
    return sequence(rng, [owner], choices, (*_POD_WRITES, f"UPDATE-{kind.lower()}s.status"))


def _deployment_strategy(rng: random.Random) -> dict[str, Any]:
    if rng.random() < 0.3:
        return {"type": "Recreate", "rollingUpdate": None}
    surge, unavailable = rng.choice(((1, 0), (0, 1), ("25%", "25%"), (2, 1), ("100%", 0), (0, "10%")))
    return {"type": "RollingUpdate", "rollingUpdate": {"maxSurge": surge, "maxUnavailable": unavailable}}


def deployment(rng: random.Random) -> Sequence:
    spec = {"replicas": rng.randint(0, 3), "selector": SELECTOR, "template": _template(**_placement(rng))}
    spec |= some(rng, 0.2, revisionHistoryLimit=rng.randint(0, 1), progressDeadlineSeconds=2**31 - 1)
    spec |= {"progressDeadlineSeconds": 36000, **spec, "strategy": _deployment_strategy(rng)}
    owner = create("Deployment", "web", spec=spec | some(rng, 0.1, paused=True))
    choices = _common(rng, owner) | {
        lambda: _new_image(rng, "Deployment"): 10,
        lambda: [edit("Deployment", "web", replicas=rng.randint(0, 4))]: 5,
        lambda: [edit("Deployment", "web", paused=rng.random() < 0.5)]: 3,
        lambda: [edit("Deployment", "web", strategy=_deployment_strategy(rng))]: 1,
        lambda: [edit("Deployment", "web", minReadySeconds=rng.choice((0, 5)))]: 1,
        lambda: [edit_metadata("Deployment", "web", annotations={"note": rng.choice(("a", "b", None))})]: 1,
        lambda: [delete("ReplicaSet", rng.randrange(9), any_policy(rng))]: 1,
        lambda: [edit("ReplicaSet", rng.randrange(9), replicas=rng.randint(0, 3))]: 1,
    }
    writes = ("CREATE-pods", "CREATE-replicasets", "UPDATE-replicasets", "UPDATE-deployments.status")
    return sequence(rng, [owner], choices, writes)


def stateful_set(rng: random.Random) -> Sequence:
    def retention() -> dict[str, str]:
        return {when: rng.choice(("Retain", "Delete")) for when in ("whenDeleted", "whenScaled")}

    def strategy() -> dict[str, Any]:
        if rng.random() < 0.2:
            return {"type": "OnDelete", "rollingUpdate": None}
        limits = {"partition": rng.choice((0, 0, 1, 2, 5)), "maxUnavailable": rng.choice((1, 1, 2, "70%"))}
        return {"type": "RollingUpdate", "rollingUpdate": limits}

    claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    spec = {"replicas": rng.randint(1, 3), "selector": SELECTOR, "template": _template(**_placement(rng))}
    spec |= {"serviceName": "web", "updateStrategy": strategy()}
    spec |= some(rng, podManagementPolicy="Parallel")
    spec |= some(rng, 0.2, ordinals={"start": 2}, revisionHistoryLimit=0, minReadySeconds=5)
    spec |= some(
        rng,
        0.5,
        volumeClaimTemplates=[{"metadata": {"name": "data"}, "spec": claim}],
        persistentVolumeClaimRetentionPolicy=retention(),
    )
    owner = create("StatefulSet", "web", some(rng, annotations={"note": "a"}), spec=spec)
    choices = _common(rng, owner) | {
        lambda: [pods_become("ready")]: 6,
        lambda: _new_image(rng, "StatefulSet"): 7,
        lambda: [edit("StatefulSet", "web", replicas=rng.randint(0, 3))]: 6,
        lambda: [edit("StatefulSet", "web", updateStrategy=strategy())]: 2,
        lambda: [edit("StatefulSet", "web", ordinals={"start": rng.randint(0, 2)})]: 1,
        lambda: [edit("StatefulSet", "web", persistentVolumeClaimRetentionPolicy=retention())]: 2,
        lambda: [delete("PersistentVolumeClaim", rng.randrange(9))]: 1,
        lambda: [delete("ControllerRevision", rng.randrange(9))]: 1,
    }
    writes = (*_POD_WRITES, "CREATE-persistentvolumeclaims", "CREATE-controllerrevisions")
    return sequence(rng, [owner], choices, writes)


def daemon_set(rng: random.Random) -> Sequence:
    def strategy() -> dict[str, Any]:
        if rng.random() < 0.2:
            return {"type": "OnDelete", "rollingUpdate": None}
        # With a lower limit, upstream picks the nodes to update at random.
        surge, unavailable = rng.choice(((0, "100%"), ("100%", 0), (0, 2), (2, 0)))
        return {"type": "RollingUpdate", "rollingUpdate": {"maxSurge": surge, "maxUnavailable": unavailable}}

    def any_node() -> str:
        return nodes.name(rng.randrange(2))

    pool = {"pool": PREFIX}
    template = _template(nodeSelector=pool, **some(rng, tolerations=[{"key": "a", "operator": "Exists"}]))
    template["spec"] |= some(rng, 0.2, hostNetwork=True)
    spec = {"selector": SELECTOR, "template": template, "updateStrategy": strategy()}
    spec |= some(rng, 0.2, revisionHistoryLimit=0, minReadySeconds=5)
    owner = create("DaemonSet", "web", some(rng, annotations={"note": "a"}), spec=spec)
    choices = _common(rng, owner) | {
        lambda: _new_image(rng, "DaemonSet"): 7,
        lambda: [edit("DaemonSet", "web", updateStrategy=strategy())]: 1,
        lambda: [edit_metadata("Node", any_node(), labels={"pool": rng.choice((PREFIX, None))})]: 3,
        lambda: [edit("Node", any_node(), taints=rng.choice((None, [nodes.taint("a", "NoSchedule")])))]: 3,
        lambda: [edit("Node", any_node(), unschedulable=True)]: 1,
        lambda: [nodes.node(1, pool)]: 2,
        lambda: [delete("ControllerRevision", rng.randrange(9))]: 1,
    }
    setup = [*(nodes.node(number, pool) for number in range(rng.randint(1, 2))), owner]
    return sequence(rng, setup, choices, (*_POD_WRITES, "CREATE-controllerrevisions"))


def _job_spec(rng: random.Random) -> dict[str, Any]:
    restart_policy = rng.choice(("Never", "Never", "Never", "OnFailure"))
    spec: dict[str, Any] = {"template": _template(restartPolicy=restart_policy, **_placement(rng))}
    spec |= {"parallelism": rng.randint(1, 3), "backoffLimit": rng.choice((0, 1, 2, 6))}
    spec |= some(rng, 0.15, suspend=True, ttlSecondsAfterFinished=0, podReplacementPolicy="Failed")
    actions = ["Ignore", "FailJob", "Count"]
    if rng.random() < 0.5:
        spec |= {"completionMode": "Indexed", "completions": rng.choice((spec["parallelism"], 3))}
        rule = rng.choice(({"succeededCount": 2}, {"succeededIndexes": "0"}, {"succeededIndexes": "0-1"}))
        if spec["completions"] > 1:
            spec |= some(rng, successPolicy={"rules": [rule]})
        if restart_policy == "Never" and rng.random() < 0.5:
            spec |= {
                "backoffLimitPerIndex": rng.randint(0, 1),
                **some(rng, maxFailedIndexes=rng.randint(0, 1)),
            }
            spec["backoffLimit"] = rng.choice((2, None))
            actions.append("FailIndex")
    else:
        spec |= some(rng, 0.7, completions=rng.randint(0, 4))
    if restart_policy == "Never" and rng.random() < 0.4:
        rules = [
            {"action": rng.choice(actions), "onExitCodes": {"operator": "In", "values": [42]}},
            {"action": rng.choice(actions), "onPodConditions": [{"type": "DisruptionTarget"}]},
        ]
        spec["podFailurePolicy"] = {"rules": rules}
    return spec


def job(rng: random.Random) -> Sequence:
    spec = _job_spec(rng)
    owner = create("Job", "web", spec=spec)
    is_indexed = "completionMode" in spec

    def scale() -> Step:
        size = rng.randint(0, 3)
        # Upstream picks at random which index to stop if only the parallelism is lowered.
        return [edit("Job", "web", parallelism=size, **({"completions": size} if is_indexed else {}))]

    failures = ("failed", "failed-42", "disrupted", "restarted")
    choices: Choices = {
        lambda: [pods_become("ready")]: 3,
        lambda: [pods_become("succeeded", rng.randrange(9))]: 6,
        lambda: [pods_become(rng.choice(failures), rng.randrange(9))]: 7,
        lambda: [PODS_STOP]: 4,
        lambda: [delete("Pod", rng.randrange(9))]: 3,
        lambda: [edit("Job", "web", suspend=rng.random() < 0.5)]: 4,
        scale: 3,
        lambda: [edit("Job", "web", activeDeadlineSeconds=rng.choice((0, 36000)))]: 1,
        lambda: [edit_metadata("Pod", rng.randrange(9), ownerReferences=None)]: 1,
        lambda: rng.choice(([delete("Job", "web", any_policy(rng))], [hold("Job", "web")])): 1,
        lambda: [release("Job"), owner]: 1,
    }
    return sequence(rng, [owner], choices, (*_POD_WRITES, "UPDATE-jobs.status"))


def cron_job(rng: random.Random) -> Sequence:
    """The schedule is yearly. Moving it by a minute makes exactly one more run overdue."""
    minutes = iter(range(1, 60))
    template = {"spec": {"backoffLimit": 0, "template": _template(restartPolicy="Never")}}
    template |= some(rng, metadata={"labels": {"team": "a"}, "annotations": {"note": "a"}})
    spec = {"schedule": "0 0 1 1 *", "timeZone": "Etc/UTC", "jobTemplate": template}
    spec["concurrencyPolicy"] = rng.choice(("Allow", "Forbid", "Replace"))
    spec |= some(rng, 0.4, successfulJobsHistoryLimit=rng.randint(0, 1), failedJobsHistoryLimit=0)
    spec |= some(rng, 0.1, suspend=True)

    def next_run() -> Step:
        minute = next(minutes)
        # A new schedule alone is not acted on before its next time.
        touch = edit_metadata("CronJob", "web", labels={"run": str(minute)})
        return [edit("CronJob", "web", schedule=f"{minute} 0 1 1 *"), touch]

    choices: Choices = {
        next_run: 8,
        lambda: [pods_become(rng.choice(("succeeded", "succeeded", "failed")), rng.randrange(9))]: 7,
        lambda: [edit("CronJob", "web", suspend=rng.random() < 0.4)]: 2,
        lambda: [edit("CronJob", "web", successfulJobsHistoryLimit=0)]: 1,
        lambda: [delete("Job", rng.randrange(9))]: 2,
        lambda: [PODS_STOP]: 1,
        lambda: rng.choice(([delete("CronJob", "web", any_policy(rng))], [hold("CronJob", "web")])): 1,
    }
    overdue = edit_status("CronJob", "web", lastScheduleTime="2020-06-01T00:00:00Z")
    setup = [create("CronJob", "web", spec=spec), overdue]
    return sequence(rng, setup, choices, ("CREATE-jobs", "DELETE-jobs", "UPDATE-cronjobs.status"))


def disruption_budget(rng: random.Random) -> Sequence:
    def limit() -> dict[str, Any]:
        field = rng.choice(("minAvailable", "maxUnavailable"))
        return {"minAvailable": None, "maxUnavailable": None, field: rng.choice((0, 1, 2, "34%", "100%"))}

    kind = rng.choice(("ReplicaSet", "StatefulSet", "Deployment", "ReplicationController", "Job"))
    spec: dict[str, Any] = {"replicas": rng.randint(1, 3), "selector": SELECTOR, "template": _template()}
    if kind == "Job":
        spec = {"template": _template(restartPolicy="Never")}
    elif kind == "ReplicationController":
        spec["selector"] = LABELS
    selector = rng.choice((SELECTOR, SELECTOR, SELECTOR, {}, None))
    budget = create("PodDisruptionBudget", "web", spec={"selector": selector, **limit()})
    choices: Choices = {
        lambda: [pods_become("ready")]: 6,
        lambda: [pods_become("unready", rng.randrange(9))]: 2,
        lambda: [Action("evict", "Pod", rng.randrange(9))] if kind != "Job" else []: 4,
        lambda: [PODS_STOP]: 2,
        lambda: [edit("PodDisruptionBudget", "web", **limit())]: 4,
        lambda: [edit(kind, "web", replicas=rng.randint(3, 4))]: 2,
        lambda: [create("Pod", "stray", {"labels": {"app": "stray"}}, spec=pod_spec())]: 1,
        lambda: [delete(kind, "web", "Orphan")]: 1,
    }
    setup = [create(kind, "web", spec=spec), budget]
    return sequence(rng, setup, choices, ("UPDATE-poddisruptionbudgets.status",))


def garbage(rng: random.Random) -> Sequence:
    """ConfigMaps that own each other, in chains and diamonds."""

    def owners(below: int) -> list[dict[str, Any]]:
        numbers = rng.sample(range(below), min(below, rng.randint(1, 2)))
        blocking = [some(rng, 0.6, blockOwnerDeletion=True) for _ in numbers]
        pairs = zip(numbers, blocking, strict=True)
        return [{"kind": "ConfigMap", "name": f"map-{number}", **extra} for number, extra in pairs]

    def config_map(number: int) -> Action:
        return create("ConfigMap", f"map-{number}", {"ownerReferences": owners(number)})

    def reparent(number: int) -> Step:
        return [edit_metadata("ConfigMap", f"map-{number}", ownerReferences=owners(number))]

    choices: Choices = {
        lambda: [delete("ConfigMap", rng.randrange(9), any_policy(rng))]: 5,
        lambda: [hold("ConfigMap", rng.randrange(9))]: 3,
        lambda: [release("ConfigMap")]: 1,
        lambda: [config_map(rng.randrange(6))]: 3,
        lambda: reparent(rng.randint(1, 5)): 2,
    }
    setup = [config_map(number) for number in range(6)]
    return sequence(rng, setup, choices, ("DELETE-configmaps", "UPDATE-configmaps"))
