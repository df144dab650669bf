"""Jobs. Source: test/e2e/apps/job.go."""

from typing import Any

import pytest

from tests.conformance.api import Object
from tests.conformance.conftest import Namespace, NewNamespace
from tests.conformance.workloads import job
from tests.e2e.cluster import eventually, names

INDEX = "batch.kubernetes.io/job-completion-index"
#: The shell's name for a pod's index.
ODD_FAILS = ("sh", "-c", "exit $((JOB_COMPLETION_INDEX % 2))")


def _indexed_job(name: str, *command: str, completions: int = 4, parallelism: int = 4, **spec: Any) -> Object:
    counts = {"completions": completions, "parallelism": parallelism}
    return job(name, *command, completionMode="Indexed", **counts, **spec)


def _true_condition(obj: Object, kind: str) -> Object | None:
    conditions = obj.get("status", {}).get("conditions") or []
    return next((c for c in conditions if c["type"] == kind and c["status"] == "True"), None)


def _wait_for_job_end(namespace: Namespace, body: Object, kind: str, reason: str | None = None) -> Object:
    """Waits for the Job to finish this way and returns its status. Any other outcome fails at once."""
    current = eventually(
        lambda: namespace.refresh(body),
        lambda obj: _true_condition(obj, "Complete") or _true_condition(obj, "Failed"),
        what=f"the job {kind}",
    )
    condition = _true_condition(current, kind)
    assert condition is not None, current["status"]
    assert reason in (None, condition.get("reason")), condition
    status: Object = current["status"]
    return status


def _wait_for_running_pods(namespace: Namespace, count: int) -> list[Object]:
    return eventually(
        lambda: [pod for pod in namespace.pods() if pod["status"].get("phase") == "Running"],
        lambda pods: len(pods) == count,
        what=f"{count} pods run",
    )


@pytest.mark.conformance(
    "[sig-apps] Job should run a job to completion when tasks sometimes fail and are locally restarted"
)
def test_job_completes_when_failed_containers_restart_in_place(namespace: Namespace) -> None:
    body = job(
        "restarted", "sh", "-c", "test -f /data/tried || { touch /data/tried; exit 1; }", completions=2
    )
    template = body["spec"]["template"]["spec"]
    template |= {"restartPolicy": "OnFailure", "volumes": [{"name": "data", "emptyDir": {}}]}
    template["containers"][0]["volumeMounts"] = [{"name": "data", "mountPath": "/data"}]
    namespace.create(body)
    assert _wait_for_job_end(namespace, body, "Complete")["succeeded"] == 2
    restarts = [pod["status"]["containerStatuses"][0]["restartCount"] for pod in namespace.pods()]
    assert restarts == [1, 1]


@pytest.mark.conformance(
    "[sig-apps] Job should create pods for an Indexed job with completion indexes and specified hostname"
)
def test_indexed_job_pods_get_their_completion_index(namespace: Namespace) -> None:
    body = _indexed_job("numbered", "sh", "-c", "echo $JOB_COMPLETION_INDEX $(hostname)")
    namespace.create(body)
    assert _wait_for_job_end(namespace, body, "Complete")["completedIndexes"] == "0-3"
    pods = {pod["metadata"]["annotations"][INDEX]: pod for pod in namespace.pods()}
    assert sorted(pods) == ["0", "1", "2", "3"]
    for index, pod in pods.items():
        assert pod["metadata"]["labels"][INDEX] == index
        log = namespace.api.get(namespace.path("v1", "pods", pod["metadata"]["name"], "log"))
        assert log == f"{index} numbered-{index}\n"


@pytest.mark.conformance(
    "[sig-apps] Job should allow to use the pod failure policy on exit code to fail the job early"
)
def test_pod_failure_policy_fails_job_on_exit_code(namespace: Namespace) -> None:
    rule = {"action": "FailJob", "onExitCodes": {"containerName": "main", "operator": "In", "values": [42]}}
    policy = {"rules": [rule]}
    command = ("sh", "-c", "[ $JOB_COMPLETION_INDEX = 0 ] && exit 42; exec sleep infinity")
    body = _indexed_job("early", *command, completions=2, parallelism=2, podFailurePolicy=policy)
    namespace.create(body)
    status = _wait_for_job_end(namespace, body, "Failed", "PodFailurePolicy")
    assert _true_condition({"status": status}, "FailureTarget")
    assert status.get("active", 0) == 0


