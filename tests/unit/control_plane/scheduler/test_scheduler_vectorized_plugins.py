"""Compares the vectorized filters and scores with a simple implementation of upstream's rules."""

import math
import random
from collections import Counter
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from control_plane.api import node_affinity, quantity
from control_plane.api.selectors import from_label_selector
from control_plane.scheduler import filters, node_matching, plugins, scores
from control_plane.scheduler.filters import View, run_filters
from control_plane.scheduler.node_table import NodeTable
from control_plane.scheduler.plugins import FILTERS, SCORES
from control_plane.scheduler.pod_info import PodInfo, parse, parse_spread_constraint, slim_pod
from control_plane.scheduler.resource_scores import score_node_resources_fit
from control_plane.scheduler.scores import run_scores
from tests.support import builders
from tests.unit.control_plane.scheduler.random_objects import (
    HOST,
    ZONE,
    Object,
    make_node,
    make_pod,
    selector,
)


def untolerated_taint(info: PodInfo, node: Object) -> Object | None:
    return node_matching.first_untolerated_taint(info, node["spec"].get("taints") or ())


def preferred_affinity_weight(info: PodInfo, node: Object) -> int:
    """Sum of the weights of the preferred terms that the node satisfies. An empty one is ignored."""
    return sum(
        item["weight"]
        for item in info.node_affinity.get(node_matching.PREFERRED) or ()
        if any(item["preference"].values()) and node_affinity.matches_term(item["preference"], node)
    )


class ReferenceScheduler:
    """A reference implementation that evaluates one node at a time, directly from the objects."""

    def __init__(self, nodes: list[Object], placed: list[tuple[Object, str]]) -> None:
        self.nodes, self.placed = {node["metadata"]["name"]: node for node in nodes}, placed

    def pods_on(self, name: str) -> list[Object]:
        return [pod for pod, node_name in self.placed if node_name == name]

    def fits(self, pod: Object, info: PodInfo, name: str) -> bool:
        node = self.nodes[name]
        return (
            (not node["spec"].get("unschedulable") or node_matching.tolerates_unschedulable(info))
            and untolerated_taint(info, node) is None
            and node_affinity.matches_required_affinity(pod["spec"], node)
            and self._has_free_ports(pod, name)
            and self._has_enough_resources(pod, name)
            and all(
                self._satisfies_spread_constraint(pod, info, item, name)
                for item in pod["spec"].get("topologySpreadConstraints", ())
            )
            and self._satisfies_pod_affinity(pod, name)
        )

    @staticmethod
    def _ports(pod: Object) -> list[Object]:
        return [port for item in pod["spec"]["containers"] for port in item.get("ports", ())]

    def _has_free_ports(self, pod: Object, name: str) -> bool:
        any_address = "0.0.0.0"
        for port in self._ports(pod):
            for other_pod in self.pods_on(name):
                for other_port in self._ports(other_pod):
                    ips = port.get("hostIP", any_address), other_port.get("hostIP", any_address)
                    same_port = (port["hostPort"], port["protocol"]) == (
                        other_port["hostPort"],
                        other_port["protocol"],
                    )
                    if same_port and (ips[0] == ips[1] or any_address in ips):
                        return False
        return True

    def _has_enough_resources(self, pod: Object, name: str) -> bool:
        allocatable = self.nodes[name]["status"]["allocatable"]
        if len(self.pods_on(name)) + 1 > int(allocatable["pods"]):
            return False
        used: Counter[str] = Counter()
        for other_pod in [pod, *self.pods_on(name)]:
            for key, text in other_pod["spec"]["containers"][0]["resources"]["requests"].items():
                used[key] += quantity.milli_value(text)
        requests = pod["spec"]["containers"][0]["resources"]["requests"]
        return all(used[key] <= quantity.milli_value(allocatable.get(key, "0")) for key in requests)

    def _satisfies_spread_constraint(self, pod: Object, info: PodInfo, item: Object, name: str) -> bool:
        key = item["topologyKey"]
        labels = self.nodes[name]["metadata"]["labels"]
        if key not in labels:
            return False
        matches = from_label_selector(item["labelSelector"]).matches
        counts: Counter[str] = Counter()
        for other_name, node in self.nodes.items():
            if key not in node["metadata"]["labels"] or not node_affinity.matches_required_affinity(
                pod["spec"], node
            ):
                continue
            if item["nodeTaintsPolicy"] == "Honor" and untolerated_taint(info, node) is not None:
                continue
            counts[node["metadata"]["labels"][key]] += sum(
                matches(other_pod["metadata"]["labels"])
                and other_pod["metadata"]["namespace"] == pod["metadata"]["namespace"]
                and "deletionTimestamp" not in other_pod["metadata"]
                for other_pod in self.pods_on(other_name)
            )
        minimum = min(counts.values(), default=0)
        if len(counts) < item.get("minDomains", 1):
            minimum = 0
        self_match = int(matches(pod["metadata"]["labels"]))
        return counts[labels[key]] + self_match - minimum <= item["maxSkew"]

    @staticmethod
    def _required_terms(pod: Object, kind: str) -> list[Object]:
        affinity = pod["spec"].get("affinity", {}).get(kind, {})
        return list(affinity.get("requiredDuringSchedulingIgnoredDuringExecution", ()))

    @staticmethod
    def _term_selects_pod(owner: Object, term: Object, other_pod: Object) -> bool:
        same_namespace = owner["metadata"]["namespace"] == other_pod["metadata"]["namespace"]
        return same_namespace and bool(
            from_label_selector(term["labelSelector"]).matches(other_pod["metadata"]["labels"])
        )

    def _topology_domain(self, name: str, key: str) -> str | None:
        return self.nodes[name]["metadata"]["labels"].get(key)

    def _satisfies_pod_affinity(self, pod: Object, name: str) -> bool:
        for other_pod, node_name in self.placed:
            for term in self._required_terms(other_pod, "podAntiAffinity"):
                domain = self._topology_domain(node_name, term["topologyKey"])
                candidate_domain = self._topology_domain(name, term["topologyKey"])
                if (
                    domain is not None
                    and domain == candidate_domain
                    and self._term_selects_pod(other_pod, term, pod)
                ):
                    return False
        for term in self._required_terms(pod, "podAntiAffinity"):
            domain = self._topology_domain(name, term["topologyKey"])
            for other_pod, node_name in self.placed:
                placed_domain = self._topology_domain(node_name, term["topologyKey"])
                if (
                    domain is not None
                    and domain == placed_domain
                    and self._term_selects_pod(pod, term, other_pod)
                ):
                    return False
        terms = self._required_terms(pod, "podAffinity")
        if not terms:
            return True
        if any(self._topology_domain(name, term["topologyKey"]) is None for term in terms):
            return False
        matching_pods = [
            node_name
            for other_pod, node_name in self.placed
            if all(self._term_selects_pod(pod, term, other_pod) for term in terms)
        ]
        if all(
            any(
                self._topology_domain(node_name, term["topologyKey"])
                == self._topology_domain(name, term["topologyKey"])
                for node_name in matching_pods
            )
            for term in terms
        ):
            return True
        has_any_match = any(
            self._topology_domain(node_name, term["topologyKey"]) is not None
            for node_name in matching_pods
            for term in terms
        )
        return not has_any_match and all(self._term_selects_pod(pod, term, pod) for term in terms)


