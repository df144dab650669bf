"""Which pods a drain evicts and waits for, which errors stop it, and which Nodes are deleted."""

import pytest

from control_plane.api.errors import StatusError
from control_plane.api.resources import DEPLOYMENTS, NODES, POD_DISRUPTION_BUDGETS, PODS, REPLICA_SETS
from control_plane.client.config import ClientConfig
from control_plane.client.rest import Unavailable
from kubeforge import api_session, errors, waiting
from kubeforge.consent import Consent
from kubeforge.inventory import members
from kubeforge.state import local as states
from kubeforge.workloads import drain
from tests.support import builders
from tests.support.virtual_time import VirtualClock
from tests.unit.control_plane.controller_manager.world import World


def pod_on_w1(name, namespace, **fields):
    pod = builders.pod(name, namespace, **fields)
    return pod | {"spec": pod["spec"] | {"nodeName": "w1"}}


def placed_on(node):
    condition = {"type": "Ready", "status": "True"} if node else {"type": "PodScheduled", "status": "False"}
    return {"spec": {"nodeName": node}, "status": {"conditions": [condition]}}


class Server(World):
    """Evictions get `responses` in turn. Without one left, the pod goes."""

    config, uncertain_write = ClientConfig(server="https://127.0.0.1:1"), None

    def __init__(self):
        super().__init__()
        self.responses, self.evicted, self.progress = [], [], []
        self.replaces_on = None

    def replacement(self, pod):
        """It is ready at once on the node `replaces_on`, or fits on no node if that is empty."""
        name = f"{pod['metadata']['name']}+"
        return pod | placed_on(self.replaces_on) | {"metadata": pod["metadata"] | {"name": name, "uid": name}}

    async def __aenter__(self):
        return self

    async def __aexit__(self, *_):
        pass

    async def create(self, resource, obj, namespace="", *, name="", subresource=""):
        if not subresource:
            return await super().create(resource, obj, namespace)
        self.evicted.append(name)
        if not self.responses:
            pod = self.find(PODS, name, namespace)
            self.remove(PODS, name, namespace)
            if self.replaces_on is not None:
                self.store(PODS, self.replacement(pod))
        elif error := self.responses.pop(0):
            raise error
        else:
            pod = self.find(PODS, name, namespace)
            self.store(
                PODS, pod | {"metadata": pod["metadata"] | {"deletionTimestamp": "2030-01-01T00:00:00Z"}}
            )

    async def update(self, resource, obj):
        return self.store(resource, obj)

    async def list(self, resource, namespace="", *, field_selector="", **options):
        result = await super().list(resource, namespace, **options)
        if node := field_selector.removeprefix("spec.nodeName="):
            result.items[:] = [pod for pod in result.items if pod["spec"].get("nodeName", "w1") == node]
        return result

    def add_node(self, name, ready=None, labels=None, address=""):
        status = {
            "conditions": [{"type": "Ready", "status": ready}] if ready else [],
            "addresses": [{"type": "InternalIP", "address": address}],
        }
        self.store(NODES, {"metadata": {"name": name, "labels": labels or {}}, "spec": {}, "status": status})

    def report(self, node, text):
        self.progress.append(text)
        assert len(self.progress) < 40, "the drain does not end"
        if "still terminating" in text:
            self.remove(PODS, "p", "ns")


@pytest.fixture
def server(monkeypatch):
    server = Server()
    server.add_node("w1")
    monkeypatch.setattr(api_session, "connect", lambda *_: server)
    monkeypatch.setattr(waiting, "clock", VirtualClock())
    return server


@pytest.fixture
def state(tmp_path):
    state = states.ClusterState(tmp_path)
    state.super_admin_kubeconfig.parent.mkdir(parents=True, exist_ok=True)
    state.super_admin_kubeconfig.touch()
    return state


def owned_by(kind, controller):
    owner = {"apiVersion": "apps/v1", "kind": kind, "name": "owner", "uid": "1", "controller": controller}
    return {"metadata": {"ownerReferences": [owner]}}


