"""Large pods cost about linear work, never stall the event loop, and get clear errors past a limit."""

import asyncio
import base64
import contextlib
import os
import sys
import threading
import time
from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest

from control_plane.node.kubelet import downward_api, environment, limits, pod_actions, resource_conversion
from control_plane.node.kubelet.cri import state
from control_plane.node.kubelet.node import admission
from control_plane.node.kubelet.pods.references import References
from control_plane.node.kubelet.runtime import container_gc
from control_plane.node.kubelet.status import facts, generate
from control_plane.node.kubelet.volumes import env_file, nested_mounts, payload
from tests.parity.kubelet.scenarios import container
from tests.support.call_counter import counting_calls
from tests.unit.control_plane.node.kubelet.scripted_node import wait_until

FACTS = downward_api.DownwardApiValues(node_name="n", host_ips=(), pod_ips=(), allocatable={"cpu": "1"})


def many(count: int, item: Callable[[int], Any]) -> list[Any]:
    return [item(index) for index in range(count)]


def pod_of(**spec: Any) -> Any:
    return {"metadata": {"name": "p", "namespace": "d", "uid": "u"}, "spec": {"containers": [], **spec}}


def secret_of(keys: int, value: bytes = b"v") -> Any:
    return {"data": {f"k{index}": base64.b64encode(value).decode() for index in range(keys)}}


def mounts_of(count: int, **fields: str) -> list[Any]:
    return many(count, lambda index: {"name": "v", "mountPath": f"/m{index}", **fields})


def nested_mount_points(size: int, _: Path) -> Callable[[], object]:
    pod = pod_of(containers=[{"name": "c", "volumeMounts": mounts_of(size)}])
    return lambda: nested_mounts.create_directories(
        os.devnull, nested_mounts.mount_points_by_volume(pod).get("v", ())
    )


def environment_from(
    source: Callable[[int], Any], containers: int, secret: Any, size: int
) -> Callable[[], object]:
    spec = {"name": "c", "env": many(size, lambda index: {"name": f"E{index}", "valueFrom": source(index)})}
    pod = pod_of(containers=[*many(containers, lambda index: {"name": f"c{index}"}), spec])
    return lambda: environment.build_environment(pod, spec, FACTS, (), lambda *_: secret, lambda *_: "")


def secret_keys(size: int, _: Path) -> Callable[[], object]:
    return environment_from(lambda _: {"secretKeyRef": {"name": "s", "key": "k0"}}, 0, secret_of(size), size)


def resource_fields(size: int, _: Path) -> Callable[[], object]:
    source = {"resourceFieldRef": {"containerName": "c", "resource": "limits.cpu"}}
    return environment_from(lambda _: source, size, None, size)


def file_keys(size: int, directory: Path) -> Callable[[], object]:
    (directory / "env").write_text("".join(f"K{index}='v'\n" for index in range(size)))

    def read_all() -> None:
        files = env_file.EnvFiles()
        assert {files.read(str(directory), "env", f"K{index}") for index in range(size)} == {"v"}

    return read_all


def projected_items(size: int, _: Path) -> Callable[[], object]:
    secret, pod = secret_of(size), pod_of(containers=many(size, lambda index: {"name": f"c{index}"}))
    sources = many(
        size, lambda index: {"secret": {"name": "s", "items": [{"key": "k0", "path": f"f{index}"}]}}
    )
    tokens = {size + index: {f"t{index}": "token"} for index in range(size)}
    volume: Any = {"sources": [*sources, *[{}] * size]}
    return lambda: payload.projected_payload(volume, pod, FACTS, lambda *_: secret, tokens)


def host_ports(size: int, _: Path) -> Callable[[], object]:
    first, second = (
        pod_of(
            containers=[{"name": "c", "ports": [{"hostPort": port} for port in range(start, start + size)]}]
        )
        for start in (1, 10_000)
    )
    return lambda: admission.check(first, None, [second], {}, {})


