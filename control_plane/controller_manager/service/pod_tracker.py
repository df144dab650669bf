"""Tracks the pods of each Service for the EndpointSlice and Endpoints controllers.

Each controller derives a member from each selected pod. Members are kept, so a pod change recomputes one
member instead of all. A change to the Service recomputes all of them.

Source: k8s.io/endpointslice/util/controller_utils.go.
"""

import abc
from collections.abc import Collection
from dataclasses import dataclass, field

from control_plane.api import v1
from control_plane.api.meta import (
    ObjectKey,
    is_deleting,
    key_of,
    labels_of,
    name_of,
    namespace_of,
    uid_of,
)
from control_plane.api.resources import PODS, SERVICES
from control_plane.client.controller import Controller
from control_plane.client.informer import Informer
from control_plane.controller_manager.context import ControllerContext
from control_plane.controller_manager.pods import is_pod_ready
from control_plane.controller_manager.service.trigger_times import TriggerTimes


@dataclass
class _Membership[Member]:
    """The members of one version of a Service by pod name, and the pods that have changed since."""

    service: v1.Service
    members: dict[str, Member] = field(default_factory=dict)
    changed: set[str] = field(default_factory=set)


class ServiceController[Member](abc.ABC):
    """Base class for controllers that reconcile a Service whenever its selected pods change."""

    source = ""
    #: The flag that sets the number of workers.
    workers = ""

    def __init__(self, context: ControllerContext, batch_period: float) -> None:
        """Creates the controller. Pod changes are batched for ``batch_period`` seconds."""
        self._batch_period_seconds = batch_period
        self._client = context.client
        self._clock = context.clock
        self._recorder = context.recorder(self.source)
        self._controller: Controller[ObjectKey] = Controller(
            self.source, self.reconcile, workers=context.worker_count(self.workers), clock=context.clock
        )
        self._trigger_time_tracker = TriggerTimes()
        self._memberships: dict[ObjectKey, _Membership[Member]] = {}
        self._service_informer: Informer[v1.Service] = context.informers.informer(SERVICES)
        self._pod_informer: Informer[v1.Pod] = context.informers.informer(PODS)
        self._service_informer.on_change(lambda service: self._controller.enqueue(key_of(service)))
        self._pod_informer.add_handler(
            on_add=self._on_pod, on_update=self._on_pod_updated, on_delete=self._on_pod
        )

    def _on_pod(self, pod: v1.Pod) -> None:
        labels = labels_of(pod).items()
        for service in self._service_informer.lister.list(namespace_of(pod)):
            selector = service["spec"].get("selector")
            if selector and selector.items() <= labels:
                key = key_of(service)
                if membership := self._memberships.get(key):
                    membership.changed.add(name_of(pod))
                self._controller.queue.add_after(key, self._batch_period_seconds)

    def _on_pod_updated(self, old: v1.Pod, new: v1.Pod) -> None:
        if not _has_pod_endpoint_changed(old, new):
            return
        self._on_pod(new)
        if labels_of(old) != labels_of(new):
            self._on_pod(old)

    def _members_and_trigger_time(
        self, key: ObjectKey, service: v1.Service
    ) -> tuple[Collection[Member], str]:
        """Returns the Service's current members, and the trigger time of the changes since the last call."""
        selector = service["spec"]["selector"].items()
        membership = self._memberships.pop(key, None)
        if membership is None or membership.service is not service:
            membership, changed_pods, pods = (
                _Membership(service),
                None,
                self._pod_informer.lister.list(key.namespace),
            )
        else:
            changed_pods, membership.changed = sorted(membership.changed), set()
            pods = [
                pod for name in changed_pods if (pod := self._pod_informer.lister.get(name, key.namespace))
            ]
            for name in changed_pods:
                membership.members.pop(name, None)
        selected_pods = [pod for pod in pods if selector <= labels_of(pod).items()]
        for pod in selected_pods:
            if (member := self._build_member(service, pod)) is not None:
                membership.members[name_of(pod)] = member
        self._memberships[key] = membership
        return membership.members.values(), self._trigger_time_tracker.compute_trigger_time(
            key, service, selected_pods, changed_pods
        )

    def _forget_service(self, key: ObjectKey) -> None:
        self._trigger_time_tracker.forget(key)
        self._memberships.pop(key, None)

    @abc.abstractmethod
    def _build_member(self, service: v1.Service, pod: v1.Pod) -> Member | None:
        """Derives a member. Call ``_on_pod`` when anything else that it depends on changes."""

    @abc.abstractmethod
    async def reconcile(self, key: ObjectKey) -> float | None: ...


def _has_pod_endpoint_changed(old: v1.Pod, new: v1.Pod) -> bool:
    """Whether the change can matter to endpoints."""
    return (
        uid_of(old) != uid_of(new)
        or is_pod_ready(old) != is_pod_ready(new)
        or is_deleting(old) != is_deleting(new)
        or labels_of(old) != labels_of(new)
        or (old.get("status") or {}).get("podIPs") != (new.get("status") or {}).get("podIPs")
        or (old.get("status") or {}).get("podIP") != (new.get("status") or {}).get("podIP")
        or (old.get("status") or {}).get("phase") != (new.get("status") or {}).get("phase")
        or (old.get("spec") or {}).get("nodeName") != (new.get("spec") or {}).get("nodeName")
    )
