"""The eviction subresource, which deletes a pod if its PodDisruptionBudget allows it.

Source: kubernetes pkg/registry/core/pod/storage/eviction.go.
"""

import msgspec

from control_plane.api import errors, meta, selectors
from control_plane.api.errors import StatusError
from control_plane.api.meta import GroupVersionKind, Object
from control_plane.apiserver.registry import deletion
from control_plane.apiserver.registry.generic import GenericRegistry
from control_plane.apiserver.registry.interface import DeleteOptions, Reply, Validating
from control_plane.apiserver.registry.subresources.base import SUCCESS, BaseRegistry, no_validation
from control_plane.apiserver.request import RequestContext
from control_plane.apiserver.storage.interface import Entry, NotFound

EVICTION = GroupVersionKind("policy", "v1", "Eviction")
_EVICTION_CONDITION = {
    "type": "DisruptionTarget",
    "status": "True",
    "lastProbeTime": None,
    "reason": "EvictionByEvictionAPI",
    "message": "Eviction API: evicting",
}
_MAX_DISRUPTED_PODS = 2000
_RETRIES = 20


# ---- eviction


def _too_many_requests_error(pdb_name: str, message: str, retry_after: int) -> StatusError:
    error = errors.too_many_requests("Cannot evict pod as it would violate the pod's disruption budget.")
    details: Object = {"causes": [{"reason": "DisruptionBudget", "message": message}]}
    if retry_after:
        details["retryAfterSeconds"] = retry_after
    headers = {"Retry-After": str(retry_after)} if retry_after else {}
    return StatusError(429, "TooManyRequests", error.message, details, headers)


def _pdb_still_processing_error(pdb_name: str) -> StatusError:
    return _too_many_requests_error(
        pdb_name, f"The disruption budget {pdb_name} is still being processed by the server.", 10
    )


def _disruption_denied_reason(status: Object) -> str:
    """Explains why a PDB allows no disruption. Its counts mean nothing after a failed sync."""
    blocked_text = "does not allow evicting pods currently"
    reason = detail = ""
    for condition in status.get("conditions") or ():
        if (condition.get("type"), condition.get("status")) == ("DisruptionAllowed", "False"):
            reason, detail = condition.get("reason") or "", condition.get("message") or ""
    if detail and reason == "SyncFailed":
        return f"{blocked_text} because it failed sync: {detail}"
    desired_healthy, current_healthy = status.get("desiredHealthy") or 0, status.get("currentHealthy") or 0
    if current_healthy <= desired_healthy:
        return f"needs {desired_healthy} healthy pods and has {current_healthy} currently"
    return f"{blocked_text} ({reason}): {detail}" if detail else blocked_text


def decrement_disruptions_allowed(pdb: Object, pod_name: str, now: str) -> Object:
    """Returns the PDB with one fewer allowed disruption.

    Raises: StatusError when it has none left.
    """
    name, status = meta.name_of(pdb), pdb.get("status") or {}
    generation = (pdb.get("metadata") or {}).get("generation") or 0
    if (status.get("observedGeneration") or 0) < generation:
        raise _pdb_still_processing_error(name)
    disruptions_allowed = status.get("disruptionsAllowed") or 0
    disrupted_pods = status.get("disruptedPods") or {}
    if disruptions_allowed < 0:
        raise errors.forbidden("poddisruptionbudget", name, "pdb disruptions allowed is negative", "policy")
    if len(disrupted_pods) > _MAX_DISRUPTED_PODS:
        text = "DisruptedPods map too big - too many evictions not confirmed by PDB controller"
        raise errors.forbidden("poddisruptionbudget", name, text, "policy")
    if disruptions_allowed == 0:
        raise _too_many_requests_error(
            name, f"The disruption budget {name} {_disruption_denied_reason(status)}", 0
        )
    new_status = {
        **status,
        "disruptionsAllowed": disruptions_allowed - 1,
        "disruptedPods": {**disrupted_pods, pod_name: now},
    }
    if disruptions_allowed == 1:
        condition = {
            "type": "DisruptionAllowed",
            "status": "False",
            "reason": "InsufficientPods",
            "message": "",
            "observedGeneration": generation,
        }
        timestamp = meta.parse_time(now)
        new_status["conditions"] = meta.set_condition(status.get("conditions") or (), condition, timestamp)
    return {**pdb, "status": new_status}


