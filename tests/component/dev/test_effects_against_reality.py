"""Predicts a random change for random workloads, applies it with the real controllers, and compares.

`EFFECTS_SEEDS=100-150` selects other seeds. Only a lack of progress is timed, and it makes the change run
again, so a busy machine can hide a false alarm, but cannot fail the test.
"""

import contextlib
import os
import random
import time
from collections.abc import Iterator

import pytest

from control_plane.api import errors as api_errors
from control_plane.api import meta, resources
from control_plane.dev.simulation import behaviour
from kubeforge.dev import launch
from kubeforge.objects import builtin_objects, node_labeling
from kubeforge.workloads import controllers, drain, eviction, recovery
from tests.component.dev.effects_site import HOSTNAME, Site, machine
from tests.support.waiting import eventually

FIRST_SEED, _, LAST_SEED = os.environ.get("EFFECTS_SEEDS", "0-3").partition("-")
NODES = ("node-1", "node-2", "node-3")
CHANGES = ("removal", "drain", "taint", "label")
NAMES = tuple(f"w{number}" for number in range(8))
STALL_SECONDS = 1.0
TAINT = {"key": "dedicated", "value": "batch", "effect": "NoExecute"}
KINDS = (*[resources.DEPLOYMENTS, resources.STATEFUL_SETS] * 3, resources.DAEMON_SETS, resources.JOBS)
PDBS = (
    *[()] * 5,
    ({"maxUnavailable": 1},),
    ({"maxUnavailable": 0},),
    ({"minAvailable": 1},),
    ({"minAvailable": 2},),
    ({"minAvailable": "60%"},),
    ({"minAvailable": 0}, {"minAvailable": 0}),
)
TOLERATIONS = (
    *[()] * 3,
    ({"key": "dedicated", "operator": "Exists"},),
    ({"key": "dedicated", "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 1},),
    ({"key": "dedicated", "operator": "Exists", "effect": "NoSchedule"},),
)


class Workload:
    """A random workload. One that is `sick` has a first pod which never gets ready."""

    def __init__(self, site: Site, name: str, rng: random.Random) -> None:
        self.site, self.kind = site, rng.choice(KINDS)
        is_set = self.kind is resources.STATEFUL_SETS
        self.replicas = {"DaemonSet": len(NODES), "Job": 1}.get(self.kind.kind) or rng.randint(1, 3)
        can_degrade = self.replicas > 1 and self.kind is not resources.DAEMON_SETS
        self.health = (
            rng.choice(("well", "well", "stuck", "sick" if is_set else "well")) if can_degrade else "well"
        )
        self.name = f"sick-{name}" if self.health == "sick" else name
        self.pdbs, self.selector = rng.choice(PDBS), {"matchLabels": {"app": self.name}}
        self.policy = {"podManagementPolicy": rng.choice(("OrderedReady", "Parallel"))} if is_set else {}
        self.pod = {"tolerations": rng.choice(TOLERATIONS), **self._placement(rng)}

    def __str__(self) -> str:
        fields = (self.kind.kind, self.name, self.replicas, self.health, self.policy, self.pdbs, self.pod)
        return " ".join(map(str, fields))

    def _placement(self, rng: random.Random):
        by_label = {"nodeSelector": {"disk": "fast"}}
        if self.kind is resources.DAEMON_SETS:
            return rng.choice(({}, by_label))
        term = {"matchExpressions": [{"key": HOSTNAME, "operator": "In", "values": [NODES[0]]}]}
        near = {"preferredDuringSchedulingIgnoredDuringExecution": [{"weight": 100, "preference": term}]}
        apart = {"topologyKey": HOSTNAME, "labelSelector": self.selector}
        return rng.choice(
            (
                by_label,
                *[{"affinity": {"nodeAffinity": near}}] * 2,
                {"nodeSelector": {HOSTNAME: NODES[0]}},
                {
                    "affinity": {
                        "podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [apart]}
                    }
                },
            )
        )

    def create(self) -> None:
        pod = {"containers": [{"name": "main", "image": "app"}], **self.pod}
        template = {"metadata": {"labels": {"app": self.name}}, "spec": pod}
        spec = {"template": template, **self.policy}
        if self.kind is resources.JOBS:
            template["metadata"]["annotations"] = {behaviour.ANNOTATION: "run=1000h"}
            pod["restartPolicy"], spec["backoffLimit"] = "Never", 0
        else:
            spec["selector"] = self.selector
        if self.kind is resources.DEPLOYMENTS:
            spec["strategy"] = {"rollingUpdate": {"maxSurge": 0, "maxUnavailable": 1}}
        if self.kind in (resources.DEPLOYMENTS, resources.STATEFUL_SETS):
            spec["replicas"] = self.replicas
        if self.health == "sick":
            spec |= {"replicas": self.replicas - 1, "ordinals": {"start": 1}}
        self.site.create(self.kind, self.name, spec=spec)
        for number, pdb in enumerate(self.pdbs):
            self.site.create(
                resources.POD_DISRUPTION_BUDGETS,
                f"{self.name}-{number}",
                spec=pdb | {"selector": self.selector},
            )

    def degrade(self) -> None:
        if self.health == "sick":
            self.site.patch(self.kind, self.name, {"spec": {"replicas": self.replicas, "ordinals": None}})
        elif self.health == "stuck":
            template = {"metadata": {"annotations": {behaviour.ANNOTATION: "ready=1000h"}}}
            self.site.patch(self.kind, self.name, {"spec": {"template": template}})

    @property
    def ready_at_first(self) -> int:
        return self.replicas - (self.health != "well")

    def among(self, pods):
        return [pod for pod in pods if meta.labels_of(pod)["app"] == self.name]

    def ready(self, pods) -> int:
        return sum(map(controllers.is_ready, self.among(pods)))

    def delete(self) -> None:
        self.site.call(
            lambda api: api.delete(self.kind, self.name, self.site.namespace, propagation_policy="Background")
        )
        for number in range(len(self.pdbs)):
            self.site.delete(resources.POD_DISRUPTION_BUDGETS, f"{self.name}-{number}")


def inventory_for(site: Site, change: str = ""):
    first = {
        "taints": (TAINT,) if change == "taint" else (),
        "labels": {} if change == "label" else {"disk": "fast"},
    }
    others = (machine(name, "workers", labels={"disk": "fast"}) for name in NODES[1:])
    return site.inventory(machine(NODES[0], "workers", **first), *others)


def apply(site: Site, change: str = "") -> bool:
    """Returns whether the change has finished."""
    inventory = inventory_for(site, change)
    with contextlib.suppress(eviction.Stalled):
        if change in ("removal", "drain"):
            drain.drain_nodes(
                site.state, NODES[:1], print, timeout=STALL_SECONDS, nodes_return=change == "drain"
            )
        else:
            site.call(lambda api: builtin_objects._label_nodes(api, inventory, print))
        return True
    return False


def uncordon(site: Site) -> None:
    site.patch(resources.NODES, NODES[0], {"spec": {"unschedulable": None}})


@pytest.fixture(scope="module")
def running() -> Iterator[launch.RunningCluster]:
    rules = tuple(f"--pods=statefulset.kubernetes.io/pod-name=sick-{name}-0:ready=1000h" for name in NAMES)
    with launch.start(launch.Options(nodes=len(NODES), arguments=rules)) as cluster:
        yield cluster


@pytest.fixture
def site(running: launch.RunningCluster, tmp_path, monkeypatch) -> Iterator[Site]:
    for name, seconds in (("POLL", 0.2), ("STALL_SECONDS", STALL_SECONDS), ("SCHEDULING_SECONDS", 0.0)):
        monkeypatch.setattr(eviction, name, seconds)
    site = Site(running, tmp_path, f"t-{meta.new_uid()[:8]}")
    uncordon(site)
    assert apply(site)
    yield site
    site.delete(resources.NAMESPACES, site.namespace)
    eventually(lambda: not site.items(), "the pods' deletion")
    site.call(lambda api: recovery.write_losses(api, ()))


@pytest.fixture
def evictions(monkeypatch) -> list:
    """Each evicted pod, with the pods that its namespace had just before."""
    found, request = [], eviction.request_eviction

    async def record(api, pod):
        pods = (await api.list(resources.PODS, meta.namespace_of(pod))).items
        if not (refusal := await request(api, pod)):
            found.append((pod, pods))
        return refusal

    monkeypatch.setattr(eviction, "request_eviction", record)
    return found


def start(site: Site, generated: list[Workload]) -> None:
    def have_settled(*, degraded: bool) -> bool:
        pods = site.items()
        return not any(map(meta.is_deleting, pods)) and all(
            item.ready(pods) == (item.ready_at_first if degraded or item.health == "sick" else item.replicas)
            and (
                not degraded
                or sum(pod["status"]["phase"] == "Running" for pod in item.among(pods)) == item.replicas
            )
            for item in generated
        )

    def are_counted() -> bool:
        ready = {item.name: item.ready_at_first for item in generated}
        return all(
            pdb["status"].get("currentHealthy") == ready[meta.name_of(pdb).rpartition("-")[0]]
            or meta.get_condition(pdb, "DisruptionAllowed").get("reason") == "SyncFailed"
            for pdb in site.items(resources.POD_DISRUPTION_BUDGETS)
        )

    for item in generated:
        item.create()
    eventually(lambda: have_settled(degraded=False), "ready pods")
    for item in generated:
        item.degrade()
    eventually(lambda: have_settled(degraded=True), "degraded workloads")
    eventually(are_counted, "the status of the PDBs", passing=(AttributeError,))


@pytest.mark.parametrize("seed", range(int(FIRST_SEED), int(LAST_SEED or FIRST_SEED) + 1))
def test_prediction_matches_what_the_change_does(site: Site, evictions: list, seed: int) -> None:
    rng, change = random.Random(seed), CHANGES[seed % len(CHANGES)]
    generated = [Workload(site, name, rng) for name in NAMES]
    start(site, generated)
    before = site.items()
    described = {"removal": {"removed": {NODES[0]: ""}}, "drain": {"drained": {NODES[0]: ""}}}
    inventory = None if change == "removal" else inventory_for(site, change)
    effects = site.effects(inventory, **described.get(change, {"changes_nodes": True}))
    stopping = [effect for effect in effects.workloads if effect.outcome != "at_risk"]
    print(change, *generated, *stopping, sep="\n")
    predicted = {name for effect in stopping for name in effect.pods}
    victims = {meta.uid_of(pod) for pod in before if meta.name_of(pod) in predicted}
    alarms = {
        (effect.workload.name, effect.outcome)
        for effect in stopping
        if effect.blocks or effect.outcome == "blocked"
    }
    harmed = [item for item in generated if item.name in {name for name, _ in alarms}]
    spared = [item for item in generated if item not in harmed]

    def remaining(item: Workload, pods) -> list:
        return [pod for pod in item.among(pods) if meta.uid_of(pod) in victims]

    def have_moved(items: list[Workload]) -> bool:
        apply(site, change)
        pods = site.items()
        return not any(remaining(item, pods) for item in items)

    # DaemonSet pods go only after all others.
    for is_daemon in (False, True):
        group = [item for item in harmed if (item.kind is resources.DAEMON_SETS) == is_daemon]
        moving = [item for item in spared if item.kind is not resources.DAEMON_SETS]
        if group:
            eventually(lambda moving=moving: have_moved(moving), "the evictions that should be harmless")
            assert_are_harmed(site, change, group, alarms, remaining)
    eventually(lambda: apply(site, change), "the end of the change, without the harmed workloads")
    if change == "drain":
        uncordon(site)

    def have_recovered() -> bool:
        pods = site.items()
        shrunk = {effect.workload.name for effect in stopping if effect.outcome == "deleted"}
        return all(
            item.ready(pods) >= item.ready_at_first - (item.name in shrunk) and not remaining(item, pods)
            for item in spared
        )

    eventually(have_recovered, "the recovery of the workloads that should be unharmed")
    evicted, now = {meta.uid_of(pod) for pod, _ in evictions}, set(map(meta.uid_of, site.items()))
    for item in spared:
        gone = set(map(meta.uid_of, item.among(before))) - now
        assert gone <= evicted & victims, f"{item.name} lost a pod unannounced, or without an eviction"
    for item in generated:
        for pod, pods in evictions:
            stranded = sum(map(controllers.is_unschedulable, item.among(pods))) if change == "drain" else 0
            if item.among([pod]) and controllers.is_ready(pod) and not stranded:
                assert item.ready(pods) >= item.ready_at_first, f"{item.name} lost a second replica"


def assert_are_harmed(site: Site, change: str, group: list[Workload], alarms, remaining) -> None:
    """Finds false alarms, and then deletes the workloads."""
    apply(site, change)
    pods = site.items()
    for item in group:
        if (item.name, "down") not in alarms:
            assert remaining(item, pods), f"false alarm: the pods of {item.name} were evicted"
    # The loop shares some rules with the prediction, so only the controllers can confirm those.
    down = [item for item in group if (item.name, "down") in alarms]
    for pod in (pod for item in down for pod in remaining(item, pods)):
        with contextlib.suppress(api_errors.StatusError):
            site.delete(resources.PODS, meta.name_of(pod))
    if change == "drain":
        uncordon(site)
    time.sleep(STALL_SECONDS if down else 0)
    pods = site.items()
    for item in down:
        assert item.ready(pods) < item.ready_at_first, f"false alarm: {item.name} has recovered"
    for item in group:
        item.delete()
    eventually(lambda: not any(item.among(site.items()) for item in group), "their deletion")


@pytest.mark.parametrize("ending", ["finished", "undone"])
def test_taint_that_a_pdb_holds_up_is_not_set_until_it_is_finished_or_undone(site: Site, ending: str) -> None:
    def taints() -> list[str]:
        return [taint["key"] for taint in site.items(resources.NODES)[0]["spec"].get("taints") or ()]

    site.deploy("web", 2, on=NODES[0])
    site.wait_for_ready(2)
    spec = {"maxUnavailable": 0, "selector": {"matchLabels": {"app": "web"}}}
    site.create(resources.POD_DISRUPTION_BUDGETS, "web", spec=spec)
    old = set(map(meta.uid_of, site.items()))
    site.call(
        lambda api: builtin_objects._label_nodes(api, inventory_for(site, "taint"), print, evicts=False)
    )
    assert taints() == []
    assert not apply(site, "taint")
    assert taints() == [node_labeling.PENDING_TAINT] and set(map(meta.uid_of, site.items())) == old
    site.delete(resources.POD_DISRUPTION_BUDGETS, "web")
    eventually(lambda: apply(site, "taint" if ending == "finished" else ""), "the end of the change")
    assert taints() == (["dedicated"] if ending == "finished" else [])
    assert old.isdisjoint(map(meta.uid_of, site.items())) == (ending == "finished")