@pytest.mark.parametrize(
    ("fields", "is_evicted"),
    [
        ({}, True),
        ({"phase": "Pending"}, True),
        ({"phase": "Succeeded"}, False),
        ({"phase": "Failed"}, False),
        ({"metadata": {"annotations": {"kubernetes.io/config.mirror": "x"}}}, False),
        (owned_by("DaemonSet", True), False),
        (owned_by("DaemonSet", False), True),
        (owned_by("ReplicaSet", True), True),
    ],
)
def test_drain_leaves_static_finished_and_daemonset_pods(server, state, fields, is_evicted):
    server.store(PODS, pod_on_w1("p", "ns", **fields))
    drain.drain_nodes(state, ["gone", "w1"], server.report)
    assert bool(server.evicted) == is_evicted
    assert server.find(NODES, "w1", "")["spec"] == {"unschedulable": True}


@pytest.mark.parametrize(
    ("ready", "deleting", "is_awaited"),
    [("Unknown", True, False), ("Unknown", False, True), ("False", True, True), (None, True, True)],
)
def test_drain_ignores_terminating_pods_only_on_unreachable_nodes(server, state, ready, deleting, is_awaited):
    server.add_node("w1", ready)
    server.store(PODS, pod_on_w1("p", "ns", deleting=deleting))
    drain.drain_nodes(state, ["w1"], server.report)
    assert (server.names(PODS) == []) == is_awaited


@pytest.mark.parametrize(
    ("response", "reason", "requests"),
    [
        (None, "it is still terminating", 1),
        (StatusError(404, "", "gone"), "it was evicted", 2),
        (StatusError(429, "", "later"), "later", 2),
        (StatusError(429, "", "later", {"causes": [{}, {"message": "needs 2"}]}), "needs 2", 2),
        (StatusError(500, "", "more than one PodDisruptionBudget"), "more than one PodDisruptionBudget", 2),
        (StatusError(400, "", 'webhook "a" denied the request'), 'webhook "a" denied the request', 2),
    ],
)
def test_only_blocked_evictions_are_retried(server, state, response, reason, requests):
    server.store(PODS, pod_on_w1("p", "ns"))
    server.responses = [response]
    drain.drain_nodes(state, ["w1"], server.report)
    assert f"draining, 1 pod left; ns/p: {reason}" in server.progress
    assert len(server.evicted) == requests


def test_pods_of_different_workloads_are_evicted_at_once(server, state):
    for name in "pq":
        server.store(PODS, pod_on_w1(name, "ns"))
    drain.drain_nodes(state, ["w1"], server.report)
    assert server.progress == ["cordoning", "draining, 2 pods left; ns/p: it was evicted"]


def test_other_errors_stop_the_drain(server, state):
    server.store(PODS, pod_on_w1("p", "ns"))
    server.responses = [StatusError(403, "", "denied")]
    with pytest.raises(errors.VerifyError, match="draining w1: the API rejected a request: denied"):
        drain.drain_nodes(state, ["w1"], server.report)


def test_drain_outlasts_a_temporary_error_but_not_a_lasting_outage(server, state):
    server.store(PODS, pod_on_w1("p", "ns"))
    server.final_error = Unavailable("refused")
    server.responses = [Unavailable("reset"), server.final_error]
    with pytest.raises(errors.VerifyError, match=r"draining w1: the API at .* is unavailable: refused"):
        drain.drain_nodes(state, ["w1"], server.report)


def add_controller(server, resource, name, spec, *owners):
    """Returns the owner reference for its objects."""
    metadata = {"name": name, "namespace": "ns", "uid": f"{resource.kind}-{name}", "ownerReferences": owners}
    server.store(resource, {"metadata": metadata, "spec": spec})
    uid = server.find(resource, name, "ns")["metadata"]["uid"]
    return {"apiVersion": "apps/v1", "kind": resource.kind, "name": name, "uid": uid, "controller": True}


def add_replicas(server, nodes, *parents, desired=2, replica_set="web"):
    owner = add_controller(server, REPLICA_SETS, replica_set, {"replicas": desired}, *parents)
    for name, node in nodes.items():
        metadata = {"name": name, "namespace": "ns", "uid": name, "ownerReferences": [owner]}
        metadata["labels"] = {"app": "web"}
        server.store(PODS, {"metadata": metadata} | placed_on(node))


