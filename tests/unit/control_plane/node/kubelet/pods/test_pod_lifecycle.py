"""Runs pods through a standalone kubelet's real components, on the scripted runtime of the parity tests."""

import asyncio
from typing import Any

import msgspec
import pytest

from control_plane.lib.clock import FakeClock
from control_plane.node.kubelet import crash_loop_backoff, pod_util
from control_plane.node.kubelet.pods import manager, references, static, worker
from control_plane.node.kubelet.runtime import cgroups, containers, probe_and_hook_actions
from tests.parity.kubelet.scenarios import TARGET, container
from tests.unit.control_plane.node.kubelet.scripted_node import Node, fail, wait_until

START = ["RunPodSandbox", "CreateContainer target", "StartContainer target"]
PRE_STOP = {"preStop": {"exec": {"command": ["preStop"]}}}


@pytest.mark.parametrize("fault", ["lost", "unknown", "wiped"])
@pytest.mark.parametrize("kind", ["only", "init"])
async def test_restart_policy_never_pod_fails_instead_of_rerunning_container(node, fault, kind):
    spec = {"initContainers": [container()], "containers": [container("main")]} if kind == "init" else {}
    pod = node.pod(fault, kind=kind, restartPolicy="Never", **spec)
    async with node.kubelet() as pods:
        pods.add_api_pod(pod)
        await wait_until(lambda: "running" in str(node.status(pod)))
        node.inject()
        await wait_until(lambda: node.status(pod)["phase"] == "Failed" or node.calls.count(START[1]) > 1)
    assert [call for call in node.calls if call != "StopPodSandbox"] == START


async def test_container_lost_during_pod_sync_is_not_started_twice(node, monkeypatch):
    pod = node.pod("lost", restartPolicy="Never")
    async with node.kubelet() as pods:
        pods.add_api_pod(pod)
        await node.wait_for_status(pod, "Running")
        mount = node.parts.storage.volumes.mount

        async def slow_mount(*arguments):
            node.inject()
            await node.parts.base.cache.relist()
            return await mount(*arguments)

        monkeypatch.setattr(node.parts.storage.volumes, "mount", slow_mount)
        pods.add_api_pod(pod)
        await wait_until(lambda: node.status(pod)["phase"] == "Failed" or node.calls.count(START[1]) > 1)
    assert node.calls == [*START, "StopPodSandbox"]


async def test_unreadable_pod_status_crashes_neither_kubelet_nor_pod(node):
    pod = node.pod(restartPolicy="Never")
    async with node.kubelet() as pods:
        pods.add_api_pod(pod)
        pod["status"] = await node.wait_for_status(pod, "Running")
    node.before["PodSandboxStatus"] = fail
    async with node.kubelet() as pods:
        pods.add_api_pod(pod)
        assert (await node.wait_for_event("FailedSync")).startswith("error determining status: ")
        node.before.clear()
        assert (await node.wait_for_status(pod, "Running", "Failed"))["phase"] == "Running"
    assert node.calls == START


@pytest.mark.parametrize("was_reported", [True, False])
async def test_termination_message_survives_a_kubelet_restart(node, was_reported):
    pod = node.pod("exit-0", restartPolicy="Never")
    async with node.kubelet() as pods:
        pods.add_api_pod(pod)
        pod["status"] = await node.wait_for_status(pod, "Running")
        node.inject()
        await wait_until(lambda: node.parts.base.workers.are_pods_released(["uid-p"]))
        if was_reported:
            pod["status"] = node.status(pod)
            for message_file in node.directory.glob("pods/*/containers/*/*"):
                message_file.unlink()  # Earlier releases removed it.
    async with node.kubelet() as pods:
        pods.add_api_pod(pod)
        status = await node.wait_for_status(pod, "Succeeded")
        await wait_until(lambda: node.parts.base.workers.are_pods_released(["uid-p"]))
        pods.on_delete(pod)
        await wait_until(lambda: "uid-p" not in node.parts.base.workers)
    assert status["containerStatuses"][0]["state"]["terminated"]["message"] == "last words"
    assert not list(node.directory.glob("pods/*"))


