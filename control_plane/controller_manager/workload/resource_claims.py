"""Creates ResourceClaims from templates for pods, and releases them when the pods finish.

The scheduler allocates and reserves claims. This controller removes a finished pod's reservation, deallocates
the devices after the last one, and deletes claims that were generated for the pod.

Source: k8s.io/kubernetes/pkg/controller/resourceclaim.
"""

from collections.abc import Iterable
from typing import NamedTuple

from control_plane.api import resource_claims, v1
from control_plane.api.errors import StatusError, is_not_found, not_found
from control_plane.api.meta import (
    GroupVersionKind,
    ObjectKey,
    annotations_of,
    controller_of,
    is_controlled_by,
    is_deleting,
    key_of,
    metadata,
    name_of,
    namespace_of,
    new_controller_reference,
    uid_of,
    with_metadata,
)
from control_plane.api.resource_claims import ENTRY_ANNOTATION, FINALIZER
from control_plane.api.resources import PODS, RESOURCE_CLAIM_TEMPLATES, RESOURCE_CLAIMS
from control_plane.client.controller import Controller
from control_plane.client.informer import Informer
from control_plane.client.rest import STRATEGIC
from control_plane.controller_manager.context import ControllerContext
from control_plane.controller_manager.pods import (
    OWNER_INDEX,
    index_by_controller,
    is_pod_terminated,
    owner_index_key,
)

_POD = GroupVersionKind("", "v1", "Pod")
_BY_CLAIM, _BY_TEMPLATE = "resource-claims", "resource-claim-templates"
#: The maximum length of a generated name before its random suffix.
_MAX_BASE_LENGTH = 57


class WorkItem(NamedTuple):
    """A work queue key for a pod that may need claims, or a claim that may be unused."""

    is_pod: bool
    key: ObjectKey


def _index_by_claim(pod: v1.Pod) -> Iterable[str]:
    return {f"{namespace_of(pod)}/{name}" for name in resource_claims.claim_names(pod)}


def _index_by_template(pod: v1.Pod) -> Iterable[str]:
    names = {entry.get("resourceClaimTemplateName") for entry in resource_claims.pod_claim_entries(pod)}
    return {f"{namespace_of(pod)}/{name}" for name in names if name}


def is_pod_done(pod: v1.Pod) -> bool:
    """Returns whether none of the pod's containers is running or ever will."""
    is_unscheduled = not (pod.get("spec") or {}).get("nodeName")
    return is_pod_terminated(pod) or (is_deleting(pod) and is_unscheduled)


