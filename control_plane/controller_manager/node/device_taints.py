"""Evicts pods whose devices have a ``NoExecute`` taint that their ResourceClaims do not tolerate.

A taint comes from the device's driver or from a DeviceTaintRule, whose status reports the progress.

Source: k8s.io/kubernetes/pkg/controller/devicetainteviction.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from datetime import datetime, timedelta
from typing import Final, NamedTuple

import msgspec

from control_plane.api import device_taints, resource_claims, v1
from control_plane.api.errors import StatusError, is_conflict, is_not_found
from control_plane.api.meta import (
    ObjectKey,
    format_time,
    get_condition,
    is_controlled_by,
    is_deleting,
    key_of,
    metadata,
    name_of,
    namespace_of,
    parse_time,
    uid_of,
)
from control_plane.api.resources import DEVICE_TAINT_RULES, PODS, RESOURCE_CLAIMS, RESOURCE_SLICES
from control_plane.api.tolerations import tolerates_taint
from control_plane.client.controller import Controller
from control_plane.client.informer import Informer
from control_plane.client.rest import STRATEGIC
from control_plane.controller_manager.context import ControllerContext

_IN_PROGRESS: Final = "EvictionInProgress"
#: The minimum time between status updates of a rule.
_STATUS_SECONDS: Final = 10.0
#: A century in seconds. Much longer tolerations would overflow a datetime.
_LONGEST_TOLERATION: Final = 100 * 365 * 86400
_BY_POOL: Final = "device-pool"


class Work(NamedTuple):
    """A work queue key for a pod to check or a DeviceTaintRule to update."""

    is_pod: bool
    key: ObjectKey


class Eviction(msgspec.Struct, frozen=True):
    """The time when a pod must be evicted, and the UIDs of the rules that cause it."""

    at: datetime
    rules: frozenset[str]


def _allocation_results(claim: v1.ResourceClaim) -> list[v1.DeviceRequestAllocationResult]:
    allocation = (claim.get("status") or {}).get("allocation") or {}
    return (allocation.get("devices") or {}).get("results") or []


def _taint_added_time(taint: v1.DeviceTaint, owner: v1.PartialObjectMetadata) -> datetime:
    return parse_time(str(taint.get("timeAdded") or metadata(owner)["creationTimestamp"]))


def _toleration_expiry(
    taint: v1.DeviceTaint, owner: v1.PartialObjectMetadata, tolerations: Iterable[v1.DeviceToleration]
) -> datetime | None:
    """Returns when the toleration of a taint expires, or None for never."""
    limits = [
        item.get("tolerationSeconds")
        for item in tolerations
        if item.get("effect") == "NoExecute" and tolerates_taint(item, taint)
    ]
    if None in limits:
        return None
    seconds = min((max(int(limit), 0) for limit in limits if limit is not None), default=0)
    return _taint_added_time(taint, owner) + timedelta(seconds=min(seconds, _LONGEST_TOLERATION))


def claim_eviction_time(
    claim: v1.ResourceClaim,
    slices: Mapping[str, Iterable[v1.ResourceSlice]],
    rules: Iterable[v1.DeviceTaintRule],
) -> Eviction | None:
    """Returns when a claim's pods must be evicted. ``slices`` holds current slices by ``driver/pool``."""
    deadlines: list[datetime] = []
    rule_uids: set[str] = set()
    for result in _allocation_results(claim):
        driver, pool, name = result["driver"], result["pool"], result["device"]
        taints: list[tuple[v1.DeviceTaint, v1.PartialObjectMetadata, str]] = [
            (taint, slice_, "")
            for slice_ in slices.get(f"{driver}/{pool}", ())
            for device in slice_["spec"].get("devices") or ()
            if device["name"] == name
            for taint in device.get("taints") or ()
        ]
        taints += [
            (rule["spec"]["taint"], rule, uid_of(rule))
            for rule in rules
            if device_taints.rule_selects_device(rule, driver, pool, name)
        ]
        for taint, owner, rule_uid in taints:
            if taint.get("effect") != "NoExecute":
                continue
            end = _toleration_expiry(taint, owner, result.get("tolerations") or ())
            if end is not None:
                deadlines.append(end)
                rule_uids.add(rule_uid)
    return Eviction(min(deadlines), frozenset(rule_uids - {""})) if deadlines else None


def latest_generation_slices(slices: Iterable[v1.ResourceSlice]) -> list[v1.ResourceSlice]:
    """Returns the slices from a pool's latest generation."""
    slice_list = list(slices)
    latest_generation = max(
        (int(slice_["spec"]["pool"].get("generation") or 0) for slice_ in slice_list), default=0
    )
    return [
        slice_
        for slice_ in slice_list
        if int(slice_["spec"]["pool"].get("generation") or 0) == latest_generation
    ]


