"""Nodes get new pod ranges, with a real API server, controller manager and scheduler, and simulated nodes."""

import contextlib
import io
import ipaddress
import itertools
import json
import threading
from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from control_plane.api import address_reassignment, meta, node_addresses
from control_plane.api import errors as api_errors
from control_plane.api.errors import StatusError
from control_plane.api.meta import Object
from control_plane.api.resources import (
    API_SERVICES,
    CONFIG_MAPS,
    DAEMON_SETS,
    DEPLOYMENTS,
    NETWORK_POLICIES,
    NODES,
    POD_DISRUPTION_BUDGETS,
    PODS,
    SECRETS,
    GroupVersionResource,
)
from control_plane.client import rest
from control_plane.dev.simulation import nodes as simulated_nodes
from kubeforge import errors, progress
from kubeforge.dev import launch
from kubeforge.inventory import load
from kubeforge.migrations import interface, node_by_node, pod_cidr, pod_cidr_nodes, pod_cidr_ranges
from kubeforge.migrations import pod_cidr_calico as calico
from kubeforge.rollout import draining
from kubeforge.state import local as states
from kubeforge.workloads import eviction
from tests.support.waiting import eventually
from tests.unit.kubeforge.inventories import write

KIND = pod_cidr.PodCidr()
CRDS = GroupVersionResource(
    "apiextensions.k8s.io", "v1", "customresourcedefinitions", "CustomResourceDefinition", False
)
OLD, NEW = "10.128.0.0/14", "172.20.0.0/16"
MASKS = {"node_cidr_mask_size": "24", "node_cidr_mask_size_ipv6": "64"}
MOVE = interface.Change(kind="pod_cidr", old={"pod_cidr": OLD, **MASKS}, new={"pod_cidr": NEW, **MASKS})


class Killed(BaseException):
    """Stands for the end of the admin host's process."""


class Site:
    def __init__(self, cluster: launch.RunningCluster, directory: Path) -> None:
        self.directory = directory
        self.state = states.ClusterState(directory / "state")
        states.write_atomic(self.state.super_admin_kubeconfig, cluster.kubeconfig.read_bytes())
        self.names = sorted(self.nodes())
        eventually(lambda: all(meta.is_condition_true(node, "Ready") for node in self.nodes().values()))
        self.use_settings("")

    def use_settings(self, settings: str) -> None:
        hosts = [f"{name}: {{ansible_host: 192.0.2.{number}}}" for number, name in enumerate(self.names, 11)]
        children = f"control_plane: {{hosts: {{{hosts[0]}}}}}\nworkers: {{hosts: {{{', '.join(hosts)}}}}}"
        self.inventory = load.load(write(self.directory, settings, children))

    def call(self, request: Callable[[rest.Client], Awaitable[Any]]) -> Any:
        return node_by_node.call(self.state, request)

    def nodes(self) -> dict[str, Object]:
        return {meta.name_of(node): node for node in self.call(lambda api: api.list(NODES)).items}

    def pods(self, app: str = "") -> list[Object]:
        return self.call(lambda api: api.list(PODS, label_selector=app and f"app={app}")).items

    def ready(self, app: str) -> int:
        return sum(
            meta.is_condition_true(pod, "Ready") and not meta.is_deleting(pod) for pod in self.pods(app)
        )

    def add_workload(self, app: str, replicas: int = 0, **pod_spec: Any) -> None:
        """Creates a Deployment or, without replicas, a DaemonSet."""
        labels = {"app": app}
        pod_spec |= {"containers": [{"name": "c", "image": "i"}], "terminationGracePeriodSeconds": 0}
        spec = {
            "selector": {"matchLabels": labels},
            "template": {"metadata": {"labels": labels}, "spec": pod_spec},
        }
        obj = {"metadata": {"name": app}, "spec": spec | ({"replicas": replicas} if replicas else {})}
        self.call(lambda api: api.create(DEPLOYMENTS if replicas else DAEMON_SETS, obj, "default"))
        eventually(lambda: self.ready(app) == (replicas or len(self.names)))

    def add_budget(self, app: str) -> None:
        spec = {"minAvailable": 1, "selector": {"matchLabels": {"app": app}}}
        self.call(
            lambda api: api.create(
                POD_DISRUPTION_BUDGETS, {"metadata": {"name": app}, "spec": spec}, "default"
            )
        )

    def act(self, change: interface.Change) -> str:
        """Runs the actions of all steps, without their rollouts, and returns their output."""
        inventory, output = KIND.with_values(self.inventory, change.new), io.StringIO()
        run = interface.Run(
            change=change,
            inventory=inventory,
            state=self.state,
            reporter=progress.PlainReporter(output),
            roll_out=lambda _: pytest.fail("no rollout is needed for a node"),
        )
        for step in KIND.steps(change, inventory):
            for action in filter(None, (step.before, step.after)):
                action(run)
        return output.getvalue()

    def problems(self, change: interface.Change) -> str:
        return "\n".join(KIND.problems(change, KIND.with_values(self.inventory, change.new), self.state, {}))

    @contextlib.contextmanager
    def always_ready(self, *apps: str) -> Iterator[None]:
        outages: set[str] = set()
        is_over = threading.Event()

        def observe() -> None:
            while not is_over.wait(0.1):
                outages.update(app for app in apps if not self.ready(app))

        thread = threading.Thread(target=observe)
        thread.start()
        try:
            yield
        finally:
            is_over.set()
            thread.join()
        assert not outages

    def assert_moved_to(self, cidr: str, mask: int = 24) -> None:
        networks = {
            name: ipaddress.ip_network(node["spec"]["podCIDR"]) for name, node in self.nodes().items()
        }
        assert sorted(networks) == self.names and len(set(networks.values())) == len(networks)
        for name, node in self.nodes().items():
            assert networks[name].subnet_of(ipaddress.ip_network(cidr)) and networks[name].prefixlen == mask
            assert node_addresses.previous_pod_cidrs(node) == ()
            assert node_by_node.ANNOTATION not in meta.annotations_of(node)
        for pod in self.pods():
            for address in pod_cidr_ranges.pod_addresses(pod):
                assert address in networks[pod["spec"]["nodeName"]], meta.name_of(pod)


