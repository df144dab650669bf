"""Deployments. No ReplicaSet controller runs, so each case writes the statuses, and can let them lag."""

import re

from control_plane.api.meta import annotations_of, controller_of, name_of
from tests.parity.controller_cases.case import owner_reference
from tests.parity.controller_cases.cases import _workloads as workloads
from tests.parity.controller_cases.cases._workloads import LABELS, LONG_AGO, image_of, template
from tests.parity.controller_cases.suite import Suite

SUITE = Suite("deployment")
_PREFIX = "deployment.kubernetes.io/"
_ROLLBACK = "deprecated.deployment.rollback.to"


def _rolling(surge: int | str, unavailable: int | str) -> dict:
    return {"rollingUpdate": {"maxSurge": surge, "maxUnavailable": unavailable}}


async def _replica_set(case, image: str) -> dict:
    async def find() -> dict | None:
        return next((item for item in await case.list("ReplicaSet") if image_of(item) == image), None)

    return await case.wait_until(find, f"the ReplicaSet for {image}")


async def _report(case, image: str, available: int, **status) -> None:
    item = await _replica_set(case, image)
    counts = {"replicas": max(available, item["spec"]["replicas"]), "terminatingReplicas": 0}
    counts |= {"readyReplicas": available, "availableReplicas": available}
    counts["observedGeneration"] = item["metadata"]["generation"]
    await case.set_status("ReplicaSet", name_of(item), **counts | status)
    await case.settle()


async def _create_old_set(case, image: str, replicas: int, available: int, **annotations: str) -> dict:
    """Creates an orphan, which the Deployment adopts. Its name keeps it in order among those of its age."""
    labels = {**LABELS, "pod-template-hash": image}
    pod = {**template(image), "metadata": {"labels": labels}}
    metadata = {
        "labels": labels,
        "annotations": {_PREFIX + key.replace("_", "-"): value for key, value in annotations.items()},
    }
    status = {
        "replicas": max(replicas, available),
        "readyReplicas": available,
        "availableReplicas": available,
    }
    spec = {"replicas": replicas, "selector": {"matchLabels": labels}, "template": pod}
    status |= {"observedGeneration": 1, "terminatingReplicas": 0}
    return await case.create("ReplicaSet", f"web-{image}", metadata, spec=spec, status=status)


async def _note(case, name: str = "state") -> None:
    """Notes the Deployment and its ReplicaSets, with each hash replaced by its image."""
    await case.settle()
    sets, deployment = await case.list("ReplicaSet"), await case.get("Deployment", "web")
    conditions = "\n".join(workloads.conditions_of(deployment))
    state = {
        "sets": sorted(
            [
                image_of(item),
                item["spec"]["replicas"],
                bool(controller_of(item)),
                sorted(annotations_of(item).items()),
            ]
            for item in sets
        ),
        "deployment": [image_of(deployment), annotations_of(deployment)],
        "status": {
            **deployment["status"],
            "conditions": re.sub(r'"web-\w+"', "(set)", conditions).split("\n"),
        },
    }
    case.note(name, state)


@SUITE.case
async def rollout_waits_for_the_status_of_a_set_that_it_has_scaled_down(case):
    await workloads.create_workload(case, "Deployment", 8, strategy=_rolling(4, 0))
    await _report(case, "v1", 8)
    await workloads.set_image(case, "Deployment", "v2")
    for step, (image, available) in enumerate((("v2", 3), ("v2", 4), ("v1", 5), ("v2", 8), ("v1", 4))):
        await _report(case, image, available)
        await _note(case, f"step {step}")


@SUITE.table(
    {
        # The replicas and the available replicas of the sets v1, v2 and v3, of which the last is new.
        "emptied-set-still-counts-pods": ((0, 4), (6, 6), (6, 3)),
        "unavailable-pods-go-first": ((3, 3), (5, 2), (4, 4)),
        "unavailable-pods-of-two-sets": ((4, 0), (4, 0), (4, 1)),
        "stale-set-after-an-unavailable-one": ((2, 0), (4, 8), (6, 6)),
        "new-set-is-too-large": ((0, 0), (1, 1), (11, 0)),
    }
)
async def rollout_continues_from(case, sets):
    for number, counts in enumerate(sets, 1):
        await _create_old_set(case, f"v{number}", *counts, revision=str(number))
    await case.settle()
    await workloads.create_workload(case, "Deployment", 8, template("v3"), strategy=_rolling(4, 0))
    await _note(case)


