"""Which parts of a Job's pod template may change while it is suspended."""

from typing import Any

import pytest

from control_plane.apiserver.registry.validation import batch

STARTED = {"startTime": "2027-01-01T00:00:00Z"}
SUSPENDED = {"conditions": [{"type": "Suspended", "status": "True"}]}
MORE_CPU = {"resources": {"requests": {"cpu": "2"}}}


def job(status: dict[str, Any], *, suspend: bool = True, container: Any = (), **pod: Any) -> dict[str, Any]:
    containers = {
        field: [{"name": field.lower(), "image": "app", **dict(container)}]
        for field in ("containers", "initContainers")
    }
    template = {"metadata": {"labels": {"a": "b"}}, "spec": {"restartPolicy": "Never", **containers, **pod}}
    spec = {"suspend": suspend, "selector": {"matchLabels": {"a": "b"}}, "template": template}
    return {"metadata": {"name": "j"}, "spec": spec, "status": status}


def rejected_fields(new: dict[str, Any], old: dict[str, Any]) -> list[str]:
    return [error.field for error in batch.validate_job_update(new, old)]


@pytest.mark.parametrize("status", [{}, STARTED | SUSPENDED], ids=["never-started", "suspended-later"])
def test_suspended_job_may_change_resources_and_scheduling_directives(status: dict[str, Any]) -> None:
    assert not rejected_fields(job(status, container=MORE_CPU, nodeSelector={"a": "b"}), job(status))
    assert not rejected_fields(job(status, suspend=False, container=MORE_CPU), job(status))


@pytest.mark.parametrize(
    ("status", "suspend"),
    [({}, False), (STARTED, True), (SUSPENDED | {"active": 1}, True)],
    ids=["running", "not-yet-suspended", "active-pods"],
)
def test_job_template_is_immutable_while_pods_can_be_running(status: dict[str, Any], suspend: bool) -> None:
    assert rejected_fields(job(status, container=MORE_CPU), job(status, suspend=suspend)) == ["spec.template"]


def test_suspended_job_keeps_other_fields_immutable_and_validates_resources() -> None:
    assert rejected_fields(job({}, container={"image": "other"}), job({})) == ["spec.template.spec"]
    assert rejected_fields(job({}, container={"resources": {"requests": {"cpu": "-1"}}}), job({}))


def test_resuming_job_may_reset_start_time() -> None:
    resumed = {"startTime": "2027-01-02T00:00:00Z", "conditions": [{"type": "Suspended", "status": "False"}]}
    assert not batch.validate_job_status_update(
        job(resumed, suspend=False), job(STARTED | SUSPENDED, suspend=False)
    )


COMPLETE = {
    **STARTED,
    "completionTime": "2027-01-03T00:00:00Z",
    "conditions": [{"type": name, "status": "True"} for name in ("SuccessCriteriaMet", "Complete")],
}


@pytest.mark.parametrize(
    ("old", "new", "message"),
    [
        pytest.param(
            STARTED,
            {"startTime": "2027-01-02T00:00:00Z"},
            'Invalid value: "2027-01-02T00:00:00Z": field is immutable for unsuspended job once set',
            id="start-changed",
        ),
        pytest.param(
            STARTED,
            {},
            "Invalid value: null: field is immutable for unsuspended job once set",
            id="start-removed",
        ),
        pytest.param(
            COMPLETE,
            COMPLETE | {"completionTime": "2027-01-04T00:00:00Z"},
            'Invalid value: "2027-01-04T00:00:00Z": field is immutable',
            id="completion-changed",
        ),
        pytest.param(
            STARTED,
            COMPLETE | {"completionTime": "2026-01-01T00:00:00Z"},
            ": must be equal to or after `startTime`",
            id="completion-before-start",
        ),
        pytest.param(
            STARTED,
            COMPLETE | {"uncountedTerminatedPods": {"failed": ["u"]}},
            ": must be empty for finished job",
            id="uncounted-pods",
        ),
    ],
)
def test_invalid_job_status_gets_upstreams_message(old: Any, new: Any, message: str) -> None:
    [error] = batch.validate_job_status_update(job(new, suspend=False), job(old, suspend=False))
    assert error.message.endswith(message)