async def test_probes_and_hooks_of_a_host_network_pod_go_to_the_node_ip(node, monkeypatch):
    urls = set()

    async def get(_, url, *__):
        urls.add(url)
        return 200, b""

    monkeypatch.setattr(probe_and_hook_actions.ActionRunner, "_get_following_redirects", get)
    probe, start, stop = ({"httpGet": {"port": 80, "path": path}} for path in ("/probe", "/start", "/stop"))
    target = container(readinessProbe=probe, lifecycle={"postStart": start, "preStop": stop})
    pod = node.pod(hostNetwork=True, containers=[target])
    async with node.kubelet() as pods:
        pods.add_api_pod(pod)
        await wait_until(lambda: len(urls) == 2)
        pods.on_delete(pod)
        await wait_until(lambda: "StopPodSandbox" in node.calls)
    assert urls == {f"http://192.0.2.1:80/{path}" for path in ("probe", "start", "stop")}


async def test_dns_problems_emit_pod_warning_events(node):
    servers = [f"192.0.2.{number}" for number in range(1, 5)]
    pod = node.pod(dnsConfig={"nameservers": servers}, imagePullSecrets=[{"name": "a"}, {}, {"name": "b"}])
    async with node.kubelet() as pods:
        pods.add_api_pod(pod)
        await node.wait_for_status(pod, "Running")
    events = dict(node.events)
    assert events["MissingClusterDNS"] == f'pod: "p_d(uid-p)". {events["node MissingClusterDNS"]}'
    assert events["DNSConfigForming"].endswith("nameserver line is: 192.0.2.1 192.0.2.2 192.0.2.3")
    assert "FailedToRetrieveImagePullSecret" not in events


async def test_missing_pull_secrets_are_reported_when_a_pull_fails(node):
    pod = node.pod(imagePullSecrets=[{"name": "a"}, {}, {"name": "b"}])
    pod["spec"]["containers"][0]["imagePullPolicy"] = "Always"
    node.before["PullImage"] = fail
    async with node.kubelet() as pods:
        pods.add_api_pod(pod)
        message = await node.wait_for_event("FailedToRetrieveImagePullSecret")
    assert message.startswith("Unable to retrieve some image pull secrets (a, b);")


@pytest.mark.parametrize("fault", ["create-error", "stuck-created"])
async def test_status_update_does_not_shorten_container_start_retry_delay(node, monkeypatch, fault):
    pod = node.pod(fault, containers=[container()])
    monkeypatch.setattr(containers, "_RETRY_SECONDS", 3600)
    async with node.kubelet() as pods:
        pods.add_api_pod(pod)
        await wait_until(lambda: "injected" in str(node.status(pod)))
        pods.add_api_pod({**pod, "spec": {"containers": [container(), container("later")]}})
        await wait_until(lambda: "StartContainer later" in node.calls)
    assert START[2] not in node.calls


async def test_container_stuck_in_created_state_is_removed(node, monkeypatch):
    pod = node.pod("stuck-created")
    monkeypatch.setattr(containers, "_RETRY_SECONDS", 0.01)
    async with node.kubelet() as pods:
        pods.add_api_pod(pod)
        await node.wait_for_status(pod, "Running")
        await wait_until(lambda: len(node.parts.base.cache.get("uid-p").containers) == 1)


async def test_container_restart_after_probe_failure_skips_backoff(node, monkeypatch):
    monkeypatch.setattr("control_plane.node.kubelet.probes.manager._EARLY_SECONDS", 0)
    probe = {"exec": {"command": ["liveness"]}, "periodSeconds": 0.01, "failureThreshold": 1}
    pod = node.pod("unhealthy", containers=[container(livenessProbe=probe)])
    async with node.kubelet() as pods:
        pods.add_api_pod(pod)
        for starts in (1, 2, 3):
            await wait_until(
                lambda starts=starts: node.calls.count(START[2]) == starts or "BackOff" in dict(node.events)
            )
            if starts < 3:
                node.inject()
    assert "BackOff" not in dict(node.events)


