"""Scenarios of the controllers that run pods."""

from tests.interleavings.cluster import KUBELETS, SCHEDULER
from tests.interleavings.scenarios.manifests import claim_spec, manifest, node, pod, template, workload
from tests.interleavings.user import User, scenario

JOBS = "job-controller"


def job_spec(does: str = "run=2s", **spec) -> dict:
    return {"template": template("job", does, restartPolicy="Never"), **spec}


@scenario(JOBS, others=(KUBELETS,))
async def job_once(user: User):
    await user.given(node("a"))
    await user.create(manifest("Job", "j", spec=job_spec(backoffLimit=0)))
    user.expect("Job/j", "status.conditions.Complete.status", "True")
    user.expect("Pod", "metadata.finalizers", [None])


@scenario(JOBS, others=(KUBELETS,))
async def job_indexed(user: User):
    await user.given(node("a"))
    await user.create(manifest("Job", "j", spec=job_spec(completionMode="Indexed", completions=2)))
    user.expect("Job/j", "status.completedIndexes", "0,1")
    user.expect("Pod", "status.phase", ["Succeeded"] * 2)


@scenario(JOBS, others=(KUBELETS,))
async def job_failing(user: User):
    await user.given(node("a"))
    await user.create(manifest("Job", "j", spec=job_spec("run=2s,exit=1", backoffLimit=1)))
    user.expect("Job/j", "status.conditions.Failed.reason", "BackoffLimitExceeded")
    user.expect("Job/j", "status.failed", 2)


@scenario(JOBS, others=(KUBELETS,))
async def job_suspended(user: User):
    await user.given(node("a"))
    await user.create(manifest("Job", "j", spec=job_spec("run=40s,stop=1s", backoffLimit=0)))
    for is_suspended in (True, False):
        await user.wait()
        await user.change("Job/j", spec={"suspend": is_suspended})
    user.expect("Job/j", "status.conditions.Complete.status", "True")


@scenario(JOBS, others=(KUBELETS,), irreplaceable=".")
async def job_adopts_its_pod_again(user: User):
    await user.given(node("a"))
    await user.create(manifest("Job", "j", spec=job_spec("run=60s")))
    await user.wait()
    for running in user.objects("Pod"):
        await user.change(f"Pod/{running['metadata']['name']}", metadata={"ownerReferences": None})
    user.expect("Job/j", "status.succeeded", 1)


@scenario(JOBS, others=(KUBELETS,))
async def job_deadline(user: User):
    await user.given(node("a"))
    await user.create(manifest("Job", "j", spec=job_spec("run=600s,stop=1s", activeDeadlineSeconds=5)))
    user.expect("Job/j", "status.conditions.Failed.reason", "DeadlineExceeded")
    user.expect("Job/j", "status.failed", lambda count: count in (None, 1))
    user.expect_count("Pod", 0)


@scenario(JOBS, others=(KUBELETS,))
async def job_index_retries(user: User):
    await user.given(node("a"))
    spec = job_spec("run=2s,exit=1", completionMode="Indexed", completions=1, backoffLimitPerIndex=1)
    await user.create(manifest("Job", "j", spec=spec))
    user.expect("Job/j", "status.failedIndexes", "0")
    user.expect("Job/j", "status.failed", 2)


@scenario("cronjob-controller", others=(JOBS, KUBELETS), irreplaceable=".")
async def cronjob_without_history(user: User):
    await user.given(node("a"))
    spec = {"successfulJobsHistoryLimit": 0, "jobTemplate": {"spec": job_spec()}}
    await user.create(manifest("CronJob", "c", spec={"schedule": "1 0 1 1 *", **spec}))
    await user.wait(60)
    user.expect("CronJob/c", "status.lastScheduleTime", "2030-01-01T00:01:00Z")
    user.expect_count("Job", 0)


@scenario("cronjob-controller", others=(JOBS, KUBELETS))
async def cronjob(user: User):
    await user.given(node("a"))
    spec = {
        "concurrencyPolicy": "Forbid",
        "successfulJobsHistoryLimit": 1,
        "jobTemplate": {"spec": job_spec()},
    }
    await user.create(manifest("CronJob", "c", spec={"schedule": "1,2 0 1 1 *", **spec}))
    await user.wait(120)
    user.expect("CronJob/c", "status.active", None)
    user.expect("Job", "status.succeeded", lambda counts: counts in ([], [1]))


