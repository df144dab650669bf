"""Changes that take nodes from a DaemonSet, and controllers whose next pod differs from the running one."""

from collections.abc import Iterator

import pytest

from control_plane.api import meta, resources
from kubeforge.dev import launch
from kubeforge.effects import guard
from kubeforge.effects.model import Effects, Ref, Replacement
from kubeforge.objects import builtin_objects
from kubeforge.workloads import eviction
from tests.component.dev.effects_site import FIRST, HOSTNAME, SECOND, Site, machine
from tests.support.waiting import eventually

EVERY_POD = [Replacement("a migration", lambda pod, node: True)]
INGRESS = {"labels": {"ingress": "yes"}}
_TERM = {"matchExpressions": [{"key": "ingress", "operator": "Exists"}]}
_REQUIRED = {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [_TERM]}}
HUGE = {"resources": {"limits": {"cpu": "4000"}}}
UNCONFIGURED = {"envFrom": [{"configMapRef": {"name": "absent"}}]}


@pytest.fixture(scope="module")
def running() -> Iterator[launch.RunningCluster]:
    with launch.start(launch.Options(nodes=2)) as cluster:
        yield cluster


@pytest.fixture
def site(running: launch.RunningCluster, tmp_path, monkeypatch) -> Iterator[Site]:
    monkeypatch.setattr(eviction, "POLL", 0.2)
    site = Site(running, tmp_path, f"t-{meta.new_uid()[:8]}")
    yield site
    site.delete(resources.NAMESPACES, site.namespace)
    eventually(lambda: not site.items(), "the pods' deletion")


def reasons(effects: Effects) -> dict[str, str]:
    return {effect.workload.name: effect.reason for effect in effects.blockers}


def warnings_of(effects: Effects) -> list[str]:
    """Raises: guard.WorkloadsAtRisk."""
    warnings: list[str] = []
    guard.enforce(effects, warnings.append, allows_downtime=False, command="kubeforge up")
    return warnings


def label(site: Site, *machines) -> None:
    site.call(lambda api: builtin_objects._label_nodes(api, site.inventory(*machines), print))


def edit(site: Site, kind, name: str, container=None, strategy=None, **spec) -> None:
    """Change a template, and wait until its controller has seen that."""
    spec["containers"] = [{"name": "main", "image": "web", **(container or {})}]
    fields = {"updateStrategy": strategy or {"type": "OnDelete", "rollingUpdate": None}}
    has_strategy = kind in (resources.STATEFUL_SETS, resources.DAEMON_SETS)
    site.patch(kind, name, {"spec": {"template": {"spec": spec}, **(fields if has_strategy else {})}})
    eventually(
        lambda: all(
            item["status"]["observedGeneration"] == item["metadata"]["generation"]
            for item in site.items(kind)
        ),
        "the new revision",
    )


@pytest.mark.parametrize(
    "placement",
    [{"nodeSelector": {"ingress": "yes"}}, {"affinity": {"nodeAffinity": _REQUIRED}}],
    ids=["selector", "affinity"],
)
def test_daemon_set_that_loses_all_its_nodes_stops_up(site: Site, placement, monkeypatch) -> None:
    label(site, machine(FIRST, **INGRESS), machine(SECOND, **INGRESS))
    site.deploy("ingress", kind=resources.DAEMON_SETS, **placement)
    site.wait_for_ready(2)

    def effects(first, second, *joining, **fields) -> Effects:
        inventory = site.inventory(machine(FIRST, **first), machine(SECOND, **second), *joining)
        return site.effects(inventory, changes_nodes=True, **fields)

    typo = {"labels": {"ingres": "yes"}}
    with pytest.raises(guard.WorkloadsAtRisk, match=r"2 pods would stay down .*ingress=yes is removed"):
        warnings_of(effects(typo, typo))
    (warning,) = warnings_of(effects(typo, INGRESS))
    assert "ingress: 1 of 2 pods would be deleted" in warning and "ingress=yes is removed" in warning
    assert warnings_of(effects(typo, typo, machine("new", **INGRESS)))
    assert site.effects(
        site.inventory(machine(FIRST, **typo)), changes_nodes=True, removed={SECOND: ""}
    ).blockers
    assert not warnings_of(site.effects(removed={FIRST: "", SECOND: ""}))
    turned_off = {Ref("DaemonSet", site.namespace, "ingress"): "the add-on is removed"}
    assert "2 pods would be deleted (the add-on" in warnings_of(effects(typo, typo, deleted=turned_off))[0]
    for effect, verb in (("NoExecute", "would stay down"), ("NoSchedule", "could not restart later")):
        tainted = INGRESS | {"taints": ({"key": "a", "effect": effect},)}
        with pytest.raises(guard.WorkloadsAtRisk, match=f"2 pods {verb} .*taint a:{effect}"):
            warnings_of(effects(tainted, tainted))
        assert f"taint a:{effect}" in warnings_of(effects(tainted, INGRESS))[0]

    evicted, request = [], eviction.request_eviction
    monkeypatch.setattr(
        eviction, "request_eviction", lambda api, pod: evicted.append(pod) or request(api, pod)
    )
    label(site, machine(FIRST), machine(SECOND))
    assert {pod["spec"]["nodeName"] for pod in evicted} == {FIRST, SECOND}