async def test_image_change_resets_crash_loop_backoff(node, monkeypatch):
    monkeypatch.setattr(crash_loop_backoff, "_INITIAL_SECONDS", 300)  # Longer than the test's timeout.
    pod = node.pod("exit-1")
    async with node.kubelet() as pods:
        pods.add_api_pod(pod)
        for starts in (1, 2):
            await wait_until(lambda starts=starts: node.calls.count(START[2]) == starts)
            node.inject()
        await node.wait_for_event("BackOff")
        pods.add_api_pod({**pod, "spec": {"containers": [container(image="registry.test/app:2")]}})
        await wait_until(lambda: ("Pulling", 'Pulling image "registry.test/app:2"') in node.events)


async def test_a_forced_deletion_runs_the_pre_stop_hook(node, monkeypatch):
    hooks = []

    async def run_hook(*arguments):  # A real call might miss its one second on a busy machine.
        hooks.append(arguments)

    monkeypatch.setattr(probe_and_hook_actions.ActionRunner, "hook", run_hook)
    pod = node.pod(containers=[container(lifecycle=PRE_STOP)])
    async with node.kubelet() as pods:
        pods.add_api_pod(pod)
        await node.wait_for_status(pod, "Running")
        deletion = {"deletionTimestamp": "2026-01-01T00:00:00Z", "deletionGracePeriodSeconds": 0}
        pods.add_api_pod({**pod, "metadata": pod["metadata"] | deletion})
        await wait_until(lambda: "StopPodSandbox" in node.calls)
    assert len(hooks) == 1


async def test_pod_deletion_does_not_restart_termination_with_shorter_grace(node):
    pod = node.pod(containers=[container(lifecycle=PRE_STOP)], terminationGracePeriodSeconds=100)
    stopping, proceed = asyncio.Event(), asyncio.Event()

    async def block_until_released():
        stopping.set()
        await proceed.wait()

    node.before["StopContainer"] = block_until_released
    async with node.kubelet() as pods:
        pods.add_api_pod(pod)
        await node.wait_for_status(pod, "Running")
        node.parts.base.workers.preempt("uid-p", "preempted")
        await stopping.wait()
        deletion = {"deletionTimestamp": "2026-01-01T00:00:00Z", "deletionGracePeriodSeconds": 200}
        pods.add_api_pod({**pod, "metadata": pod["metadata"] | deletion})
        await FakeClock().settle(200)
        proceed.set()
        await node.wait_for_status(pod, "Failed")
    assert [reason for reason, _ in node.events].count("Killing") == 1


async def test_sandbox_is_stopped_even_if_stop_container_fails(node):
    pod = node.pod()
    node.before["StopContainer"] = fail
    async with node.kubelet() as pods:
        pods.add_api_pod(pod)
        await node.wait_for_status(pod, "Running")
        pods.on_delete(pod)
        await node.wait_for_event("FailedKillPod")
        assert not node.parts.base.cache.get("uid-p").running_containers
    assert node.calls == [*START, "StopPodSandbox"]


async def test_devices_are_unprepared_before_the_phase_is_terminal(node, monkeypatch):
    pod, phases = node.pod("exit-0", restartPolicy="Never"), []

    async def release(_):
        phases.append(node.status(pod)["phase"])

    async with node.kubelet() as pods:
        monkeypatch.setattr(node.parts.plugins.claims, "release", release)
        pods.add_api_pod(pod)
        await node.wait_for_status(pod, "Running")
        node.inject()
        await wait_until(lambda: phases)
    assert phases == ["Running"]


async def test_slow_image_pull_publishes_sandbox_condition_and_rereads_env(node, monkeypatch):
    settings = {"data": {"color": "old"}}
    pod = node.pod(
        containers=[container(imagePullPolicy="Always", envFrom=[{"configMapRef": {"name": "c"}}])]
    )

    async def read(*_):
        return {("ConfigMap", "c"): dict(settings)}

    async def slow_pull():
        await wait_until(lambda: node.status(pod)["conditions"][0]["status"] == "True")
        settings["data"] = {"color": "new"}

    monkeypatch.setattr(worker, "_SLOW_START_SECONDS", 0.01)
    monkeypatch.setattr(references.References, "all", read)
    node.before["PullImage"] = slow_pull
    async with node.kubelet() as pods:
        pods.add_api_pod(pod)
        await node.wait_for_status(pod, "Running")
    assert [variable.value for variable in node.records["p"].container_configs[TARGET].envs] == [b"new"]


