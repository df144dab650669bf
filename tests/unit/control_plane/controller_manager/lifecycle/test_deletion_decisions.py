"""Which pods and Jobs the controllers delete, and which objects the garbage collector looks at again."""

import pytest

from control_plane.api import meta
from control_plane.api.errors import StatusError, not_found
from control_plane.api.resources import JOBS, NAMESPACES, NODES, PODS, REPLICA_SETS
from control_plane.client.rest import Unavailable
from control_plane.controller_manager.lifecycle import namespace, pod_gc, ttl_after_finished
from control_plane.controller_manager.node import taint_eviction
from tests.support import builders
from tests.unit.control_plane.controller_manager.aggregated_api import BOOKS, WorldWithAggregatedApi
from tests.unit.control_plane.controller_manager.garbage_cluster import Cluster, owner_reference
from tests.unit.control_plane.controller_manager.world import World

START, MINUTE, HOUR = (f"2026-01-01T{time}Z" for time in ("00:00:00", "00:01:00", "01:00:00"))
OUT_OF_SERVICE, UNREACHABLE = (f"node.kubernetes.io/{name}" for name in ("out-of-service", "unreachable"))
FOREGROUND, ORPHAN = ("foregroundDeletion",), ("orphan",)


def fail_first(world, failing_request, error):
    """Returns the list of requests, of which the first `failing_request` raises `error`."""
    requests = []

    def fail(request):
        requests.append(request)
        if error and request == failing_request and requests.count(request) == 1:
            raise error

    world.fail = fail
    return requests


def node(ready, *taints):
    return {
        "metadata": {"name": "n"},
        "spec": {"taints": [{"key": key, "effect": "NoExecute"} for key in taints]},
        "status": {"conditions": [{"type": "Ready", "status": ready}]},
    }


@pytest.mark.parametrize(
    ("ready", "taint", "deleting", "phase", "expected"),
    [
        ("False", OUT_OF_SERVICE, True, "Running", ["patch pods", "delete pods"]),
        ("False", OUT_OF_SERVICE, True, "Succeeded", ["delete pods"]),
        ("False", OUT_OF_SERVICE, False, "Running", []),
        ("True", OUT_OF_SERVICE, True, "Running", []),
        ("False", UNREACHABLE, True, "Running", []),
        ("True", "a", False, "Succeeded", []),
    ],
)
async def test_pod_gc_forces_deletion_only_on_a_node_that_is_out_of_service(
    ready, taint, deleting, phase, expected
):
    world, requests = World(terminated_pod_gc_threshold=0), []
    world.fail = requests.append
    world.store(NODES, node(ready, taint))
    world.store(PODS, builders.pod("p", "ns", nodeName="n", deleting=deleting, phase=phase))
    async with world.running(pod_gc.PodGcController):
        assert [request for request in requests if "pods" in request] == expected


@pytest.mark.parametrize("error", [None, StatusError(500, "", "failed"), Unavailable("refused")])
async def test_pod_gc_waits_until_a_node_is_known_to_be_gone(error):
    world = World()
    world.store(
        PODS,
        builders.pod(
            "p",
            "ns",
            nodeName="n",
            phase="Running",
            deleting=True,
            metadata={"generation": 2, "finalizers": ["a"]},
        ),
    )

    def fail(request):
        if error and request == "get":
            raise error

    world.fail = fail
    async with world.running(pod_gc.PodGcController):
        await world.clock.advance(39)
        assert world.find(PODS, "p")["status"] == {"phase": "Running"}
        await world.clock.advance(2)
        assert world.find(PODS, "p")["status"].get("observedGeneration") == (None if error else 2)