@pytest.fixture
def start(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Callable[[int], Site]]:
    monkeypatch.setattr(eviction, "POLL", 0.1)
    monkeypatch.setattr(pod_cidr, "run_on_node", lambda run, name, script: None)  # There are no machines.
    with contextlib.ExitStack() as stack:

        def start_cluster(nodes: int) -> Site:
            arguments = ("--kube-controller-manager-arg=allocate-node-cidrs=false",)
            return Site(
                stack.enter_context(launch.start(launch.Options(nodes=nodes, arguments=arguments))), tmp_path
            )

        yield start_cluster


type Start = Callable[[int], Site]


@pytest.fixture
def recreates_nodes(monkeypatch: pytest.MonkeyPatch) -> None:
    """Makes the API server ignore the installer's parameter, as upstream's does."""
    monkeypatch.setattr(address_reassignment, "PARAMETERS", {})


def test_nodes_move_to_a_new_pod_cidr_and_no_workload_is_down(start: Start) -> None:
    site = start(3)
    first, _, cordoned = site.names
    site.call(lambda api: api.patch(NODES, cordoned, {"spec": {"unschedulable": True}}))
    site.add_workload("web", 2)
    site.add_workload("pinned", 2, nodeSelector={"kubernetes.io/hostname": first})
    site.add_workload("tolerant", 1, nodeName=first)
    site.add_budget("pinned")
    site.add_workload("agent")
    site.add_workload("on-host", hostNetwork=True)
    node_uids = set(map(meta.uid_of, site.nodes().values()))
    on_host = set(map(meta.uid_of, site.pods("on-host")))
    assert site.problems(MOVE) == ""
    assert f"stay cordoned, so replaced pods that can only run there will not start: {cordoned}" in "".join(
        KIND.risks(MOVE, site.inventory, site.state)
    )
    with site.always_ready("web", "pinned"):
        site.act(MOVE)
    site.assert_moved_to(NEW)
    assert [site.ready(app) for app in ("web", "pinned", "tolerant", "agent")] == [2, 2, 1, 3]
    assert set(map(meta.uid_of, site.pods("on-host"))) == on_host
    assert set(map(meta.uid_of, site.nodes().values())) == node_uids
    assert [name for name, node in site.nodes().items() if node["spec"].get("unschedulable")] == [cordoned]


