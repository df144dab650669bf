"""Sandboxes that are hard to remove, pods that reuse a name, and the files that a sandbox gets."""

from __future__ import annotations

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
from tests.unit.control_plane.node.kubelet.test_assembly import Runtime, host, pod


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
    done = []

    async def tear_down(sandbox_id: str) -> None:
        if (tmp_path / "net-dead-eth0").exists():
            raise RuntimeCallError("StopPodSandbox", "UNKNOWN", "unexpected end of JSON input")
        done.append(sandbox_id)

    dead: Any = SimpleNamespace(id="dead", ready=False)
    status = state.PodRuntimeStatus(uid="u", sandboxes=(dead,))
    made = runtime_manager(SimpleNamespace(stop_pod_sandbox=tear_down, remove_pod_sandbox=tear_down), status)
    await (made.stop_sandboxes(status) if action == "stop" else made.remove_pod("u"))
    assert done == ["dead"]
    assert sorted(one.name for one in tmp_path.iterdir()) == ["cni-loopback-dead-lo", "net-other-eth0"]


@pytest.mark.parametrize("static", [False, True])
async def test_only_a_static_pod_waits_for_its_predecessor(tmp_path: Path, static: bool) -> None:
    runtime: Any = Runtime()
    given: Any = msgspec.structs.replace(host(tmp_path, podLogsDir=str(tmp_path / "logs")), runtime=runtime)
    old, new = pod("web", 0, "1m"), pod("web", 0, "1m")
    new["metadata"]["uid"] = "new"
    for one in (old, new) if static else ():
        one["metadata"]["annotations"] = {"kubernetes.io/config.source": "file"}
    async with asyncio.TaskGroup() as group:
        made = parts.build(given, None, group)
        made.pods.manager.added(old)
        runtime.fault = RuntimeCallError("ListPodSandbox", "UNKNOWN", "the old pod cannot be stopped")
        made.pods.manager.deleted(old)
        made.pods.manager.added(new)
        await given.clock.advance(1)
        started = bool(made.pods.status.get(new))
        found = made.base.workers.by_name("d", "web")
        runtime.fault = None
        made.base.workers.wake_all()
        await given.clock.advance(1)
        started_later = bool(made.pods.status.get(new))
        for task in asyncio.all_tasks() - {asyncio.current_task()}:
            task.cancel()
    assert (started, started_later, found) == (not static, True, new)


@pytest.mark.parametrize(
    ("spec", "names"),
    [
        ({"hostnameOverride": "db.example.com"}, "db.example.com"),
        ({}, "web.v1"),
        ({"hostname": "h", "subdomain": "s"}, "h.s.d.svc.cluster.local\th"),
        ({"subdomain": "s", "setHostnameAsFQDN": True}, "web.v1.s.d.svc.cluster.local\tweb.v1"),
    ],
)
def test_hosts_file_has_the_whole_host_name(tmp_path: Path, spec: dict[str, Any], names: str) -> None:
    (tmp_path / "etc-hosts").write_bytes(b"\xff" * 10_000)  # containers can write to it
    context = SimpleNamespace(pod_dir=str(tmp_path), facts=SimpleNamespace(pod_ips=("192.0.2.9",)))
    runtime_manager()._write_hosts({"metadata": {"name": "web.v1", "namespace": "d"}, "spec": spec}, context)
    assert (tmp_path / "etc-hosts").read_text().endswith(f"\n192.0.2.9\t{names}\n")


def test_root_domain_is_no_search_domain_and_options_add_up() -> None:
    text = "search .\nnameserver 192.0.2.53\noptions edns0 ndots:1\noptions ndots:2\n"
    assert dns.parse_resolv_conf(text) == dns.Resolver(("192.0.2.53",), (), ("edns0", "ndots:2"))
    assert dns.parse_resolv_conf("search example.com. .").searches == ("example.com",)
