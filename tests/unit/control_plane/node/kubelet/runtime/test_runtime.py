"""The order and timing of operations on single containers, with a runtime that only records them."""

import asyncio
from types import SimpleNamespace
from typing import Any

import msgspec
import pytest

from control_plane.lib import tasks
from control_plane.lib.clock import FakeClock
from control_plane.node.kubelet.cri.state import ContainerStatus, PodRuntimeStatus, State
from control_plane.node.kubelet.runtime import containers, cri_translation, manager, probe_and_hook_actions

NODE = cri_translation.Node(name="n", memory_capacity=1, root_dir="/r")


class CallRecorder:
    """A fake runtime, cache and hook runner that records its calls in order."""

    def __init__(self) -> None:
        self.calls: list[str] = []
        self.may_stop = asyncio.Event()

    async def hook(self, hook: dict[str, Any], spec: dict[str, Any], container_id: str, host: str) -> None:
        self.calls.append(f"hook {container_id}")

    async def stop_container(self, container_id: str, grace: int) -> None:
        self.calls.append(f"stop {container_id} {grace}")
        await self.may_stop.wait()

    async def container_changed(self, uid: str, container_id: str, sandbox_id: str) -> None:
        self.calls.append(f"stopped {container_id}")

    def get(self, uid: str) -> PodRuntimeStatus:
        return PodRuntimeStatus(uid=uid)


def ignore(*_: Any) -> None: ...


def runtime_manager(fake: Any, record: containers.Record = ignore) -> manager.RuntimeManager:
    runner = containers.ContainerRunner(fake, fake, fake, fake, NODE, FakeClock(), record, fake, fake, fake)
    return manager.RuntimeManager(fake, fake, runner, NODE, record)


@pytest.mark.parametrize(("override", "grace"), [(None, 30), (1, 2)])
async def test_pre_stop_hooks_run_concurrently_and_sidecars_stop_sequentially(
    override: int | None, grace: int
) -> None:
    fake = CallRecorder()
    hook = {"lifecycle": {"preStop": {"exec": {"command": ["bye"]}}}}
    sidecars = [{"name": name, "restartPolicy": "Always", **hook} for name in ("first", "second")]
    pod = {
        "metadata": {"name": "p", "uid": "u"},
        "spec": {"containers": [{"name": "main", **hook}], "initContainers": sidecars},
    }
    running = tuple(
        ContainerStatus(id=name, name=name, sandbox_id="s", state=State.RUNNING)
        for name in ("first", "second", "main")
    )
    killing = asyncio.create_task(
        runtime_manager(fake).kill_pod(pod, PodRuntimeStatus(uid="u", containers=running), override)
    )
    for _ in range(20):
        await asyncio.sleep(0)
    assert sorted(fake.calls) == ["hook first", "hook main", "hook second", f"stop main {grace}"]
    fake.may_stop.set()
    await killing
    assert fake.calls[4:] == [
        "stopped main",
        f"stop second {grace}",
        "stopped second",
        f"stop first {grace}",
        "stopped first",
    ]


async def test_failed_hook_event_does_not_leak_hook_output() -> None:
    class Refusing(CallRecorder):
        async def hook(self, *_: object) -> None:
            raise probe_and_hook_actions.ActionFailed("the password is 12345")

    fake, events = Refusing(), []
    fake.may_stop.set()
    main = {"name": "main", "lifecycle": {"preStop": {"exec": {"command": ["bye"]}}}}
    pod = {"metadata": {"name": "p", "uid": "u"}, "spec": {"containers": [main]}}
    status = ContainerStatus(id="main", name="main", sandbox_id="s", state=State.RUNNING)
    killing = runtime_manager(fake, lambda *event: events.append(event[2:4]))
    await killing.kill_pod(pod, PodRuntimeStatus(uid="u", containers=(status,)))
    assert events == [("Killing", "Stopping container main"), ("FailedPreStopHook", "PreStopHook failed")]


async def test_cancellation_waits_for_container_start_to_finish() -> None:
    may_end, finished = asyncio.Event(), []

    async def start() -> None:
        await may_end.wait()
        finished.append(True)

    task = asyncio.create_task(tasks.run_with_cancel_grace(start(), 60))
    await asyncio.sleep(0)
    task.cancel()
    await asyncio.sleep(0)
    assert not task.done()
    may_end.set()
    with pytest.raises(asyncio.CancelledError):
        await task
    assert finished == [True]


async def test_container_log_directory_exists_before_cri_create(tmp_path) -> None:
    class Starting(CallRecorder):
        async def ensure(self, *_):
            return None

        async def access(self, *_):
            raise OSError("no further")

    fake, node = Starting(), msgspec.structs.replace(NODE, log_root=str(tmp_path))
    runner = containers.ContainerRunner(fake, fake, fake, fake, node, FakeClock(), ignore, fake, fake, fake)
    pod = {
        "metadata": {"name": "p", "namespace": "n", "uid": "u"},
        "spec": {"containers": [{"name": "main"}]},
    }
    context = SimpleNamespace(pull_secrets=(), volumes={}, runtime_handler="")
    with pytest.raises(containers.ContainerStartError, match="no further"):
        await runner.start(pod, "main", "s", None, context)
    assert (tmp_path / "n_p_u/main").is_dir()