def test_single_node_gets_another_mask_size_within_its_pod_disruption_budget(start: Start) -> None:
    site = start(1)
    site.add_workload("web", 2)
    site.add_budget("web")
    [before] = map(pod_cidr_ranges.node_ranges, site.nodes().values())
    with site.always_ready("web"):
        site.act(
            interface.Change(kind="pod_cidr", old=MOVE.old, new=MOVE.old | {"node_cidr_mask_size": "23"})
        )
    site.assert_moved_to(OLD, 23)
    [after] = map(pod_cidr_ranges.node_ranges, site.nodes().values())
    assert not after[0].overlaps(before[0]) and site.ready("web") == 2


def kill_at_write(monkeypatch: pytest.MonkeyPatch, is_last: Callable[[str, Any], bool]) -> None:
    """Ends the run after a write for which `is_last` is true. It gets the verb and the resource."""
    for verb in ("create", "update", "patch", "delete"):
        original = getattr(rest.Client, verb)

        async def send(
            self: Any, resource: Any, *args: Any, _verb=verb, _original=original, **kw: Any
        ) -> Any:
            result = await _original(self, resource, *args, **kw)
            if is_last(_verb, resource):
                raise Killed
            return result

        monkeypatch.setattr(rest.Client, verb, send)


@pytest.mark.usefixtures("recreates_nodes")
def test_recreated_node_keeps_everything_after_a_kill_at_any_write(start: Start) -> None:
    site = start(1)
    [name] = site.names
    taint = {"key": "dedicated", "value": "db", "effect": "NoSchedule"}
    custom = {"metadata": {"labels": {"a": "b"}, "annotations": {"c": "d"}}, "spec": {"taints": [taint]}}
    node = site.call(lambda api: api.patch(NODES, name, custom, field_manager="someone"))
    owner = {"apiVersion": "v1", "kind": "Node", "name": name, "uid": meta.uid_of(node)}
    owned = {"metadata": {"name": "owned", "ownerReferences": [owner]}}
    owned_uid = meta.uid_of(site.call(lambda api: api.create(CONFIG_MAPS, owned, "default")))
    was_missing = False
    for writes in itertools.count(1):
        change = MOVE if writes % 2 else MOVE.reverse()
        counter = itertools.count(1)
        with pytest.MonkeyPatch.context() as patches, contextlib.suppress(Killed):
            kill_at_write(patches, lambda *_, counter=counter, writes=writes: next(counter) == writes)
            site.act(change)
            break
        was_missing |= not site.nodes()
        assert draining.uncordon_drained_nodes(site.state) == ()
        site.act(change)
        site.assert_moved_to(change.new["pod_cidr"])
        node = site.nodes()[name]
        assert meta.labels_of(node)["a"] == "b" and meta.annotations_of(node)["c"] == "d"
        assert taint in node["spec"]["taints"] and not node["spec"].get("unschedulable")
        assert "someone" in {entry["manager"] for entry in node["metadata"]["managedFields"]}
        kept = site.call(lambda api: api.get(CONFIG_MAPS, "owned", "default"))
        assert (meta.uid_of(kept), meta.owner_references(kept)) == (
            owned_uid,
            [owner | {"uid": meta.uid_of(node)}],
        )
        records = site.call(lambda api: api.list(SECRETS, pod_cidr_nodes.NAMESPACE)).items
        assert pod_cidr_nodes.RECORD not in map(meta.name_of, records)
    assert was_missing


@pytest.mark.usefixtures("recreates_nodes")
def test_reversal_gives_an_interrupted_node_its_range_back_and_keeps_its_pods(start: Start) -> None:
    site = start(1)
    [name] = site.names
    site.add_workload("web", 2)
    uids, cidr = set(map(meta.uid_of, site.pods())), site.nodes()[name]["spec"]["podCIDR"]
    _kill_after_node_deletion(site, MOVE)
    # As a kubelet does that starts meanwhile.
    site.call(lambda api: api.create(NODES, {"metadata": {"name": name}}))
    site.call(pod_cidr_nodes.finish_replacement)
    assert node_addresses.routed_pod_cidrs(site.nodes()[name]) == ("172.20.0.0/24", cidr)
    site.act(MOVE.reverse())
    site.assert_moved_to(OLD)
    assert (set(map(meta.uid_of, site.pods())), site.nodes()[name]["spec"]["podCIDR"]) == (uids, cidr)