def build_random_cluster(seed: int) -> tuple[View, ReferenceScheduler, list[Object], random.Random]:
    """A cluster in which nodes were added, changed and removed, and pods were added and removed."""
    rng = random.Random(seed)
    table = NodeTable()
    view = View(table, lambda _: {})
    nodes = [make_node(rng, number) for number in range(rng.randrange(1, 12))]
    placed: list[tuple[Object, str]] = []
    infos = []
    pods = [make_pod(rng, number) for number in range(30)]
    for pod in pods[:20]:
        node_name = rng.choice(nodes)["metadata"]["name"]
        placed.append((pod, node_name))
        infos.append((parse(slim_pod(pod)), node_name))
    early = rng.random() < 0.5
    if early:
        for info, node_name in infos:
            table.add_pod(info, node_name)
    for node in nodes:
        before = {**node, "metadata": {**node["metadata"], "labels": {"disk": "ssd", ZONE: "c"}}, "spec": {}}
        table.set_node(before)
    for pod in pods[20:]:
        run_filters(view, parse(slim_pod(pod)), FILTERS)
    if not early:
        for info, node_name in infos:
            table.add_pod(info, node_name)
    table.set_node(make_node(rng, 99))
    for node in nodes:
        table.set_node(node)
    table.remove_node("n99")
    for _number in range(10):
        if placed and rng.random() < 0.5:
            pod, _ = placed.pop(rng.randrange(len(placed)))
            table.remove_pod(pod["metadata"]["uid"])
    return view, ReferenceScheduler(nodes, placed), pods[20:], rng