class Progress(msgspec.Struct, frozen=True):
    """The pod and device counts that a DeviceTaintRule's status reports."""

    pending: int = 0
    namespaces: int = 0
    evicted: int = 0
    published: int = 0
    allocated: int = 0


def eviction_in_progress_condition(rule: v1.DeviceTaintRule, progress: Progress) -> v1.Condition:
    """Builds the EvictionInProgress condition, without a timestamp."""

    def pluralize(count: int, singular: str, plural: str = "") -> str:
        return f"{count} {singular if count == 1 else plural or singular + 's'}"

    effect, status, message = rule["spec"]["taint"]["effect"], "False", []
    namespaces_text = pluralize(progress.namespaces, "namespace", "different namespaces")
    if effect == "NoExecute":
        reason = "Completed" if progress.evicted else "NotStarted"
        if progress.pending:
            status, reason = "True", "PodsPendingEviction"
            verb_form = "needs" if progress.pending == 1 else "need"
            message = [
                f"{pluralize(progress.pending, 'pod')} {verb_form} to be evicted in {namespaces_text}."
            ]
    elif effect == "None":
        reason = "NoEffect"
        message = [
            f"{pluralize(progress.published, 'published device')} selected.",
            f"{pluralize(progress.allocated, 'allocated device')} selected.",
            f"{pluralize(progress.pending, 'pod')} would be evicted "
            f"in {namespaces_text} if the effect was NoExecute.",
            "This information will not be updated again.",
            "Recreate the DeviceTaintRule to trigger an update.",
        ]
    else:
        reason, message = "OtherEffect", ["Eviction only happens for the NoExecute effect."]
    if progress.evicted:
        message.append(f"{pluralize(progress.evicted, 'pod')} evicted since starting the controller.")
    return {
        "type": _IN_PROGRESS,
        "status": status,
        "reason": reason,
        "message": " ".join(message),
        "observedGeneration": int(metadata(rule).get("generation") or 0),
    }


def _allocated_pools(claim: v1.ResourceClaim) -> Iterable[str]:
    return {f"{result['driver']}/{result['pool']}" for result in _allocation_results(claim)}


def _driver_and_pool(slice_: v1.ResourceSlice) -> tuple[str, str]:
    """Driver and pool of a slice."""
    return slice_["spec"]["driver"], slice_["spec"]["pool"]["name"]