def _kill_after_node_deletion(site: Site, change: interface.Change) -> None:
    with pytest.MonkeyPatch.context() as patches, pytest.raises(Killed):
        kill_at_write(patches, lambda verb, resource: (verb, resource) == ("delete", NODES))
        site.act(change)


@pytest.mark.usefixtures("recreates_nodes")
def test_kubelet_that_registers_first_chooses_neither_its_range_nor_its_taints(start: Start) -> None:
    site = start(1)
    [name] = site.names
    taint = {"key": "untrusted", "effect": "NoSchedule"}
    site.call(lambda api: api.patch(NODES, name, {"spec": {"taints": [taint]}}))
    _kill_after_node_deletion(site, MOVE)
    site.call(lambda api: api.create(NODES, {"metadata": {"name": name}, "spec": {"podCIDRs": [NEW]}}))
    with pytest.raises(errors.VerifyError, match=f"with podCIDRs {NEW} instead of 172.20.0.0/24"):
        site.call(pod_cidr_nodes.finish_replacement)
    assert taint in site.nodes()[name]["spec"]["taints"]

    site.call(lambda api: api.delete(NODES, name))
    expected = {"metadata": {"name": name}, "spec": {"podCIDRs": ["172.20.0.0/24"]}}
    site.call(lambda api: api.create(NODES, expected))
    site.call(pod_cidr_nodes.finish_replacement)
    spec = site.nodes()[name]["spec"]
    assert taint in spec["taints"] and spec["unschedulable"]


@pytest.mark.usefixtures("recreates_nodes")
def test_objects_of_other_users_do_not_steer_or_block_the_recreation(start: Start) -> None:
    site = start(1)
    [name] = site.names
    record = {"old_uid": "", "node": {"metadata": {"name": "forged"}, "spec": {}}, "dependents": []}
    forged = {"metadata": {"name": pod_cidr_nodes.RECORD}, "data": {"record": json.dumps(record)}}
    site.call(lambda api: api.create(CONFIG_MAPS, forged, pod_cidr_nodes.NAMESPACE))
    # The garbage collector ignores an object that is being deleted.
    metadata = {"name": "x" * 253, "finalizers": ["example.com/keep"]}
    site.call(lambda api: api.create(CONFIG_MAPS, {"metadata": metadata}, "default"))
    site.call(lambda api: api.delete(CONFIG_MAPS, metadata["name"], "default"))
    owners = [{"apiVersion": "v1", "kind": "Node", "name": name, "uid": str(uid)} for uid in range(2500)]
    patch = {"metadata": {"ownerReferences": owners}}
    site.call(lambda api: api.patch(CONFIG_MAPS, metadata["name"], patch, "default", field_manager="tenant"))
    site.act(MOVE)
    site.assert_moved_to(NEW)


def test_every_resource_with_dependents_is_found(start: Start, monkeypatch: pytest.MonkeyPatch) -> None:
    site = start(1)
    [(name, node)] = site.nodes().items()
    stable = GroupVersionResource("example.com", "v1", "racks", "Rack", False)
    alpha = GroupVersionResource("example.com", "v1alpha1", "disks", "Disk", False)
    _serve(site, stable, alpha)
    owner = {"apiVersion": "v1", "kind": "Node", "name": name, "uid": meta.uid_of(node)}
    site.call(lambda api: api.create(alpha, {"metadata": {"name": "a", "ownerReferences": [owner]}}))
    down = {"group": "down.metrics.k8s.io", "version": "v1", "groupPriorityMinimum": 1, "versionPriority": 1}
    down |= {"service": {"namespace": "default", "name": "missing"}, "insecureSkipTLSVerify": True}
    api_service = {"metadata": {"name": "v1.down.metrics.k8s.io"}, "spec": down}
    site.call(lambda api: api.create(API_SERVICES, api_service))
    eventually(lambda: b"down.metrics.k8s.io" in site.call(lambda api: api.raw("GET", "/apis")))
    original, failures = rest.Client.list, [api_errors.service_unavailable("overloaded")]

    async def fail_once(self: Any, resource: Any, *args: Any, **options: Any) -> Any:
        if resource == alpha and failures:
            raise failures.pop()
        return await original(self, resource, *args, **options)

    monkeypatch.setattr(rest.Client, "list", fail_once)
    assert alpha in site.call(pod_cidr_nodes.find_dependent_resources)


