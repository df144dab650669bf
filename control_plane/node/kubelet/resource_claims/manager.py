"""Tracks which ResourceClaims are prepared for which pods, in a checkpoint that survives restarts.

Source: kubernetes pkg/kubelet/cm/dra (manager.go, claiminfo.go, plugin/dra_plugin_manager.go).
"""

import asyncio
import functools
import logging
import math
import os
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from typing import Final

import msgspec

from control_plane.api import errors, meta, resource_claims, v1
from control_plane.api.resources import RESOURCE_CLAIMS, RESOURCE_SLICES
from control_plane.client import rest
from control_plane.lib import tasks
from control_plane.lib.clock import Clock
from control_plane.lib.files import atomic_write
from control_plane.node.kubelet import metrics, pod_util
from control_plane.node.kubelet.resource_claims import checkpoint
from control_plane.node.kubelet.resource_claims.checkpoint import Claim as Claim
from control_plane.node.kubelet.resource_claims.checkpoint import Device as Device
from control_plane.node.kubelet.resource_claims.driver import VERSIONS, ClaimError, Driver, drivers_of
from control_plane.node.kubelet.volumes.csi.registration import RegistrationFailed
lazy from control_plane.node.kubelet.resource_claims import health

log = logging.getLogger(__name__)

#: ResourceSlices are kept this long after a driver disconnects, to allow for an upgrade.
_DRIVER_ABSENT_SECONDS: Final = 30.0
_CLEANUP_INTERVAL_SECONDS: Final = 5.0
_HEALTH_VERSIONS: Final = ("v1.DRAResourceHealth", "v1alpha1.DRAResourceHealth")
#: The entry name of the ResourceClaim for extended resources. All other entries have a name.
_EXTENDED_RESOURCE_ENTRY: Final = ""
_ALL_DRIVERS: Final = ""


def _resource_id(device: Device) -> str:
    return device.cdi[0] if device.cdi else f"{device.driver}/{device.pool}/{device.name}"