@pytest.mark.parametrize(
    ("ttl", "deleting", "condition", "seconds"),
    [
        (100, None, ("Complete", "True", START), 40),
        (0, None, ("Failed", "True", START), -60),
        (None, None, ("Complete", "True", START), None),
        (100, START, ("Complete", "True", START), None),
        (100, None, ("Complete", "False", START), None),
        (100, None, ("Suspended", "True", START), None),
        (100, None, ("Complete", "True", None), None),
    ],
)
def test_ttl_runs_only_for_finished_jobs(ttl, deleting, condition, seconds):
    job = {
        "metadata": {"deletionTimestamp": deleting},
        "spec": {"ttlSecondsAfterFinished": ttl},
        "status": {
            "conditions": [dict(zip(("type", "status", "lastTransitionTime"), condition, strict=True))]
        },
    }
    assert ttl_after_finished.seconds_until_expiry(job, meta.parse_time(MINUTE)) == seconds


def tolerating(*seconds):
    return [
        {"key": key, "operator": "Exists", "tolerationSeconds": value}
        for key, value in zip("ab", seconds, strict=False)
    ]


@pytest.mark.parametrize(
    ("effect", "tolerations", "seconds"),
    [
        ("NoSchedule", (), 0),
        ("NoSchedule", (0, 9), 9),
        ("NoExecute", (None, None), None),
        ("NoExecute", (None, 9), 9),
    ],
)
def test_shortest_toleration_of_no_execute_taints_counts(effect, tolerations, seconds):
    pod = builders.pod(tolerations=tolerating(*tolerations))
    taints = [{"key": "a", "effect": effect}, {"key": "b", "effect": "NoExecute"}]
    assert taint_eviction.min_toleration_seconds(pod, taints) == seconds
    assert taint_eviction.seconds_until_eviction(pod, taints, {}, meta.parse_time(START)) == seconds


@pytest.mark.parametrize(
    ("before", "change"),
    [({}, {"nodeName": "n"}), ({"nodeName": "n", "tolerations": tolerating(None)}, {"tolerations": []})],
)
async def test_pod_is_evicted_when_it_is_bound_or_loses_its_toleration(before, change):
    world = World()
    world.store(NODES, node("True", "a"))
    world.store(PODS, builders.pod("p", "ns", **before))
    async with world.running(taint_eviction.TaintEvictionController):
        assert not meta.is_deleting(world.find(PODS, "p"))
        await world.change(PODS, "p", {"spec": change})
        assert meta.is_deleting(world.find(PODS, "p"))


@pytest.mark.parametrize(
    ("error", "attempts"),
    [(not_found("pods", "p"), 1), (StatusError(409, "", ""), 1), (StatusError(500, "", ""), 2)],
)
async def test_taint_eviction_is_retried_unless_the_pod_is_gone(error, attempts):
    world = World()
    world.store(NODES, node("True", "a"))
    world.store(PODS, builders.pod("p", "ns", nodeName="n"))
    requests = fail_first(world, "patch pods", error)
    async with world.running(taint_eviction.TaintEvictionController):
        await world.clock.advance(10)
    assert requests.count("patch pods") == attempts


def family(**owner_fields):
    """Returns a cluster in which `owner` has the dependents `a` and `b`, and the names that it enqueues."""
    cluster, enqueued = Cluster(), set()
    cluster.add("owner", resource=REPLICA_SETS, **owner_fields)
    cluster.add("a", owner_reference("owner"))
    cluster.add("b", owner_reference("owner", blocks=False))
    cluster.collector._enqueue = lambda uid: enqueued.add(uid.removeprefix("uid-"))
    return cluster, enqueued