def test_pod_without_a_controller_that_started_during_the_change_is_named(start: Start) -> None:
    site = start(1)
    spec = {"containers": [{"name": "c", "image": "i"}], "terminationGracePeriodSeconds": 0}
    site.call(lambda api: api.create(PODS, {"metadata": {"name": "bare"}, "spec": spec}, "default"))
    eventually(lambda: all(map(pod_cidr_ranges.pod_addresses, site.pods())))
    assert "no controller will recreate them: default/bare" in site.act(MOVE)


def test_pod_without_a_controller_is_named_on_a_node_that_keeps_its_range(start: Start) -> None:
    site = start(1)
    spec = {"containers": [{"name": "c", "image": "i"}], "terminationGracePeriodSeconds": 0}
    spec["nodeName"] = "unchanged"  # No simulated kubelet corrects this pod's address.
    site.call(lambda api: api.create(PODS, {"metadata": {"name": "bare"}, "spec": spec}, "default"))
    status = {"status": {"podIP": "10.128.3.7", "podIPs": [{"ip": "10.128.3.7"}]}}
    site.call(lambda api: api.patch(PODS, "bare", status, "default", subresource="status"))
    assert "no controller will recreate them: default/bare" in site.act(MOVE)


def test_obstacles_and_risks_are_named_and_growing_touches_nothing(
    start: Start, monkeypatch: pytest.MonkeyPatch
) -> None:
    site = start(2)
    first, second = site.names
    site.add_workload("web", 1)
    bare = {"metadata": {"name": "bare"}, "spec": {"containers": [{"name": "c", "image": "i"}]}}
    site.call(lambda api: api.create(PODS, bare, "default"))
    eventually(lambda: all(map(pod_cidr_ranges.pod_addresses, site.pods())))
    site.call(lambda api: api.patch(NODES, second, {"metadata": {"finalizers": ["example.com/keep"]}}))
    for name, blocks in {
        "old": [{"cidr": OLD}],
        "except-old": [{"cidr": "0.0.0.0/0", "except": ["10.0.0.0/8"]}],
        "both": [{"cidr": OLD}, {"cidr": NEW}],
        "all": [{"cidr": "0.0.0.0/0"}],
    }.items():
        spec = {"podSelector": {}, "ingress": [{"from": [{"ipBlock": block} for block in blocks]}]}
        policy = {"metadata": {"name": name}, "spec": spec}
        site.call(lambda api, policy=policy: api.create(NETWORK_POLICIES, policy, "default"))
    assert "pods: default/except-old, default/old;" in "".join(KIND.risks(MOVE, site.inventory, site.state))
    assert "finalizers" not in site.problems(MOVE)
    site.use_settings("upstream: {version: 1.36.2, components: [kube-apiserver]}")
    down = {"group": "example.com", "version": "v1", "groupPriorityMinimum": 1, "versionPriority": 1}
    down |= {"service": {"namespace": "default", "name": "missing"}, "insecureSkipTLSVerify": True}
    site.call(lambda api: api.create(API_SERVICES, {"metadata": {"name": "v1.example.com"}, "spec": down}))
    assert f"have finalizers: {second}" in site.problems(MOVE)
    assert "when it is recreated: v1.example.com;" in site.problems(MOVE)
    assert "leave their Services" in "".join(KIND.risks(MOVE, site.inventory, site.state))
    site.call(lambda api: api.delete(API_SERVICES, "v1.example.com"))

    growth = interface.Change(kind="pod_cidr", old=MOVE.old, new=MOVE.old | {"pod_cidr": "10.128.0.0/13"})
    site.use_settings("network: {plugin: flannel}")
    assert "flannel serves one network" in site.problems(MOVE)
    assert site.problems(growth) == site.problems(growth.reverse()) == ""
    with pytest.MonkeyPatch.context() as patches:
        kill_at_write(patches, lambda *_: True)
        site.act(growth)

    site.use_settings("")
    lost = {"metadata": {"annotations": {simulated_nodes.STATE_ANNOTATION: simulated_nodes.LOST}}}
    site.call(lambda api: api.patch(NODES, first, lost))
    status = {"status": {"conditions": [{"type": "Ready", "status": "Unknown"}]}}
    site.call(lambda api: api.patch(NODES, first, status, subresource="status"))
    assert f"these nodes are not ready: {first}" in site.problems(MOVE)
    monkeypatch.setattr(node_by_node, "READY_SECONDS", 0.1)
    with pytest.raises(errors.VerifyError, match=f"{first} was not ready"):
        site.act(MOVE)
    assert not site.nodes()[first]["spec"].get("unschedulable")