@scenario("cronjob-controller", others=(JOBS, KUBELETS), irreplaceable=".")
async def cronjob_replacing(user: User):
    await user.given(node("a"))
    spec = {"concurrencyPolicy": "Replace", "jobTemplate": {"spec": job_spec("run=90s")}}
    await user.create(manifest("CronJob", "c", spec={"schedule": "1,2 0 1 1 *", **spec}))
    await user.wait(120)
    user.expect("CronJob/c", "status.lastScheduleTime", "2030-01-01T00:02:00Z")
    user.expect("Job", "status.succeeded", [1])


@scenario("ttl-after-finished-controller", others=(JOBS, KUBELETS))
async def finished_job_expires(user: User):
    await user.given(node("a"))
    await user.create(manifest("Job", "j", spec=job_spec(ttlSecondsAfterFinished=5)))
    user.expect_gone("Job/j")
    user.expect_count("Pod", 0)


@scenario("ttl-after-finished-controller", others=(JOBS, KUBELETS), irreplaceable=".")
async def finished_job_gets_more_time(user: User):
    await user.given(node("a"))
    for name, seconds in (("goes", 0), ("stays", 10)):
        await user.create(manifest("Job", name, spec=job_spec(ttlSecondsAfterFinished=seconds)))
    await user.wait()
    await user.change("Job/stays", spec={"ttlSecondsAfterFinished": 86400})
    user.expect("Job", "metadata.name", ["stays"])


async def _scale(user: User, kind: str):
    await user.given(node("a"))
    await user.create(workload(kind, replicas=2))
    await user.wait()
    await user.change(f"{kind}/web", spec={"replicas": 1})
    user.expect(f"{kind}/web", "status.readyReplicas", 1)
    user.expect_count("Pod", 1)


@scenario("replicaset-controller", others=(KUBELETS,))
async def replicaset(user: User):
    await _scale(user, "ReplicaSet")


@scenario("replicationcontroller-controller", others=(KUBELETS,))
async def replication_controller(user: User):
    await _scale(user, "ReplicationController")


@scenario("replicaset-controller", others=(KUBELETS,), irreplaceable=".")
async def replicaset_adoption(user: User):
    await user.given(node("a"), pod("stray"))
    await user.wait()
    await user.create(workload("ReplicaSet", replicas=1))
    await user.wait()
    await user.change("Pod/stray", metadata={"labels": {"app": "debug"}})
    user.expect("Pod/stray", "metadata.ownerReferences", None)
    user.expect_count("Pod", 2)


async def _roll_out(user: User, kind: str, count: int, pods: dict | None = None):
    await user.wait()
    await user.change(f"{kind}/web", spec={"template": pods or template(image="app:2")})
    user.expect("Pod", "spec.containers.0.image", ["app:2"] * count)


@scenario("deployment-controller", others=("replicaset-controller", KUBELETS))
async def deployment_rolling_update(user: User):
    await user.given(node("a"))
    await user.create(workload("Deployment", replicas=1, revisionHistoryLimit=0))
    await _roll_out(user, "Deployment", 1)
    user.expect("Deployment/web", "status.conditions.Progressing.reason", "NewReplicaSetAvailable")
    user.expect_count("ReplicaSet", 1)


@scenario("deployment-controller", others=("replicaset-controller", KUBELETS))
async def deployment_recreate(user: User):
    await user.given(node("a"))
    await user.create(workload("Deployment", replicas=1, strategy={"type": "Recreate"}))
    await _roll_out(user, "Deployment", 1)
    user.expect("Deployment/web", "status.availableReplicas", 1)


@scenario("statefulset-controller", others=(KUBELETS,))
async def statefulset_rolling_update(user: User):
    await user.given(node("a"))
    await user.create(workload("StatefulSet", replicas=2))
    await _roll_out(user, "StatefulSet", 2)
    user.expect("StatefulSet/web", "status.updatedReplicas", 2)


