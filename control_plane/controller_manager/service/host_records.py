"""Records on each Namespace the host names that it owns, so that editing an older object cannot win them."""

import asyncio
import logging
from collections.abc import Callable, Collection, Iterable
from typing import Final

from control_plane.api.errors import StatusError, is_not_found
from control_plane.api.meta import Object, annotations_of, name_of, uid_of
from control_plane.api.resources import INGRESS_CLASSES, INGRESSES, NAMESPACES
from control_plane.client import paused_namespaces
from control_plane.client.controller import Controller
from control_plane.client.gateway_informers import Kinds
from control_plane.client.rest import Client
from control_plane.controller_manager.context import ControllerContext
from control_plane.lib.gateway import host_claims, host_ownership, ingress_classes, limits
from control_plane.lib.gateway.host_ownership import OWNED_HOSTS, RECORDED, HostUse

log = logging.getLogger(__name__)

#: A namespace keeps a host that it no longer uses for this long, so that it can replace an object.
RELEASE_SECONDS: Final = 60.0
_RETRY_SECONDS: Final = 5.0


class HostRecords:
    """``refused`` has the uses of other namespaces' hosts, and ``changed`` is called when that changes."""

    def __init__(self, context: ControllerContext, kinds: Kinds, changed: Callable[[Object], object]) -> None:
        self._client, self._clock = context.client, context.clock
        self._is_balanced = context.options.gateway == "load-balancer"
        self._kinds, self._on_change = kinds, changed
        self._controller: Controller[str] = Controller(
            "gateway-host-records", self.reconcile, workers=1, clock=context.clock
        )
        self._ingresses = context.informers.informer(INGRESSES)
        self._classes = context.informers.informer(INGRESS_CLASSES)
        self._namespaces = context.informers.informer(NAMESPACES)
        for informer in (self._ingresses, self._classes, self._namespaces):
            informer.on_change(self.enqueue)
        self._unused_since: dict[tuple[str, str], float] = {}
        self._has_decided = asyncio.Event()
        self.refused: Collection[HostUse] = frozenset()

    def enqueue(self, _: Object) -> None:
        self._controller.enqueue("sync")

    async def wait_for_decision(self) -> None:
        await self._has_decided.wait()

    async def run(self) -> None:
        for informer in (self._ingresses, self._classes, self._namespaces):
            await informer.wait_for_sync()
        self.enqueue({})
        await self._controller.run()

    async def reconcile(self, _: str) -> float | None:
        classes, namespaces = self._classes.lister.list(), self._namespaces.lister.list()
        is_enabled, decision = ingress_classes.read(classes).exclusive_hosts, host_ownership.Decision()
        if is_enabled:
            ingresses, objects = self._ingresses.lister.list(), self._kinds.objects_by_resource()
            decision = await asyncio.to_thread(
                host_claims.decide, ingresses, classes, objects, namespaces, is_balanced=self._is_balanced
            )
        if decision.refused != self.refused:
            self.refused = decision.refused
            self._on_change({})
        self._has_decided.set()
        owners = host_ownership.read_records(namespaces) if is_enabled else {}
        self._note_unused(owners.items(), decision)
        has_failed = False
        # kube-system comes last, because its mark says that all the others are recorded.
        for namespace in sorted(namespaces, key=lambda item: name_of(item) == "kube-system"):
            name, annotations = name_of(namespace), annotations_of(namespace)
            recorded = [host for host in annotations.get(OWNED_HOSTS, "").split() if owners.get(host) == name]
            desired = {OWNED_HOSTS: self._record(name, recorded, decision.records.get(name, ())) or None}
            if name == "kube-system" and not has_failed:
                desired[RECORDED] = "true" if is_enabled else None
            if any(annotations.get(key) != value for key, value in desired.items()):
                has_failed |= not await self._write(namespace, desired)
        return _RETRY_SECONDS if has_failed or self._unused_since else None

    def _note_unused(self, owners: Iterable[tuple[str, str]], decision: host_ownership.Decision) -> None:
        self._unused_since = {
            (namespace, host): self._unused_since.get((namespace, host), self._clock.monotonic())
            for host, namespace in owners
            if host not in decision.records.get(namespace, ()) and not paused_namespaces.may_hide(namespace)
        }

    def _record(self, namespace: str, recorded: list[str], used: Collection[str]) -> str:
        """Returns the annotation. If it is full, the names that it already has stay."""
        now = self._clock.monotonic()
        kept = [
            host
            for host in recorded
            if now - self._unused_since.get((namespace, host), now) < RELEASE_SECONDS
        ]
        text = " ".join(dict.fromkeys((*kept, *sorted(used))))
        return (
            text
            if len(text) <= limits.OWNED_HOSTS_BYTES
            else text[: limits.OWNED_HOSTS_BYTES].rpartition(" ")[0]
        )

    async def _write(self, namespace: Object, annotations: dict[str, str | None]) -> bool:
        patch = {"metadata": {"uid": uid_of(namespace), "annotations": annotations}}
        try:
            self._namespaces.cache_own_write(await self._client.patch(NAMESPACES, name_of(namespace), patch))
        except StatusError as error:
            if not is_not_found(error):
                log.warning("the hosts of namespace %s are not recorded: %s", name_of(namespace), error)
                return False
        return True


async def remove_records(client: Client) -> None:
    """Removes the annotations from a cluster that no longer has a gateway."""
    patch = {"metadata": {"annotations": dict.fromkeys(host_ownership.ANNOTATIONS)}}
    for namespace in (await client.list(NAMESPACES)).items:
        if not annotations_of(namespace).keys().isdisjoint(host_ownership.ANNOTATIONS):
            await client.patch(NAMESPACES, name_of(namespace), patch)