class DeviceTaintEvictionController:
    """Evicts pods from tainted devices and updates the status of DeviceTaintRules."""

    def __init__(self, context: ControllerContext) -> None:
        self._client, self._clock = context.client, context.clock
        self._recorder = context.recorder("device-taint-eviction-controller")
        self._controller: Controller[Work] = Controller(
            "device-taint-eviction-controller",
            self.reconcile,
            workers=context.worker_count("concurrent-device-taint-eviction-syncs"),
            clock=context.clock,
        )
        self._pod_informer: Informer[v1.Pod] = context.informers.informer(PODS)
        self._claim_informer: Informer[v1.ResourceClaim] = context.informers.informer(RESOURCE_CLAIMS)
        self._slice_informer: Informer[v1.ResourceSlice] = context.informers.informer(RESOURCE_SLICES)
        self._taint_rule_informer: Informer[v1.DeviceTaintRule] = context.informers.informer(
            DEVICE_TAINT_RULES
        )
        self._claim_informer.add_index(_BY_POOL, _allocated_pools)
        self._slice_informer.add_index(_BY_POOL, lambda slice_: ["/".join(_driver_and_pool(slice_))])
        #: The pods whose eviction is scheduled or has started.
        self._pending_evictions: dict[ObjectKey, str] = {}
        #: The UIDs of evicted pods, whose deletion the cache may not show yet.
        self._evicted_pod_uids: set[str] = set()
        self._eviction_count_by_rule: Counter[str] = Counter()
        self._pod_informer.add_handler(
            on_add=self._on_pod, on_update=self._on_pod_updated, on_delete=self._on_pod_deleted
        )
        self._claim_informer.on_change(self._on_resource_claim)
        self._claim_informer.add_handler(on_update=lambda old, _: self._on_resource_claim(old))
        self._slice_informer.on_change(self._on_resource_slice)
        self._taint_rule_informer.add_handler(
            on_add=self._on_taint_rule,
            on_update=self._on_taint_rule_updated,
            on_delete=self._on_taint_rule_deleted,
        )

    async def run(self) -> None:
        for informer in (
            self._pod_informer,
            self._claim_informer,
            self._slice_informer,
            self._taint_rule_informer,
        ):
            await informer.wait_for_sync()
        await self._controller.run()

    # --- event handlers

    def _on_pod(self, pod: v1.Pod) -> None:
        if any(resource_claims.claim_names(pod)):
            self._controller.enqueue(Work(True, key_of(pod)))

    def _on_pod_updated(self, old: v1.Pod, new: v1.Pod) -> None:
        if old["spec"].get("nodeName") != new["spec"].get("nodeName") or [
            *resource_claims.claim_names(old)
        ] != [*resource_claims.claim_names(new)]:
            self._on_pod(new)

    def _on_pod_deleted(self, pod: v1.Pod) -> None:
        self._pending_evictions.pop(key_of(pod), None)
        self._evicted_pod_uids.discard(uid_of(pod))

    def _on_resource_claim(self, claim: v1.ResourceClaim) -> None:
        for user in resource_claims.claim_consumers(claim):
            if user.get("resource") == "pods":
                self._controller.enqueue(Work(True, ObjectKey(namespace_of(claim), user["name"])))

    def _on_resource_slice(self, slice_: v1.ResourceSlice) -> None:
        for claim in self._claim_informer.lister.by_index(_BY_POOL, "/".join(_driver_and_pool(slice_))):
            self._on_resource_claim(claim)

    def _on_taint_rule(self, rule: v1.DeviceTaintRule) -> None:
        self._controller.enqueue(Work(False, key_of(rule)))
        for claim in self._claims_selected_by_rule(rule):
            self._on_resource_claim(claim)

    def _on_taint_rule_updated(self, old: v1.DeviceTaintRule, new: v1.DeviceTaintRule) -> None:
        if old["spec"] != new["spec"]:
            self._on_taint_rule(old)
            self._on_taint_rule(new)

    def _on_taint_rule_deleted(self, rule: v1.DeviceTaintRule) -> None:
        self._eviction_count_by_rule.pop(uid_of(rule), None)
        self._on_taint_rule(rule)

    def _claims_selected_by_rule(self, rule: v1.DeviceTaintRule) -> Iterator[v1.ResourceClaim]:
        for claim in self._claim_informer.lister.list():
            if any(
                device_taints.rule_selects_device(rule, result["driver"], result["pool"], result["device"])
                for result in _allocation_results(claim)
            ):
                yield claim

    # --- eviction

    async def reconcile(self, work: Work) -> float | None:
        if not work.is_pod:
            rule = self._taint_rule_informer.lister.get_by_key(work.key)
            return await self._update_rule_status(rule) if rule is not None else None
        pod = self._pod_informer.lister.get_by_key(work.key)
        if pod is None or is_deleting(pod) or uid_of(pod) in self._evicted_pod_uids:
            return None
        pod_eviction = self._earliest_pod_eviction(pod, self._taint_rule_informer.lister.list())
        if pod_eviction is None:
            if self._pending_evictions.pop(work.key, None) is not None:
                self._recorder.event(pod, "Normal", "DeviceTaintManagerEviction", "Cancelling deletion")
            return None
        self._schedule_status_updates(pod_eviction)
        self._pending_evictions[work.key] = uid_of(pod)
        remaining_seconds = (pod_eviction.at - self._clock.now()).total_seconds()
        if remaining_seconds > 0:
            return remaining_seconds
        self._recorder.event(pod, "Normal", "DeviceTaintManagerEviction", "Marking for deletion")
        if await self._evict_pod(pod):
            self._eviction_count_by_rule.update(pod_eviction.rules)
            if self._pending_evictions.get(work.key) == uid_of(pod):
                self._evicted_pod_uids.add(uid_of(pod))
        return None

    def _schedule_status_updates(self, pod_eviction: Eviction) -> None:
        for rule in self._taint_rule_informer.lister.list():
            if uid_of(rule) in pod_eviction.rules:
                self._controller.queue.add_after(Work(False, key_of(rule)), _STATUS_SECONDS)

    def _current_pool_slices(self, pool: str) -> list[v1.ResourceSlice]:
        return latest_generation_slices(self._slice_informer.lister.by_index(_BY_POOL, pool))

    def _earliest_pod_eviction(self, pod: v1.Pod, rules: list[v1.DeviceTaintRule]) -> Eviction | None:
        """Returns the earliest eviction over all claims of a scheduled pod."""
        if not (pod.get("spec") or {}).get("nodeName"):
            return None
        candidates = []
        for name, is_generated in resource_claims.iter_claim_references(pod):
            claim = self._claim_informer.lister.get(name, namespace_of(pod))
            if (
                claim is not None
                and resource_claims.is_reserved_for(pod, claim)
                and (not is_generated or is_controlled_by(claim, pod))
            ):
                slices = {pool: self._current_pool_slices(pool) for pool in _allocated_pools(claim)}
                candidates.append(claim_eviction_time(claim, slices, rules))
        evictions = [entry for entry in candidates if entry is not None]
        if not evictions:
            return None
        return Eviction(
            min(entry.at for entry in evictions), frozenset().union(*(entry.rules for entry in evictions))
        )

    async def _evict_pod(self, pod: v1.Pod) -> bool:
        """Evicts the pod. Returns False if it was already deleted or replaced."""
        target: v1.PodCondition = {
            "type": "DisruptionTarget",
            "status": "True",
            "reason": "DeletionByDeviceTaintManager",
            "message": "Device Taint manager: deleting due to NoExecute taint",
            "lastTransitionTime": format_time(self._clock.now()),
        }
        patch = {"metadata": {"uid": uid_of(pod)}, "status": {"conditions": [target]}}
        name, namespace = name_of(pod), namespace_of(pod)
        try:
            await self._client.patch(PODS, name, patch, namespace, patch_type=STRATEGIC, subresource="status")
            await self._client.delete(PODS, name, namespace, uid=uid_of(pod))
        except StatusError as error:
            if is_not_found(error) or is_conflict(error):
                return False
            raise
        return True

    # --- rule status

    def _compute_rule_progress(self, rule: v1.DeviceTaintRule) -> Progress:
        effect = rule["spec"]["taint"]["effect"]
        evicted_count = self._eviction_count_by_rule[uid_of(rule)]
        if effect not in ("NoExecute", "None"):
            return Progress(evicted=evicted_count)
        # A rule with the effect None reports what NoExecute would do.
        simulated_rule: v1.DeviceTaintRule = {
            **rule,
            "spec": {**rule["spec"], "taint": {**rule["spec"]["taint"], "effect": "NoExecute"}},
        }
        pods = {
            ObjectKey(namespace_of(claim), user["name"])
            for claim in self._claims_selected_by_rule(rule)
            for user in resource_claims.claim_consumers(claim)
        }
        pending_namespaces = []
        for key in pods:
            pod = self._pod_informer.lister.get_by_key(key)
            pod_eviction = (
                None
                if pod is None or is_deleting(pod)
                else self._earliest_pod_eviction(pod, [simulated_rule])
            )
            if pod_eviction is not None and uid_of(rule) in pod_eviction.rules:
                pending_namespaces.append(key.namespace)
        published_devices = [
            device
            for driver, pool in {_driver_and_pool(slice_) for slice_ in self._slice_informer.lister.list()}
            for slice_ in self._current_pool_slices(f"{driver}/{pool}")
            for device in slice_["spec"].get("devices") or ()
            if device_taints.rule_selects_device(rule, driver, pool, device["name"])
        ]
        allocated_devices = [
            result
            for claim in self._claim_informer.lister.list()
            for result in _allocation_results(claim)
            if device_taints.rule_selects_device(rule, result["driver"], result["pool"], result["device"])
        ]
        return Progress(
            len(pending_namespaces),
            len(set(pending_namespaces)),
            evicted_count,
            len(published_devices),
            len(allocated_devices),
        )

    async def _update_rule_status(self, rule: v1.DeviceTaintRule) -> float | None:
        existing_condition = get_condition(rule, _IN_PROGRESS)
        now = self._clock.now()
        if existing_condition is not None and existing_condition.get("observedGeneration") == metadata(
            rule
        ).get("generation"):
            elapsed_seconds = (now - parse_time(existing_condition["lastTransitionTime"])).total_seconds()
            if elapsed_seconds < _STATUS_SECONDS:
                return _STATUS_SECONDS - elapsed_seconds
        desired_condition = eviction_in_progress_condition(rule, self._compute_rule_progress(rule))
        if existing_condition is None or {**existing_condition, "lastTransitionTime": None} != {
            **desired_condition,
            "lastTransitionTime": None,
        }:
            conditions = [
                entry
                for entry in (rule.get("status") or {}).get("conditions") or ()
                if entry["type"] != _IN_PROGRESS
            ]
            updated_condition: v1.Condition = {**desired_condition, "lastTransitionTime": format_time(now)}
            updated_rule: v1.DeviceTaintRule = {
                **rule,
                "status": {**(rule.get("status") or {}), "conditions": [*conditions, updated_condition]},
            }
            self._taint_rule_informer.cache_own_write(
                await self._client.update_status(DEVICE_TAINT_RULES, updated_rule)
            )
        return None