@pytest.mark.parametrize("is_waiting", [False, True])
@pytest.mark.parametrize(
    ("event", "always", "if_waiting"),
    [
        (lambda cluster: cluster.add("a", owner_reference("owner")), "", ""),
        (lambda cluster: cluster.add("a", owner_reference("owner", blocks=False)), "a", "owner"),
        (lambda cluster: cluster.add("a"), "owner", ""),
        (lambda cluster: cluster.add("c", owner_reference("owner")), "c", "owner"),
        (lambda cluster: cluster.add("c", deleting=True), "", ""),
        (lambda cluster: cluster.add("c", deleting=True, finalizers=ORPHAN), "c", ""),
        (lambda cluster: cluster.add("c", deleting=True, finalizers=FOREGROUND), "c", ""),
        (lambda cluster: cluster.collector._on_object_deleted("uid-a"), "", "owner"),
        (lambda cluster: cluster.collector._on_object_deleted("uid-owner"), "a b", ""),
        (lambda cluster: cluster.collector._on_object_deleted("uid-unknown"), "", ""),
    ],
)
def test_gc_revisits_only_objects_that_an_event_affects(event, always, if_waiting, is_waiting):
    cluster, enqueued = family(deleting=is_waiting, finalizers=FOREGROUND)
    event(cluster)
    assert enqueued == {*always.split(), *if_waiting.split() * is_waiting}


@pytest.mark.parametrize("order", ["a b owner", "owner a b", "a owner b"])
def test_gc_forgets_an_owner_only_with_its_last_dependent(order):
    cluster, _ = family()
    remaining = {"a", "b"}
    for name in order.split():
        cluster.collector._on_object_deleted(f"uid-{name}")
        remaining.discard(name)
        assert {item.key.name for item in cluster.collector._dependents("uid-owner")} == remaining
    assert not cluster.collector._dependents_of


async def test_owner_stops_waiting_when_its_blocking_dependent_is_released():
    cluster, enqueued = family(deleting=True, finalizers=("other", *FOREGROUND))
    cluster.add("a", owner_reference("owner"), deleting=True)
    for patches in ([], [("owner", {"resourceVersion": "1", "finalizers": ["other"]})]):
        enqueued.clear()
        await cluster.collector.reconcile("uid-owner")
        assert (enqueued, cluster.server.patched) == ({"b"}, patches)
        cluster.add("a")


@pytest.mark.parametrize(
    ("fields", "policies"),
    [
        ({"finalizers": ORPHAN}, ["Orphan"]),
        ({"finalizers": FOREGROUND}, ["Foreground"]),
        ({"deleting": True}, []),
        ({"namespace": ""}, []),
    ],
)
async def test_gc_deletes_a_dependent_as_its_finalizers_ask(fields, policies):
    cluster = Cluster()
    await cluster.collector.reconcile(cluster.add("a", owner_reference("gone"), **fields))
    assert [policy for _, policy in cluster.server.deleted] == policies


async def test_gc_reports_each_owner_in_another_namespace_once():
    cluster, events = Cluster(), []
    cluster.collector._recorder.event = lambda *event: events.append(event)
    cluster.add("owner", resource=REPLICA_SETS, namespace="other")
    for uid in [cluster.add(name, owner_reference("owner")) for name in "ab"] * 2:
        await cluster.collector.reconcile(uid)
    assert len(events) == 2


@pytest.mark.parametrize(
    ("error", "attempts"), [(None, 1), (not_found("jobs", "j"), 1), (StatusError(500, "", ""), 2)]
)
async def test_finished_job_is_deleted_when_its_ttl_is_over(error, attempts):
    world = World()
    finished = {
        "type": "Complete",
        "status": "True",
        "lastTransitionTime": meta.format_time(world.clock.now()),
    }
    for name, ttl in (("j", 60), ("kept", None)):
        job = {"spec": {"ttlSecondsAfterFinished": ttl}, "status": {"conditions": [finished]}}
        world.store(JOBS, {"metadata": {"name": name, "namespace": "ns"}, **job})
    requests = fail_first(world, "delete jobs", error)
    controller = ttl_after_finished.TtlAfterFinishedController
    async with world.running(controller):
        await world.clock.advance(59)
        assert "delete jobs" not in requests
        await world.clock.advance(5)
    assert requests.count("delete jobs") == attempts


def store_namespace(world, *finalizers, deleted=START):
    metadata = {"name": "ns", "deletionTimestamp": deleted}
    world.store(
        NAMESPACES, {"metadata": metadata, "spec": {"finalizers": list(finalizers)}, "status": {"a": "b"}}
    )
    world.store(BOOKS, {"metadata": {"name": "iliad", "namespace": "ns"}})