def resource_names(size: int, _: Path) -> Callable[[], object]:
    def requesting(index: int) -> Any:
        policy = {"restartPolicy": "Always"} if index % 2 else {}
        return {"name": f"c{index}", "resources": {"requests": {f"example.com/r{index}": "1"}}, **policy}

    return lambda: resource_conversion.pod_requests(pod_of(initContainers=many(size, requesting)))


def status_and_plan(size: int, _: Path) -> Callable[[], object]:
    pod = pod_of(
        containers=many(size, lambda index: {"name": f"c{index}"}),
        initContainers=many(size, lambda index: {"name": f"i{index}"}),
    )
    old: Any = {
        "containerStatuses": many(size, lambda index: {"name": f"c{index}", "state": {"running": {}}})
    }

    def sync() -> None:
        runtime = state.PodRuntimeStatus(
            uid="u",
            sandboxes=(state.SandboxStatus(id="s", ready=True, ips=("192.0.2.9",)),),
            containers=tuple(
                state.ContainerStatus(
                    id=str(index), name=f"i{index // 3}", sandbox_id="s", state=state.State.EXITED
                )
                for index in range(size)
            ),
        )
        now, probes = datetime.now(UTC), facts.Probes({}, {})
        generate.pod_status(
            facts.StatusInputs(
                pod=pod, runtime=runtime, old=old, probes=probes, waiting={}, host_ips=(), now=now
            )
        )
        pod_actions.compute_pod_actions(pod, runtime, pod_actions.ProbeResults({}, {}))
        container_gc.find_obsolete_containers(runtime, 1)

    return sync


def lines_run_by(work: Callable[[], object]) -> int:
    count, previous = 0, sys.gettrace()

    def trace(*_: object) -> Any:
        nonlocal count
        count += 1
        return trace

    sys.settrace(trace)
    try:
        work()
    finally:
        sys.settrace(previous)
    return count


@pytest.mark.parametrize(
    "case",
    [
        nested_mount_points,
        secret_keys,
        resource_fields,
        file_keys,
        projected_items,
        host_ports,
        resource_names,
        status_and_plan,
    ],
)
def test_ten_times_the_pod_costs_at_most_twelve_times_the_work(case, tmp_path):
    small, large = (lines_run_by(case(size, tmp_path)) for size in (40, 400))
    assert large <= 12 * small


def test_mount_points_are_created_only_in_the_nearest_volume_above_them():
    paths = {
        "/a": "outer",
        "/a-b": "beside",
        "/a/b/": "inner",
        "/a/b/c/d": "leaf",
        "/a/e": "leaf",
        "/s/x": "leaf",
    }
    mounts = [{"name": name, "mountPath": path} for path, name in paths.items()]
    mounts.append({"name": "outer", "mountPath": "/s", "subPath": "dir"})
    pod = pod_of(containers=[{"name": "c", "volumeMounts": mounts}])
    assert nested_mounts.mount_points_by_volume(pod) == {"outer": {"b", "e"}, "inner": {"c/d"}}


@pytest.fixture
def objects(monkeypatch: pytest.MonkeyPatch) -> dict[str, Any]:
    """The ConfigMaps and Secrets that a standalone kubelet then finds, by name."""
    by_name: dict[str, Any] = {}

    async def lookup(_self: object, _pod: object, _kind: str, name: str) -> Any:
        return by_name.get(name)

    async def everything(*_: object) -> Any:
        return {(kind, name): obj for name, obj in by_name.items() for kind in ("ConfigMap", "Secret")}

    monkeypatch.setattr(References, "lookup", lookup)
    monkeypatch.setattr(References, "all", everything)
    return by_name