async def test_restarting_all_containers_leaves_ephemeral_containers_running(node):
    rule = {"action": "RestartAllContainers", "exitCodes": {"operator": "In", "values": [1]}}
    target = container(restartPolicy="Never", restartPolicyRules=[rule])
    pod = node.pod("exit-1", containers=[target], ephemeralContainers=[container("debug")])
    async with node.kubelet() as pods:
        pods.add_api_pod(pod)
        await wait_until(lambda: "StartContainer debug" in node.calls)
        node.inject()
        await wait_until(lambda: node.calls.count(START[2]) == 2)
    assert not [call for call in node.calls if call.startswith("Stop")]


async def test_pods_are_admitted_running_first_then_by_creation_time(node):
    running, young, old = (node.pod(name=name) for name in ("p", "young", "old"))
    young["metadata"]["creationTimestamp"], old["metadata"]["creationTimestamp"] = "2026-02", "2026-01"
    async with node.kubelet(maxPods=2) as pods:
        pods.add_api_pod(running)
        await node.wait_for_status(running, "Running")
    async with node.kubelet(maxPods=2) as pods:
        node.parts.base.workers.sources_ready = lambda: False
        for pod in (young, old, running):
            pods.add_api_pod(pod)
        statuses = [await node.wait_for_status(pod, "Running", "Failed") for pod in (young, old, running)]
    assert [status.get("reason") for status in statuses] == ["OutOfpods", None, None]


async def test_api_pod_cannot_pose_as_static_pod(node):
    pod = node.pod()
    pod["metadata"]["annotations"] = {pod_util.CONFIG_SOURCE: "file"}
    async with node.kubelet() as pods:
        pods.add_api_pod(pod)
        assert not pod_util.is_critical(node.parts.base.workers.pods()[0])


def static_pod(node: Node, **spec: Any) -> dict[str, Any]:
    document = {"apiVersion": "v1", "kind": "Pod", **node.pod(**spec)}
    node.records["p-n"] = node.records["p"]
    return static.build_static_pod(document, "/manifests/p.yaml", "n")


async def test_static_pod_restarts_if_manifest_returns_during_termination(node):
    pod = static_pod(node)
    async with node.kubelet() as pods:
        pods.sync_static_pods({"uid-p": pod})
        await node.wait_for_status(pod, "Running")
        pods.sync_static_pods({})
        pods.sync_static_pods({"uid-p": pod})
        await wait_until(lambda: node.calls.count(START[2]) == 2)
    assert node.calls == [*START, "StopContainer target", "StopPodSandbox", *START]


async def test_static_pod_with_explicit_uid_follows_manifest_changes(node):
    first = static_pod(node)
    second = {**first, "spec": {**first["spec"], "containers": [container(image="registry.test/app:2")]}}
    async with node.kubelet() as pods:
        pods.sync_static_pods({"uid-p": first})
        await node.wait_for_status(first, "Running")
        pods.sync_static_pods({"uid-p": second})
        assert (
            await node.wait_for_event("Killing") == "Container target definition changed, will be restarted"
        )


async def test_vanished_pod_gets_its_grace_period_before_its_successor_starts(node):
    pod, is_stopping, may_stop = node.pod(), asyncio.Event(), asyncio.Event()
    successor, unrelated = {**pod, "metadata": pod["metadata"] | {"uid": "uid-next"}}, node.pod(name="q")

    async def stop_slowly():
        is_stopping.set()
        await may_stop.wait()

    node.before["StopContainer"] = stop_slowly
    async with node.kubelet() as pods:
        pods.add_api_pod(pod)
        await node.wait_for_status(pod, "Running")
        pods.on_delete(pod)
        pods.add_api_pod(successor)
        await is_stopping.wait()
        pods.add_api_pod(unrelated)
        await node.wait_for_status(unrelated, "Running")
        assert node.calls == START
        may_stop.set()
        await node.wait_for_status(successor, "Running")
    assert node.calls[3:5] == ["StopContainer target", "StopPodSandbox"]


