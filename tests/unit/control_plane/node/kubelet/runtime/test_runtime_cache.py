"""The runtime cache never reverts to older pod state, however slowly the runtime responds."""

import asyncio

import pytest

from control_plane.lib.clock import FakeClock
from control_plane.node.kubelet.cri import labels
from control_plane.node.kubelet.cri.client import RuntimeCallError
from control_plane.node.kubelet.cri.proto import api_pb2 as cri
from control_plane.node.kubelet.cri.state import State
from control_plane.node.kubelet.runtime.pleg import RuntimeCache


class SlowRuntime:
    """Pods with one container of the same name. The next response to the call ``late`` is delayed."""

    def __init__(self):
        self.states = {}
        self.broken = set()
        self.late = ""
        self.holding, self.release = asyncio.Event(), asyncio.Event()

    async def _respond(self, call, response):
        if call == self.late:
            self.late = ""
            self.holding.set()
            await self.release.wait()
        return response

    def _matching_uids(self, selector):
        return [uid for uid in self.states if not selector or selector[labels.POD_UID] == uid]

    async def list_pod_sandboxes(self, selector=None):
        return [cri.PodSandbox(id=uid, metadata={"uid": uid}) for uid in self._matching_uids(selector)]

    async def list_containers(self, selector=None):
        containers = [
            cri.Container(id=uid, pod_sandbox_id=uid, state=self.states[uid], labels={labels.POD_UID: uid})
            for uid in self._matching_uids(selector)
        ]
        return await self._respond("list", containers)

    async def pod_sandbox_status(self, uid):
        if uid in self.broken:
            raise RuntimeCallError("PodSandboxStatus", "UNKNOWN", "failed to get sandbox ip")
        return cri.PodSandboxStatusResponse(status={"id": uid})

    async def container_status(self, uid):
        return await self._respond("status", cri.ContainerStatus(id=uid, state=self.states[uid]))


@pytest.fixture
def runtime():
    return SlowRuntime()


@pytest.fixture
def woken_pods():
    return []


@pytest.fixture
def cache(runtime, woken_pods):
    return RuntimeCache(runtime, FakeClock(), woken_pods.append, "containerd")


def container_states(cache, uid):
    return [container.state for container in cache.get(uid).containers]


async def race_against_delayed_call(runtime, slow, fast):
    """``fast`` runs as far as it can while ``slow`` waits for its response."""
    second = asyncio.ensure_future(fast)
    for _ in range(20):
        await asyncio.sleep(0)
    runtime.release.set()
    await asyncio.gather(slow, second)


async def test_slow_relist_does_not_revert_started_container_to_created(runtime, cache):
    runtime.states["p"], runtime.late = cri.CONTAINER_CREATED, "status"
    relist = asyncio.ensure_future(cache.relist())
    await runtime.holding.wait()
    runtime.states["p"] = cri.CONTAINER_RUNNING
    await race_against_delayed_call(runtime, relist, cache.container_changed("p", "p", "p"))
    assert container_states(cache, "p") == [State.RUNNING]


async def test_slow_relist_does_not_drop_newly_created_pod(runtime, cache):
    runtime.late = "list"
    relist = asyncio.ensure_future(cache.relist())
    await runtime.holding.wait()
    runtime.states["p"] = cri.CONTAINER_RUNNING
    await race_against_delayed_call(runtime, relist, cache.refresh_sandbox("p", "p"))
    assert [sandbox.id for sandbox in cache.get("p").sandboxes] == ["p"]


async def test_removed_pod_is_dropped_from_cache_and_wakes_its_worker(runtime, cache, woken_pods):
    runtime.states["p"] = cri.CONTAINER_RUNNING
    await cache.relist()
    runtime.states.clear()
    woken_pods.clear()
    assert await cache.relist()
    assert (cache.pod_uids(), woken_pods) == ([], ["p"])


async def test_container_exit_seen_during_refresh_wakes_worker(runtime, cache, woken_pods):
    runtime.states["p"] = cri.CONTAINER_RUNNING
    await cache.relist()
    woken_pods.clear()
    await cache.refresh_pod_status("p")
    assert woken_pods == []
    runtime.states["p"] = cri.CONTAINER_EXITED
    await cache.refresh_pod_status("p")
    assert woken_pods == ["p"]


async def test_unreadable_pod_does_not_hide_other_pods_container_exit(runtime, cache, woken_pods):
    runtime.states |= {"broken": cri.CONTAINER_RUNNING, "p": cri.CONTAINER_EXITED}
    runtime.broken.add("broken")
    with pytest.raises(RuntimeCallError, match="sandbox ip"):
        await cache.relist()
    assert (container_states(cache, "p"), woken_pods) == ([State.EXITED], ["p"])


async def test_latest_sandbox_comes_first_after_the_clock_was_set_back(runtime, cache):
    statuses = {
        "old": {"id": "old", "metadata": {"uid": "p"}, "created_at": 2000, "state": cri.SANDBOX_NOTREADY},
        "new": {"id": "new", "metadata": {"uid": "p", "attempt": 1}, "created_at": 1000},
    }

    async def list_pod_sandboxes(selector=None):
        return [cri.PodSandbox(**status) for status in statuses.values()]

    async def pod_sandbox_status(sandbox_id):
        return cri.PodSandboxStatusResponse(status=statuses[sandbox_id])

    runtime.list_pod_sandboxes, runtime.pod_sandbox_status = list_pod_sandboxes, pod_sandbox_status
    await cache.relist()
    assert [sandbox.id for sandbox in cache.get("p").sandboxes] == ["new", "old"]
    await cache.refresh_sandbox("p", "old")
    assert [sandbox.id for sandbox in cache.get("p").sandboxes] == ["new", "old"]


@pytest.mark.parametrize("call", ["container_status", "pod_sandbox_status"])
async def test_relist_skips_a_container_that_docker_has_just_removed(runtime, cache, call):
    async def fail(uid):
        raise RuntimeCallError(call, "UNKNOWN", f"Error response from daemon: No such container: {uid}")

    runtime.states["p"] = cri.CONTAINER_RUNNING
    setattr(runtime, call, fail)
    await cache.relist()
    assert not cache.last_read_error("p") and len(cache.get("p").sandboxes + cache.get("p").containers) == 1
