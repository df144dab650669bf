"""The kubelet's components assemble with and without an API server, without calling a runtime."""

import asyncio
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import msgspec
import pytest

from control_plane.client import rest
from control_plane.client.config import ClientConfig
from control_plane.component_base.flags import UsageError
from control_plane.lib.clock import FakeClock
from control_plane.node.kubelet import event_reporter, machine
from control_plane.node.kubelet.assembly import loops, parts
from control_plane.node.kubelet.assembly import node as assembly_node
from control_plane.node.kubelet.node import facts
from control_plane.node.kubelet.pods.worker import PodWorker
from tests.support.fake_runtime import FakeRuntime
from tests.unit.control_plane.node.kubelet.fake_host import make_host, pod


async def test_standalone_kubelet_runs_only_loops_that_need_no_api_server(tmp_path: Path) -> None:
    async with asyncio.TaskGroup() as group:
        kubelet = parts.build_kubelet(
            make_host(tmp_path, staticPodPath="/m", staticPodURL="http://m/"), None, group
        )
    names = loops.build_loops(kubelet).keys()
    assert {"static-pods-file", "static-pods-http"} <= names
    assert "own-cgroups" not in names
    assert names.isdisjoint({"node", "csi", "lease"})


async def test_cluster_kubelet_runs_node_lease_csi_and_certificate_loops(tmp_path: Path) -> None:
    async with rest.Client(ClientConfig(server="https://127.0.0.1")) as client, asyncio.TaskGroup() as group:
        kubelet = parts.build_kubelet(make_host(tmp_path), client, group)
    assert {"node", "csi", "lease", "certificates", "informer-pods"} <= loops.build_loops(kubelet).keys()


async def test_unusable_cpu_manager_config_fails_at_startup(tmp_path: Path) -> None:
    with pytest.raises(ExceptionGroup) as raised:
        async with asyncio.TaskGroup() as group:
            parts.build_kubelet(make_host(tmp_path, cpuManagerPolicy="static"), None, group)
    assert isinstance(raised.value.exceptions[0], UsageError)


async def test_reservation_exceeding_node_capacity_is_rejected(tmp_path: Path) -> None:
    async with asyncio.TaskGroup() as group:
        kubelet = parts.build_kubelet(make_host(tmp_path, kubeReserved={"cpu": "10000"}), None, group)
    with pytest.raises(UsageError, match='Resource "cpu" has a reservation of 10000'):
        kubelet.node.facts.check()


async def test_critical_pod_is_admitted_after_preempting_other_pods(tmp_path: Path) -> None:
    test_host = msgspec.structs.replace(
        make_host(tmp_path, podLogsDir=str(tmp_path / "logs")), runtime=cast(Any, FakeRuntime())
    )
    async with asyncio.TaskGroup() as group:
        kubelet = parts.build_kubelet(test_host, None, group)
        cpu = kubelet.node.facts.allocatable()["cpu"]
        kubelet.pods.manager.on_add(pod("ordinary", 0, cpu))
        kubelet.pods.manager.on_add(pod("critical", 2_000_001_000, cpu))
        ordinary, critical = kubelet.base.workers
        while not ordinary.resources_released:
            await cast(FakeClock, test_host.clock).advance(0.1)
        status = kubelet.pods.status.get(ordinary.pod)
        for task in asyncio.all_tasks() - {asyncio.current_task()}:
            task.cancel()
    assert ordinary.failure == ("Preempting", "Preempted in order to admit critical pod")
    assert (status["phase"], status["conditions"][-1]["type"]) == ("Failed", "DisruptionTarget")
    assert critical.failure is None


@pytest.mark.parametrize("labels", [{"disk": "ssd"}, {}])
async def test_pod_admission_sees_newly_added_node_label(tmp_path: Path, labels: dict[str, str]) -> None:
    async def get(*_: object) -> dict[str, Any]:
        return {"metadata": {"name": "n", "labels": labels}}

    lister = SimpleNamespace(get=lambda _: {"metadata": {"name": "n"}})
    api = SimpleNamespace(
        client=SimpleNamespace(get=get), informers=SimpleNamespace(node=SimpleNamespace(lister=lister))
    )
    async with asyncio.TaskGroup() as group:
        kubelet = parts.build_kubelet(make_host(tmp_path), None, group)
    node = msgspec.structs.replace(
        kubelet.node, base=msgspec.structs.replace(kubelet.base, api=cast(Any, api))
    )
    new_pod = pod("p", 0, "1m")
    new_pod["spec"]["nodeSelector"] = {"disk": "ssd"}
    assert node.admit(new_pod, []) is None
    refusal = await node.prepare(new_pod)
    assert (refusal and refusal[0]) == (None if labels else "NodeAffinity")


async def test_pod_admission_waits_until_the_node_is_registered(tmp_path: Path) -> None:
    nodes: dict[str, Any] = {}
    api = SimpleNamespace(informers=SimpleNamespace(node=SimpleNamespace(lister=nodes)))
    test_host, new_pod = make_host(tmp_path), pod("p", 0, "1m")
    new_pod["spec"]["nodeSelector"] = {"disk": "ssd"}
    async with asyncio.TaskGroup() as group:
        kubelet = parts.build_kubelet(test_host, None, group)
        base = msgspec.structs.replace(kubelet.base, api=cast(Any, api))
        admission = group.create_task(msgspec.structs.replace(kubelet.node, base=base).prepare(new_pod))
        await cast(FakeClock, test_host.clock).advance(5)
        assert not admission.done()
        nodes["n"] = {"metadata": {"name": "n", "labels": {"disk": "ssd"}}}
        await cast(FakeClock, test_host.clock).advance(5)
    assert admission.result() is None