async def test_housekeeping_keeps_a_stopping_pods_mirror_and_removes_orphaned_logs(node, monkeypatch):
    pod, deleted = static_pod(node), []
    orphaned = node.directory / "logs" / "d_gone_uid-gone"
    monkeypatch.setattr(manager, "HOUSEKEEPING_SECONDS", 0.001)
    node.before["StopContainer"] = asyncio.Event().wait

    async def delete(mirror):
        deleted.append(mirror)

    async with node.kubelet() as pods:
        pods.sync_static_pods({"uid-p": pod})
        await node.wait_for_status(pod, "Running")
        monkeypatch.setattr(node.parts.base.mirrors, "delete", delete)
        node.parts.base.mirrors.record_mirror(pod)
        pods.sync_static_pods({})
        orphaned.mkdir()
        node.parts.base.group.create_task(pods.run())
        await wait_until(lambda: not orphaned.exists())
        assert [path.name for path in orphaned.parent.iterdir()] == ["d_p-n_uid-p"]
    assert not deleted


async def test_ephemeral_container_status_keeps_start_error(node):
    pod = node.pod("stuck-created", containers=[container("main")], ephemeralContainers=[container()])
    async with node.kubelet() as pods:
        pods.add_api_pod(pod)
        await wait_until(lambda: "RunContainerError" in str(node.status(pod)))
        await node.parts.base.workers.get("uid-p")._sync_pod()
        assert "RunContainerError" in str(node.status(pod))


async def test_ephemeral_container_does_not_start_without_target_container(node):
    debug = container("debug", targetContainerName=TARGET)
    pod = node.pod(
        containers=[container(image="absent", imagePullPolicy="Never")], ephemeralContainers=[debug]
    )
    async with node.kubelet() as pods:
        pods.add_api_pod(pod)
        await node.wait_for_event("ErrImageNeverPull")
        pods.add_api_pod(pod)
        await wait_until(lambda: "debug" in str(node.calls) or "target container" in str(node.events))
    assert node.calls == ["RunPodSandbox"]


@pytest.mark.parametrize(
    ("call", "spec", "reason", "message"),
    [
        ("PodSandboxStatus", {}, "FailedPodSandBoxStatus", "Unable to get pod sandbox status: rpc error"),
        ("", {"runtimeClassName": "x"}, "FailedCreatePodSandBox", 'runtimeclass.node.k8s.io "x" not found'),
    ],
)
async def test_sandbox_failures_emit_upstream_events(node, call, spec, reason, message):
    node.before[call] = fail
    async with node.kubelet() as pods:
        pods.add_api_pod(node.pod(**spec))
        assert message in await node.wait_for_event(reason)


async def test_a_pod_directory_that_cannot_be_created_is_reported(node):
    async with node.kubelet() as pods:
        (node.directory / "pods").mkdir()
        (node.directory / "pods" / "uid-p").symlink_to("missing")
        pods.add_api_pod(node.pod())
        assert (await node.wait_for_event("Failed")).startswith("error making pod data directories: ")


def test_read_only_block_volume_gets_read_only_device_permissions():
    volumes = {"v": containers.volume_manager.MountedVolume(path="/dev/null", read_only=True)}
    context = containers.PodContext(
        facts=None, pull_secrets=(), volumes=volumes, resolver=None, cgroup_parent="", pod_dir=""
    )
    (device,) = containers._block_devices({"volumeDevices": [{"name": "v", "devicePath": "/dev/v"}]}, context)
    assert device.permissions == "r"


@pytest.mark.parametrize(
    ("factor", "request_size", "expected"),
    [(0.5, "2Mi", str(3 << 20)), (0.5, "4Mi", "max"), (None, "2Mi", "max")],
)
async def test_pod_level_memory_limit_throttles_the_pods_cgroup(
    node, tmp_path, factor, request_size, expected
):
    pod = node.pod(resources={"requests": {"memory": request_size}, "limits": {"memory": "4Mi"}})
    root = tmp_path / "cgroup"
    for directory in (root, root / "kubepods", root / "kubepods/burstable"):
        directory.mkdir()
        for name in ("cgroup.controllers", "cgroup.subtree_control"):
            (directory / name).write_text("memory")
    async with node.kubelet() as pods:
        services = pods._pod_services
        services.cgroup_manager = cgroups.CgroupManager("cgroupfs", root=str(root))
        services._node_info = msgspec.structs.replace(services._node_info, throttling=factor)
        parent = await services.apply_cgroup_limits(pod)
    assert (root / parent.lstrip("/") / "memory.high").read_text() == expected