class ClaimManager:
    """Tracks DRA drivers, and prepares and unprepares ResourceClaims.

    ``api`` is None in standalone mode, where pods cannot use them. ``touched`` receives the pods whose device
    health has changed.
    """

    def __init__(
        self,
        api: rest.Client | None,
        clock: Clock,
        root_dir: str,
        node_name: str,
        touched: Callable[[set[str]], None],
    ) -> None:
        self._api, self._clock, self._node_name, self._wake_pods = api, clock, node_name, touched
        self._checkpoint_path = os.path.join(root_dir, "resource-claims.json")
        #: The instances of each driver, oldest first. During a rolling update there are several.
        self._drivers: dict[str, list[Driver]] = {}
        #: When each driver became unreachable, or infinity once its ResourceSlices are deleted. At startup,
        #: all drivers count as unreachable.
        self._absent_since = {_ALL_DRIVERS: -math.inf}
        self._claims = checkpoint.read_claims(self._checkpoint_path)
        #: The UIDs of the ResourceClaims that this process has prepared. Those from the checkpoint are
        #: prepared again, because a reboot may have removed what their drivers had set up.
        self._confirmed_claim_uids: set[str] = set()
        self._locks: dict[str, asyncio.Lock] = {}
        #: Only drivers that report device health have an entry.
        self._health_by_driver: dict[str, health.Health] = {}
        self._health_watch_queue: asyncio.Queue[str] = asyncio.Queue()

    # ---- drivers

    async def register(self, name: str, endpoint: str, versions: Sequence[str]) -> None:
        """Registers a driver instance.

        Raises: RegistrationFailed.
        """
        version = next((version for version in VERSIONS if version in versions), "")
        if not version:
            supported_versions = " and ".join(VERSIONS)
            raise RegistrationFailed(
                f"none of the versions {list(versions)} is supported, only {supported_versions} are"
            )
        instances = self._drivers.setdefault(name, [])
        if all(instance.socket != endpoint for instance in instances):
            instances.append(Driver(name, endpoint, version))
        self._absent_since.pop(name, None)
        service = next(
            (health_version for health_version in _HEALTH_VERSIONS if health_version in versions), ""
        )
        for instance in instances:
            if instance.socket == endpoint:
                instance.health_service = service
        if service and name not in self._health_by_driver:
            self._health_by_driver[name] = health.Health(
                self._clock, functools.partial(self._wake_pods_using_devices, name)
            )
            self._health_watch_queue.put_nowait(name)
        log.info("registered the DRA driver %s at %s", name, endpoint)

    async def forget(self, name: str, endpoint: str = "") -> None:
        """Drops the driver's instance at ``endpoint``, or all of them."""
        instances = self._drivers.pop(name, [])
        removed_instances = [instance for instance in instances if endpoint in ("", instance.socket)]
        if remaining_instances := [instance for instance in instances if instance not in removed_instances]:
            self._drivers[name] = remaining_instances
        elif removed_instances:
            self._absent_since[name] = self._clock.monotonic()
        for instance in removed_instances:
            await instance.close()

    async def _reachable_instance(self, name: str) -> Driver | None:
        """The newest instance of a driver that accepts connections."""
        for driver in self._drivers.get(name, [])[::-1]:
            if await driver.is_reachable():
                return driver
        return None

    async def run(self) -> None:
        async with tasks.IsolatingTaskGroup() as group:
            tasks.start_loop(
                "claimed-devices-of-lost-drivers", self._expire_health_and_slices, self._clock, group
            )
            while True:
                name = await self._health_watch_queue.get()
                group.create_task(self._watch_health(name), name=f"health-of-{name}")

    async def _watch_health(self, name: str) -> None:
        """Follows a driver's health reports until it is unregistered."""

        async def follow() -> None:
            while name in self._drivers:
                if (driver := await self._reachable_instance(name)) and driver.health_service:
                    await self._health_by_driver[name].watch_reports(driver)
                await self._clock.sleep(_CLEANUP_INTERVAL_SECONDS)

        try:
            while name in self._drivers:  # It can register again just after `follow` has returned.
                await tasks.run_with_restarts(f"health-of-{name}", follow, self._clock)
        finally:
            del self._health_by_driver[name]

    def _wake_pods_using_devices(self, driver: str, devices: set[tuple[str, str]]) -> None:
        """Wakes the pods that use these devices, which are given by pool and name."""
        self._wake_pods(
            {
                pod
                for claim in self._prepared_claims()
                if any(
                    device.driver == driver and (device.pool, device.name) in devices
                    for device in claim.devices or ()
                )
                for pod in claim.entries
            }
        )

    async def _expire_health_and_slices(self) -> None:
        """Expires health reports and deletes the ResourceSlices of unreachable drivers."""
        while True:
            for driver_health in self._health_by_driver.values():
                driver_health.expire_reports()
            now = self._clock.monotonic()
            for name in list(self._drivers):
                if await self._reachable_instance(name):
                    self._absent_since.pop(name, None)
                else:
                    self._absent_since.setdefault(name, now)
            for name in [
                name
                for name, absent_since in self._absent_since.items()
                if now - absent_since >= _DRIVER_ABSENT_SECONDS
            ]:
                assert self._api is not None
                node_selector = f"spec.nodeName={self._node_name}"
                node_selector += f",spec.driver={name}" if name != _ALL_DRIVERS else ""
                try:
                    await self._api.delete_collection(RESOURCE_SLICES, field_selector=node_selector)
                except (errors.StatusError, rest.Unavailable) as error:
                    if not errors.is_not_found(error):  # Upstream's 1.33 does not serve them.
                        log.warning(
                            "cannot delete ResourceSlices (%s), trying again: %s", node_selector, error
                        )
                        continue
                self._absent_since[name] = math.inf
            await self._clock.sleep(_CLEANUP_INTERVAL_SECONDS)

    # ---- pods

    async def prepare(self, pod: v1.Pod, *, has_sandbox: bool = False) -> None:
        """Prepares all of a pod's ResourceClaims.

        A running sandbox shows that the machine has not rebooted, so the checkpoint is still right.

        Raises: ClaimError.
        """
        if not resource_claims.pod_claim_entries(pod) and not resource_claims.extended_claim_name(pod):
            return
        with metrics.measure_dra_operation("PrepareResources"):
            try:
                await self._prepare_claims(pod, has_sandbox)
            except ClaimError as error:
                raise ClaimError(f"prepare dynamic resources: {error}") from error

    async def _prepare_claims(self, pod: v1.Pod, has_sandbox: bool) -> None:
        extended_claim = resource_claims.extended_claim_name(pod)
        extended_entries: list[v1.PodResourceClaim] = (
            [{"name": _EXTENDED_RESOURCE_ENTRY, "resourceClaimName": extended_claim}]
            if extended_claim
            else []
        )
        for entry in (*(pod_util.spec_of(pod).get("resourceClaims") or ()), *extended_entries):
            prepared_entries = (
                claim.entries.get(meta.uid_of(pod), ())
                for uid, claim in self._claims.items()
                if uid in self._confirmed_claim_uids or (has_sandbox and claim.devices is not None)
            )
            if not any(entry["name"] in names for names in prepared_entries):
                await self._prepare_entry(pod, entry, has_sandbox)

    def _prepared_claims(self) -> Iterator[Claim]:
        return (claim for claim in self._claims.values() if claim.devices is not None)

    async def _prepare_entry(self, pod: v1.Pod, entry: v1.PodResourceClaim, has_sandbox: bool) -> None:
        name = resource_claims.claim_name(pod, entry)
        if name == "":
            return
        if name is None:
            raise ClaimError(f"the ResourceClaim for {entry['name']} is not created yet")
        claim = await self._get_allocated_claim(pod, entry, name)
        uid, drivers = meta.uid_of(claim), tuple(drivers_of(claim))
        for other_uid, other_claim in self._claims.items():
            if (other_claim.namespace, other_claim.name) == (
                meta.namespace_of(pod),
                name,
            ) and uid not in self._claims:
                raise ClaimError(
                    f"old ResourceClaim with same name {name} and different UID {other_uid} still exists "
                    "(previous pod force-deleted?!)"
                )
        async with self._locks.setdefault(uid, asyncio.Lock()):
            claim_state = self._claims.setdefault(uid, Claim(meta.namespace_of(pod), name, asked=()))
            names = claim_state.entries.setdefault(meta.uid_of(pod), [])
            if entry["name"] not in names:
                names.append(entry["name"])
            claim_state.drivers = drivers
            if uid in self._confirmed_claim_uids or (has_sandbox and claim_state.devices is not None):
                self._save_checkpoint()
            else:
                prepared_devices: list[Device] = []
                for driver in drivers:
                    instance = await self._require_driver(driver)
                    if claim_state.asked is not None and driver not in claim_state.asked:
                        claim_state.asked = (*claim_state.asked, driver)
                    self._save_checkpoint()  # whatever happens now, the driver is asked to unprepare it
                    for device in await instance.prepare(claim_state.namespace, name, uid):
                        request_names, ids = tuple(device.request_names), tuple(device.cdi_device_ids)
                        prepared_devices.append(
                            Device(
                                driver,
                                device.pool_name,
                                device.device_name,
                                request_names,
                                ids,
                                device.share_id,
                            )
                        )
                claim_state.devices = tuple(prepared_devices)
                self._save_checkpoint()
                self._confirmed_claim_uids.add(uid)

    async def _get_allocated_claim(self, pod: v1.Pod, entry: v1.PodResourceClaim, name: str) -> meta.Object:
        if self._api is None:
            raise ClaimError("no API server is configured")
        try:
            claim = await self._api.get(RESOURCE_CLAIMS, name, meta.namespace_of(pod))
        except (errors.StatusError, rest.Unavailable) as error:
            raise ClaimError(f"fetch ResourceClaim {name}: {error}") from error
        if problem := resource_claims.ownership_error(pod, entry, claim):
            raise ClaimError(problem)
        if not resource_claims.is_reserved_for(pod, claim):
            raise ClaimError(
                f"pod {meta.name_of(pod)} ({meta.uid_of(pod)}) is not allowed to use ResourceClaim {name} "
                f"({meta.uid_of(claim)})"
            )
        return claim

    async def _require_driver(self, name: str) -> Driver:
        driver = await self._reachable_instance(name)
        if driver is not None:
            return driver
        if name not in self._drivers:
            raise ClaimError(f"DRA driver {name} is not registered")
        sockets = ", ".join(instance.socket for instance in self._drivers[name])
        raise ClaimError(f"DRA driver {name} does not accept connections at {sockets}")

    def _drivers_to_unprepare(self, claim: Claim) -> Sequence[str]:
        """Returns the drivers that may have seen the ResourceClaim. Others must not block pod deletion."""
        if claim.devices is not None:
            return claim.drivers
        return (
            [driver for driver in claim.drivers if driver in self._drivers]
            if claim.asked is None
            else claim.asked
        )

    async def release(self, pod: str) -> None:
        """Unprepares the ResourceClaims whose last user is the pod with this UID.

        Raises: ClaimError.
        """
        if pod in self.pod_uids():
            with metrics.measure_dra_operation("UnprepareResources"):
                await self._unprepare_unused_claims(pod)

    async def _unprepare_unused_claims(self, pod: str) -> None:
        for uid, claim in list(self._claims.items()):
            if pod not in claim.entries:
                continue
            async with self._locks.setdefault(uid, asyncio.Lock()):
                if len(claim.entries) == 1:
                    # Even if a call fails, the ResourceClaim must be prepared again before its next use.
                    self._confirmed_claim_uids.discard(uid)
                    for driver in self._drivers_to_unprepare(claim):
                        await (await self._require_driver(driver)).unprepare(claim.namespace, claim.name, uid)
                    del self._claims[uid], self._locks[uid]
                else:
                    del claim.entries[pod]
                self._save_checkpoint()

    def pod_uids(self) -> set[str]:
        """Returns the UIDs of the pods that hold ResourceClaims."""
        return {uid for claim in self._claims.values() for uid in claim.entries}

    def of_container(self, pod: v1.Pod, name: str) -> Iterator[tuple[Claim, list[Device]]]:
        """Yields a container's ResourceClaims with its devices from each."""
        container = pod_util.find_container(pod, name) or {}
        for claim_ref in (container.get("resources") or {}).get("claims") or ():
            yield from self._devices_for_request(pod, claim_ref["name"], claim_ref.get("request") or "")
        for requests in resource_claims.extended_resource_requests(pod, name).values():
            for request in requests:
                yield from self._devices_for_request(pod, _EXTENDED_RESOURCE_ENTRY, request)

    def _devices_for_request(
        self, pod: v1.Pod, entry: str, request: str
    ) -> Iterator[tuple[Claim, list[Device]]]:
        for claim in self._prepared_claims():
            if entry in claim.entries.get(meta.uid_of(pod), ()):
                yield claim, [device for device in claim.devices or () if device.serves_request(request)]

    def device_health(self, pod: v1.Pod) -> dict[str, list[v1.ResourceStatus]]:
        """Returns the device health for each container's status.

        Source: KEP-4680.
        """
        by_container: dict[str, list[v1.ResourceStatus]] = {}
        for container in pod_util.containers(pod) if resource_claims.pod_claim_entries(pod) else ():
            for claim_ref in (container.get("resources") or {}).get("claims") or ():
                name, request = claim_ref["name"], claim_ref.get("request") or ""
                devices = {
                    _resource_id(device): self._health_of(device)
                    for _, request_devices in self._devices_for_request(pod, name, request)
                    for device in request_devices
                }
                if devices:
                    resource_healths: list[v1.ResourceHealth] = [
                        {"resourceID": id_, **state} for id_, state in devices.items()
                    ]
                    entry: v1.ResourceStatus = {
                        "name": f"claim:{name}{request and '/'}{request}",
                        "resources": resource_healths,
                    }
                    by_container.setdefault(container["name"], []).append(entry)
        return by_container

    def _health_of(self, device: Device) -> v1.ResourceHealth:
        driver_health = self._health_by_driver.get(device.driver)
        return (
            driver_health.device_health(device.pool, device.name)
            if driver_health is not None
            else {"health": "Unknown"}
        )

    def cdi_devices(self, pod: v1.Pod, container: str) -> tuple[str, ...]:
        all_devices = (device for _, devices in self.of_container(pod, container) for device in devices)
        return tuple(dict.fromkeys(name for device in all_devices for name in device.cdi))

    # ---- checkpoint

    def _save_checkpoint(self) -> None:
        """Writes the checkpoint and updates the metrics.

        Raises: ClaimError.
        """
        try:
            atomic_write.write(self._checkpoint_path, msgspec.json.encode(self._claims))
        except OSError as error:
            raise ClaimError(f"cannot checkpoint the prepared ResourceClaims: {error}") from error
        metrics.CLAIMS.clear()
        claims_per_driver = Counter(driver for claim in self._claims.values() for driver in claim.drivers)
        for name, count in {**claims_per_driver, "<any>": len(self._claims)}.items():
            metrics.CLAIMS.labels(name).set(count)