def _check_delete_options(name: str, options: Object) -> None:
    """Rejects the delete options that an Eviction cannot have.

    Raises: StatusError 422.
    """
    unsafe_option = "ignoreStoreReadErrorWithClusterBreakingPotential"
    if options.get(unsafe_option):
        text = "can not be set for pod eviction, try after removing the option"
        raise errors.invalid(
            "Eviction", name, [errors.field_invalid(f"deleteOptions.{unsafe_option}", True, text)], "policy"
        )
    if set(options.get("dryRun") or ()) - {"All"}:
        problem = errors.field_not_supported("dryRun", options["dryRun"], ("All",))
        raise errors.invalid("DeleteOptions", "", [problem], "meta.k8s.io")


def _parse_delete_options(options: Object | None) -> tuple[DeleteOptions, bool]:
    """Delete options inside an eviction, and whether they ask for a dry run."""
    options = options or {}
    preconditions = options.get("preconditions") or {}
    delete_options = DeleteOptions(
        grace_period_seconds=options.get("gracePeriodSeconds"),
        propagation_policy=options.get("propagationPolicy") or "",
        orphan_dependents=options.get("orphanDependents"),
        precondition_uid=preconditions.get("uid") or "",
        precondition_resource_version=preconditions.get("resourceVersion") or "",
    )
    return delete_options, "All" in (options.get("dryRun") or ())


def _check_preconditions(entry: Entry, options: DeleteOptions) -> None:
    """Rejects the eviction of another pod or version, before the PDB is charged for it.

    Raises: StatusError 409.
    """
    for field, expected_value, actual_value, cause in (
        ("UID", options.precondition_uid, meta.uid_of(entry.decode()), "deleted and then recreated"),
        ("ResourceVersion", options.precondition_resource_version, str(entry.revision), "modified"),
    ):
        if expected_value and expected_value != actual_value:
            detail = (
                f"the {field} in the precondition ({expected_value}) does not match the {field} in record "
                f"({actual_value}). The object might have been {cause}"
            )
            raise errors.conflict("Pod", entry.name, detail)