@scenario("statefulset-controller", others=(KUBELETS, "persistentvolumeclaim-protection-controller"))
async def statefulset_claims(user: User):
    await user.given(node("a"))
    settings = {
        "volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": claim_spec()}],
        "persistentVolumeClaimRetentionPolicy": {"whenScaled": "Delete", "whenDeleted": "Delete"},
    }
    await user.create(workload("StatefulSet", replicas=2, **settings))
    await user.wait()
    await user.change("StatefulSet/web", spec={"replicas": 1})
    user.expect("PersistentVolumeClaim", "metadata.name", ["data-web-0"])
    user.expect("Pod", "metadata.name", ["web-0"])


@scenario("statefulset-controller", others=(KUBELETS, "persistentvolumeclaim-protection-controller"))
async def statefulset_keeps_claims(user: User):
    """The retention policy is changed in time, so the PVC must survive the scale-down."""
    await user.given(node("a"))
    settings = {
        "volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": claim_spec()}],
        "persistentVolumeClaimRetentionPolicy": {"whenScaled": "Delete", "whenDeleted": "Delete"},
    }
    await user.create(workload("StatefulSet", **settings))
    await user.wait()
    policy = {"whenScaled": "Retain", "whenDeleted": "Retain"}
    await user.change("StatefulSet/web", spec={"persistentVolumeClaimRetentionPolicy": policy})
    await user.wait()
    await user.change("StatefulSet/web", spec={"replicas": 0})
    user.expect("PersistentVolumeClaim/data-web-0", "metadata.ownerReferences", None)


async def _orphan_and_adopt(user: User, kind: str):
    """As after `kubectl delete --cascade=orphan`, which is how users change an immutable field."""
    await user.given(node("a"))
    await user.create(workload(kind))
    await user.wait()
    await user.delete(f"{kind}/web", propagation_policy="Orphan")
    await user.wait()
    if user.history.find(f"{kind}/web"):  # A fault is holding up the garbage collector.
        await user.wait(30)
    await user.create(workload(kind))
    user.expect("Pod", "metadata.ownerReferences.0.controller", [True])


@scenario("deployment-controller", others=("replicaset-controller", KUBELETS), irreplaceable=".")
async def deployment_orphans_and_adopts(user: User):
    await _orphan_and_adopt(user, "Deployment")


@scenario("statefulset-controller", others=(KUBELETS,), irreplaceable=".")
async def statefulset_orphans_and_adopts(user: User):
    await _orphan_and_adopt(user, "StatefulSet")


@scenario("daemonset-controller", others=(SCHEDULER, KUBELETS))
async def daemonset(user: User):
    await user.given(node("a"))
    await user.create(workload("DaemonSet", pods=template(nodeName=None)))
    await user.wait()
    await user.given(node("b"))
    await _roll_out(user, "DaemonSet", 2, template(nodeName=None, image="app:2"))
    user.expect("DaemonSet/web", "status.numberReady", 2)


@scenario("disruption-controller", others=("replicaset-controller", KUBELETS))
async def disruption_budget(user: User):
    await user.given(node("a"), workload("ReplicaSet", replicas=2))
    spec = {"maxUnavailable": 1, "selector": {"matchLabels": {"app": "web"}}}
    await user.create(manifest("PodDisruptionBudget", "web", spec=spec))
    await user.wait()
    await user.change("ReplicaSet/web", spec={"replicas": 3})
    user.expect("PodDisruptionBudget/web", "status.currentHealthy", 3)
    user.expect("PodDisruptionBudget/web", "status.disruptionsAllowed", 1)


@scenario("horizontal-pod-autoscaler-controller", periodic="GET ")
async def autoscaler_bounds(user: User):
    """There is no metrics server, so the autoscaler only enforces its bounds."""
    target = {"apiVersion": "apps/v1", "kind": "Deployment", "name": "web"}
    spec = {"scaleTargetRef": target, "minReplicas": 2, "maxReplicas": 3}
    await user.create(
        workload("Deployment", replicas=5),
        manifest("HorizontalPodAutoscaler", "web", spec=spec, apiVersion="autoscaling/v2"),
    )
    user.expect("Deployment/web", "spec.replicas", 3)