@pytest.mark.parametrize(
    "kind",
    [resources.STATEFUL_SETS, resources.DAEMON_SETS, resources.REPLICA_SETS],
    ids=lambda kind: kind.kind,
)
def test_replacement_is_judged_by_the_template(site: Site, kind) -> None:
    site.create(resources.CONFIG_MAPS, "old")
    old = [{"name": "a", "configMap": {"name": "old"}}]
    for name in ("huge", "unconfigured", "unbound", "repaired", "bystander"):
        site.deploy(name, kind=kind, cpu="10m", volumes=old if name == "repaired" else [])
    site.wait_for_ready(10 if kind is resources.DAEMON_SETS else 5)
    claim = {"resources": {"requests": {"storage": "1Gi"}}, "accessModes": ["ReadWriteOnce"]}
    site.create(resources.PERSISTENT_VOLUME_CLAIMS, "data", spec=claim | {"storageClassName": "absent"})
    edit(site, kind, "huge", HUGE)
    edit(site, kind, "unconfigured", UNCONFIGURED)
    edit(site, kind, "unbound", volumes=[{"name": "a", "persistentVolumeClaim": {"claimName": "data"}}])
    edit(site, kind, "repaired", volumes=None)
    site.delete(resources.CONFIG_MAPS, "old")
    found = reasons(site.effects(replacements=EVERY_POD))
    assert "Insufficient cpu" in found.pop("huge")
    assert found == {
        "unconfigured": "its ConfigMap absent does not exist",
        "unbound": "its PersistentVolumeClaim data is not bound",
    }
    # A reboot restarts the pods that exist.
    assert reasons(site.effects(rebooted={FIRST: "", SECOND: ""})).keys() == {"repaired"}


def test_pods_below_a_partition_come_back_with_the_current_revision(site: Site) -> None:
    site.deploy("db", 2, kind=resources.STATEFUL_SETS)
    site.wait_for_ready(2)
    strategy = {"rollingUpdate": {"partition": 2}}
    edit(site, resources.STATEFUL_SETS, "db", HUGE | UNCONFIGURED, strategy, serviceAccountName="absent")
    assert not site.effects(replacements=EVERY_POD).blockers


def test_template_decides_which_nodes_and_objects_a_workload_needs(site: Site) -> None:
    site.deploy("db", kind=resources.STATEFUL_SETS, nodeSelector={HOSTNAME: FIRST})
    site.create(resources.CONFIG_MAPS, "absent")
    site.wait_for_ready(1)
    edit(site, resources.STATEFUL_SETS, "db", UNCONFIGURED, nodeSelector={HOSTNAME: SECOND})
    assert not site.effects(removed={FIRST: ""}).blockers
    assert site.effects(deleted={Ref("ConfigMap", site.namespace, "absent"): "pruned"}).blockers
    tainted = machine(SECOND, taints=({"key": "a", "effect": "NoSchedule"},))
    assert site.effects(site.inventory(machine(FIRST), tainted), changes_nodes=True).blockers


def test_replacement_gets_the_defaults_of_a_newer_limit_range(site: Site) -> None:
    site.deploy("web")
    site.wait_for_ready(1)
    limits = [{"type": "Container", "defaultRequest": {"cpu": "4000"}}]
    site.create(resources.LIMIT_RANGES, "defaults", spec={"limits": limits})
    assert "Insufficient cpu" in reasons(site.effects(replacements=EVERY_POD))["web"]
