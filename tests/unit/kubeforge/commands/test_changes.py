"""Which pods each kind of change disrupts."""

import pytest

from kubeforge import resources
from kubeforge.commands import observation, role_preview
from kubeforge.commands.steps import objects, preflight
from kubeforge.config import kubelets
from kubeforge.converge import events
from kubeforge.effects import evictions, nodes, snapshot
from kubeforge.effects.model import Disruption, Ref
from kubeforge.effects.pods import Forecast, Owner
from kubeforge.inventory import model as inventories
from kubeforge.migrations import interface, kinds, schedule
from kubeforge.objects import builtin_objects
from kubeforge.rollout import reboots
from kubeforge.workloads import controllers
from tests.unit.kubeforge.migrations.sites import load_inventory

NODE = {"metadata": {"name": "w1"}, "spec": {"podCIDRs": ["10.244.1.0/24"]}, "status": {}}


def pod(address: str, **spec):
    metadata = {"name": "p", "namespace": "ns", "uid": "p", "creationTimestamp": ""}
    status = {"podIP": address, "podIPs": [{"ip": address}]}
    return {"metadata": metadata, "spec": {"nodeName": "w1", "containers": [], **spec}, "status": status}


@pytest.mark.parametrize(
    ("kind", "old", "expected"),
    [
        pytest.param(
            "service_cidr", {"service_cidr": "172.20.0.0/20", "dns.address": "172.20.0.10"}, 3, id="services"
        ),
        pytest.param("pod_cidr", {"pod_cidr": "10.128.0.0/16"}, 1, id="pods-move"),
        pytest.param("pod_cidr", {"pod_cidr": "10.244.0.0/17"}, 0, id="pods-grow"),
        pytest.param("network.plugin", {"network.plugin": "flannel"}, 2, id="plugin"),
    ],
)
def test_migration_replaces_only_the_pods_that_depend_on_it(tmp_path, kind, old, expected) -> None:
    inventory = load_inventory(tmp_path)
    new = kinds.KINDS[kind].wanted(inventory)
    steps = schedule.all_steps([interface.Change(kind=kind, old=new | old, new=new)], inventory)
    request = observation.Request(now=None, steps=())
    observed = observation.Observed(request=request, inventory=inventory, recorded={}, migration=steps)
    disruption = preflight.Preflight().plan(inventory, observed).disruption
    pods = pod("10.128.1.5"), pod("10.244.1.5"), pod("10.88.0.21", hostNetwork=True)
    assert sum(item.selects(pod, NODE) for item in disruption.replacements for pod in pods) == expected


@pytest.mark.parametrize(
    ("policy", "action"), [("reboot", "drain"), ("always", "drain"), ("never", "reboot")]
)
@pytest.mark.parametrize("retries", [0, 1])
def test_os_updates_fail_a_job_without_retries(tmp_path, policy, action, retries) -> None:
    inventory = load_inventory(tmp_path, upgrade={"drain": policy})
    disruption = reboots.disruption_of(inventory, ["w1"])
    job = {"metadata": {"uid": "j"}, "spec": {"backoffLimit": retries, "template": {"spec": {}}}}
    cluster = snapshot.Snapshot({"Node": {Ref("Node", "", "w1"): NODE}, "Job": {Ref("Job", "ns", "j"): job}})
    owner = Owner.find(controllers.Workload("Job", "j", "ns", "j", "batch/v1"), cluster)
    forecast = Forecast(cluster, [], nodes.after_change([NODE], inventory, disruption), disruption)
    fate = forecast.fate_of(pod("10.244.1.5"), owner)
    evictions.check_workload(controllers.Replicas(owner.workload, job, [fate.pod]), [fate], cluster, {})
    assert (fate.action, "backoffLimit" in fate.obstacle) == (action, retries == 0)


def disruption_of_reports(lines_by_machine: dict[str, list[str]]) -> Disruption:
    reported = [
        events.Event(event="result", status="changed", host=name, diff=(events.Diff(prepared=line),))
        for name, lines in lines_by_machine.items()
        for line in lines
    ]
    return role_preview.disruption_of(role_preview.items_from_events(reported), Disruption())


def test_roles_report_drains_and_restarts() -> None:
    remote = "playbooks/collections/ansible_collections/kubeforge/machine/plugins/remote"
    source = resources.path(f"{remote}/kubelet_state.py").read_text()
    for_managers, for_runtime = role_preview._DRAINS
    assert for_managers in source and for_runtime in source
    lines = {
        "w1": [for_managers, "kubelet: restart"],
        "w2": [for_runtime],
        "w3": ["containerd.service: restart"],
    }
    disruption = disruption_of_reports(lines)
    assert (list(disruption.drained), list(disruption.rebooted)) == (["w1", "w2"], ["w2"])
    assert disruption.notes == ["containerd restarts on w3, which by itself stops no container"]


def test_a_gateway_that_stops_is_noted() -> None:
    disruption = disruption_of_reports({"w1": ["gateway-haproxy: stop"], "w2": ["gateway-haproxy: restart"]})
    assert disruption.notes == ["Ingresses and Gateways are no longer served on w1"]


def test_only_builtin_changes_that_concern_pods_need_an_assessment() -> None:
    change = builtin_objects.Change
    record_only = change(name="Node w1", action="label", patch={"metadata": {"annotations": {}}})
    disruption = objects.disruption_of([record_only, change(name="Node w2", action="join")])
    assert not disruption.concerns_pods
    new_image = change(
        name="Deployment kube-system/coredns", action="update", patch={"spec": {"template": {}}}
    )
    disruption = objects.disruption_of([new_image, change(name="RuntimeClass crun", action="delete")])
    assert list(disruption.deleted) == [Ref("RuntimeClass", "", "crun")]
    assert list(disruption.updated) == [Ref("Deployment", "kube-system", "coredns")]


def test_joining_machines_get_only_the_extended_resources_that_pods_request(tmp_path) -> None:
    allocatable = {"cpu": "1", **{f"example.com/r{number}": "1" for number in range(1000)}}
    greedy = {"metadata": {"name": "other"}, "spec": {}, "status": {"allocatable": allocatable}}
    user = pod("", initContainers=[{"resources": {"requests": {"example.com/r1": "1"}}}])
    future = nodes.after_change([greedy], load_inventory(tmp_path), Disruption(), [user])
    del future["other"]
    assert {frozenset(node["status"]["allocatable"]) for node in future.values()} == {
        frozenset({"cpu", "example.com/r1"})
    }


def test_capacity_with_thousands_of_digits_lowers_no_limit() -> None:
    kubelet = kubelets.KubeletSettings(system_reserved={"memory": "1Gi"})
    machine = inventories.Machine(name="w1", address="10.88.0.21", groups=("workers",), kubelet=kubelet)
    status = {"capacity": {"memory": "9" * 4295 + "E"}, "allocatable": {"memory": "8Gi"}}
    assert nodes.lowered_limits(machine, {"status": status}) == {}