def claim_name_prefix(pod: str, entry: str) -> str:
    """Returns a claim's name prefix, shortening the pod and entry names proportionally if needed."""
    name_prefix = f"{pod}-{entry}-"
    if len(name_prefix) <= _MAX_BASE_LENGTH:
        return name_prefix
    parts = (name_part[: len(name_part) * _MAX_BASE_LENGTH // len(name_prefix)] for name_part in (pod, entry))
    return "-".join(parts)


def claim_from_template(
    pod: v1.Pod, entry: v1.PodResourceClaim, template: v1.ResourceClaimTemplate
) -> v1.ResourceClaim:
    spec = template["spec"]
    template_metadata = spec.get("metadata") or {}
    owner = new_controller_reference(pod, _POD)
    del owner["blockOwnerDeletion"]
    meta: v1.ObjectMeta = {
        "generateName": claim_name_prefix(name_of(pod), entry["name"]),
        "namespace": namespace_of(pod),
        "ownerReferences": [owner],
        "annotations": {**(template_metadata.get("annotations") or {}), ENTRY_ANNOTATION: entry["name"]},
    }
    if template_metadata.get("labels"):
        meta["labels"] = template_metadata["labels"]
    return {
        "apiVersion": RESOURCE_CLAIMS.api_version,
        "kind": RESOURCE_CLAIMS.kind,
        "metadata": meta,
        "spec": spec.get("spec") or {},
    }


class ResourceClaimController:
    """Reconciles pods and their ResourceClaims from one work queue."""

    def __init__(self, context: ControllerContext) -> None:
        self._client = context.client
        self._recorder = context.recorder("resource_claim")
        self._controller: Controller[WorkItem] = Controller(
            "resourceclaim-controller",
            self.reconcile,
            workers=context.worker_count("concurrent-resourceclaim-syncs"),
            clock=context.clock,
        )
        self._pod_informer: Informer[v1.Pod] = context.informers.informer(PODS)
        self._resource_claim_informer: Informer[v1.ResourceClaim] = context.informers.informer(
            RESOURCE_CLAIMS
        )
        self._claim_template_informer: Informer[v1.ResourceClaimTemplate] = context.informers.informer(
            RESOURCE_CLAIM_TEMPLATES
        )
        self._pod_informer.add_index(_BY_CLAIM, _index_by_claim)
        self._pod_informer.add_index(_BY_TEMPLATE, _index_by_template)
        self._resource_claim_informer.add_index(OWNER_INDEX, index_by_controller)
        self._pod_informer.add_handler(
            on_add=self._on_pod_event,
            on_update=lambda _, new: self._on_pod_event(new),
            on_delete=lambda pod: self._on_pod_event(pod, deleted=True),
        )
        self._resource_claim_informer.on_change(self._on_resource_claim_event)
        self._claim_template_informer.on_change(lambda template: self._enqueue_pods(_BY_TEMPLATE, template))

    def _on_pod_event(self, pod: v1.Pod, *, deleted: bool = False) -> None:
        if deleted or is_pod_done(pod):
            for name in resource_claims.claim_names(pod):
                self._controller.enqueue(WorkItem(False, ObjectKey(namespace_of(pod), name)))
        elif resource_claims.pod_claim_entries(pod):
            self._controller.enqueue(WorkItem(True, key_of(pod)))

    def _on_resource_claim_event(self, claim: v1.ResourceClaim) -> None:
        """Enqueues the claim and its pods, so that a deleted claim is recreated."""
        self._controller.enqueue(WorkItem(False, key_of(claim)))
        self._enqueue_pods(_BY_CLAIM, claim)

    def _enqueue_pods(self, index: str, obj: v1.PartialObjectMetadata) -> None:
        for pod in self._pod_informer.lister.by_index(index, str(key_of(obj))):
            self._controller.enqueue(WorkItem(True, key_of(pod)))

    async def run(self) -> None:
        for informer in (self._pod_informer, self._resource_claim_informer, self._claim_template_informer):
            await informer.wait_for_sync()
        await self._controller.run()

    async def reconcile(self, work: WorkItem) -> float | None:
        if work.is_pod:
            pod = self._pod_informer.lister.get_by_key(work.key)
            if pod is not None and not is_deleting(pod) and not is_pod_done(pod):
                await self._ensure_pod_claims(pod)
        else:
            claim = self._resource_claim_informer.lister.get_by_key(work.key)
            if claim is not None:
                await self._release_claim(claim)
        return None

    # --- a pod's claims

    async def _ensure_pod_claims(self, pod: v1.Pod) -> None:
        new_statuses: list[v1.PodResourceClaimStatus] = []
        for entry in pod["spec"].get("resourceClaims") or ():
            try:
                claim = await self._find_or_create_claim(pod, entry)
            except StatusError as error:
                text = f"PodResourceClaim {entry['name']}: {error.message}"
                self._recorder.event(pod, "Warning", "FailedResourceClaimCreation", text)
                raise
            if claim is not None:
                new_statuses.append({"name": entry["name"], "resourceClaimName": name_of(claim)})
        if new_statuses:
            patch = {"metadata": {"uid": uid_of(pod)}, "status": {"resourceClaimStatuses": new_statuses}}
            pod = await self._client.patch(
                PODS, name_of(pod), patch, namespace_of(pod), patch_type=STRATEGIC, subresource="status"
            )
            self._pod_informer.cache_own_write(pod)
        if pod["spec"].get("nodeName"):
            await self._reserve_claims(pod)

    async def _find_or_create_claim(self, pod: v1.Pod, entry: v1.PodResourceClaim) -> v1.ResourceClaim | None:
        """Finds or creates the claim for a template entry that the pod's status does not yet record.

        Raises: StatusError.
        """
        template_name = entry.get("resourceClaimTemplateName")
        recorded_name = resource_claims.claim_name(pod, entry)
        if not template_name or recorded_name == "":
            return None
        if recorded_name and await self._is_claim_owned_by_pod(pod, recorded_name):
            return None
        for claim in self._resource_claim_informer.lister.by_index(OWNER_INDEX, owner_index_key(pod, "Pod")):
            if annotations_of(claim).get(ENTRY_ANNOTATION) == entry["name"] and not is_deleting(claim):
                return claim
        template = self._claim_template_informer.lister.get(template_name, namespace_of(pod))
        if template is None:
            not_found_error = not_found(
                "resourceclaimtemplate", template_name, RESOURCE_CLAIM_TEMPLATES.group
            )
            text = f'resource claim template "{template_name}": {not_found_error.message}'
            raise StatusError(not_found_error.code, not_found_error.reason, text)
        try:
            claim = await self._client.create(RESOURCE_CLAIMS, claim_from_template(pod, entry, template))
        except StatusError as error:
            # Upstream's message has a place for the name, which is not generated yet.
            raise StatusError(error.code, error.reason, f"create ResourceClaim : {error.message}") from error
        # Update the cache now, so that the next sync does not create a duplicate.
        self._resource_claim_informer.cache_own_write(claim)
        return claim

    async def _is_claim_owned_by_pod(self, pod: v1.Pod, name: str) -> bool:
        """Returns whether a claim with this name exists and the pod owns it."""
        claim = self._resource_claim_informer.lister.get(name, namespace_of(pod))
        if claim is None:
            try:
                live_claim: v1.ResourceClaim = await self._client.get(
                    RESOURCE_CLAIMS, name, namespace_of(pod)
                )
            except StatusError as error:
                if is_not_found(error):
                    return False
                raise
            claim = live_claim
        return is_controlled_by(claim, pod)

    async def _reserve_claims(self, pod: v1.Pod) -> None:
        """Reserves allocated claims for a pod that was bound without the scheduler."""
        for entry in resource_claims.pod_claim_entries(pod):
            name = resource_claims.claim_name(pod, entry)
            claim = self._resource_claim_informer.lister.get(name, namespace_of(pod)) if name else None
            if (
                claim is None
                or resource_claims.allocation_of(claim) is None
                or resource_claims.is_reserved_for(pod, claim)
                or resource_claims.ownership_error(pod, entry, claim)
            ):
                continue
            users = [*resource_claims.claim_consumers(claim), resource_claims.consumer_reference(pod)]
            updated_claim = {**claim, "status": {**claim["status"], "reservedFor": users}}
            self._resource_claim_informer.cache_own_write(
                await self._client.update_status(RESOURCE_CLAIMS, updated_claim)
            )

    # --- releasing claims

    async def _release_claim(self, claim: v1.ResourceClaim) -> None:
        users = (claim.get("status") or {}).get("reservedFor") or []
        remaining_consumers = [user for user in users if await self._is_claim_in_use_by(claim, user)]
        # Without the finalizer, something other than the scheduler has allocated the claim.
        has_finalizer = FINALIZER in (metadata(claim).get("finalizers") or ())
        should_deallocate = has_finalizer and not remaining_consumers and (bool(users) or is_deleting(claim))
        if len(remaining_consumers) < len(users) or (
            should_deallocate and resource_claims.allocation_of(claim)
        ):
            status: v1.ResourceClaimStatus = {**claim["status"], "reservedFor": remaining_consumers}
            if should_deallocate:
                # Deallocating frees the devices, and lets the claim's next pod run on another node.
                status.pop("allocation", None)
                status.pop("devices", None)
            claim = await self._client.update_status(RESOURCE_CLAIMS, {**claim, "status": status})
        finalizers = metadata(claim).get("finalizers") or []
        if should_deallocate and FINALIZER in finalizers:
            other_finalizers = [item for item in finalizers if item != FINALIZER]
            claim = await self._client.update(
                RESOURCE_CLAIMS, with_metadata(claim, finalizers=other_finalizers)
            )
        if not remaining_consumers and not is_deleting(claim) and self._has_finished_owner(claim):
            await self._client.delete(RESOURCE_CLAIMS, name_of(claim), namespace_of(claim), uid=uid_of(claim))

    async def _is_claim_in_use_by(
        self, claim: v1.ResourceClaim, user: v1.ResourceClaimConsumerReference
    ) -> bool:
        """Returns whether a consumer still needs the claim. Consumers other than pods always do."""
        if user.get("apiGroup") or user.get("resource") != "pods":
            return True
        pod = self._pod_informer.lister.get(user["name"], namespace_of(claim))
        if pod is None:
            # The scheduler may have reserved it for a pod that is not in the cache yet.
            try:
                live_pod: v1.Pod = await self._client.get(PODS, user["name"], namespace_of(claim))
            except StatusError as error:
                if is_not_found(error):
                    return False
                raise
            pod = live_pod
        return uid_of(pod) == user["uid"] and not is_pod_done(pod)

    def _has_finished_owner(self, claim: v1.ResourceClaim) -> bool:
        """Returns whether the owning pod has finished. The garbage collector handles deleted pods."""
        owner = controller_of(claim)
        if owner is None or (owner["apiVersion"], owner["kind"]) != ("v1", "Pod"):
            return False
        pod = self._pod_informer.lister.get(owner["name"], namespace_of(claim))
        return pod is not None and (uid_of(pod) != owner["uid"] or is_pod_done(pod))
