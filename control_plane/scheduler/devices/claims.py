"""The DynamicResources plugin: filters and scores nodes by a pod's ResourceClaims.

Source: k8s.io/kubernetes/pkg/scheduler/framework/plugins/dynamicresources.
"""

import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from datetime import UTC, datetime, timedelta

import msgspec
import numpy as np

from control_plane.api import resource_claims, v1
from control_plane.api.meta import (
    Object,
    annotations_of,
    get_condition,
    is_condition_true,
    is_deleting,
    key_of,
    name_of,
    parse_time,
    uid_of,
)
from control_plane.scheduler import node_matching
from control_plane.scheduler.devices import device_requests, extended
from control_plane.scheduler.devices.allocated_devices import AllocatedDevices
from control_plane.scheduler.devices.allocator import (
    CANNOT_ALLOCATE,
    AllocationFailed,
    AllocationSearch,
    Deadline,
    InvalidRequest,
)
from control_plane.scheduler.devices.device_requests import FatalReason
from control_plane.scheduler.devices.slices import Slices
from control_plane.scheduler.node_table import Ints, Mask, NodeTable
from control_plane.scheduler.plugin_arguments import DynamicResourcesArgs
from control_plane.scheduler.pod_info import PodInfo

PLUGIN = "DynamicResources"
CLAIM_NOT_AVAILABLE = "resourceclaim not available on the node"
#: The previous attempt left a ResourceClaim behind, which must be deleted before the next one.
STALE_EXTENDED_CLAIM = "cannot schedule extended resource claim"
#: The maximum number of pods that a ResourceClaim can be reserved for.
_MAX_USERS = 256


class DevicePlan(msgspec.Struct, frozen=True):
    """The ResourceClaims to reserve for a pod, each with a new allocation if it needs one.

    If ``mappings`` is set, the last claim is for extended resources and must be created first. The mappings
    are written to the pod's status. The other pods of the PodGroup ``group`` may share the new allocations.
    """

    claims: tuple[tuple[Object, Object | None], ...]
    mappings: tuple[v1.ContainerExtendedResourceRequest, ...] = ()
    group: str = ""

    @property
    def has_binding_conditions(self) -> bool:
        allocations = (new or resource_claims.allocation_of(claim) or {} for claim, new in self.claims)
        return any(
            result.get("bindingConditions")
            for allocation in allocations
            for result in (allocation.get("devices") or {}).get("results") or ()
        )


def _lookup_no_object(name: str, namespace: str = "") -> Object | None:
    return None


def _list_no_claims(pod_uid: str) -> list[Object]:
    return []


def _now() -> datetime:
    return datetime.now(UTC)