@pytest.mark.parametrize("second_node", ["w1", "w2"])
def test_drain_takes_no_second_replica_until_the_first_is_back_also_in_a_later_run(
    server, state, second_node
):
    server.add_node("w2")
    add_replicas(server, {"a": "w1", "b": second_node, "c": "w3"}, desired=3)
    for _ in range(2):
        with pytest.raises(
            errors.VerifyError, match=r"within 5 s.*\nns/b: ReplicaSet web in ns has to recover"
        ):
            drain.drain_nodes(state, ["w1", "w2"], server.report, timeout=5)
    assert server.evicted == ["a"]


def test_drain_does_not_end_before_its_workloads_have_recovered(server, state):
    add_replicas(server, {"a": "w1"}, desired=1)
    for _ in range(2):
        with pytest.raises(errors.VerifyError, match="its controller has not created a new pod") as stop:
            drain.drain_nodes(state, ["w1"], server.report, timeout=5)
    assert "the removal then deletes the volumes" in stop.value.hint
    server.add_node("w2")
    drain.drain_nodes(state, ["w2"], server.report, timeout=5)


def test_next_wave_waits_for_the_pod_that_needed_the_last_one(server, state):
    server.add_node("w2")
    add_replicas(server, {"a": "w1", "b": "w2", "c": "w3"}, desired=3)
    server.replaces_on = ""
    drain.drain_nodes(state, ["w1"], server.report, nodes_return=True)
    server.store(PODS, server.find(PODS, "a+") | {"spec": {"nodeName": "w1"}, "status": {}})
    with pytest.raises(errors.VerifyError, match=r"has to recover first: a\+ is not ready"):
        drain.drain_nodes(state, ["w2"], server.report, nodes_return=True)
    assert server.evicted == ["a"]


def test_drain_evicts_the_last_ready_pod_in_the_end_if_downtime_is_allowed(server, state):
    add_replicas(server, {"a": "w1", "b": "w1"})
    given = Consent(downtime=True)
    drain.drain_nodes(state, ["w1"], server.report, given, timeout=20)
    assert server.evicted == ["a", "b"]


@pytest.mark.parametrize(
    ("nodes", "desired"),
    [
        pytest.param({"a": "w1"}, 1, id="single-replica"),
        pytest.param({"a": "w1", "b": "w2"}, 2, id="ready-elsewhere"),
    ],
)
def test_drain_evicts_a_pod_when_waiting_would_not_help(server, state, nodes, desired):
    add_replicas(server, nodes, desired=desired)
    server.replaces_on = "w2"
    drain.drain_nodes(state, ["w1"], server.report)
    assert server.evicted == ["a"]


def test_drain_keeps_the_last_ready_pod_of_a_deployment_during_its_rollout(server, state):
    spec = {"replicas": 2, "selector": {"matchLabels": {"app": "web"}}}
    deployment = add_controller(server, DEPLOYMENTS, "web", spec)
    add_replicas(server, {"a": "w1"}, deployment, desired=1, replica_set="old")
    add_replicas(server, {"b": "w1"}, deployment, desired=1, replica_set="new")
    with pytest.raises(errors.VerifyError, match="ns/b: Deployment web in ns has to recover first"):
        drain.drain_nodes(state, ["w1"], server.report, timeout=5)
    assert server.evicted == ["a"]


def test_removal_keeps_the_last_ready_pod_if_the_others_fit_on_no_node(server, state):
    add_replicas(server, {"a": "w1", "b": ""})
    with pytest.raises(errors.VerifyError, match="ns/a: it is the last ready pod"):
        drain.drain_nodes(state, ["w1"], lambda *_: None)
    assert not server.evicted
    drain.drain_nodes(state, ["w1"], server.report, Consent(downtime=True))
    assert server.evicted == ["a"]


def test_next_wave_lets_the_scheduler_place_the_pods_that_waited_for_the_last_one(server, state):
    add_replicas(server, {"a": "w1", "b": ""})
    with pytest.raises(errors.VerifyError, match="ns/a: it is the last ready pod"):
        drain.drain_nodes(state, ["w1"], server.report, timeout=5, nodes_return=True)
    assert not server.evicted
    drain.drain_nodes(state, ["w1"], lambda *_: None, nodes_return=True)
    assert server.evicted == ["a"]


@pytest.fixture
def returning_pods(server):
    """Each evicted pod is replaced on its node at once, as when it tolerates the cordon or names the node."""
    server.replaces_on = "w1"