@SUITE.table(
    {
        "up": (20, "13"),
        "down": (4, "13"),
        "to-zero": (0, "13"),
        "without-the-old-maximum": (20, "many"),
        "with-a-negative-maximum": (4, "-1"),
    }
)
async def rollout_is_scaled_in_proportion(case, row):
    replicas, maximum = row
    for image, size in (("v1", 5), ("v2", 5), ("v3", 3)):
        await _create_old_set(
            case, image, size, size, revision=image[1], desired_replicas="10", max_replicas=maximum
        )
    await case.settle()
    await workloads.create_workload(
        case, "Deployment", replicas, template("v3"), strategy=_rolling(3, 0), paused=True
    )
    await _note(case)


@SUITE.case
async def saturated_new_set_empties_the_old_ones_of_a_paused_deployment(case):
    await _create_old_set(case, "v1", 2, 2, revision="1", desired_replicas="5")
    await _create_old_set(case, "v2", 3, 3, revision="2", desired_replicas="3")
    await case.settle()
    await workloads.create_workload(case, "Deployment", 3, template("v2"), paused=True)
    await _note(case)


@SUITE.table({"previous": "0", "first": "1", "current": "3", "unknown": "9", "malformed": "last"})
async def rollback_to(case, revision):
    for number in (1, 2, 3):
        await _create_old_set(case, f"v{number}", 0, 0, revision=str(number), note=f"of v{number}")
    await case.settle()
    await workloads.create_workload(case, "Deployment", 0, template("v3"))
    await case.settle()
    await case.patch("Deployment", "web", metadata={"annotations": {_ROLLBACK: revision}})
    await _note(case)
    if revision != "last":
        reasons = (
            "DeploymentRollback",
            "DeploymentRollbackRevisionNotFound",
            "DeploymentRollbackTemplateUnchanged",
        )
        case.note("events", await workloads.events_with(case, *reasons))


@SUITE.case
async def rollback_without_history_is_reported(case):
    await workloads.create_workload(case, "Deployment", 0)
    await case.settle()
    await case.patch("Deployment", "web", metadata={"annotations": {_ROLLBACK: "0"}})
    case.note("events", await workloads.events_with(case, "DeploymentRollbackRevisionNotFound"))


@SUITE.case
async def paused_deployment_keeps_the_revision_of_a_pending_rollback(case):
    await workloads.create_workload(
        case, "Deployment", 0, template("v2"), paused=True, revisionHistoryLimit=0
    )
    await case.patch("Deployment", "web", metadata={"annotations": {_ROLLBACK: "1"}})
    await case.settle()
    await _create_old_set(case, "v1", 0, 0, revision="1")
    await case.settle()
    case.note("sets", await case.names("ReplicaSet"))


@SUITE.table({"short": "1,2", "full": ",".join(["1234"] * 400)})
async def reused_set_remembers_its_revisions(case, history):
    await _create_old_set(case, "v1", 0, 0, revision="3", revision_history=history)
    await _create_old_set(case, "v2", 0, 0, revision="4")
    await _create_old_set(case, "v3", 0, 0, revision="1_0")
    await case.settle()
    await workloads.create_workload(case, "Deployment", 0, template("v1"))
    await _note(case)


@SUITE.case
async def history_limit_keeps_sets_that_may_have_pods(case):
    for number in (1, 2, 3, 4):
        await _create_old_set(case, f"v{number}", 0, 0, revision=str(number))
    await case.set_status("ReplicaSet", "web-v1", replicas=1)
    await case.set_status("ReplicaSet", "web-v2", observedGeneration=0)
    await case.settle()
    await workloads.create_workload(
        case, "Deployment", 0, template("v5"), revisionHistoryLimit=1, paused=True
    )
    await _note(case)


