"""DaemonSets and StatefulSets: where pods belong, in which order they change."""

import json
from datetime import UTC, datetime
from typing import Any

import pytest

from control_plane.api.meta import Object
from control_plane.controller_manager.workload import (
    controller_revisions,
    daemonset_plan,
    statefulset_plan,
    statefulset_pvc_retention,
)
from tests.support import builders
from tests.unit.control_plane.controller_manager.app_objects import daemon_set, node, revision, stateful_set

NOW = datetime(2026, 1, 1, 12, tzinfo=UTC)


def pod(
    name: str, revision: str = "old", *, ready: bool = True, phase: str = "Running", deleting: bool = False
) -> Object:
    metadata = {
        "labels": {controller_revisions.HASH_LABEL: revision},
        "creationTimestamp": builders.TIMESTAMP,
    }
    state = {"deleting": deleting, "phase": phase, "ready": ready, "ready_changed": builders.TIMESTAMP}
    return builders.pod(name, "ns", name, metadata=metadata, nodeName=name.split("-")[0], **state)


def names(pods: list[Object]) -> list[str]:
    return [item["metadata"]["name"] for item in pods]


# --- DaemonSet


@pytest.mark.parametrize(
    ("owner", "place", "expected"),
    [
        pytest.param(daemon_set(), node("n"), (True, True), id="plain"),
        pytest.param(
            daemon_set(),
            node("n", ("node.kubernetes.io/not-ready", "NoExecute")),
            (True, True),
            id="not-ready",
        ),
        pytest.param(
            daemon_set(), node("n", ("team", "NoSchedule")), (False, True), id="stays-but-no-new-one"
        ),
        pytest.param(daemon_set(), node("n", ("team", "NoExecute")), (False, False), id="must-leave"),
        pytest.param(
            daemon_set(nodeSelector={"disk": "ssd"}), node("n", disk="hdd"), (False, False), id="other-label"
        ),
        pytest.param(
            daemon_set(),
            node("n", ("node.kubernetes.io/network-unavailable", "NoSchedule")),
            (False, True),
            id="no-network",
        ),
        pytest.param(
            daemon_set(hostNetwork=True),
            node("n", ("node.kubernetes.io/network-unavailable", "NoSchedule")),
            (True, True),
            id="host-network-needs-none",
        ),
    ],
)
def test_daemon_pod_placement_follows_node_selector_and_taints(
    owner: Object, place: Object, expected: tuple[bool, bool]
) -> None:
    assert daemonset_plan.node_should_run_daemon_pod(owner, place) == expected


def test_a_daemon_pod_is_pinned_to_its_node_by_name() -> None:
    template = daemonset_plan.pod_template(daemon_set(), "hash", "n7")
    new_pod = {"metadata": template["metadata"], "spec": template["spec"]}
    assert daemonset_plan.target_node_name(new_pod) == "n7"
    assert template["metadata"]["labels"] == {"a": "b", controller_revisions.HASH_LABEL: "hash"}
    assert len(template["spec"]["tolerations"]) == 6


def test_daemon_set_deletes_failed_and_surplus_pods_and_creates_missing() -> None:
    plan = daemonset_plan.plan_node_actions(
        daemon_set(), node("n"), [pod("n-a"), pod("n-b"), pod("n-c", phase="Failed")], "old", NOW
    )
    assert names(plan.delete) == ["n-b"]
    assert names(plan.failed) == ["n-c"]
    assert daemonset_plan.plan_node_actions(daemon_set(), node("n"), [], "old", NOW).create


def test_daemon_set_rolling_update_respects_max_unavailable() -> None:
    nodes = [node(f"n{number}") for number in range(4)]
    pods = {
        "n0": [pod("n0-a", "new")],
        "n1": [pod("n1-a", "new", ready=False)],
        "n2": [pod("n2-a")],
        "n3": [pod("n3-a")],
    }
    plan = daemonset_plan.plan_rolling_update
    assert plan(daemon_set(unavailable=1), nodes, pods, "new", NOW) == ([], [])
    delete, _ = plan(daemon_set(unavailable=2), nodes, pods, "new", NOW)
    assert names(delete) == ["n2-a"]
    pods["n3"] = [pod("n3-a", ready=False)]
    delete, _ = plan(daemon_set(unavailable=1), nodes, pods, "new", NOW)
    assert names(delete) == ["n3-a"]