@pytest.fixture(params=["calls", pytest.param("cpu", marks=pytest.mark.tier3)])
def stalls(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Fails the test if one callback of the event loop uses a second of CPU time, or as many calls as fit."""
    longest, run = 0.0, asyncio.Handle._run
    counts_calls = request.param == "calls"

    def measured_run(handle: asyncio.Handle) -> None:
        nonlocal longest
        with counting_calls() if counts_calls else contextlib.nullcontext(time.thread_time) as clock:
            start = clock()
            run(handle)
            longest = max(longest, clock() - start)

    monkeypatch.setattr(asyncio.Handle, "_run", measured_run)
    yield
    assert longest < (3_000_000 if counts_calls else 1)


async def test_pod_with_thousands_of_mounts_and_secret_keys_runs(node, objects, stalls):
    objects |= {"m": {"data": {"k": "v"}}, "s": secret_of(50_000)}
    env = many(
        200, lambda index: {"name": f"E{index}", "valueFrom": {"secretKeyRef": {"name": "s", "key": "k0"}}}
    )
    spec = container(volumeMounts=mounts_of(4000), env=env)
    pod = node.pod(containers=[spec], volumes=[{"name": "v", "configMap": {"name": "m"}}])
    async with node.kubelet() as pods:
        pods.add_api_pod(pod)
        await node.wait_for_status(pod, "Running")
    config = node.records["p"].container_configs[spec["name"]]
    assert (len(config.mounts), len(config.envs)) == (4002, 200)


@pytest.mark.parametrize(
    ("spec", "text"),
    [
        ({"containers": many(501, lambda index: container(f"c{index}"))}, "501 containers"),
        ({"volumes": many(1001, lambda index: {"name": f"v{index}"})}, "1001 volumes"),
        ({"containers": [container(volumeMounts=mounts_of(20_001))]}, "20001 volume mounts and devices"),
        ({"containers": [container(volumeMounts=mounts_of(2001, subPath="a"))]}, "2001 volume mounts with a"),
        (
            {"volumes": [{"name": "v", "projected": {"sources": [{}] * 1001}}]},
            "1001 projected volume sources",
        ),
        (
            {"imagePullSecrets": many(1001, lambda index: {"name": f"s{index}"})},
            "1001 ConfigMaps and Secrets",
        ),
        ({"resources": {"limits": {f"hugepages-{index}Mi": "0" for index in range(257)}}}, "257 different"),
        ({"resourceClaims": many(1001, lambda index: {"name": f"r{index}"})}, "1001 ResourceClaims"),
        ({"volumes": [{"name": "v", "iscsi": {"portals": many(33, str)}}]}, "33 portals"),
    ],
)
async def test_new_pod_beyond_a_size_limit_is_rejected(node, spec, text):
    pod = node.pod(**spec)
    async with node.kubelet() as pods:
        pods.add_api_pod(pod)
        status = await node.wait_for_status(pod, "Failed")
    assert status["reason"] == "PodTooLarge" and f"the pod has {text}" in status["message"]
    assert not node.calls


async def test_ephemeral_containers_beyond_the_limit_are_not_started(node, monkeypatch):
    monkeypatch.setattr(limits, "POD_EPHEMERAL_CONTAINERS", 1)
    pod = node.pod()
    async with node.kubelet() as pods:
        pods.add_api_pod(pod)
        await node.wait_for_status(pod, "Running")
        pods.add_api_pod(
            {**pod, "spec": {**pod["spec"], "ephemeralContainers": [container("a"), container("b")]}}
        )
        assert "the first 1 ephemeral containers" in await node.wait_for_event("PodTooLarge")
        await wait_until(
            lambda: node.status(pod).get("ephemeralContainerStatuses") and "StartContainer a" in node.calls
        )
    assert "CreateContainer b" not in node.calls


async def test_running_pod_beyond_a_size_limit_survives_a_kubelet_restart(node, monkeypatch):
    pod = node.pod()
    for limit in (1, 0):
        monkeypatch.setattr(limits, "POD_CONTAINERS", limit)
        async with node.kubelet() as pods:
            pods.add_api_pod(pod)
            assert (await node.wait_for_status(pod, "Running", "Failed"))["phase"] == "Running"


@pytest.mark.parametrize(
    ("source", "text"),
    [
        pytest.param(
            {
                "configMap": {
                    "name": "large",
                    "items": many(200, lambda index: {"key": "k", "path": f"f{index}"}),
                }
            },
            "need more than 100000 files or 128 MiB",
            id="copies-of-one-key",
        ),
        pytest.param(
            {"projected": {"sources": [{"secret": {"name": "keys"}}] * 1000}},
            "need more than 100000 files or 128 MiB",
            id="copies-of-one-object",
        ),
        pytest.param(
            {"configMap": {"name": "large", "items": [{"key": "k", "path": "d/" * 2000 + "f"}]}},
            "more than 4096 characters or 256 levels",
            id="deep-path",
        ),
    ],
)
async def test_volume_beyond_the_pods_budget_is_not_written(node, objects, stalls, source, text):
    objects |= {"large": {"data": {"k": "x" * (1 << 20)}}, "keys": secret_of(50_000)}
    pod = node.pod(containers=[container(volumeMounts=mounts_of(1))], volumes=[{"name": "v", **source}])
    async with node.kubelet() as pods:
        pods.add_api_pod(pod)
        assert text in await node.wait_for_event("FailedMount")
    assert not [path for path in (node.directory / "pods").rglob("*") if path.is_file()]


async def test_large_volume_being_written_delays_no_other_pod(node, objects, monkeypatch):
    objects |= {"large": {"data": dict.fromkeys(map(str, range(600)), "")}, "small": {"data": {"k": ""}}}
    may_write, build = threading.Event(), payload.config_map_payload

    def slow_if_large(source: Any, *arguments: Any) -> Any:
        if source["name"] == "large":
            may_write.wait(100)
        return build(source, *arguments)

    monkeypatch.setattr(payload, "config_map_payload", slow_if_large)
    *large_pods, small_pod = (
        node.pod(
            name=f"p{index}",
            containers=[container(volumeMounts=mounts_of(1))],
            volumes=[{"name": "v", "configMap": {"name": name}}],
        )
        for index, name in enumerate(["large"] * 3 + ["small"])
    )
    async with node.kubelet() as pods:
        for pod in (*large_pods, small_pod):
            pods.add_api_pod(pod)
        await node.wait_for_status(small_pod, "Running")
        assert {node.status(pod)["phase"] for pod in large_pods} == {"Pending"}
        may_write.set()
        await wait_until(lambda: {node.status(pod)["phase"] for pod in large_pods} == {"Running"})


@pytest.mark.parametrize(
    ("fields", "text"),
    [
        ({"envFrom": [{"secretRef": {"name": "s"}}] * 1000}, "set more than 100000 variables"),
        ({"envFrom": [{"secretRef": {"name": "s"}, "prefix": "P" * 100_000}]}, "larger than 8 MiB"),
        ({"volumeMounts": mounts_of(1, subPath="d/" * 100_000)}, "more than 4096 characters or 256 levels"),
    ],
    ids=["envFrom", "prefix", "subPath"],
)
async def test_container_beyond_a_limit_gets_a_config_error(node, objects, stalls, fields, text):
    objects["s"] = secret_of(20_000)
    pod = node.pod(containers=[container(**fields)], volumes=[{"name": "v", "emptyDir": {}}])
    async with node.kubelet() as pods:
        pods.add_api_pod(pod)
        assert text in await node.wait_for_event("Failed")


def test_env_files_of_a_container_have_a_common_budget(tmp_path):
    (tmp_path / "env").write_text("\n" * 1_000_000 + "A='b'")
    files = env_file.EnvFiles()
    assert {files.read(str(tmp_path), "./" * depth + "env", "A") for depth in range(8)} == {"b"}
    with pytest.raises(payload.VolumeError, match="read more than 8 MiB of files"):
        files.read(str(tmp_path), "./" * 8 + "env", "A")


async def test_pull_secrets_beyond_the_budget_are_ignored_with_a_warning(node, objects):
    content = base64.b64encode(b"{}".ljust(1_000_000)).decode()
    objects |= {name: {"metadata": {"name": name}, "data": {".dockerconfigjson": content}} for name in "ab"}
    pod = node.pod(imagePullSecrets=[{"name": "a"}, {"name": "b"}])
    async with node.kubelet() as pods:
        pods.add_api_pod(pod)
        assert "beyond the first 2 MiB (b)" in await node.wait_for_event("FailedToRetrieveImagePullSecret")