@pytest.mark.conformance(
    "[sig-apps] Job should allow to use a pod failure policy to ignore failure matching on "
    "DisruptionTarget condition"
)
def test_pod_failure_policy_ignores_evicted_pods(namespace: Namespace) -> None:
    """Each pod waits for a file on the host, and is evicted before the file exists."""
    rule = {"action": "Ignore", "onPodConditions": [{"type": "DisruptionTarget", "status": "True"}]}
    node = namespace.cluster.nodes()[0]["metadata"]["name"]
    command = "f=/data/$JOB_COMPLETION_INDEX; test -f $f || { touch $f; exec sleep infinity; }"
    policy = {"podFailurePolicy": {"rules": [rule]}, "backoffLimit": 0}
    body = _indexed_job("ignored", "sh", "-c", command, completions=2, parallelism=2, **policy)
    host = {"path": f"/tmp/{namespace.name}", "type": "DirectoryOrCreate"}
    template = body["spec"]["template"]["spec"]
    template |= {"nodeName": node, "volumes": [{"name": "data", "hostPath": host}]}
    template["containers"][0]["volumeMounts"] = [{"name": "data", "mountPath": "/data"}]
    template["containers"][0]["readinessProbe"] = {
        "exec": {"command": ["sh", "-c", "test -f /data/$JOB_COMPLETION_INDEX"]},
        "periodSeconds": 1,
    }
    namespace.create(body)
    eventually(lambda: namespace.refresh(body).get("status", {}).get("ready") == 2, what="both pods ready")
    for name in names(namespace.pods()):
        eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name}}
        namespace.api.create(namespace.path("v1", "pods", name, "eviction"), eviction)
    status = _wait_for_job_end(namespace, body, "Complete")
    assert (status["succeeded"], status.get("failed", 0)) == (2, 0)


@pytest.mark.conformance(
    "[sig-apps] Job should execute all indexes despite some failing when using backoffLimitPerIndex"
)
def test_backoff_limit_per_index_counts_failures_separately(namespace: Namespace) -> None:
    body = _indexed_job("by-index", *ODD_FAILS, backoffLimitPerIndex=1)
    namespace.create(body)
    status = _wait_for_job_end(namespace, body, "Failed", "FailedIndexes")
    assert (status["completedIndexes"], status["failedIndexes"]) == ("0,2", "1,3")
    assert (status["succeeded"], status["failed"]) == (2, 4)


@pytest.mark.conformance(
    "[sig-apps] Job should mark indexes as failed when the FailIndex action is matched in podFailurePolicy"
)
def test_fail_index_action_fails_index_without_retries(namespace: Namespace) -> None:
    rule = {"action": "FailIndex", "onExitCodes": {"operator": "NotIn", "values": [0]}}
    policy = {"podFailurePolicy": {"rules": [rule]}}
    body = _indexed_job("no-retry", *ODD_FAILS, backoffLimitPerIndex=1, **policy)
    namespace.create(body)
    status = _wait_for_job_end(namespace, body, "Failed", "FailedIndexes")
    assert (status["completedIndexes"], status["failedIndexes"]) == ("0,2", "1,3")
    assert (status["succeeded"], status["failed"]) == (2, 2)


@pytest.mark.conformance(
    "[sig-apps] Job should terminate job execution when the number of failed indexes exceeds maxFailedIndexes"
)
def test_job_fails_when_max_failed_indexes_is_exceeded(namespace: Namespace) -> None:
    command = ("sh", "-c", "[ $JOB_COMPLETION_INDEX -lt 2 ] && exit 1; exec sleep infinity")
    body = _indexed_job("given-up", *command, backoffLimitPerIndex=0, maxFailedIndexes=1)
    namespace.create(body)
    status = _wait_for_job_end(namespace, body, "Failed", "MaxFailedIndexesExceeded")
    assert "completedIndexes" not in status
    assert status.get("active", 0) == 0