@pytest.mark.parametrize(
    ("deleted", "finalizers", "error", "is_emptied", "remaining", "retry"),
    [
        (None, ["kubernetes"], None, False, ["kubernetes"], None),
        (START, [], None, False, [], None),
        (START, ["a"], None, True, ["a"], None),
        (START, ["a", "kubernetes"], None, True, ["a"], None),
        (START, ["kubernetes"], StatusError(500, "", "failed"), False, ["kubernetes"], 1),
        (START, ["kubernetes"], Unavailable("refused"), False, ["kubernetes"], 1),
        (START, ["kubernetes"], not_found("books", "iliad"), False, ["kubernetes"], 1),
    ],
)
async def test_terminating_namespace_is_finalized_only_when_empty(
    deleted, finalizers, error, is_emptied, remaining, retry
):
    world = WorldWithAggregatedApi()
    store_namespace(world, *finalizers, deleted=deleted)
    fail_first(world, "delete books", error)
    controller = namespace.NamespaceController(world.context)
    await world.clock.advance(await controller.reconcile("ns") or 0)
    assert (await controller.reconcile("ns"), await controller.reconcile("gone")) == (retry, None)
    stored = world.find(NAMESPACES, "ns", "")
    assert (not world.names(BOOKS), stored["spec"]["finalizers"], stored["status"]["a"]) == (
        is_emptied,
        remaining,
        "b",
    )
    has_failed = error is not None and getattr(error, "code", 0) != 404
    assert meta.is_condition_true(stored, "NamespaceDeletionContentFailure") == has_failed


async def test_namespace_keeps_its_other_objects_until_its_pods_are_gone():
    world = WorldWithAggregatedApi()
    store_namespace(world, "kubernetes")
    world.store(PODS, builders.pod("p", "ns", metadata={"deletionGracePeriodSeconds": 30}))
    controller = namespace.NamespaceController(world.context)
    await world.clock.advance(await controller.reconcile("ns") or 0)
    assert (await controller.reconcile("ns"), world.names(BOOKS)) == (2, ["iliad"])
    requests = fail_first(world, "", None)
    await controller.reconcile("ns")
    assert "status namespaces" not in requests


def test_namespace_deletion_covers_only_namespaced_stored_resources():
    names = {resource.resource for resource in namespace.namespaced_resources()}
    assert {"pods", "secrets"} <= names and not names & {"nodes", "bindings", "localsubjectaccessreviews"}


@pytest.mark.parametrize(
    ("taints", "pod_fields", "is_evicted"),
    [
        ([UNREACHABLE], {}, False),
        ([UNREACHABLE, "a"], {}, True),
        (["a"], {"deleting": True}, True),
        (["a"], {"status": {"conditions": [{"type": "DisruptionTarget", "status": "True"}]}}, True),
        (
            ["a"],
            {"deleting": True, "status": {"conditions": [{"type": "DisruptionTarget", "status": "True"}]}},
            False,
        ),
    ],
)
async def test_only_recovered_nodes_and_evicted_pods_are_spared(taints, pod_fields, is_evicted):
    world = World()
    world.store(NODES, node("True", *taints))
    world.store(PODS, builders.pod("p", "ns", nodeName="n", **pod_fields))
    requests = fail_first(world, "", None)
    async with world.running(taint_eviction.TaintEvictionController):
        assert ("patch pods" in requests) == is_evicted


@pytest.mark.parametrize(("error", "is_logged"), [(not_found("pods", "p"), False), (Unavailable("x"), True)])
async def test_pod_gc_logs_a_failed_deletion_unless_the_pod_is_gone(caplog, error, is_logged):
    world = World()
    world.store(PODS, builders.pod("p", "ns", deleting=True))
    fail_first(world, "delete pods", error)
    async with world.running(pod_gc.PodGcController):
        assert ("could not be deleted" in caplog.text) == is_logged