def test_node_without_daemon_pod_counts_as_unavailable() -> None:
    nodes = [node("n0"), node("n1")]
    plan = daemonset_plan.plan_rolling_update
    assert plan(daemon_set(unavailable=1), nodes, {"n0": [pod("n0-a")]}, "new", NOW) == ([], [])


FULL = node("n1", ("team", "NoSchedule"))


@pytest.mark.parametrize(
    ("nodes", "pods", "delete", "create"),
    [
        pytest.param(
            [node("n0"), node("n1")],
            {"n0": [pod("n0-a")], "n1": [pod("n1-a"), pod("n1-b", "new")]},
            ["n1-a"],
            ["n0"],
            id="the-new-pod-comes-first-and-the-old-one-goes-when-it-serves",
        ),
        pytest.param(
            [node("n0"), node("n1")],
            {"n0": [pod("n0-a")], "n1": [pod("n1-a"), pod("n1-b", "new", ready=False)]},
            [],
            [],
            id="no-more-than-allowed",
        ),
        pytest.param(
            [node("n0"), FULL],
            {"n0": [pod("n0-a")], "n1": [pod("n1-a")]},
            ["n1-a"],
            ["n0"],
            id="a-node-that-takes-no-new-pod-is-left",
        ),
        pytest.param(
            [node("n0"), FULL],
            {"n0": [pod("n0-a", "new", ready=False)], "n1": [pod("n1-a")]},
            [],
            [],
            id="but-not-before-the-others-serve",
        ),
        pytest.param(
            [node("n0"), FULL],
            {"n0": [pod("n0-a")], "n1": [pod("n1-a", ready=False)]},
            ["n1-a"],
            ["n0"],
            id="a-sick-one-is-left-at-once",
        ),
    ],
)
def test_daemon_set_rolling_update_respects_max_surge(
    nodes: list[Object], pods: dict[str, list[Object]], delete: list[str], create: list[str]
) -> None:
    owner = daemon_set(surge=1, unavailable=0)
    to_delete, to_create = daemonset_plan.plan_rolling_update(owner, nodes, pods, "new", NOW)
    assert (names(to_delete), to_create) == (delete, create)


@pytest.mark.parametrize(("surge", "create"), [(0, False), (1, True)])
def test_terminating_daemon_pod_is_replaced_immediately_only_with_surge(surge: int, create: bool) -> None:
    owner = daemon_set(surge=surge, unavailable=1 - surge)
    plan = daemonset_plan.plan_node_actions(owner, node("n"), [pod("n-a", deleting=True)], "old", NOW)
    assert (plan.create, plan.delete) == (create, [])


def test_daemon_status_counts_nodes_not_pods() -> None:
    nodes = [node("n0"), node("n1"), node("n2", ("team", "NoExecute"))]
    pods = {"n0": [pod("n0-a", "new"), pod("n0-b")], "n2": [pod("n2-a")]}
    status = daemonset_plan.daemon_set_status(daemon_set(), nodes, pods, "new", NOW, observed=True)
    assert status == {
        "desiredNumberScheduled": 2,
        "currentNumberScheduled": 1,
        "numberMisscheduled": 1,
        "numberReady": 1,
        "updatedNumberScheduled": 1,
        "numberAvailable": 1,
        "numberUnavailable": 1,
        "observedGeneration": 1,
    }


# --- StatefulSet


