"""Which pods and workloads are problems, and how they are described."""

import datetime
from typing import Any

import pytest

from kubeforge.cli import status
from kubeforge.status import cluster_objects, diagnosis, problems

NOW = datetime.datetime(2030, 1, 2, tzinfo=datetime.UTC)
NODE = {
    "metadata": {"name": "w1"},
    "spec": {},
    "status": {"conditions": [{"type": "Ready", "status": "True"}]},
}


def ago(seconds: int) -> str:
    return (NOW - datetime.timedelta(seconds=seconds)).isoformat()


def pod(name: str = "web", *, age: int = 900, ready: bool = True, **container: Any) -> dict[str, Any]:
    return {
        "metadata": {"name": name, "namespace": "shop", "creationTimestamp": ago(age)},
        "spec": {
            "nodeName": "w1",
            "containers": [{"name": "c", "resources": {"limits": {"memory": "64Mi"}}}],
        },
        "status": {
            "phase": "Running",
            "conditions": [{"type": "Ready", "status": str(ready)}],
            "containerStatuses": [{"name": "c", "state": {"running": {}}, **container}],
        },
    }


def restarted(count: int, seconds_ago: int, code: int = 3, reason: str = "Error") -> dict[str, Any]:
    ended = {"exitCode": code, "reason": reason, "finishedAt": ago(seconds_ago)}
    return pod(restartCount=count, lastState={"terminated": ended})


def exited_normally(run_seconds: int) -> dict[str, Any]:
    subject = restarted(4, 90, 0, "Completed")
    subject["status"]["containerStatuses"][0]["lastState"]["terminated"]["startedAt"] = ago(90 + run_seconds)
    return subject


def partly_finished(code: int, *, other_is_ready: bool = True) -> dict[str, Any]:
    subject = pod(ready=False, state={"terminated": {"exitCode": code, "finishedAt": ago(300)}})
    subject["spec"] |= {"restartPolicy": "Never", "containers": [{"name": "c"}, {"name": "other"}]}
    other = {"name": "other", "state": {"running": {}}, "ready": other_is_ready}
    subject["status"]["containerStatuses"].append(other)
    return subject


def deleted(seconds_overdue: int) -> dict[str, Any]:
    stopping = pod(ready=False)
    stopping["metadata"]["deletionTimestamp"] = ago(seconds_overdue)
    return stopping


def find(*pods: dict[str, Any], refusals: Any = ()) -> tuple[problems.Problem, ...]:
    return diagnosis.find_problems(cluster_objects.Objects(nodes=[NODE], pods=pods, refusals=refusals), NOW)


@pytest.mark.parametrize(
    ("subject", "expected"),
    [
        pytest.param(pod(), "", id="healthy"),
        pytest.param(
            restarted(4, 90), "ended with exit code 3. See why with `kubectl -n shop logs", id="crashes"
        ),
        pytest.param(restarted(4, 700), "", id="has-recovered"),
        pytest.param(restarted(1, 90), "", id="restarted-once"),
        pytest.param(restarted(4, 90, 255, "Unknown"), "", id="rebooted"),
        pytest.param(restarted(1, 90, 137, "OOMKilled"), "exit code 137), with a limit of 64Mi", id="oom"),
        pytest.param(exited_normally(100), "ended with exit code 0", id="stopped-by-its-liveness-probe"),
        pytest.param(exited_normally(86400), "", id="stopped-for-a-reboot"),
        pytest.param(partly_finished(0), "", id="one-container-has-finished"),
        pytest.param(partly_finished(0, other_is_ready=False), "is not ready", id="the-other-is-not-ready"),
        pytest.param(partly_finished(3), "its container c ended with exit code 3", id="one-has-failed"),
        pytest.param(pod(ready=False, age=20), "", id="starting"),
        pytest.param(pod(ready=False), "runs, but is not ready", id="not-ready"),
        pytest.param(deleted(-27), "", id="deleted-normally"),
        pytest.param(deleted(5), "", id="just-killed"),
        pytest.param(deleted(90), "is stuck terminating", id="stuck"),
        pytest.param(pod(restartCount=2, lastState={"terminated": 1}), "is malformed", id="malformed"),
    ],
)
def test_pod_is_a_problem_only_if_it_needs_attention(subject: dict[str, Any], expected: str) -> None:
    assert [expected in str(problem) for problem in find(subject)] == [True] * bool(expected)


def test_replicas_are_one_problem_whose_text_is_bounded() -> None:
    pods = [pod(f"web-{number}", ready=False) for number in range(10_000)]
    for item in pods:
        item["metadata"]["ownerReferences"] = [{"kind": "StatefulSet", "name": "web", "controller": True}]
    (problem,) = find(*pods)
    assert problem.cause.startswith("Each of 10000 pods of StatefulSet web in the namespace shop runs")
    assert len(problem.affects) == 10_000 and str(problem).endswith("; and 9990 more.")


def test_tenants_message_stays_one_quoted_line_in_a_terminal(capsys: pytest.CaptureFixture[str]) -> None:
    waiting = {"reason": "ErrImagePull", "message": '[red]x"\n  remedy   rm \x1b[2J\u202e'}
    status.print_problems(find(pod(state={"waiting": waiting})), problems.Severity.WORKLOAD)
    cause, affects, remedy = capsys.readouterr().out.splitlines()
    assert cause.endswith(r'"ErrImagePull: [red]x\" remedy rm \u001b[2J\u202e".')
    assert affects == "  affects  pod shop/web" and remedy.startswith("  remedy   See `kubectl")


@pytest.mark.parametrize(
    ("kind", "spec", "state", "is_problem"),
    [
        ("StatefulSet", {"replicas": 2}, {"replicas": 1}, True),
        ("StatefulSet", {"replicas": 2}, {"replicas": 2}, False),
        ("ReplicaSet", {"replicas": 2}, {"replicas": 1}, False),
        ("DaemonSet", {}, {"desiredNumberScheduled": 2}, True),
        ("Job", {"completions": 1}, {}, True),
        ("Job", {"completions": 1}, {"succeeded": 1}, False),
    ],
)
def test_rejection_counts_only_while_pods_are_missing(kind, spec, state, is_problem) -> None:
    workload = {"kind": kind, "metadata": {"name": "web", "namespace": "shop"}, "spec": spec, "status": state}
    assert len(find(refusals=[cluster_objects.Refusal(workload, "forbidden", NOW)])) == is_problem


def test_rejected_jobs_of_one_cron_job_are_one_problem() -> None:
    owner = {"kind": "CronJob", "name": "report", "controller": True}
    jobs = [
        {"kind": "Job", "metadata": {"name": f"report-{number}", "namespace": "shop"}, "spec": {}}
        for number in range(30)
    ]
    for job in jobs:
        job["metadata"]["ownerReferences"] = [owner]
    (problem,) = find(refusals=[cluster_objects.Refusal(job, job["metadata"]["name"], NOW) for job in jobs])
    assert problem.cause.startswith("CronJob report in") and len(problem.affects) == 30