class EvictionRegistry(BaseRegistry):
    """Deletes a pod if its PodDisruptionBudget allows it."""

    verbs = frozenset(("create",))

    def __init__(self, main: GenericRegistry, pdbs: GenericRegistry) -> None:
        super().__init__(EVICTION, "pods/eviction")
        self._pod_registry = main
        self._pdb_registry = pdbs

    async def create(
        self, context: RequestContext, namespace: str, name: str, obj: Object, validating: Validating
    ) -> Reply:
        if meta.name_of(obj) not in ("", name):
            raise errors.bad_request("name in URL does not match name in Eviction object")
        _check_delete_options(name, obj.get("deleteOptions") or {})
        await validating(obj, None)
        options, dry_run = _parse_delete_options(obj.get("deleteOptions"))
        if problem := deletion.delete_options_error(options):
            raise problem  # Before the PDB is charged and the pod is marked.
        context.dry_run = context.dry_run or dry_run
        has_version_precondition = bool(options.precondition_resource_version)
        for attempt in range(_RETRIES):
            entry = await self._pod_registry.store.get(self._pod_registry.prefix, namespace, name)
            if entry is None:
                raise self._pod_registry.not_found_error(name)
            _check_preconditions(entry, options)
            try:
                await self._evict(context, entry, options)
                return {**SUCCESS, "code": 201}
            except StatusError as error:
                if not errors.is_conflict(error) or has_version_precondition or attempt == _RETRIES - 1:
                    raise
        raise AssertionError("unreachable")

    async def _evict(self, context: RequestContext, entry: Entry, options: DeleteOptions) -> None:
        pod = entry.decode()
        phase = (pod.get("status") or {}).get("phase")
        is_deleting = meta.is_deleting(pod)
        revision = str(entry.revision)
        if phase in ("Succeeded", "Failed", "Pending") or is_deleting:
            # A pending pod could become ready meanwhile. Finished and terminating pods cannot.
            needs_precondition = phase == "Pending" and not is_deleting
            await self._delete_pod(context, entry, options, revision if needs_precondition else "")
            return
        pdb = self._find_pdb(pod)
        if pdb is None:
            await self._delete_pod(context, entry, options, "")
            return
        status = pdb.get("status") or {}
        has_enough_healthy = (status.get("currentHealthy") or 0) >= (status.get("desiredHealthy") or 0) > 0
        always_allow = (pdb.get("spec") or {}).get("unhealthyPodEvictionPolicy") == "AlwaysAllow"
        if not meta.is_condition_true(pod, "Ready") and (has_enough_healthy or always_allow):
            await self._delete_unready_pod(context, entry, options, meta.name_of(pdb))
            return
        await self._consume_disruption(context, pdb, meta.name_of(pod))
        await self._delete_pod(context, entry, options, "")

    async def _delete_unready_pod(
        self, context: RequestContext, entry: Entry, options: DeleteOptions, pdb_name: str
    ) -> None:
        try:
            await self._delete_pod(context, entry, options, str(entry.revision))
        except StatusError as error:
            if errors.is_conflict(error) and not options.precondition_resource_version:
                raise _pdb_still_processing_error(pdb_name) from error
            raise

    async def _delete_pod(
        self, context: RequestContext, entry: Entry, options: DeleteOptions, revision: str
    ) -> None:
        revision = options.precondition_resource_version or revision
        if not context.dry_run:
            revision = await self._add_disruption_target_condition(entry, options.precondition_uid, revision)
        delete_options = msgspec.structs.replace(options, precondition_resource_version=revision)
        await self._pod_registry.delete(context, entry.namespace, entry.name, delete_options, no_validation)

    async def _add_disruption_target_condition(self, entry: Entry, uid: str, revision: str) -> str:
        """Adds the DisruptionTarget condition, which a Job's failure policy can match.

        Returns the revision to delete, if one was required. A pod that fails the preconditions is left
        unchanged, and its deletion fails next.
        """
        preconditions_met = False

        async def add_condition(pod: Object | None, current_revision: int) -> Object:
            nonlocal preconditions_met
            assert pod is not None
            preconditions_met = revision in ("", str(current_revision)) and uid in ("", meta.uid_of(pod))
            if not preconditions_met:
                return pod
            status = pod.get("status") or {}
            conditions = meta.set_condition(
                status.get("conditions") or (), _EVICTION_CONDITION, self._pod_registry.clock.now()
            )
            return {**pod, "status": {**status, "conditions": conditions}}

        try:
            stored_entry = await self._pod_registry.store.update(
                self._pod_registry.prefix, entry.namespace, entry.name, add_condition
            )
        except NotFound:
            return revision  # The deletion will report that it is gone.
        return str(stored_entry.revision) if revision and preconditions_met else revision

    def _find_pdb(self, pod: Object) -> Object | None:
        matches = []
        for entry in self._pdb_registry.store.scan(self._pdb_registry.prefix, meta.namespace_of(pod)):
            pdb = entry.decode()
            selector = selectors.from_pdb_selector((pdb.get("spec") or {}).get("selector"))
            if selector.matches(meta.labels_of(pod)):
                matches.append(pdb)
        if len(matches) > 1:
            raise StatusError(
                500,
                "",
                "This pod has more than one PodDisruptionBudget, which the eviction subresource does not "
                "support.",
            )
        return matches[0] if matches else None

    async def _consume_disruption(self, context: RequestContext, pdb: Object, pod_name: str) -> None:
        now = meta.format_time(self._pod_registry.clock.now())
        if context.dry_run:
            decrement_disruptions_allowed(pdb, pod_name, now)
            return

        async def decrement_pdb(current_pdb: Object | None, revision: int) -> Object:
            assert current_pdb is not None
            return decrement_disruptions_allowed(current_pdb, pod_name, now)

        try:
            namespace, name = meta.key_of(pdb)
            await self._pdb_registry.store.update(self._pdb_registry.prefix, namespace, name, decrement_pdb)
        except NotFound:
            pass  # The PDB was deleted concurrently.