def test_stateful_set_ordinals_begin_at_configured_start() -> None:
    owner = stateful_set(2, ordinals={"start": 5})
    assert list(statefulset_plan.desired_ordinals(owner)) == [5, 6]
    members, condemned = statefulset_plan.split_replicas_and_condemned(
        owner, [pod("db-5"), pod("db-7"), pod("db-0"), pod("other-1")]
    )
    assert list(members) == [5]
    assert names(condemned) == ["db-7", "db-0"]


def test_stateful_pod_has_own_name_labels_hostname_and_pvcs() -> None:
    new_pod = statefulset_plan.new_pod(stateful_set(), revision("r1", "old"), 2)
    assert new_pod["metadata"]["name"] == new_pod["spec"]["hostname"] == "db-2"
    assert new_pod["metadata"]["labels"][statefulset_plan.POD_INDEX_LABEL] == "2"
    assert new_pod["metadata"]["labels"][controller_revisions.HASH_LABEL] == "r1"
    assert new_pod["spec"]["containers"] == [{"image": "old"}]
    assert new_pod["spec"]["volumes"][0]["persistentVolumeClaim"] == {"claimName": "data-db-2"}
    assert statefulset_plan.identity_matches(stateful_set(), new_pod)
    stray = {**new_pod, "metadata": {**new_pod["metadata"], "labels": {}}}
    assert not statefulset_plan.identity_matches(stateful_set(), stray)


@pytest.mark.parametrize(
    ("spec", "ordinal", "expected"),
    [
        pytest.param({"updateStrategy": {"type": "OnDelete"}}, 0, "new", id="on-delete"),
        pytest.param({}, 0, "old", id="not-updated-yet"),
        pytest.param({}, 2, "new", id="beyond-the-current-ones"),
        pytest.param({"updateStrategy": {"rollingUpdate": {"partition": 1}}}, 0, "old", id="below-partition"),
        pytest.param({"updateStrategy": {"rollingUpdate": {"partition": 1}}}, 1, "new", id="at-partition"),
    ],
)
def test_missing_stateful_pod_is_recreated_at_correct_revision(
    spec: Object, ordinal: int, expected: str
) -> None:
    selected = statefulset_plan.revision_for_ordinal(
        stateful_set(**spec), revision("old", "o"), revision("new", "n"), ordinal, current_replicas=2
    )
    assert selected["metadata"]["name"] == expected


def rolling_update_strategy(**fields: Any) -> Object:
    return {"updateStrategy": {"type": "RollingUpdate", "rollingUpdate": fields}}


PARALLEL = {"podManagementPolicy": "Parallel"}


@pytest.mark.parametrize(
    ("spec", "members", "expected"),
    [
        pytest.param({}, [pod("db-0"), pod("db-1"), pod("db-2")], ["db-2"], id="highest-first"),
        pytest.param({}, [pod("db-0"), pod("db-1"), pod("db-2", "new")], ["db-1"], id="then-the-next"),
        pytest.param(
            {}, [pod("db-0"), pod("db-1"), pod("db-2", "new", ready=False)], [], id="waits-for-health"
        ),
        pytest.param(
            rolling_update_strategy(partition=2),
            [pod("db-0"), pod("db-1"), pod("db-2", "new")],
            [],
            id="partition",
        ),
        pytest.param(
            rolling_update_strategy(maxUnavailable=2),
            [pod("db-0"), pod("db-1"), pod("db-2")],
            ["db-2", "db-1"],
            id="two-at-once",
        ),
        pytest.param(
            rolling_update_strategy(maxUnavailable="10%"),
            [pod("db-0"), pod("db-1"), pod("db-2")],
            ["db-2"],
            id="at-least-one",
        ),
        pytest.param(
            {**PARALLEL, **rolling_update_strategy(maxUnavailable=2)},
            [pod("db-0", ready=False), pod("db-1"), pod("db-2")],
            ["db-0", "db-2"],
            id="parallel-sick-ones-first",
        ),
        pytest.param(
            PARALLEL,
            [pod("db-0", ready=False), pod("db-1", ready=False), pod("db-2")],
            ["db-1", "db-0"],
            id="parallel-sick-ones-whatever-the-limit",
        ),
        pytest.param(
            {**PARALLEL, **rolling_update_strategy(partition=1)},
            [pod("db-0", ready=False), pod("db-1"), pod("db-2")],
            [],
            id="parallel-a-sick-one-below-the-partition-counts",
        ),
        pytest.param(
            {**PARALLEL, **rolling_update_strategy(maxUnavailable=2)},
            [pod("db-1"), pod("db-2")],
            ["db-2"],
            id="parallel-a-missing-one-is-unavailable",
        ),
        pytest.param(
            PARALLEL,
            [pod("db-0"), pod("db-1"), pod("db-2", "new", deleting=True)],
            [],
            id="parallel-a-terminating-one-is-unavailable",
        ),
        pytest.param({"updateStrategy": {"type": "OnDelete"}}, [pod("db-0")], [], id="on-delete"),
    ],
)
def test_stateful_set_rolling_update_selects_next_pods(
    spec: Object, members: list[Object], expected: list[str]
) -> None:
    owner = stateful_set(**spec)
    by_ordinal, _ = statefulset_plan.split_replicas_and_condemned(owner, members)
    assert names(statefulset_plan.pods_to_delete_for_update(owner, by_ordinal, "new", NOW)) == expected


