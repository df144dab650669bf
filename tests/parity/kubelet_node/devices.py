"""Device plugins and Dynamic Resource Allocation."""

import asyncio
import functools
from typing import Any

from google.protobuf.json_format import MessageToDict

from control_plane.api import resources
from tests.parity.kubelet.scenarios import NAMESPACE, NODE, SETUP, container
from tests.parity.kubelet_node.plugins import (
    CARD,
    DRIVER,
    DevicePlugin,
    DraDriver,
    read_pod_resources,
    sort_lists,
)
from tests.parity.kubelet_node.session import Session

_CLAIM_FAILURE = "FailedPrepareDynamicResources"


def _with_cards(count: int, name: str = "target", **fields: Any) -> dict[str, Any]:
    return container(name, resources={"limits": {CARD: str(count)}}, **fields)


def _describe_pod(session: Session, name: str) -> dict[str, Any]:
    """Returns a pod's status, and the devices of its containers with their health."""
    observed: dict[str, Any] = {"status": session.status(name)}
    for container_name, config in session.records[name].container_configs.items():
        fields = MessageToDict(config)
        observed[container_name] = [
            *fields.get("devices", ()),
            *fields.get("CDIDevices", ()),
            *(mount for mount in fields["mounts"] if mount["containerPath"] == "/tools"),
            *(variable.value.decode() for variable in config.envs if variable.key == "CARDS"),
            *(item for item in config.annotations.items() if item[0].startswith("plugin.test")),
        ]
    for field in ("initContainerStatuses", "containerStatuses"):
        for status in session.pod(name)["status"].get(field, ()):
            observed[f"{status['name']}.health"] = status.get("allocatedResourcesStatus") or None
    return sort_lists(observed)


def _counts(session: Session, resource: str = CARD) -> list[str | None]:
    return [session.node["status"][section].get(resource) for section in ("capacity", "allocatable")]


async def device_plugin(session: Session) -> None:
    await session.start_kubelet()
    # A device that belongs to no NUMA node has the number -1 in sysfs, which some plugins pass on.
    plugin = DevicePlugin({"a": [], "b": [0], "c": [0, 1], "d": [1], "e": [1], "f": [-1]})
    await plugin.start()
    await session.record("invalid version", lambda: plugin.register(version="v2"), 0)
    await session.record("invalid name", lambda: plugin.register(resource_name="card"), 0)
    await session.until(lambda: _counts(session) == ["6", "6"])
    await session.record("allocatable", read_pod_resources)

    async def run_pod(name: str, **spec: Any) -> None:
        await session.run_pod(name, **spec)
        await session.record(name, lambda: _describe_pod(session, name))

    await run_pod("one", containers=[_with_cards(1), _with_cards(0, "other")])
    sidecar = _with_cards(1, "sidecar", restartPolicy="Always")
    await run_pod("reuse", initContainers=[sidecar, _with_cards(2, SETUP)], containers=[_with_cards(2)])
    await session.record("pod resources", lambda: read_pod_resources("reuse"))
    await session.record("unknown pod resources", lambda: read_pod_resources("unknown"), 0)
    await run_pod("too-many", containers=[_with_cards(3)])
    for call in ("GetPreferredAllocation", "Allocate"):
        plugin.failing_call = call
        await run_pod(f"{call.lower()}-fails", containers=[_with_cards(1)])
    plugin.failing_call = "PreStartContainer"
    await session.create_pod("pre-start-fails", containers=[_with_cards(1)])
    await session.until(lambda: session.messages("pre-start-fails", "Failed"))
    await session.record("pre-start-fails", lambda: session.messages("pre-start-fails", "Failed"))
    await session.delete_pod("pre-start-fails")
    plugin.failing_call = ""
    await session.record("calls", lambda: plugin.calls)

    plugin.unhealthy = {"f"}
    await session.until(lambda: _counts(session) == ["6", "5"])
    await session.record("unhealthy", lambda: _describe_pod(session, "one"))
    await plugin.server.stop()
    await session.until(lambda: _counts(session) == ["6", "0"])
    await session.record("allocatable without plugin", read_pod_resources)
    await run_pod("without-plugin", containers=[_with_cards(1)])

    # A restarted upstream kubelet would reject this pod, because its init container no longer runs.
    await session.delete_pod("reuse")
    await session.start_kubelet()
    await session.until(lambda: _counts(session) == ["0", "0"])
    # Some plugins register before their own server listens.
    registration = asyncio.create_task(plugin.register())
    await asyncio.sleep(0.5)
    await plugin.serve()
    await session.record("early registration", lambda: registration, 0)
    await session.until(lambda: _counts(session) == ["6", "5"])
    await run_pod("after-restart", containers=[_with_cards(2)])
    await session.record("survivor", lambda: session.status("one"))


