"""The API eventually shows the status that the kubelet computed, whatever happens in between."""

import asyncio
from types import SimpleNamespace

from control_plane.client import rest
from control_plane.lib.clock import FakeClock
from control_plane.node.kubelet.status.manager import StatusManager


class Api:
    """One pod. ``meanwhile`` runs once before the next patch, and ``lost`` drops its response."""

    def __init__(self, **status):
        self.pod = {"metadata": {"name": "p", "uid": "u", "resourceVersion": "1"}, "status": status}
        self.during_request = None
        self.lost = False
        self.patches = 0
        self.manager = None

    def write(self, **changes):
        status = {key: value for key, value in (self.pod["status"] | changes).items() if value is not None}
        status.pop("qosClass", None)  # stands for a field that this server does not keep
        if status != self.pod["status"]:
            version = str(int(self.pod["metadata"]["resourceVersion"]) + 1)
            self.pod = {"metadata": self.pod["metadata"] | {"resourceVersion": version}, "status": status}
            self.manager.observe_pod_update(self.pod)

    async def patch(self, resource, name, body, namespace, **options):
        self.patches += 1
        during_request, self.during_request = self.during_request, None
        if during_request:
            during_request()
        self.write(**body["status"])
        if self.lost:
            self.lost = False
            raise rest.Unavailable
        return self.pod


class NoPauses(FakeClock):
    async def sleep(self, seconds):
        return


async def run_status_manager(api, act):
    async with asyncio.TaskGroup() as group:
        api.manager = StatusManager(api, group, NoPauses(), lambda pod: pod)
        act(api.manager)
    return api.pod["status"]


async def test_pod_status_update_takes_one_patch():
    api = Api(phase="Pending")
    assert await run_status_manager(
        api, lambda manager: manager.set_pod_status(api.pod, {"phase": "Running"})
    ) == {"phase": "Running"}
    assert api.patches == 1


async def test_status_written_by_patch_with_lost_response_is_corrected():
    api = Api(phase="Running")
    api.lost, api.during_request = True, lambda: api.manager.set_pod_status(api.pod, {"phase": "Running"})
    stored = await run_status_manager(
        api, lambda manager: manager.set_pod_status(api.pod, {"phase": "Running", "reason": "Passing"})
    )
    assert stored == {"phase": "Running"}


async def test_external_status_change_during_pending_update_is_corrected():
    api = Api(phase="Pending")

    def during_request():
        api.manager.set_pod_status(api.pod, {"phase": "Running", "podIP": "10.1.1.1"})
        api.write(reason="NodeLost")

    api.during_request = during_request
    stored = await run_status_manager(
        api, lambda manager: manager.set_pod_status(api.pod, {"phase": "Running"})
    )
    assert stored == {"phase": "Running", "podIP": "10.1.1.1"}


async def test_idle_status_manager_reverts_external_status_change():
    api = Api(phase="Running")

    def act(manager):
        manager.set_pod_status(api.pod, api.pod["status"])
        api.write(reason="NodeLost")

    assert await run_status_manager(api, act) == {"phase": "Running"}


async def test_status_field_dropped_by_server_is_not_resent_forever():
    api = Api(phase="Pending")
    await run_status_manager(
        api, lambda manager: manager.set_pod_status(api.pod, {"phase": "Running", "qosClass": "BestEffort"})
    )
    assert api.patches <= 2


async def test_an_external_change_to_a_mirror_pods_status_is_reverted():
    api, static_pod = Api(), {"metadata": {"name": "p", "uid": "static"}}
    api.manager = SimpleNamespace(observe_pod_update=lambda _: manager.observe_pod_update(static_pod))
    async with asyncio.TaskGroup() as group:
        manager = StatusManager(api, group, NoPauses(), lambda _: api.pod)
        manager.set_pod_status(static_pod, {"phase": "Running"})
        await FakeClock().settle()
        api.write(phase="Unknown")
    assert api.pod["status"] == {"phase": "Running"}


async def test_terminal_phase_that_another_component_sets_is_not_reverted():
    api = Api(phase="Running")

    def act(manager):
        manager.set_pod_status(api.pod, api.pod["status"])
        api.write(phase="Failed", message="out of service")

    assert await run_status_manager(api, act) == {"phase": "Failed", "message": "out of service"}


async def test_static_pod_leaves_the_qos_class_of_its_mirror_pod_alone():
    api = Api(phase="Running", qosClass="Burstable")
    api.pod["metadata"]["annotations"] = {"kubernetes.io/config.source": "file"}
    status = {"phase": "Running", "qosClass": "Guaranteed"}
    await run_status_manager(api, lambda manager: manager.set_pod_status(api.pod, status))
    assert api.patches == 0
