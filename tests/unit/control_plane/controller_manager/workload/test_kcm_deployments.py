"""Arithmetic of rolling updates."""

from datetime import UTC, datetime

import pytest

from control_plane.controller_manager.workload import deployment_rolling_update as rolling
from control_plane.controller_manager.workload import deployment_rollout, deployment_status, pod_template_hash
from tests.unit.control_plane.controller_manager.app_objects import deployment, replica_set, template

NOW = datetime(2026, 1, 1, 12, tzinfo=UTC)


@pytest.mark.parametrize(
    ("replicas", "surge", "unavailable", "expected"),
    [
        pytest.param(10, "25%", "25%", (3, 2), id="surge-rounds-up-unavailable-down"),
        pytest.param(1, "25%", "25%", (1, 0), id="one-pod"),
        pytest.param(3, 0, "10%", (0, 1), id="both-zero-would-block"),
        pytest.param(2, 5, 9, (5, 2), id="never-more-unavailable-than-there-are"),
    ],
)
def test_max_surge_and_max_unavailable_are_resolved_against_replicas(
    replicas: int, surge: int | str, unavailable: int | str, expected: tuple[int, int]
) -> None:
    assert rolling.resolve_surge_and_unavailable(deployment(replicas, surge, unavailable)) == expected


def test_new_replica_set_grows_only_as_far_as_the_surge_allows() -> None:
    owner = deployment(10, 3, 2)
    new, old = replica_set("new", 0), replica_set("old", 10)
    assert rolling.new_replica_set_size(owner, [new, old], new) == 3
    assert rolling.new_replica_set_size(owner, [new, replica_set("old", 2)], new) == 10


def test_replica_set_is_matched_by_template_ignoring_hash_label() -> None:
    older, newer = replica_set("x", 1, "a", age=1), replica_set("y", 1, "a", age=2)
    assert rolling.find_new_replica_set(deployment(), [newer, replica_set("z", 1, "b"), older]) is older
    assert rolling.find_new_replica_set(deployment(), [replica_set("z", 1, "b")]) is None


def test_template_hash_is_stable_and_differs_after_a_collision() -> None:
    assert pod_template_hash.template_hash(template("a")) == pod_template_hash.template_hash(template("a"))
    assert len({pod_template_hash.template_hash(template("a"), count) for count in (None, 1, 2)}) == 3


def test_deployment_scales_replica_sets_proportionally_during_rollout() -> None:
    owner = deployment(20, 0, 1)
    sets = [replica_set("old", 8, maximum=10), replica_set("new", 2, maximum=10, age=5)]
    sizes = rolling.proportional_sizes(owner, sets, 20)
    assert sizes == {"old": 16, "new": 4}


def test_proportional_scaling_assigns_leftover_replicas() -> None:
    sets = [replica_set(name, 5, maximum=15, age=age) for age, name in enumerate(("a", "b", "c"))]
    sizes = rolling.proportional_sizes(deployment(16, 0, 1), sets, 16)
    assert sum(sizes.values()) == 16


def test_condition_transition_time_changes_only_with_status() -> None:
    first = deployment_status.new_condition("Progressing", "True", "A", "", NOW)
    new_reason = deployment_status.new_condition("Progressing", "True", "B", "", NOW.replace(hour=13))
    merged = deployment_status.put_condition([first], new_reason)
    assert merged[0]["reason"] == "B"
    assert merged[0]["lastTransitionTime"] == first["lastTransitionTime"]
    new_message = deployment_status.new_condition(
        "Progressing", "True", "B", "new text", NOW.replace(hour=14)
    )
    assert deployment_status.put_condition(merged, new_message) is merged


def test_progress_deadline_times_out_unless_rollout_is_complete() -> None:
    owner = deployment()
    owner["spec"]["progressDeadlineSeconds"] = 600
    updating = deployment_status.new_condition("Progressing", "True", "ReplicaSetUpdated", "", NOW)
    assert not deployment_status.has_timed_out(owner, [updating], NOW.replace(minute=10))
    assert deployment_status.has_timed_out(owner, [updating], NOW.replace(minute=11))
    complete = deployment_status.new_condition("Progressing", "True", "NewReplicaSetAvailable", "", NOW)
    assert not deployment_status.has_timed_out(owner, [complete], NOW.replace(hour=23))


def test_replica_set_is_saturated_only_if_sized_for_all_replicas() -> None:
    """A ReplicaSet that only happens to match the count during a mid-rollout scale-down does not."""
    item = replica_set("new", 5)
    item["status"] = {"availableReplicas": 5}
    item["metadata"]["annotations"] = {rolling.DESIRED_REPLICAS: "10"}
    assert not rolling.is_saturated(item, 5)
    item["metadata"]["annotations"] = {rolling.DESIRED_REPLICAS: "5"}
    assert rolling.is_saturated(item, 5)


def test_revision_history_annotation_is_length_limited() -> None:
    item = replica_set("a", 1)
    item["metadata"]["annotations"] = {
        rolling.REVISION: "999",
        rolling.REVISION_HISTORY: ",".join(str(number) for number in range(100, 600)),
    }
    history = deployment_rollout.replica_set_annotations(deployment(), item, 1000)[rolling.REVISION_HISTORY]
    assert len(history) <= 2000
    assert history.endswith(",599,999")


def test_deployment_reports_replica_failure_of_new_replica_set() -> None:
    sets = [replica_set("old", 1, "b"), replica_set("new", 1)]
    for item in sets:
        failure = deployment_status.new_condition(
            "ReplicaFailure", "True", "FailedCreate", item["metadata"]["name"], NOW
        )
        item["status"] = {"conditions": [failure]}
    rollout = deployment_rollout.Rollout(deployment(), sets, sets[1])
    failure_condition = deployment_status.find_condition(
        deployment_status.rollout_status(rollout, NOW)["conditions"], "ReplicaFailure"
    )
    assert failure_condition is not None and failure_condition["message"] == "new"
