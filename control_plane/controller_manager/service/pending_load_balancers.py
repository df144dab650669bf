"""Explains in an Event why a LoadBalancer Service that no controller has picked up stays pending."""

from control_plane.api import meta
from control_plane.api.meta import Object, ObjectKey
from control_plane.api.resources import SERVICES
from control_plane.client.controller import Controller
from control_plane.controller_manager.context import ControllerContext

#: Seconds that a load balancer has to pick up a Service, and between the Events, which expire.
PATIENCE_SECONDS, REPEAT_SECONDS = 30.0, 1800.0


def pending_reason(service: Object) -> str:
    """Returns the message for a Service, or "". A controller that sets a finalizer reports for itself."""
    spec = service.get("spec") or {}
    has_address = ((service.get("status") or {}).get("loadBalancer") or {}).get("ingress")
    if spec.get("type") != "LoadBalancer" or has_address or service["metadata"].get("finalizers"):
        return ""
    if name := spec.get("loadBalancerClass"):
        return f"No controller has assigned an address for the loadBalancerClass {name}; check that one runs."
    return (
        "No load balancer has assigned an address. If the cluster has one, check its log. Otherwise set "
        "metal_load_balancer.node_addresses or metal_load_balancer.addresses in the inventory."
    )


class PendingLoadBalancerController:
    def __init__(self, context: ControllerContext) -> None:
        self._clock = context.clock
        self._recorder = context.recorder("pending-load-balancer")
        self._due_at: dict[ObjectKey, tuple[str, float]] = {}
        """Each pending Service's UID, and the time of its next Event."""
        self._service_informer = context.informers.informer(SERVICES)
        self._controller: Controller[ObjectKey] = Controller(
            "pending-load-balancer-controller", self.reconcile, workers=1, clock=context.clock
        )
        self._service_informer.on_change(self._on_service)

    def _on_service(self, service: Object) -> None:
        if pending_reason(service) or meta.key_of(service) in self._due_at:
            self._controller.enqueue(meta.key_of(service))

    async def run(self) -> None:
        await self._service_informer.wait_for_sync()
        await self._controller.run()

    async def reconcile(self, key: ObjectKey) -> float | None:
        service, now = self._service_informer.lister.get_by_key(key), self._clock.monotonic()
        uid, due_at = self._due_at.pop(key, ("", now))
        if service is None or not (reason := pending_reason(service)):
            return None
        if uid != meta.uid_of(service):
            due_at = now + PATIENCE_SECONDS
        elif due_at <= now:
            self._recorder.event(service, "Warning", "NoLoadBalancer", reason)
            due_at = now + REPEAT_SECONDS
        self._due_at[key] = meta.uid_of(service), due_at
        return due_at - now