class Devices:
    """The scheduler's view of ResourceClaims, DeviceClasses and devices.

    The lookup functions find nothing by default. ``left_over`` takes a pod's UID and returns the claims that
    were created for its extended resources.
    """

    def __init__(
        self,
        *,
        claim: Callable[[str, str], Object | None] = _lookup_no_object,
        device_class: Callable[[str], Object | None] = _lookup_no_object,
        classes: Callable[[], Iterable[Object]] = tuple,
        left_over: Callable[[str], list[Object]] = _list_no_claims,
        slices: Slices | None = None,
        now: Callable[[], datetime] = _now,
        timer: Callable[[], float] = time.perf_counter,
    ) -> None:
        self._get_claim, self._get_device_class, self._now, self._timer = claim, device_class, now, timer
        self._list_device_classes, self._list_stale_claims = classes, left_over
        self._class_by_resource: dict[str, Object] | None = None
        self.slices = slices or Slices()
        self.allocated_devices = AllocatedDevices()
        #: UIDs of the claims whose allocation is decided but not yet written.
        self.in_flight_allocations: set[str] = set()
        #: For those of them that the pods of a PodGroup share: its name and the allocation.
        self.in_flight_group_allocations: dict[str, tuple[str, Object]] = {}

    def on_device_classes_changed(self) -> None:
        self._class_by_resource = None

    def dra_extended_resources(self, info: PodInfo) -> dict[str, Object]:
        """Returns the pod's extended resources that a DeviceClass can provide, each with its class."""
        if not info.extended:
            return {}
        if self._class_by_resource is None:
            self._class_by_resource = extended.device_classes_by_resource(self._list_device_classes())
        return {
            name: self._class_by_resource[name] for name in info.extended if name in self._class_by_resource
        }

    def extended_resource_usage(
        self, resource: str, device_class: Object, table: NodeTable
    ) -> tuple[Ints, Ints]:
        """Returns each node's total and used amount of an extended resource.

        Where no device plugin offers it, these are the numbers of devices in ``device_class``.
        """
        zeros = np.zeros(len(table.live_rows_mask), dtype=np.int64)
        total, used_amounts = (
            table.allocatable.get(resource, zeros).copy(),
            table.requested_resources.get(resource, zeros).copy(),
        )
        selectors = [item["cel"]["expression"] for item in device_class["spec"].get("selectors") or ()]
        for row in table.row_by_node_name.values():
            if not total[row]:
                devices = [
                    device.id
                    for pool_devices in self.slices.devices_for_node(
                        table.nodes[row] or {}, table.static_fields_version
                    )
                    for device in pool_devices.devices
                    if all(device.matches_selector(selector) is True for selector in selectors)
                ]
                total[row], used_amounts[row] = (
                    len(devices),
                    sum(map(self.allocated_devices.is_used, devices)),
                )
        return total, used_amounts

    def _group_allocation(self, info: PodInfo, claim: Object) -> Object | None:
        """Returns the unwritten allocation that the claim got for another pod of the pod's PodGroup."""
        group, allocation = self.in_flight_group_allocations.get(uid_of(claim), ("", None))
        return allocation if group == info.group and resource_claims.allocation_of(claim) is None else None

    def _effective_allocation(self, info: PodInfo, claim: Object) -> Object | None:
        return self._group_allocation(info, claim) or resource_claims.allocation_of(claim)

    def claims_of(self, info: PodInfo) -> Iterator[Object]:
        """Yields the existing ResourceClaims that the pod references explicitly."""
        for name in resource_claims.claim_names(info.pod):
            claim = self._get_claim(name, info.namespace)
            if claim is not None and resource_claims.EXTENDED_ANNOTATION not in annotations_of(claim):
                yield claim

    def unschedulable_reason(self, info: PodInfo) -> str:
        """Returns why the pod cannot run on any node, or an empty string."""
        for entry in info.resource_claims:
            name = resource_claims.claim_name(info.pod, entry)
            if name is None:
                return f'pod "{info.namespace}/{info.name}": ResourceClaim not created yet'
            if not name:
                continue
            claim = self._get_claim(name, info.namespace)
            if claim is None:
                return f'resourceclaim "{name}" not found'
            if is_deleting(claim):
                return f'resourceclaim "{name}" is being deleted'
            ownership_error = resource_claims.ownership_error(info.pod, entry, claim)
            if ownership_error:
                return ownership_error
            if (
                uid_of(claim) in self.in_flight_allocations
                and self._effective_allocation(info, claim) is None
            ):
                return f"resource claim {key_of(claim)} is in the process of being allocated"
            users = resource_claims.claim_consumers(claim)
            if len(users) >= _MAX_USERS and not resource_claims.is_reserved_for(info.pod, claim):
                return "resourceclaim in use"
        to_allocate = device_requests.read(self._unallocated_claims(info), self._get_device_class)
        return (
            to_allocate if isinstance(to_allocate, str) and not isinstance(to_allocate, FatalReason) else ""
        )

    def _unallocated_claims(self, info: PodInfo) -> list[Object]:
        by_uid = {uid_of(claim): claim for claim in self.claims_of(info)}
        return [claim for claim in by_uid.values() if self._effective_allocation(info, claim) is None]

    def rejected_nodes_by_reason(
        self, info: PodInfo, table: NodeTable, args: DynamicResourcesArgs
    ) -> dict[str, Mask]:
        """Returns the nodes on which the pod's claims are unavailable or unallocatable, by reason."""
        extended_resources = self.dra_extended_resources(info)
        if not info.resource_claims and not extended_resources:
            return {}
        unavailable_mask = np.zeros(len(table.live_rows_mask), dtype=np.bool_)
        reasons: dict[str, Mask] = {CLAIM_NOT_AVAILABLE: unavailable_mask}
        if self.unschedulable_reason(info):
            return {CANNOT_ALLOCATE: ~unavailable_mask}
        if extended_resources and self._list_stale_claims(info.uid):
            return {STALE_EXTENDED_CLAIM: ~unavailable_mask}
        for claim in self.claims_of(info):
            if (allocation := self._effective_allocation(info, claim)) is not None:
                unavailable_mask |= self._unavailable_nodes(claim, allocation, table, args)
        requests_cache: dict[frozenset[str], device_requests.ClaimRequests | str] = {}
        deadline = Deadline(self._timer, args.filter_timeout_seconds)
        for row in table.row_by_node_name.values():
            if unavailable_mask[row]:
                continue
            dra_resources = frozenset(
                name for name in extended_resources if has_no_device_plugin(table, name, row)
            )
            if dra_resources not in requests_cache:
                requests_cache[dra_resources] = self._requests_to_allocate(
                    info, {name: extended_resources[name] for name in dra_resources}
                )[0]
            to_allocate = requests_cache[dra_resources]
            try:
                if isinstance(to_allocate, FatalReason):
                    raise InvalidRequest(to_allocate)
                if isinstance(to_allocate, str) or not to_allocate.requests:
                    continue
                self._run_allocator(to_allocate, table, row, deadline)
            except AllocationFailed as failure:
                reason = FatalReason(failure) if isinstance(failure, InvalidRequest) else str(failure)
                if reason not in reasons:
                    reasons[reason] = np.zeros(len(table.live_rows_mask), dtype=np.bool_)
                reasons[reason][row] = True
        return reasons

    def _requests_to_allocate(
        self, info: PodInfo, dra_resources: Mapping[str, Object]
    ) -> tuple[device_requests.ClaimRequests | str, Object | None, list[v1.ContainerExtendedResourceRequest]]:
        """Returns the requests to allocate, plus a new claim and its mappings for ``dra_resources``."""
        claims = self._unallocated_claims(info)
        if not dra_resources:
            return device_requests.read(claims, self._get_device_class), None, []
        requests, mappings = extended.build_extended_requests(info.pod, dra_resources)
        new_claim = extended.build_claim(info.pod, requests)
        return device_requests.read([*claims, new_claim], self._get_device_class), new_claim, mappings

    def _run_allocator(
        self, to_allocate: device_requests.ClaimRequests, table: NodeTable, row: int, deadline: Deadline
    ) -> AllocationSearch:
        """Runs the allocator on one node.

        Raises: AllocationFailed.
        """
        parts = self.slices.devices_for_node(table.nodes[row] or {}, table.static_fields_version)
        if not parts and to_allocate.requests:
            raise AllocationFailed(CANNOT_ALLOCATE)
        allocation_search = AllocationSearch(to_allocate, parts, self.allocated_devices, deadline)
        allocation_search.run()
        return allocation_search

    def plan_allocations(
        self, info: PodInfo, table: NodeTable, row: int, args: DynamicResourcesArgs
    ) -> DevicePlan:
        """Computes the allocations for a node that has passed the filter.

        Raises: AllocationFailed if the search times out.
        """
        dra_resources = {
            name: device_class
            for name, device_class in self.dra_extended_resources(info).items()
            if has_no_device_plugin(table, name, row)
        }
        to_allocate, new_claims, mappings = self._requests_to_allocate(info, dra_resources)
        if isinstance(to_allocate, str):
            raise AllocationFailed(to_allocate)
        allocation_search = self._run_allocator(
            to_allocate, table, row, Deadline(self._timer, args.filter_timeout_seconds)
        )
        allocations = {
            uid_of(claim): device_requests.build_allocation(claim, chosen_devices, table.node_names[row])
            for claim, chosen_devices in zip(
                to_allocate.claims, allocation_search.chosen_devices, strict=True
            )
        }
        claims = {
            uid_of(claim): claim for claim in (*self.claims_of(info), *([new_claims] if new_claims else []))
        }
        return DevicePlan(
            tuple(
                (claim, allocations.get(uid) or self._group_allocation(info, claim))
                for uid, claim in claims.items()
                if not resource_claims.is_reserved_for(info.pod, claim)
            ),
            tuple(mappings),
            info.group,
        )

    def score_nodes(
        self, info: PodInfo, table: NodeTable, feasible: Mask, args: DynamicResourcesArgs
    ) -> Ints:
        """Scores each node by the ``firstAvailable`` alternatives that the pod would get there.

        All scores are zero if there are no alternatives. A node whose search times out gains no points.
        """
        scores = np.zeros(len(table.live_rows_mask), dtype=np.int64)
        claims = list(self.claims_of(info)) if info.resource_claims else []
        if not any(device_requests.has_alternatives(claim) for claim in claims):
            return scores
        to_allocate = self._requests_to_allocate(info, {})[0]
        if isinstance(to_allocate, str):
            return scores
        for claim in claims:
            results = (resource_claims.allocation_of(claim) or {}).get("devices", {}).get("results", ())
            scores += device_requests.alternatives_score(claim, {result["request"] for result in results})
        deadline = Deadline(self._timer, args.filter_timeout_seconds)
        for row in np.flatnonzero(feasible) if to_allocate.requests else ():
            try:
                devices_per_claim = self._run_allocator(to_allocate, table, int(row), deadline).chosen_devices
            except AllocationFailed:
                continue
            for claim, chosen_devices in zip(to_allocate.claims, devices_per_claim, strict=True):
                scores[row] += device_requests.alternatives_score(
                    claim, {chosen_device.wish.name for chosen_device in chosen_devices}
                )
        return scores

    # --- allocated claims

    def _unavailable_nodes(
        self, claim: Object, allocation: Object, table: NodeTable, args: DynamicResourcesArgs
    ) -> Mask:
        selector = allocation.get("nodeSelector")
        available_mask = np.full(len(table.live_rows_mask), selector is None, dtype=np.bool_)
        for term in (selector or {}).get("nodeSelectorTerms") or ():
            available_mask |= node_matching.selector_term_mask(term, table)
        state = check_binding_conditions(claim)
        allocated_at = allocation.get("allocationTimestamp")
        if state is None and allocated_at:
            timed_out = self._now() - parse_time(allocated_at) > timedelta(
                seconds=args.binding_timeout_seconds
            )
            state = "device binding timeout" if timed_out else None
        return available_mask | True if state else ~available_mask

    def find_claim_to_deallocate(
        self, info: PodInfo, table: NodeTable, args: DynamicResourcesArgs
    ) -> Object | None:
        """Returns an allocated claim that keeps the pod off some nodes and has no other consumer."""
        for claim in self.claims_of(info):
            users = [user for user in resource_claims.claim_consumers(claim) if user.get("uid") != info.uid]
            if (
                not users
                and (allocation := resource_claims.allocation_of(claim)) is not None
                and (self._unavailable_nodes(claim, allocation, table, args) & table.live_rows_mask).any()
            ):
                return claim
        return None