@pytest.mark.parametrize(("nodes", "desired"), [({"a": "w1"}, 1), ({"a": "w1", "b": "w2"}, 2)])
def test_drain_ends_although_a_replacement_returns_to_the_node(server, state, returning_pods, nodes, desired):
    add_replicas(server, nodes, desired=desired)
    drain.drain_nodes(state, ["w1"], server.report)
    assert server.evicted == ["a"]
    assert "ns/a+ replaced an evicted pod on the same node, and stays" in server.progress


def test_returning_replacements_do_not_stay_if_the_workload_has_no_other_ready_pod(
    server, state, returning_pods
):
    add_replicas(server, {"a": "w1", "b": "w1"})
    with pytest.raises(errors.VerifyError, match=r"ns/[ab]\+*: it returned to the node although"):
        drain.drain_nodes(state, ["w1"], server.report, timeout=5)
    server.progress.clear()
    drain.drain_nodes(state, ["w1"], server.report, Consent(downtime=True), timeout=10)


@pytest.mark.parametrize("allows_downtime", [False, True])
def test_returning_replacements_do_not_stay_if_a_pdb_counts_on_them(
    server, state, returning_pods, allows_downtime
):
    def protect(app, count):
        spec, status = {"selector": {"matchLabels": {"app": app}}}, {"desiredHealthy": count}
        metadata = {"name": app, "namespace": "ns"}
        server.store(POD_DISRUPTION_BUDGETS, {"metadata": metadata, "spec": spec, "status": status})

    # The API allows each eviction, because the previous replacement has become ready in the meantime.
    add_replicas(server, {"a": "w1", "b": "w1", "c": "w2"}, desired=3)
    protect("web", 2)
    protect("other", 5)
    given = Consent(downtime=allows_downtime)
    with pytest.raises(
        errors.VerifyError, match=r"ns/[ab]\+*: it returned .* PodDisruptionBudget web needs it"
    ):
        drain.drain_nodes(state, ["w1"], server.report, given, timeout=5)
    protect("web", 1)
    drain.drain_nodes(state, ["w1"], server.report, given, timeout=5)


def test_returning_replacements_do_not_stay_if_they_are_all_that_a_rollout_has(server, state, returning_pods):
    spec = {"replicas": 2, "selector": {"matchLabels": {"app": "web"}}}
    deployment = add_controller(server, DEPLOYMENTS, "web", spec)
    add_replicas(server, {"a": "w1"}, deployment, desired=1, replica_set="old")
    add_replicas(server, {"b": "w1"}, deployment, desired=1, replica_set="new")
    with pytest.raises(errors.VerifyError, match="it returned to the node although"):
        drain.drain_nodes(state, ["w1"], server.report, timeout=5)


def test_control_plane_node_is_drained_only_on_request(server, state):
    server.add_node("cp1", labels={"node-role.kubernetes.io/control-plane": ""})
    with pytest.raises(errors.VerifyError, match="cp1 is a control-plane machine"):
        drain.drain_nodes(state, ["w1", "cp1"], server.report)
    assert not server.progress
    drain.drain_nodes(state, ["cp1"], server.report, control_plane=True)
    assert server.progress == ["cordoning"]


def test_only_the_named_nodes_are_deleted(server, state):
    server.add_node("w2")
    drain.delete_nodes(state, ["gone", "w1"])
    assert server.names(NODES) == ["w2"]


def test_cluster_without_credentials_is_not_contacted(server, state):
    state.super_admin_kubeconfig.unlink()
    drain.drain_nodes(state, ["w1"], server.report)
    drain.delete_nodes(state, ["w1"])
    assert (server.progress, server.names(NODES)) == ([], ["w1"])


@pytest.mark.parametrize(
    ("name", "reported", "used"),
    [
        ("w1", "192.0.2.1", "192.0.2.1"),
        ("x", "192.0.2.2", "192.0.2.2"),
        ("x", "192.0.2.1", "x"),
        ("x", "", ""),
    ],
)
def test_node_cannot_direct_its_removal_at_another_machine(server, state, monkeypatch, name, reported, used):
    member = members.Member(name="w1", address="192.0.2.1", groups=(), roles=(), host="w1.example")
    monkeypatch.setattr(members, "read", lambda _: {"w1": member})
    server.add_node(name, address=reported)
    assert drain.list_node_members(state)[name].host == used