@settings(max_examples=120, deadline=None)
@given(seed=st.integers(0, 10_000_000))
def test_vectorized_filters_match_reference_implementation(seed: int) -> None:
    view, reference, pods, _ = build_random_cluster(seed)
    for pod in pods:
        info = parse(slim_pod(pod))
        result = run_filters(view, info, FILTERS)
        feasible = {view.table.node_names[row] for row in result.fits.nonzero()[0]}
        assert feasible == {name for name in reference.nodes if reference.fits(pod, info, name)}
        failed = len(reference.nodes) - len(feasible)
        assert sum(result.reasons.values()) >= failed
        if feasible:
            totals = run_scores(view, info, result.fits, SCORES)
            limit = 100 * sum(SCORES.values())
            assert all(0 <= total <= limit for total in totals[result.fits])


@settings(max_examples=40, deadline=None)
@given(seed=st.integers(0, 10_000_000))
def test_vectorized_node_scores_match_reference_implementation(seed: int) -> None:
    view, reference, pods, _ = build_random_cluster(seed)
    for pod in pods:
        info = parse(slim_pod(pod))
        static = view.static_masks(info)
        for name, node in reference.nodes.items():
            row = view.table.row_by_node_name[name]
            assert static.prefer_taints[row] == node_matching.count_untolerated_prefer_no_schedule(
                info, node["spec"].get("taints") or ()
            )
            assert static.prefer_affinity[row] == preferred_affinity_weight(info, node)


def spread_scores(
    reference: ReferenceScheduler, pod: Object, info: PodInfo, constraints: list[Object], default: bool
) -> Object:
    """Upstream's steps, one node at a time, for nodes that all fit."""
    labels = {name: node["metadata"]["labels"] for name, node in reference.nodes.items()}
    keys = [item["topologyKey"] for item in constraints]
    scored = [name for name in reference.nodes if default or all(key in labels[name] for key in keys)]
    count = {
        name: sum(
            from_label_selector(constraints[0]["labelSelector"]).matches(other_pod["metadata"]["labels"])
            and other_pod["metadata"]["namespace"] == pod["metadata"]["namespace"]
            and "deletionTimestamp" not in other_pod["metadata"]
            for other_pod in reference.pods_on(name)
        )
        for name in reference.nodes
    }
    raw = dict.fromkeys(scored, 0.0)
    for item, key in zip(constraints, keys, strict=True):
        size = len(scored) if key == HOST else len({labels[name].get(key, "") for name in scored})
        for name in raw:
            if key not in labels[name]:
                continue
            same_domain_nodes = [peer for peer in scored if labels[peer].get(key) == labels[name][key]]
            honored = [
                peer
                for peer in same_domain_nodes
                if node_affinity.matches_required_affinity(pod["spec"], reference.nodes[peer])
            ]
            matching = count[name] if key == HOST else sum(count[peer] for peer in honored)
            raw[name] += matching * math.log(size + 2) + item["maxSkew"] - 1
    rounded = {name: math.floor(value + 0.5) for name, value in raw.items()}
    low, high = min(rounded.values(), default=0), max(rounded.values(), default=0)
    return {
        name: 0 if name not in rounded else 100 * (high + low - rounded[name]) // high if high else 100
        for name in reference.nodes
    }


@settings(max_examples=30, deadline=None)
@given(seed=st.integers(0, 10_000_000))
def test_topology_spread_scores_match_reference_implementation(seed: int) -> None:
    view, reference, pods, rng = build_random_cluster(seed)
    for pod in pods[:3]:
        info = parse(slim_pod(pod))
        default = rng.random() < 0.5
        label_selector = selector(rng)
        constraints = [
            {
                "maxSkew": rng.randrange(1, 5),
                "topologyKey": key,
                "whenUnsatisfiable": "ScheduleAnyway",
                "labelSelector": label_selector,
            }
            for key in rng.sample([ZONE, HOST, "disk"], 2)
        ]
        info.spread = tuple(
            parse_spread_constraint(item, info.namespace, info.labels, default=default)
            for item in constraints
        )
        actual = scores.score_pod_topology_spread(view, info, view.table.live_rows_mask)
        expected = spread_scores(reference, pod, info, constraints, default)
        for name, row in view.table.row_by_node_name.items():
            assert (actual if isinstance(actual, int) else actual[row]) == expected[name]