@pytest.mark.parametrize(
    ("policy", "condemned", "owners"),
    [
        pytest.param({}, True, [], id="retained"),
        pytest.param({"whenDeleted": "Delete"}, False, ["StatefulSet"], id="goes-with-the-set"),
        pytest.param({"whenScaled": "Delete"}, True, ["Pod"], id="goes-with-the-pod"),
        pytest.param({"whenScaled": "Delete"}, False, [], id="member-keeps-its-claim"),
        pytest.param(
            {"whenDeleted": "Delete", "whenScaled": "Delete"}, True, ["Pod"], id="scaled-down-first"
        ),
    ],
)
def test_pvc_owners_follow_retention_policy(policy: Object, condemned: bool, owners: list[str]) -> None:
    owner = stateful_set(persistentVolumeClaimRetentionPolicy=policy)
    claim = statefulset_plan.pvcs_for_pod(owner, "db-0")[0]
    references = statefulset_pvc_retention.desired_pvc_owners(owner, claim, pod("db-0"), condemned=condemned)
    assert [item["kind"] for item in references] == owners


def reference(kind: str, name: str, uid: str, *, controller: bool = True) -> Object:
    version = {"Pod": "v1", "StatefulSet": "apps/v1"}.get(kind, "example.org/v1")
    return {"apiVersion": version, "kind": kind, "name": name, "uid": uid, "controller": controller}


DELETE = {"whenDeleted": "Delete", "whenScaled": "Delete"}


@pytest.mark.parametrize(
    ("policy", "before", "after"),
    [
        pytest.param({}, [reference("StatefulSet", "db", "db")], [], id="no-longer-deleted"),
        pytest.param({}, [reference("Backup", "b", "b")], ["b"], id="others-may-keep-what-is-retained"),
        pytest.param(DELETE, [reference("Backup", "b", "b")], ["b"], id="another-controller-decides"),
        pytest.param(
            DELETE,
            [reference("Backup", "b", "b"), reference("StatefulSet", "db", "db")],
            ["b"],
            id="another-controller-alone-decides",
        ),
        pytest.param(
            DELETE, [reference("Note", "n", "n", controller=False)], ["n", "db"], id="an-owner-beside-ours"
        ),
        pytest.param(DELETE, [reference("StatefulSet", "db", "older")], ["older"], id="the-set-before"),
        pytest.param(DELETE, [reference("Pod", "db-0", "older")], ["older"], id="the-pod-before"),
        pytest.param({}, [reference("Pod", "db-0", "older")], ["older"], id="the-pod-before-when-retained"),
    ],
)
def test_pvc_retention_keeps_foreign_owner_references(
    policy: Object, before: list[Object], after: list[str]
) -> None:
    """Source: TestIsClaimOwnerUpToDateEdgeCases, TestUpdateClaimOwnerRefForSetAndPod."""
    owner = stateful_set(persistentVolumeClaimRetentionPolicy=policy)
    claim = {"metadata": {"name": "data-db-0", "ownerReferences": before}}
    references = statefulset_pvc_retention.desired_pvc_owners(owner, claim, pod("db-0"), condemned=False)
    assert [item["uid"] for item in references] == after