@SUITE.case
async def same_quantity_in_another_unit_starts_no_rollout(case):
    def limited(memory: str) -> dict:
        return template(
            containers=[{"name": "main", "image": "v1", "resources": {"limits": {"memory": memory}}}]
        )

    await workloads.create_workload(case, "Deployment", 1, limited("1Gi"))
    await _report(case, "v1", 1)
    await case.patch("Deployment", "web", spec={"template": limited("1073741824")})
    await case.settle()
    case.note("sets", len(await case.list("ReplicaSet")))


@SUITE.case
async def name_collision_is_counted(case):
    await workloads.create_workload(case, "Deployment", 1)
    first = await _replica_set(case, "v1")
    await case.settle()
    await case.patch("ReplicaSet", name_of(first), spec={"template": {"spec": template("v0")["spec"]}})
    await case.wait_for("Deployment", "web", "status.collisionCount", 1)
    await _note(case)


@SUITE.case
async def set_that_no_longer_matches_is_released(case):
    await _create_old_set(case, "v0", 1, 1, revision="1")
    await case.settle()
    await workloads.create_workload(case, "Deployment", 1)
    await case.settle()
    await case.patch("ReplicaSet", "web-v0", metadata={"labels": {"app": "other"}})
    await _note(case)


@SUITE.case
async def long_name_is_shortened_for_the_hash(case):
    await case.create("Deployment", "w" * 253, spec={"selector": workloads.SELECTOR, "template": template()})
    case.note("length", len(name_of(await _replica_set(case, "v1"))))


@SUITE.case
async def progress_deadline_expires_and_is_not_reset_by_a_pause(case):
    await workloads.create_workload(case, "Deployment", 1, progressDeadlineSeconds=1)

    async def has_expired() -> bool:
        return "ProgressDeadlineExceeded" in str(await case.get("Deployment", "web", "status"))

    await case.wait_until(has_expired, "the deadline")
    await case.patch("Deployment", "web", spec={"paused": True})
    await _note(case, "paused")
    await case.patch("Deployment", "web", spec={"paused": False})
    await _report(case, "v1", 1)
    await _note(case, "available")


@SUITE.case
async def progressing_condition_without_a_time_has_expired(case):
    await workloads.create_workload(case, "Deployment", 1)
    await case.settle()
    await case.set_status("Deployment", "web", conditions=[{"type": "Progressing", "status": "True"}])
    await _note(case)


@SUITE.case
async def failure_of_a_set_is_copied_with_its_time(case):
    await workloads.create_workload(case, "Deployment", 1)
    failure = {"type": "ReplicaFailure", "status": "True", "reason": "FailedCreate", "message": "quota"}
    await _report(case, "v1", 0, conditions=[{**failure, "lastTransitionTime": LONG_AGO}])
    [copy] = [
        item
        for item in await case.get("Deployment", "web", "status.conditions")
        if item["type"] == failure["type"]
    ]
    case.note("has its times", [copy[key] == LONG_AGO for key in ("lastTransitionTime", "lastUpdateTime")])
    await _note(case)


@SUITE.case
async def terminating_replicas_are_unknown_while_a_set_does_not_report_them(case):
    await workloads.create_workload(case, "Deployment", 1)
    await _report(case, "v1", 1, terminatingReplicas=None)
    await _note(case)


@SUITE.table({phase: phase for phase in ("Unknown", "Failed")})
async def recreate_waits_for_an_old_pod_that_is(case, phase):
    await workloads.create_workload(case, "Deployment", 1, strategy={"type": "Recreate"})
    old = await _replica_set(case, "v1")
    metadata = {"labels": old["metadata"]["labels"], "ownerReferences": [owner_reference(old)]}
    await case.create_pod("old", metadata, {"phase": phase})
    await workloads.wait_for_pod_cache(case)
    await workloads.set_image(case, "Deployment", "v2")
    await _note(case, "with the pod")
    await case.delete("Pod", "old")
    await _replica_set(case, "v2")
    await _note(case, "without it")