def test_node_heartbeat_does_not_invalidate_static_node_table_data() -> None:
    table = NodeTable()
    node = make_node(random.Random(1), 1)
    assert table.set_node(node)
    version = table.static_fields_version
    beat = {**node, "status": {**node["status"], "conditions": [{"type": "Ready", "lastHeartbeatTime": "x"}]}}
    assert not table.set_node(beat)
    assert table.static_fields_version == version


@pytest.mark.parametrize("count", [1, 63, 64, 65, 200])
def test_node_table_keeps_data_when_it_grows(count: int) -> None:
    table = NodeTable()
    table.label_column("kubernetes.io/hostname")
    for number in range(count):
        table.set_node(make_node(random.Random(number), number))
        table.add_pod(parse(make_pod(random.Random(number), number)), f"n{number}")
    assert len(table) == count
    assert int(table.requested_resources["pods"].sum()) == count
    codes = table.label_column("kubernetes.io/hostname").codes
    assert len({int(codes[row]) for row in table.row_by_node_name.values()}) == count


@settings(max_examples=200, deadline=None)
@given(
    capacity=st.integers(1, 1 << 45),
    used=st.integers(0, 1 << 44),
    cpus=st.integers(1, 512_000),
    busy=st.integers(0, 600_000),
)
def test_least_allocated_is_exact_integer_arithmetic(capacity: int, used: int, cpus: int, busy: int) -> None:
    table = NodeTable()
    table.set_node(
        {
            "metadata": {"name": "n"},
            "status": {"allocatable": {"cpu": f"{cpus}m", "memory": str(capacity), "pods": "9"}},
        }
    )
    row = table.row_by_node_name["n"]
    table.nonzero_cpu_requests[row], table.nonzero_memory_requests[row] = busy, used
    pod = make_pod(random.Random(0), 0)
    info = parse(pod)
    expected = sum(
        0 if requested > total else (total - requested) * 100 // total
        for total, requested in ((cpus, busy + info.nonzero_cpu), (capacity, used + info.nonzero_memory))
    )
    score = score_node_resources_fit(View(table, lambda _: {}), info, table.live_rows_mask)
    assert not isinstance(score, int) and score[row] == expected // 2


def test_mutual_pod_anti_affinity_gives_one_failure_reason() -> None:
    table = NodeTable()
    labels = {"kubernetes.io/hostname": "n"}
    status = {"allocatable": {"cpu": "1", "memory": "1Gi", "pods": "9"}}
    table.set_node({"metadata": {"name": "n", "labels": labels}, "status": status})
    term = {"labelSelector": {"matchLabels": {"app": "a"}}, "topologyKey": "kubernetes.io/hostname"}
    anti = {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}}

    def replica(uid: str, affinity: Object) -> PodInfo:
        meta = {"name": uid, "namespace": "ns", "uid": uid, "labels": {"app": "a"}}
        return parse({"metadata": meta, "spec": {"containers": [{"name": "c"}], "affinity": affinity}})

    table.add_pod(replica("first", anti), "n")
    view = View(table, lambda _: {})
    result = run_filters(view, replica("second", anti), FILTERS)
    assert result.reasons == {"node(s) didn't match pod anti-affinity rules": 1}
    result = run_filters(view, replica("other", {}), FILTERS)
    assert result.reasons == {"node(s) didn't satisfy existing pods anti-affinity rules": 1}


def test_sidecar_host_ports_conflict_but_init_container_ports_do_not() -> None:
    def host_port_pod(name: str, **container: Any) -> Object:
        init = builders.container(ports=[{"containerPort": 80, "hostPort": 8080}], **container)
        return builders.pod(name, uid=name, initContainers=[init], containers=[])

    table = NodeTable()
    table.set_node(make_node(random.Random(1), 1) | {"spec": {}})
    view = View(table, lambda _: {})
    table.add_pod(parse(slim_pod(host_port_pod("step"))), "n1")
    sidecar = parse(slim_pod(host_port_pod("sidecar", restartPolicy="Always")))
    assert run_filters(view, sidecar, ["NodePorts"]).fits.any()
    table.add_pod(sidecar, "n1")
    second_sidecar = parse(slim_pod(host_port_pod("other", restartPolicy="Always")))
    assert not run_filters(view, second_sidecar, ["NodePorts"]).fits.any()


def test_every_declared_scheduler_plugin_is_implemented() -> None:
    assert tuple(filters.FILTERS) == plugins.FILTERS
    assert scores.SCORES.keys() == plugins.SCORES.keys()
    assert set(plugins.FILTERS) >= filters.UNRESOLVABLE
