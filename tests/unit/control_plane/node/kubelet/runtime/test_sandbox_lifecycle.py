"""Sandboxes that are hard to remove, pods that reuse a name, and the files that a sandbox gets."""

import asyncio
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import msgspec
import pytest

from control_plane.node.kubelet.assembly import parts
from control_plane.node.kubelet.cri import state
from control_plane.node.kubelet.cri.client import RuntimeCallError
from control_plane.node.kubelet.runtime import cni_cache, dns, manager
from tests.support.fake_runtime import FakeRuntime
from tests.unit.control_plane.node.kubelet.fake_host import make_host, pod


def runtime_manager(runtime: Any = None, status: state.PodRuntimeStatus | None = None) -> Any:
    cache: Any = SimpleNamespace(get=lambda _: status, forget=lambda _: None)
    node: Any = SimpleNamespace(name="n", cluster_domain="cluster.local")
    return manager.RuntimeManager(runtime, cache, node, node, print)


@pytest.mark.parametrize("action", ["stop", "remove"])
async def test_dead_sandbox_is_torn_down_despite_an_empty_cni_result(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, action: str
) -> None:
    monkeypatch.setattr(cni_cache, "DIRECTORY", str(tmp_path))
    for name, content in (("net-dead-eth0", ""), ("cni-loopback-dead-lo", "{}"), ("net-other-eth0", "")):
        (tmp_path / name).write_text(content)
    torn_down = []

    async def tear_down(sandbox_id: str) -> None:
        if (tmp_path / "net-dead-eth0").exists():
            raise RuntimeCallError("StopPodSandbox", "UNKNOWN", "unexpected end of JSON input")
        torn_down.append(sandbox_id)

    dead_sandbox: Any = SimpleNamespace(id="dead", ready=False)
    status = state.PodRuntimeStatus(uid="u", sandboxes=(dead_sandbox,))
    pod_manager = runtime_manager(
        SimpleNamespace(stop_pod_sandbox=tear_down, remove_pod_sandbox=tear_down), status
    )
    await (pod_manager.stop_sandboxes(status) if action == "stop" else pod_manager.remove_pod("u"))
    assert torn_down == ["dead"]
    assert sorted(file.name for file in tmp_path.iterdir()) == ["cni-loopback-dead-lo", "net-other-eth0"]


@pytest.mark.parametrize("static", [False, True])
async def test_pod_waits_for_vanished_predecessor_with_same_name(tmp_path: Path, static: bool) -> None:
    runtime: Any = FakeRuntime()
    test_host: Any = msgspec.structs.replace(
        make_host(tmp_path, podLogsDir=str(tmp_path / "logs")), runtime=runtime
    )
    old, new = pod("web", 0, "1m"), pod("web", 0, "1m")
    new["metadata"]["uid"] = "new"
    for static_pod in (old, new) if static else ():
        static_pod["metadata"]["annotations"] = {"kubernetes.io/config.source": "file"}
    async with asyncio.TaskGroup() as group:
        kubelet = parts.build_kubelet(test_host, None, group)
        kubelet.pods.manager.on_add(old)
        error = RuntimeCallError("ListPodSandbox", "UNKNOWN", "the old pod cannot be stopped")
        runtime.errors = dict.fromkeys(("list_pod_sandboxes", "list_containers"), error)
        kubelet.pods.manager.on_delete(old)
        kubelet.pods.manager.on_add(new)
        await test_host.clock.advance(1)
        started = bool(kubelet.pods.status.get(new))
        worker = kubelet.base.workers.pod_by_name("d", "web")
        runtime.errors.clear()
        kubelet.base.workers.wake_all()
        await test_host.clock.advance(1)
        started_later = bool(kubelet.pods.status.get(new))
        for task in asyncio.all_tasks() - {asyncio.current_task()}:
            task.cancel()
    assert (started, started_later, worker) == (False, True, new)


@pytest.mark.parametrize(
    ("spec", "names"),
    [
        ({"hostnameOverride": "db.example.com"}, "db.example.com"),
        ({}, "web.v1"),
        ({"hostname": "h", "subdomain": "s"}, "h.s.d.svc.cluster.local\th"),
        ({"subdomain": "s", "setHostnameAsFQDN": True}, "web.v1.s.d.svc.cluster.local\tweb.v1"),
    ],
)
def test_hosts_file_has_full_hostname(tmp_path: Path, spec: dict[str, Any], names: str) -> None:
    (tmp_path / "etc-hosts").write_bytes(b"\xff" * 10_000)  # containers can write to it
    context = SimpleNamespace(pod_dir=str(tmp_path), facts=SimpleNamespace(pod_ips=("192.0.2.9",)))
    runtime_manager()._write_hosts_file(
        {"metadata": {"name": "web.v1", "namespace": "d"}, "spec": spec}, context
    )
    assert (tmp_path / "etc-hosts").read_text().endswith(f"\n192.0.2.9\t{names}\n")


def test_resolv_conf_parser_drops_root_domain_and_merges_options() -> None:
    text = "search .\nnameserver 192.0.2.53\noptions edns0 ndots:1\noptions ndots:2\n"
    assert dns.parse_resolv_conf(text) == dns.Resolver(("192.0.2.53",), (), ("edns0", "ndots:2"))
    assert dns.parse_resolv_conf("search example.com. .").searches == ("example.com",)