async def _create_claim(session: Session, name: str, *pods: str, driver: str = DRIVER) -> None:
    """Creates a ResourceClaim with two requests, and does the scheduler's work for these pods."""
    requests = [{"name": item, "exactly": {"deviceClassName": "class"}} for item in ("big", "small")]
    body = {"metadata": {"name": name}, "spec": {"devices": {"requests": requests}}}
    claim = await session.client.create(resources.RESOURCE_CLAIMS, body, NAMESPACE)
    results = [
        {"request": item, "driver": driver, "pool": "pool", "device": item} for item in ("big", "small")
    ]
    users = [{"resource": "pods", "name": pod, "uid": session.pod(pod)["metadata"]["uid"]} for pod in pods]
    status = {"allocation": {"devices": {"results": results}}, "reservedFor": users}
    await session.client.update_status(resources.RESOURCE_CLAIMS, {**claim, "status": status})


async def _claimed_devices(pod: str) -> list[Any]:
    """Leaves out the CDI devices, of which upstream repeats those of a device for all later ones."""
    containers = (await read_pod_resources(pod))["podResources"]["containers"]
    return [
        [
            item["name"],
            claim["claimName"],
            *sorted(device["deviceName"] for device in claim["claimResources"]),
        ]
        for item in containers
        for claim in item.get("dynamicResources", ())
    ]


async def resource_claims(session: Session) -> None:
    driver = DraDriver()
    failing = ("call-fails", "rejected", "skipped", "no-driver", "unreserved", "missing")
    users = {"whole": [{}], "parts": [{"request": "big"}, {"request": "small"}], "part": [{"request": "big"}]}
    claims = dict.fromkeys(users, "shared") | {name: name for name in failing}
    for name, claim in claims.items():
        references = [{"name": "entry", **fields} for fields in users.get(name, [{}])]
        await session.create_pod(
            name,
            containers=[container(resources={"claims": references}), container("other")],
            resourceClaims=[{"name": "entry", "resourceClaimName": claim}],
            nodeName="",
        )
    await _create_claim(session, "shared", *users)
    await _create_claim(session, "no-driver", "no-driver", driver="other.test")
    await _create_claim(session, "unreserved")
    for name in failing[:3]:
        await _create_claim(session, name, name)
    await driver.server.start(str(driver.socket))
    await session.start_kubelet()
    await session.until(lambda: driver.is_registered)
    for name in claims:
        binding = {
            "apiVersion": "v1",
            "kind": "Binding",
            "metadata": {"name": name},
            "target": {"name": NODE},
        }
        await session.client.create(resources.PODS, binding, NAMESPACE, name=name, subresource="binding")
        if name in users:
            await session.until_started(name)
    await session.until(lambda: all(session.messages(name, _CLAIM_FAILURE) for name in failing))
    await session.record(
        "failures", lambda: {name: session.messages(name, _CLAIM_FAILURE) for name in failing}
    )
    driver.health["small"] = 2
    await session.record("pods", lambda: {name: _describe_pod(session, name) for name in users})
    for name in users:
        await session.record(f"pod resources of {name}", functools.partial(_claimed_devices, name), 0)
    for name in failing:
        await session.delete_pod(name)
    await session.delete_pod("part")
    await session.record("calls", lambda: sorted(driver.calls))

    driver.calls, driver.is_registered = [], False
    await session.start_kubelet()
    await session.until(lambda: driver.is_registered)
    for name in ("whole", "parts"):
        await session.delete_pod(name)
    await session.record("calls after restart", lambda: driver.calls)