@pytest.mark.parametrize(
    ("policy", "owners", "stale"),
    [
        pytest.param({"whenScaled": "Delete"}, [reference("Pod", "db-0", "old")], True, id="the-pod-before"),
        pytest.param({"whenScaled": "Delete"}, [reference("Pod", "db-1", "x")], False, id="another-pod"),
        pytest.param({"whenScaled": "Delete"}, [reference("StatefulSet", "db", "db")], False, id="the-set"),
        pytest.param({"whenDeleted": "Delete"}, [reference("Pod", "db-0", "old")], False, id="kept-for-good"),
    ],
)
def test_pvc_owned_by_previous_pod_is_stale(policy: Object, owners: list[Object], stale: bool) -> None:
    owner = stateful_set(persistentVolumeClaimRetentionPolicy=policy)
    claim = {"metadata": {"name": "data-db-0", "ownerReferences": owners}}
    assert statefulset_pvc_retention.is_pvc_stale(owner, claim, "db-0") is stale


@pytest.mark.parametrize("strategy", ["RollingUpdate", "OnDelete"])
def test_completed_update_promotes_update_revision_to_current(strategy: str) -> None:
    pods = [pod(f"db-{number}", "new") for number in range(3)]
    owner = stateful_set(updateStrategy={"type": strategy})
    status = statefulset_plan.stateful_set_status(owner, pods, "old", "new", NOW)
    assert (status["currentRevision"], status["currentReplicas"], status["updatedReplicas"]) == ("new", 3, 3)


# --- history


def test_only_old_unused_controller_revisions_are_pruned() -> None:
    revisions: list[Object] = [
        {"metadata": {"name": f"r{number}"}, "revision": number} for number in (3, 1, 2, 4)
    ]
    assert names(controller_revisions.surplus_revisions(revisions, ["r4", "r1"], 1)) == ["r2"]


def test_applying_revision_restores_template_without_patch_directive() -> None:
    owner = controller_revisions.apply_revision(stateful_set(), revision("r", "old"))
    assert owner["spec"]["template"]["spec"] == {"containers": [{"image": "old"}]}
    assert "$patch" not in owner["spec"]["template"]


def test_revision_from_older_controller_matches_same_template() -> None:
    """Otherwise a control plane that takes over a cluster would replace all pods."""
    owner = stateful_set()
    patch = controller_revisions.owner_template_patch(owner)
    template = patch["spec"]["template"]
    legacy_template = {**template, "metadata": {"creationTimestamp": None, **template.get("metadata", {})}}
    current_patch = controller_revisions.normalized_revision_data({"data": patch})
    assert (
        controller_revisions.normalized_revision_data({"data": {"spec": {"template": legacy_template}}})
        == current_patch
    )
    legacy_template["spec"] = {**template["spec"], "hostNetwork": False, "volumes": []}
    assert (
        controller_revisions.normalized_revision_data({"data": {"spec": {"template": legacy_template}}})
        == current_patch
    )


def test_controller_revision_data_has_sorted_keys() -> None:
    """Upstream's controllers compare the serialized text, which Go writes with sorted keys."""
    owner = {"spec": {"template": {"spec": {"b": 1, "a": [{"d": 1, "c": 2}]}, "metadata": {}}}}
    assert json.dumps(controller_revisions.owner_template_patch(owner)) == (
        '{"spec": {"template": {"$patch": "replace", "metadata": {}, '
        '"spec": {"a": [{"c": 2, "d": 1}], "b": 1}}}}'
    )