SUCCESS = [
    pytest.param(
        None,
        "0,1",
        marks=pytest.mark.conformance(
            "[sig-apps] Job with successPolicy should succeeded when all indexes succeeded"
        ),
        id="all",
    ),
    pytest.param(
        {"succeededCount": 1},
        "0",
        marks=pytest.mark.conformance(
            "[sig-apps] Job with successPolicy succeededCount rule should succeeded even when some indexes "
            "remain pending"
        ),
        id="count",
    ),
    pytest.param(
        {"succeededIndexes": "0"},
        "0",
        marks=pytest.mark.conformance(
            "[sig-apps] Job with successPolicy succeededIndexes rule should succeeded even when some "
            "indexes remain pending"
        ),
        id="indexes",
    ),
]


@pytest.mark.parametrize(("rule", "completed"), SUCCESS)
def test_job_succeeds_when_success_policy_is_met(
    namespace: Namespace, rule: Object | None, completed: str
) -> None:
    """With a rule for one index, the other index's pod would run forever."""
    last = "exit 0" if rule is None else "exec sleep infinity"
    command = ("sh", "-c", f"[ $JOB_COMPLETION_INDEX = 0 ] && exit 0; {last}")
    policy = {"rules": [rule or {"succeededIndexes": "0-1"}]}
    body = _indexed_job("succeeds", *command, completions=2, parallelism=2, successPolicy=policy)
    namespace.create(body)
    status = _wait_for_job_end(namespace, body, "Complete", "SuccessPolicy")
    criteria_met = _true_condition({"status": status}, "SuccessCriteriaMet")
    assert criteria_met is not None
    assert criteria_met["reason"] == "SuccessPolicy"
    assert status["completedIndexes"] == completed


@pytest.mark.conformance("[sig-apps] Job should adopt matching orphans and release non-matching pods")
def test_job_adopts_orphans_and_releases_non_matching_pods(namespace: Namespace) -> None:
    body = job("keeps", "sleep", "infinity", parallelism=2, completions=2)
    uid = namespace.create(body)["metadata"]["uid"]
    name = _wait_for_running_pods(namespace, 2)[0]["metadata"]["name"]
    pod = namespace.path("v1", "pods", name)

    def owners() -> list[str]:
        return [owner["uid"] for owner in namespace.pod(name)["metadata"].get("ownerReferences", [])]

    namespace.api.patch(pod, {"metadata": {"ownerReferences": None}})
    eventually(lambda: owners() == [uid], what="the orphan adopted")
    namespace.api.patch(pod, {"metadata": {"labels": None}})
    eventually(lambda: owners() == [], what="the pod released")


@pytest.mark.conformance("[sig-apps] Job should delete a job")
def test_deleting_job_deletes_its_pods(namespace: Namespace) -> None:
    body = job("deleted", "sleep", "infinity", parallelism=2, completions=2)
    namespace.create(body)
    _wait_for_running_pods(namespace, 2)
    namespace.api.delete(namespace.path_of(body), propagationPolicy="Foreground")
    namespace.wait_for_deletion(namespace.path_of(body))
    assert namespace.pods() == []


@pytest.mark.conformance("[sig-apps] Job should manage the lifecycle of a job")
def test_suspended_job_is_updated_listed_and_deleted(new_namespace: NewNamespace) -> None:
    namespace = new_namespace()
    body = job("suspended", "true", suspend=True)
    body["metadata"]["labels"] = {"of": namespace.name}
    namespace.create(body)
    condition = eventually(
        lambda: _true_condition(namespace.refresh(body), "Suspended"), what="the job suspended"
    )
    assert condition["reason"] == "JobSuspended"
    patched = namespace.api.patch(namespace.path_of(body), {"metadata": {"labels": {"patched": "yes"}}})
    assert patched["metadata"]["labels"]["patched"] == "yes"

    def annotate(obj: Object) -> None:
        obj["metadata"].setdefault("annotations", {})["updated"] = "yes"

    assert (
        namespace.api.update_with_retry(namespace.path_of(body), annotate)["metadata"]["annotations"][
            "updated"
        ]
        == "yes"
    )
    selector = f"of={namespace.name}"
    assert names(namespace.api.get("/apis/batch/v1/jobs", labelSelector=selector)["items"]) == ["suspended"]
    namespace.api.delete(namespace.path("batch/v1", "jobs"), labelSelector=selector)
    namespace.wait_for_deletion(namespace.path_of(body))