async def test_node_events_refer_to_the_nodes_uid_once_it_is_known() -> None:
    uids, nodes = list[str](), dict[str, Any]()
    recorder: Any = SimpleNamespace(event=lambda subject, *_: uids.append(subject["metadata"]["uid"]))
    reporter = event_reporter.Reporter(recorder, "n", own_node=lambda: nodes.get("n"))
    reporter.node("Normal", "Starting", "")
    nodes["n"] = {"metadata": {"name": "n", "uid": "u"}}
    reporter.node("Normal", "NodeReady", "")
    assert uids == ["n", "u"]


async def test_unresponsive_runtime_does_not_block_node_status(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    class Silent(FakeRuntime):
        async def list_images(self) -> None:
            await asyncio.Event().wait()

    monkeypatch.setattr(facts, "_IMAGES_SECONDS", 0.01)
    test_host = msgspec.structs.replace(make_host(tmp_path), runtime=cast(Any, Silent()))
    async with asyncio.TaskGroup() as group:
        kubelet = parts.build_kubelet(test_host, None, group)
    assert (await kubelet.node.facts.status_input_with_images(())).ready_problems


async def test_errors_during_pod_termination_do_not_block_pod_worker(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    # The delay is in real time. Only `wake` may end it here.
    monkeypatch.setattr(PodWorker, "_next_retry_delay", lambda _: 3600)
    runtime, failures = FakeRuntime(), [ValueError("nor this")]
    test_host = msgspec.structs.replace(
        make_host(tmp_path, podLogsDir=str(tmp_path / "logs")), runtime=cast(Any, runtime)
    )

    async def unmount(_: str) -> None:
        if failures:
            raise failures.pop()

    async with asyncio.TaskGroup() as group:
        kubelet = parts.build_kubelet(test_host, None, group)
        monkeypatch.setattr(kubelet.storage.volumes, "unmount_pod", unmount)
        kubelet.pods.manager.on_add(pod("p", 0, "1m"))
        [worker] = kubelet.base.workers
        runtime.errors = dict.fromkeys(
            ("list_pod_sandboxes", "list_containers"), ValueError("nobody expects this")
        )
        kubelet.pods.manager.on_delete(worker.pod)
        for _ in range(1000):
            await asyncio.sleep(0)
        call_count, runtime.errors = (
            runtime.calls["list_pod_sandboxes"] + runtime.calls["list_containers"],
            {},
        )
        worker.wake()
        for _ in range(100):
            await cast(FakeClock, test_host.clock).advance(0.1)
    # Sandboxes and containers, once.
    assert call_count == 2
    assert not failures
    assert worker.state == "finished"


@pytest.mark.parametrize("place", ["admit", "prepare"])
async def test_admission_error_rejects_only_the_affected_pod(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, place: str
) -> None:
    method = getattr(assembly_node.Node, place)

    def fail(node: assembly_node.Node, pod: dict[str, Any], *args: Any) -> Any:
        if pod["metadata"]["name"] == "odd":
            raise KeyError("nobody expects this")
        return method(node, pod, *args)

    monkeypatch.setattr(assembly_node.Node, place, fail)
    test_host = msgspec.structs.replace(
        make_host(tmp_path, podLogsDir=str(tmp_path / "logs")), runtime=cast(Any, FakeRuntime())
    )
    async with asyncio.TaskGroup() as group:
        kubelet = parts.build_kubelet(test_host, None, group)
        kubelet.pods.manager.sync_static_pods({name: pod(name, 0, "1m") for name in ("odd", "even")})
        failing, even = kubelet.base.workers
        while not failing.resources_released:
            await cast(FakeClock, test_host.clock).advance(0.1)
        status = kubelet.pods.status.get(failing.pod)
        for task in asyncio.all_tasks() - {asyncio.current_task()}:
            task.cancel()
    assert (status["phase"], status["reason"]) == ("Failed", "UnexpectedAdmissionError")
    assert even.failure is None


async def test_configz_names_the_cgroup_driver_that_the_runtime_chose(tmp_path: Path) -> None:
    async with asyncio.TaskGroup() as group:
        kubelet = parts.build_kubelet(make_host(tmp_path, cgroupDriver="systemd"), None, group)
    response = await kubelet.listener._handle_configz(cast(Any, None))
    assert msgspec.json.decode(response.body)["kubeletconfig"]["cgroupDriver"] == "cgroupfs"


async def test_percentage_of_memory_leaves_out_huge_pages(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    memory = machine.Memory(capacity=1000, usage=100, working_set=100, huge_pages=600)
    monkeypatch.setattr(machine, "memory_stats", lambda: memory)
    async with asyncio.TaskGroup() as group:
        kubelet = parts.build_kubelet(make_host(tmp_path), None, group)
    observed = kubelet.storage.eviction.observe_signals()["memory.available"]
    assert (observed.available, observed.capacity) == (300, 400)