def has_no_device_plugin(table: NodeTable, resource: str, row: int) -> bool:
    """Returns whether no device plugin offers the resource on the node."""
    column = table.allocatable.get(resource)
    return column is None or not column[row]


def check_binding_conditions(claim: Object) -> str | None:
    """Checks the binding conditions of a claim's devices.

    Returns an empty string if all are ready, None while some are pending, or a message if one has failed.
    """
    status = claim.get("status") or {}
    by_device = {_device_key(item): {"status": item} for item in status.get("devices") or ()}
    for result in ((status.get("allocation") or {}).get("devices") or {}).get("results") or ():
        if not result.get("bindingConditions"):
            continue
        device = by_device.get(_device_key(result), {})
        for name in result.get("bindingFailureConditions") or ():
            failure_condition = get_condition(device, name) or {}
            if failure_condition.get("status") == "True":
                detail = (
                    f"reason={failure_condition.get('reason')}, message={failure_condition.get('message')!r}"
                )
                return f"claim {name_of(claim)} binding failed: {detail}"
        if not all(is_condition_true(device, name) for name in result["bindingConditions"]):
            return None
    return ""


def _device_key(entry: Object) -> tuple[object, ...]:
    return tuple(entry.get(field) or "" for field in ("driver", "pool", "device", "shareID"))