def _serve(site: Site, *resources: GroupVersionResource) -> None:
    for resource in resources:
        schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
        spec = {
            "group": resource.group,
            "scope": "Cluster",
            "names": {"plural": resource.resource, "kind": resource.kind},
            "versions": [{"name": resource.version, "served": True, "storage": True, "schema": schema}],
        }
        crd = {"metadata": {"name": f"{resource.resource}.{resource.group}"}, "spec": spec}
        site.call(lambda api, crd=crd: api.create(CRDS, crd))
        eventually(
            lambda resource=resource: site.call(lambda api: api.list(resource)).items == [],
            passing=(StatusError, errors.VerifyError),
        )


def test_calico_pools_follow_the_pod_cidr(start: Start, monkeypatch: pytest.MonkeyPatch) -> None:
    site = start(1)
    [name] = site.names
    site.use_settings("network: {plugin: calico}")
    _serve(site, calico.POOLS, calico.BLOCKS, calico.AFFINITIES)
    settings = {"vxlanMode": "Always", "natOutgoing": True, "blockSize": 26}
    for resource, obj_name, spec in (
        (calico.POOLS, "default", {"cidr": OLD, **settings}),
        (calico.POOLS, "no-nat", {"cidr": "192.168.0.0/16", "disabled": True}),
        (calico.BLOCKS, "block", {"cidr": "10.128.3.0/26"}),
        (calico.AFFINITIES, "affinity", {"cidr": "10.128.3.0/26"}),
    ):
        obj = {"metadata": {"name": obj_name}, "spec": spec}
        site.call(lambda api, resource=resource, obj=obj: api.create(resource, obj))

    def pools() -> dict[str, bool]:
        items = site.call(lambda api: api.list(calico.POOLS)).items
        assert all(
            settings.items() <= pool["spec"].items() for pool in items if meta.name_of(pool) != "no-nat"
        )
        return {pool["spec"]["cidr"]: not pool["spec"].get("disabled") for pool in items}

    def set_tunnel(address: str) -> None:
        patch = {"metadata": {"annotations": {"projectcalico.org/IPv4VXLANTunnelAddr": address}}}
        site.call(lambda api: api.patch(NODES, name, patch))

    def to(cidr: str) -> interface.Change:
        return interface.Change(kind="pod_cidr", old=MOVE.old, new=MOVE.old | {"pod_cidr": cidr})

    assert "pool default (10.128.0.0/14) is in the way" in site.problems(to("10.128.0.0/16"))
    assert "pool no-nat (192.168.0.0/16) is in the way" in site.problems(to("192.168.0.0/16"))
    site.act(to("10.128.0.0/12"))
    assert pools() == {OLD: True, "10.132.0.0/14": True, "10.136.0.0/13": True, "192.168.0.0/16": False}
    assert site.problems(to("10.128.0.0/12").reverse()) == ""
    site.act(to("10.128.0.0/12").reverse())
    assert pools() == {OLD: True, "192.168.0.0/16": False}

    set_tunnel("10.128.3.0")
    monkeypatch.setattr(calico, "TUNNEL_SECONDS", 0.1)
    for change, tunnel in ((MOVE, "10.128.3.0"), (MOVE.reverse(), "172.20.0.9")):
        set_tunnel(tunnel)
        with pytest.raises(errors.VerifyError, match=f"tunnels of {name} still have addresses"):
            site.act(change)
        assert pools() == {
            change.old["pod_cidr"]: False,
            change.new["pod_cidr"]: True,
            "192.168.0.0/16": False,
        }
    site.act(MOVE)
    site.assert_moved_to(NEW)
    assert pools() == {NEW: True, "192.168.0.0/16": False}
    assert [
        site.call(lambda api, kind=kind: api.list(kind)).items for kind in (calico.BLOCKS, calico.AFFINITIES)
    ] == [[], []]
