"""Admission of pods on a node: what counts as in use, and what is rejected."""

import asyncio
from pathlib import Path
from typing import Any, cast

import msgspec
import pytest

from control_plane.apiserver.admission.pod_security import checks
from control_plane.node.kubelet.assembly import parts
from control_plane.node.kubelet.cri import state
from control_plane.node.kubelet.node import admission, preemption
from tests.support.fake_runtime import FakeRuntime
from tests.unit.control_plane.node.kubelet.fake_host import make_host, pod

ALLOCATABLE = {"cpu": "2", "memory": "1Gi", "ephemeral-storage": "1Gi", "pods": "10"}


def pod_requesting(**requests: str) -> Any:
    return {"metadata": {}, "spec": {"containers": [{"name": "c", "resources": {"requests": requests}}]}}


@pytest.fixture
async def kubelet(tmp_path: Path) -> parts.Parts:
    """A standalone kubelet whose pod workers are created but never run."""

    class IdleGroup:
        def create_task(self, coroutine: Any, **_: object) -> None:
            coroutine.close()

    machine = msgspec.structs.replace(make_host(tmp_path), runtime=cast(Any, FakeRuntime()))
    return parts.build_kubelet(machine, None, cast(asyncio.TaskGroup, IdleGroup()))


async def test_finished_and_rejected_pods_hold_no_resources(kubelet: parts.Parts) -> None:
    cpu = kubelet.node.facts.allocatable()["cpu"]
    kubelet.pods.manager.on_add(pod("completed", 0, cpu) | {"status": {"phase": "Succeeded"}})
    kubelet.pods.manager.on_add(pod("too-large", 0, "10000"))
    kubelet.pods.manager.on_add(pod("new", 0, cpu))
    assert [worker.uid for worker in kubelet.base.workers if worker.is_rejected] == ["too-large"]


async def test_admission_counts_running_pod_listed_after_new_pod(
    kubelet: parts.Parts, monkeypatch: pytest.MonkeyPatch
) -> None:
    def runtime_status(uid: str) -> state.PodRuntimeStatus:
        return state.PodRuntimeStatus(uid=uid, sandboxes=cast(Any, ("sandbox",) if uid == "running" else ()))

    monkeypatch.setattr(kubelet.base.cache, "get", runtime_status)
    cpu = kubelet.node.facts.allocatable()["cpu"]
    new = pod("new", 0, cpu)
    kubelet.pods.manager.on_add(new)
    kubelet.pods.manager.on_add(pod("running", 0, cpu))
    assert (await kubelet.node.prepare(new))[0] == "OutOfcpu"


@pytest.mark.parametrize(("system", "reason"), [("linux", None), ("windows", "NodeAffinity")])
async def test_node_selector_of_a_static_pod_is_checked(
    kubelet: parts.Parts, system: str, reason: str | None
) -> None:
    static = pod("static", 0, "1m")
    static["metadata"]["annotations"] = {"kubernetes.io/config.source": "file"}
    static["spec"]["nodeSelector"] = {"kubernetes.io/os": system}
    rejection = await kubelet.node.prepare(static)
    assert (rejection and rejection[0]) == reason


@pytest.mark.parametrize(
    ("requests", "reason"),
    [
        ({"hugepages-1Gi": "1Gi"}, "OutOfhugepages-1Gi"),
        ({"example.com/license": "1"}, None),
        ({"ephemeral-storage": "2Gi", "memory": "2Gi"}, "OutOfmemory"),
    ],
)
def test_admission_ignores_only_extended_resources_missing_from_node(
    requests: dict[str, str], reason: str | None
) -> None:
    rejection = admission.check_resources(pod_requesting(**requests), [], ALLOCATABLE)
    assert (rejection and rejection[0]) == reason


def test_shrinking_pod_holds_its_old_size_until_the_resize_completes() -> None:
    status = {"conditions": [{"type": "PodResizeInProgress"}], "resources": {"requests": {"memory": "1Gi"}}}
    small, new = pod_requesting(memory="1Mi"), pod_requesting(memory="512Mi")
    assert admission.check_resources(new, [small], ALLOCATABLE) is None
    assert admission.check_resources(new, [small | {"status": status}], ALLOCATABLE)[0] == "OutOfmemory"


@pytest.mark.parametrize(
    ("name", "allowed", "admitted"),
    [
        ("net.core.somaxconn", "net/core/*", True),
        ("net/ipv4/conf/eth0.1/rp_filter", "net.ipv4.conf.eth0/1.rp_filter", True),
        ("net.ipv4/tcp_syncookies", "", False),
    ],
)
def test_sysctl_names_and_patterns_may_be_paths(name: str, allowed: str, admitted: bool) -> None:
    tuned = {"metadata": {}, "spec": {"securityContext": {"sysctls": [{"name": name}]}}}
    assert (admission.check(tuned, None, [], ALLOCATABLE, {}, [allowed]) is None) is admitted


def test_apparmor_annotation_is_rejected_on_node_without_apparmor() -> None:
    annotations = {"container.apparmor.security.beta.kubernetes.io/c": "localhost/strict"}
    confined = pod_requesting() | {"metadata": {"annotations": annotations}}
    assert admission.check_security_support(confined, strict_groups=True, apparmor=False)[0] == "AppArmor"


def test_failed_critical_pod_preemption_reports_missing_resources() -> None:
    critical = pod_requesting(cpu="2500m")
    with pytest.raises(preemption.NoVictims, match=r"resources: \[\(res: cpu, q: 500\), \]$"):
        preemption.select_victims(critical, [], preemption.resource_shortfall(critical, [], ALLOCATABLE))


async def test_device_pod_admission_waits_for_force_deleted_pod(
    kubelet: parts.Parts, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(kubelet.plugins.devices, "wanted", lambda _: {"example.com/gpu": 1})
    old, new, clock = pod("old", 0, "1m"), pod("new", 0, "1m"), kubelet.base.host.clock
    kubelet.pods.manager.on_add(old)
    kubelet.pods.manager.on_delete(old)
    kubelet.pods.manager.on_add(new)
    preparing = asyncio.create_task(kubelet.node.prepare(new))
    await clock.advance(1)
    assert not preparing.done()
    kubelet.base.workers.remove("old")
    await clock.advance(1)
    assert await preparing is None


def test_kubelet_allows_every_sysctl_that_pod_security_calls_safe() -> None:
    assert set(admission.SAFE_SYSCTLS) == set(checks._SYSCTLS)
