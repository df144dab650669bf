"""A pod template that is only written differently replaces no pods."""

import copy

import pytest

from control_plane.api import pod_defaults
from control_plane.api.meta import Object
from control_plane.controller_manager.workload import controller_revisions, statefulset_plan
from control_plane.controller_manager.workload import deployment_rolling_update as rolling
from control_plane.controller_manager.workload.pod_template_hash import equal_ignoring_hash
from tests.unit.control_plane.controller_manager.app_objects import (
    deployment,
    replica_set,
    revision,
    stateful_set,
)

PLACES = {
    "limit": lambda text: {"containers": [{"resources": {"limits": {"memory": text}}}]},
    "overhead": lambda text: {"overhead": {"memory": text}},
    "size-limit": lambda text: {"volumes": [{"emptyDir": {"sizeLimit": text}}]},
    "divisor": lambda text: {
        "containers": [{"env": [{"valueFrom": {"resourceFieldRef": {"divisor": text}}}]}]
    },
}


@pytest.mark.parametrize("place", PLACES)
def test_quantities_in_a_deployment_template_are_compared_by_value(place: str) -> None:
    def template(text: str) -> Object:
        return {"spec": PLACES[place](text)}

    assert equal_ignoring_hash(template("1Gi"), template("1073741824"))
    assert not equal_ignoring_hash(template("1Gi"), template("1G"))


def test_other_strings_in_a_deployment_template_are_compared_as_text() -> None:
    first, second = ({"spec": {"nodeSelector": {"sizeLimit": text}}} for text in ("1k", "1000"))
    assert not equal_ignoring_hash(first, second)


def test_a_revision_from_before_a_default_was_introduced_matches_the_defaulted_template() -> None:
    owner, stored = stateful_set(), revision("db-1", "new")
    pod_defaults.default_workload_template(owner["spec"])
    before = copy.deepcopy(stored)
    assert controller_revisions.find_equal_revisions(owner, [stored, revision("db-2", "other")]) == [before]


def test_restoring_a_stateful_pods_labels_keeps_the_order_of_its_volumes() -> None:
    """The API server rejects any change of the volumes, and a webhook may have put its own first."""
    volumes = [{"name": "injected"}, {"name": "data", "persistentVolumeClaim": {"claimName": "data-db-0"}}]
    pod = {"metadata": {"name": "db-0"}, "spec": {"volumes": volumes}}
    assert statefulset_plan.with_pod_identity(stateful_set(), pod, "db-0")["spec"]["volumes"] == volumes


@pytest.mark.parametrize("current", ["1Gi", "1073741824"])
def test_a_deployment_keeps_the_replica_set_that_an_earlier_release_created_for_another_unit(
    current: str,
) -> None:
    owner, history = deployment(), [replica_set("first", 0, age=1), replica_set("second", 10, age=2)]
    owner["spec"]["template"]["spec"] = PLACES["limit"](current)
    for number, (item, text) in enumerate(zip(history, ("1Gi", "1073741824"), strict=True), 1):
        item["metadata"]["annotations"][rolling.REVISION] = str(number)
        item["spec"]["template"]["spec"] = PLACES["limit"](text)
    assert rolling.find_new_replica_set(owner, history) is history[1]
